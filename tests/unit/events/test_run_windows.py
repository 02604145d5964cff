"""Windows over other runs, and the urgency that waiters lend."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import at_once, call, job, jobber
from warrener.core.errors import Refused
from warrener.core.timezones import zone_of
from warrener.db.base import Changes
from warrener.db.queries import retention
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.timetables.windows import read_window


def waiter(mill: Mill, runs: str, **more: Any) -> str:
    return mill.begin({"a": call(awaits={"workflow": "up", "runs": runs, **more}), "b": call(needs=["a"])})


@pytest.mark.parametrize(
    ("text", "zone", "logical", "begins", "hours"),
    [
        ("TODAY", "Europe/Berlin", "2026-03-29T12:00Z", "2026-03-28T23:00Z", 23),
        ("TODAY-6..TODAY", "Europe/Berlin", "2026-10-25T22:30Z", "2026-10-18T22:00Z", 7 * 24 + 1),
        ("HOUR-3..HOUR", "Asia/Kolkata", "2026-03-01T12:10Z", "2026-03-01T08:30Z", 4),
        ("HOUR", "Europe/Berlin", "2026-10-25T01:30Z", "2026-10-25T01:00Z", 1),
        ("MINUTE+1..MINUTE+30", "UTC", "2026-03-01T12:10:30Z", "2026-03-01T12:11Z", 0.5),
    ],
)
def test_a_window_is_an_interval_in_its_zone(text: str, zone: str, logical: str, begins: str, hours: float) -> None:
    first = datetime.fromisoformat(begins)
    assert read_window(text).interval(datetime.fromisoformat(logical), zone_of(zone)) == (
        first,
        first + timedelta(hours=hours),
    )


def test_a_window_has_made_and_expected_fires_and_counts_those_before_the_beginning(mill: Mill) -> None:
    mill.put_up("up", schedule="30 * * * *")
    mill.go_to("12:30")
    mill.end()
    mill.go_to("13:00")
    run = waiter(mill, "HOUR-3..HOUR", before_first="ignore")
    assert "1 of 4, 2 before the beginning; missing: 2026-03-01T13:30:00Z (expected)" in mill.why(run)
    mill.put_up("up", schedule="15,30,45 * * * *")  # it is resolved once
    for time in ("13:15", "13:30"):
        mill.crash()
        mill.go_to(time)
        assert mill.task(run).state == "deferred"
        mill.end()
    assert mill.task(run).state == "ordered"


@pytest.mark.parametrize(("rule", "state"), [("ignore", "ordered"), ("wait", "deferred"), ("fail", "upstream_failed")])
def test_before_the_first_fire_and_a_backfill(mill: Mill, rule: str, state: str) -> None:
    mill.put_up("up", schedule="@daily")
    run = waiter(mill, "TODAY-1", before_first=rule)
    assert mill.task(run).state == state
    mill.client.backfill("up", "2026-02-28", "2026-02-28")
    mill.later()
    mill.end()
    assert mill.task(run).state != "deferred"


@pytest.mark.parametrize(("rule", "state"), [("ok", "ordered"), ("fail", "upstream_failed")])
def test_a_skipped_fire_tells_its_waiters(mill: Mill, rule: str, state: str) -> None:
    mill.put_up("up", schedule={"cron": "30 * * * *", "misfire": "skip"})
    run = waiter(mill, "HOUR", skipped=rule)
    mill.go_to("12:50")
    assert mill.task(run).state == state


@pytest.mark.parametrize(
    ("cause", "skipped", "end", "state"),
    [("error", "ok", "failed", "upstream_failed"), (None, "fail", "succeeded", "ordered")],
)
def test_an_archived_run_counts_as_it_ended(mill: Mill, cause: str | None, skipped: str, end: str, state: str) -> None:
    mill.put_up("up", schedule="30 * * * *")
    mill.go_to("12:30")
    mill.end(**({"cause": cause} if cause else {}))
    mill.go_to("13:00")
    (fire,) = mill.client.fires("up").fires
    mill.archive(fire.run)
    assert mill.task(waiter(mill, "HOUR-1", skipped=skipped)).state == state
    assert mill.client.fires("up").fires[0].run_state == end


def test_a_failure_fails_its_waiters_at_once_unless_they_hope_for_a_rerun(mill: Mill) -> None:
    up = mill.begin({"a": call()}, "up")
    run, hoping = waiter(mill, "TODAY"), waiter(mill, "TODAY", failed="wait")
    mill.end(cause="error")
    assert (mill.run(run).state, mill.task(run).state, mill.task(hoping).state) == (
        "failed",
        "upstream_failed",
        "deferred",
    )
    assert up in mill.task(run, 1).message
    mill.begin({"a": call()}, "up")  # no member of theirs
    for one in (up, run):
        mill.wish(one, "retry")
    mill.end(up)
    assert (mill.task(run).state, mill.task(hoping).state) == ("ordered", "ordered")


@pytest.mark.parametrize(
    ("runs", "state"),
    [("LAST_RUN", "upstream_failed"), ("LAST_RUN-1", "ordered"), ("LAST_SUCCESS", "ordered")],
)
def test_the_last_runs(mill: Mill, runs: str, state: str) -> None:
    for report in ({}, {"cause": "error"}):
        mill.end(mill.begin({"a": call()}, "up"), **report)
        mill.later()
    assert mill.task(waiter(mill, runs)).state == state


def test_a_timeout_has_one_clock_and_is_alerted_at_its_half(mill: Mill) -> None:
    mill.put_up("up", schedule="@daily")
    run = mill.begin({"a": call(awaits={"workflow": "up", "runs": "TODAY+1", "timeout": "2h"}, retry=5)})
    mill.go_to("13:00")
    assert "2026-03-02T00:00:00Z" in mill.alerted("wait-stuck")[0][0]
    mill.crash()
    mill.go_to("14:00")
    assert (mill.task(run).state, mill.task(run).cause, mill.alerted("wait-stuck")[1][1]) == ("failed", "timeout", True)


def test_a_window_without_a_fire_is_refused_at_the_door_and_fails_behind_it(mill: Mill) -> None:
    mill.put_up("up", schedule="0 0 * * FRI")
    with pytest.raises(Refused, match=r"awaits\[0\]: TODAY can never be met"):
        mill.put_up("w", schedule="@daily", awaits={"workflow": "up", "runs": "TODAY"})
    assert "can never be met" in mill.task(waiter(mill, "TODAY")).message


def test_circles_are_found_among_workflows_and_among_runs(mill: Mill) -> None:
    mill.put_up("x", awaits={"workflow": "y", "runs": "TODAY"})
    with pytest.raises(Refused, match="y → x → y"):
        mill.put_up("y", awaits={"workflow": "x", "runs": "TODAY"})
    mill.put_up("y", awaits={"workflow": "x", "runs": "TODAY-1"})
    runs = waiter(mill, "TODAY"), mill.begin({"a": call(awaits={"workflow": "w", "runs": "TODAY"})}, "up")
    assert [mill.run(run).state for run in runs] == ["failed"] * 2
    assert sum("in a circle" in mill.task(run).message for run in runs) == 1


def test_urgency_is_lent_along_the_whole_graph_until_the_waiter_goes(mill: Mill) -> None:
    bulk = mill.begin({"a": job(priority=5)}, "bulk")
    first = mill.begin({"a": job(priority=1, expect=10, produces="d/1")}, "first")
    other = mill.begin({"a": job(priority=1, produces="d/2")}, "first")
    mill.begin({"a": call(priority=0, awaits={"dataset": "d/1"})}, "up")
    urgent = {"a": call(priority=8, deadline="1h", expect=60, awaits={"workflow": "up", "runs": "TODAY"})}
    run, row = mill.begin(urgent), mill.task(first)
    assert (row.priority, row.deadline_at, row.minus_path_s) == (8, mill.task(run).deadline_at, -70)
    mill.wish(run, "cancel")
    assert (mill.task(first).priority, mill.task(first).deadline_at) == (1, NEVER)
    mill.begin(urgent)
    mill.hire(jobber("j", slots=3))
    assert [one.run for one in mill.orders] == [first, bulk, other]


def test_at_least_holds_although_members_are_ignored(mill: Mill) -> None:
    mill.put_up("up", schedule="@daily")
    assert mill.task(waiter(mill, "TODAY-9..TODAY-3", at_least=5, before_first="ignore")).state == "upstream_failed"


def test_the_times_that_a_backfill_has_before_it_are_expected_until_it_ends(mill: Mill) -> None:
    mill.put_up("up", schedule="@daily")
    backfill = mill.client.backfill("up", "2026-02-25", "2026-02-28")
    mill.later()
    run = waiter(mill, "TODAY-1", before_first="ignore")
    assert mill.task(run).message == "it waits for up in TODAY-1"
    mill.client.steer_backfill(backfill.id, "cancel")
    mill.later()
    assert (mill.task(run).state, mill.task(run).message) == ("ordered", None)


def test_a_waiter_follows_a_fire_that_a_deploy_has_moved(mill: Mill) -> None:
    mill.put_up("up", schedule="0 14 * * *")
    run = waiter(mill, "TODAY")
    mill.put_up("up", schedule="0 15 * * *")
    assert "2026-03-01T15:00:00Z (expected) (resolved anew for its version 2)" in mill.why(run)
    mill.go_to("15:00")
    mill.end()
    assert mill.task(run).state == "ordered"


def decision(mill: Mill, runs: str, **more: Any) -> str:
    """Return the state of a new task that awaits a window, or `passes`."""
    run = mill.begin({"a": job(awaits={"workflow": "up", "runs": runs, **more})})  # no worker takes it
    return "passes" if mill.task(run).state == "ready" else str(mill.task(run).state)


def clean_up(mill: Mill) -> None:
    """Archive every run of `up`, and fold all fires."""
    mill.later()
    for shard in {run.shard for run in mill.runs_of("up")}:
        mill.do(lambda tx, shard=shard: tx.past.drop(tx.past.find(shard, mill.now, 5_000), mill.now))
    mill.do(lambda tx: tx.fires.fold(mill.now, 100))
    assert not mill.runs_of("up")
    assert not mill.do(lambda tx: tx.fires.history("default/up", mill.now, 1))


@pytest.mark.parametrize("runs", ["LAST_RUN", "LAST_SUCCESS", "TODAY-1"])
def test_by_default_only_its_own_workflow_may_never_have_run(mill: Mill, runs: str) -> None:
    mill.put_up("up", schedule="@daily")
    run = waiter(mill, runs)
    assert (mill.task(run).state, "before_first: ignore" in mill.task(run).message) == ("upstream_failed", True)
    assert mill.task(mill.begin({"a": call(awaits={"workflow": "self", "runs": runs})}, "new")).state == "ordered"


@pytest.mark.parametrize("schedule", ["none", "kept", "changed"])
def test_housekeeping_changes_no_decision(mill: Mill, schedule: str) -> None:
    if schedule != "none":
        mill.put_up("up", schedule={"cron": "30 * * * *", "misfire": "skip"})
    for time, report in (("12:30", {}), ("13:30", {"cause": "error"})):
        mill.go_to(time)
        if schedule == "none":
            mill.begin({"a": call()}, "up")
        mill.end(**report)
    mill.go_to("15:00")  # the hour from 14:00 gets no run
    if schedule == "changed":
        mill.put_up("up", schedule="45 * * * *")
    windows = ["HOUR-3", "HOUR-2", "HOUR-1", "HOUR-4", "LAST_RUN", "LAST_RUN-1", "LAST_SUCCESS"]
    for _ in ("before", "after"):
        passing = [runs for runs in windows if decision(mill, runs) == "passes"]
        assert passing == ["HOUR-3", "LAST_RUN-1", "LAST_SUCCESS"]
        assert decision(mill, "HOUR-1", before_first="ignore") == "upstream_failed"
        assert decision(mill, "HOUR-2", before_first="ignore", skipped="ok") == "upstream_failed"
        assert decision(mill, "HOUR-1", skipped="ok") == "passes"
        clean_up(mill)


def test_a_failed_backfill_stays_failed_after_housekeeping(mill: Mill) -> None:
    mill.put_up("up", {"a": call(retry=0)}, schedule="@daily")
    mill.client.backfill("up", "2026-02-27", "2026-02-28")
    for report in ({}, {"cause": "error"}):
        mill.later()
        mill.end(**report)
    clean_up(mill)
    lenient = {"before_first": "ignore", "skipped": "ok"}
    assert [decision(mill, runs, **lenient) for runs in ("TODAY-2", "TODAY-1")] == ["passes", "upstream_failed"]


def test_a_forgotten_outcome_satisfies_nothing(mill: Mill, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MAX_OUTCOMES", 1)
    for report in ({"cause": "error"}, {"cause": "error"}, {}):
        mill.end(mill.begin({"a": call()}, "up"), **report)
        mill.later()
    clean_up(mill)
    windows = "LAST_RUN", "LAST_RUN-2", "TODAY"
    states = [decision(mill, runs, before_first="ignore", skipped="ok") for runs in windows]
    assert states == ["passes", "upstream_failed", "upstream_failed"]
    assert (
        at_once(
            mill.store.look(
                lambda db: db.exec_driver_sql(
                    "SELECT count(*) FROM run_outcomes WHERE workflow = 'default/up'"
                ).scalar()
            )
        )
        == 2
    )


@pytest.mark.parametrize("runs", ["TODAY-3..TODAY-1", "LAST_RUN-2..LAST_RUN"])
@pytest.mark.parametrize("how", ["failed", "again"])
def test_a_window_waits_for_a_backfill_that_repairs_it(mill: Mill, how: str, runs: str) -> None:
    mill.put_up("up", {"a": call(retry=0)}, schedule="@daily")
    mill.client.backfill("up", "2026-02-26", "2026-02-28")
    for _ in range(3):
        mill.later()
        mill.end(cause="error")
    mill.client.backfill("up", "2026-02-26", "2026-02-28", **{how: True})
    mill.later()
    run = waiter(mill, runs)
    for _ in range(3):
        assert mill.task(run).state == "deferred"
        mill.end()
        mill.later()
    assert mill.task(run).state != "deferred"
    assert decision(mill, runs) == "passes"


@pytest.mark.parametrize("runs", ["TODAY", "LAST_RUN"])
def test_a_window_waits_for_a_retry(mill: Mill, runs: str) -> None:
    for report in ({}, {"cause": "error"}):
        mill.end(up := mill.begin({"a": call()}, "up"), **report)
        mill.later()
    mill.wish(up, "retry")
    run = waiter(mill, runs)
    assert mill.task(run).state == "deferred"
    mill.end(up, cause="error")
    assert mill.task(run).state == "upstream_failed"


def test_a_requested_retry_counts_before_its_scheduler_has_seen_it(mill: Mill) -> None:
    up = mill.begin({"a": call()}, "up")
    run = waiter(mill, "TODAY")
    mill.deliver(mill.hands[next(iter(mill.hands))].report(mill.flying()[0], Outcome.FAILED, cause="error"))
    mill.do(lambda tx: tx.write(Changes(wanted=[Wish(up, "retry", mill.now)])))
    for _ in range(2):
        at_once(mill.dispatcher.step())
    mill.later()
    assert mill.task(run).state == "deferred"
