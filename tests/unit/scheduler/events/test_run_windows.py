"""Tests for tasks that wait for a window of another workflow's runs."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, job, run_sync
from warrener.core.errors import InvalidRequestError
from warrener.formats.timezones import get_timezone
from warrener.messages.reports import AttemptOutcome
from warrener.scheduling.timetables.relative_windows import parse_window
from warrener_services.control_plane.db.queries import retention

pytestmark = pytest.mark.expensive


def start_waiting_run(events_harness: EventsHarness, runs: str, **more: Any) -> str:
    return events_harness.start_run(
        {"a": call(awaits={"workflow": "up", "runs": runs, **more}), "b": call(needs=["a"])}
    )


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
def test_window_resolves_to_interval_in_its_time_zone(
    text: str, zone: str, logical: str, begins: str, hours: float
) -> None:
    first = datetime.fromisoformat(begins)
    assert parse_window(text).get_interval(datetime.fromisoformat(logical), get_timezone(zone)) == (
        first,
        first + timedelta(hours=hours),
    )


def test_window_counts_existing_expected_and_pre_start_occurrences(
    events_harness: EventsHarness,
) -> None:
    events_harness.deploy_workflow("up", schedule="30 * * * *")
    events_harness.advance_to("12:30")
    events_harness.finish_attempts()
    events_harness.advance_to("13:00")
    run = start_waiting_run(events_harness, "HOUR-3..HOUR", before_first="ignore")
    assert "1 of 4, 2 before the first run; missing: 2026-03-01T13:30:00Z (expected)" in events_harness.explain(run)
    # The window was already resolved, so the added times do not join it.
    events_harness.deploy_workflow("up", schedule="15,30,45 * * * *")
    for time in ("13:15", "13:30"):
        events_harness.crash()
        events_harness.advance_to(time)
        assert events_harness.get_task(run).state == "deferred"
        events_harness.finish_attempts()
    assert events_harness.get_task(run).state == "dispatched"


@pytest.mark.parametrize(
    ("rule", "state"), [("ignore", "dispatched"), ("wait", "deferred"), ("fail", "upstream_failed")]
)
def test_before_first_rule_applies_and_backfill_ends_wait(events_harness: EventsHarness, rule: str, state: str) -> None:
    events_harness.deploy_workflow("up", schedule="@daily")
    run = start_waiting_run(events_harness, "TODAY-1", before_first=rule)
    assert events_harness.get_task(run).state == state
    events_harness.client.create_backfill("up", "2026-02-28", "2026-02-28")
    events_harness.advance_and_settle()
    events_harness.finish_attempts()
    assert events_harness.get_task(run).state != "deferred"


@pytest.mark.parametrize(("rule", "state"), [("ok", "dispatched"), ("fail", "upstream_failed")])
def test_skipped_occurrence_ends_wait_according_to_rule(events_harness: EventsHarness, rule: str, state: str) -> None:
    events_harness.deploy_workflow("up", schedule={"cron": "30 * * * *", "misfire": "skip"})
    run = start_waiting_run(events_harness, "HOUR", skipped=rule)
    events_harness.advance_to("12:50")
    assert events_harness.get_task(run).state == state


@pytest.mark.parametrize(
    ("cause", "skipped", "end", "state"),
    [("error", "ok", "failed", "upstream_failed"), (None, "fail", "succeeded", "dispatched")],
)
def test_deleted_run_counts_with_its_final_state(
    events_harness: EventsHarness, cause: str | None, skipped: str, end: str, state: str
) -> None:
    events_harness.deploy_workflow("up", schedule="30 * * * *")
    events_harness.advance_to("12:30")
    events_harness.finish_attempts(**({"cause": cause} if cause else {}))
    events_harness.advance_to("13:00")
    (occurrence,) = events_harness.client.list_occurrences("up").occurrences
    events_harness.purge(occurrence.run)
    assert events_harness.get_task(start_waiting_run(events_harness, "HOUR-1", skipped=skipped)).state == state
    assert events_harness.client.list_occurrences("up").occurrences[0].run_state == end


def test_failed_run_fails_waiting_tasks_unless_they_wait_for_rerun(events_harness: EventsHarness) -> None:
    up = events_harness.start_run({"a": call()}, "up")
    run, waiting_for_rerun = (
        start_waiting_run(events_harness, "TODAY"),
        start_waiting_run(events_harness, "TODAY", failed="wait"),
    )
    events_harness.finish_attempts(cause="error")
    assert (
        events_harness.get_run(run).state,
        events_harness.get_task(run).state,
        events_harness.get_task(waiting_for_rerun).state,
    ) == (
        "failed",
        "upstream_failed",
        "deferred",
    )
    assert up in events_harness.get_task(run, 1).message
    up = events_harness.rerun(up)
    run = events_harness.rerun(run)
    # This later run is not a member of the windows, which are already resolved.
    events_harness.start_run({"a": call()}, "up")
    events_harness.finish_attempts(up)
    assert (events_harness.get_task(run).state, events_harness.get_task(waiting_for_rerun).state) == (
        "dispatched",
        "dispatched",
    )


@pytest.mark.parametrize(
    ("runs", "state"),
    [("LAST_RUN", "upstream_failed"), ("LAST_RUN-1", "dispatched"), ("LAST_SUCCESS", "dispatched")],
)
def test_last_run_and_last_success_select_correct_run(events_harness: EventsHarness, runs: str, state: str) -> None:
    for report in ({}, {"cause": "error"}):
        events_harness.finish_attempts(events_harness.start_run({"a": call()}, "up"), **report)
        events_harness.advance_and_settle()
    assert events_harness.get_task(start_waiting_run(events_harness, runs)).state == state


def test_wait_timeout_survives_restart_and_alerts_at_half_time(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", schedule="@daily")
    run = events_harness.start_run(
        {"a": call(awaits={"workflow": "up", "runs": "TODAY+1", "timeout": "2h"}, retries=5)}
    )
    events_harness.advance_to("13:00")
    assert "2026-03-02T00:00:00Z" in events_harness.list_alerts("wait-stuck")[0][0]
    events_harness.crash()
    events_harness.advance_to("14:00")
    assert (
        events_harness.get_task(run).state,
        events_harness.get_task(run).cause,
        events_harness.list_alerts("wait-stuck")[1][1],
    ) == ("failed", "timeout", True)


def test_window_without_occurrence_is_rejected_at_deploy_and_fails_at_runtime(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", schedule="0 0 * * FRI")
    with pytest.raises(InvalidRequestError, match=r"awaits\[0\]: TODAY can never be met"):
        events_harness.deploy_workflow("w", schedule="@daily", awaits={"workflow": "up", "runs": "TODAY"})
    assert "can never be met" in events_harness.get_task(start_waiting_run(events_harness, "TODAY")).message


def test_wait_cycles_are_detected_among_workflows_and_among_runs(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("x", awaits={"workflow": "y", "runs": "TODAY"})
    with pytest.raises(InvalidRequestError, match="y → x → y"):
        events_harness.deploy_workflow("y", awaits={"workflow": "x", "runs": "TODAY"})
    events_harness.deploy_workflow("y", awaits={"workflow": "x", "runs": "TODAY-1"})
    runs = (
        start_waiting_run(events_harness, "TODAY"),
        events_harness.start_run({"a": call(awaits={"workflow": "w", "runs": "TODAY"})}, "up"),
    )
    assert [events_harness.get_run(run).state for run in runs] == ["failed"] * 2
    assert sum("in a cycle" in events_harness.get_task(run).message for run in runs) == 1


def test_at_least_applies_even_if_members_are_ignored(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", schedule="@daily")
    assert (
        events_harness.get_task(
            start_waiting_run(events_harness, "TODAY-9..TODAY-3", at_least=5, before_first="ignore")
        ).state
        == "upstream_failed"
    )


def test_window_waits_for_a_queued_run_of_a_backfill(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", schedule="@daily")
    backfill = events_harness.client.create_backfill("up", "2026-02-25", "2026-02-28")
    events_harness.advance_and_settle()
    run = start_waiting_run(events_harness, "TODAY-1", before_first="ignore")
    assert events_harness.get_task(run).message == "waiting for up in TODAY-1"
    for earlier in backfill.runs:
        assert events_harness.get_task(run).state == "deferred"
        events_harness.finish_attempts(earlier)
        events_harness.advance_and_settle()
    assert (events_harness.get_task(run).state, events_harness.get_task(run).message) == ("dispatched", None)


def test_wait_follows_occurrence_moved_by_redeploy(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", schedule="0 14 * * *")
    run = start_waiting_run(events_harness, "TODAY")
    events_harness.deploy_workflow("up", schedule="0 15 * * *")
    assert "2026-03-01T15:00:00Z (expected) (recomputed for workflow version 2)" in events_harness.explain(run)
    events_harness.advance_to("15:00")
    events_harness.finish_attempts()
    assert events_harness.get_task(run).state == "dispatched"


def decision(events_harness: EventsHarness, runs: str, **more: Any) -> str:
    """Start a task that awaits a window, and return `passes` if the window is satisfied, or else the task's state."""
    # No worker runs jobs, so the task stays ready if it passes.
    run = events_harness.start_run({"a": job(awaits={"workflow": "up", "runs": runs, **more})})
    return "passes" if events_harness.get_task(run).state == "ready" else str(events_harness.get_task(run).state)


def apply_retention(events_harness: EventsHarness) -> None:
    """Delete every run of the workflow `up`, as retention would, and compact all occurrences."""
    events_harness.advance_and_settle()
    for shard in {run.shard for run in events_harness.list_runs_of("up")}:
        events_harness.transact(
            lambda tx, shard=shard: tx.retention.delete_rows(
                tx.retention.find_expired_rows(shard, events_harness.now, 5_000), events_harness.now
            )
        )
    events_harness.transact(lambda tx: tx.occurrences.compact(events_harness.now, 100))
    assert not events_harness.list_runs_of("up")
    assert not events_harness.transact(lambda tx: tx.occurrences.list_history("default/up", events_harness.now, 1))


@pytest.mark.parametrize("runs", ["LAST_RUN", "LAST_SUCCESS", "TODAY-1"])
def test_missing_history_is_tolerated_by_default_only_for_own_workflow(
    events_harness: EventsHarness, runs: str
) -> None:
    events_harness.deploy_workflow("up", schedule="@daily")
    run = start_waiting_run(events_harness, runs)
    assert (events_harness.get_task(run).state, "before_first: ignore" in events_harness.get_task(run).message) == (
        "upstream_failed",
        True,
    )
    assert (
        events_harness.get_task(
            events_harness.start_run({"a": call(awaits={"workflow": "self", "runs": runs})}, "new")
        ).state
        == "dispatched"
    )


@pytest.mark.slow
@pytest.mark.parametrize("schedule", ["none", "kept", "changed"])
def test_retention_does_not_change_window_results(events_harness: EventsHarness, schedule: str) -> None:
    if schedule != "none":
        events_harness.deploy_workflow("up", schedule={"cron": "30 * * * *", "misfire": "skip"})
    for time, report in (("12:30", {}), ("13:30", {"cause": "error"})):
        events_harness.advance_to(time)
        if schedule == "none":
            events_harness.start_run({"a": call()}, "up")
        events_harness.finish_attempts(**report)
    events_harness.advance_to("15:00")  # The hour that starts at 14:00 gets no run.
    if schedule == "changed":
        events_harness.deploy_workflow("up", schedule="45 * * * *")
    windows = ["HOUR-3", "HOUR-2", "HOUR-1", "HOUR-4", "LAST_RUN", "LAST_RUN-1", "LAST_SUCCESS"]
    for _ in ("before", "after"):
        passing = [runs for runs in windows if decision(events_harness, runs) == "passes"]
        assert passing == ["HOUR-3", "LAST_RUN-1", "LAST_SUCCESS"]
        assert decision(events_harness, "HOUR-1", before_first="ignore") == "upstream_failed"
        assert decision(events_harness, "HOUR-2", before_first="ignore", skipped="ok") == "upstream_failed"
        assert decision(events_harness, "HOUR-1", skipped="ok") == "passes"
        apply_retention(events_harness)


def test_failed_backfill_stays_failed_after_retention(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up", {"a": call(retries=0)}, schedule="@daily")
    events_harness.client.create_backfill("up", "2026-02-27", "2026-02-28")
    for report in ({}, {"cause": "error"}):
        events_harness.advance_and_settle()
        events_harness.finish_attempts(**report)
    apply_retention(events_harness)
    lenient = {"before_first": "ignore", "skipped": "ok"}
    assert [decision(events_harness, runs, **lenient) for runs in ("TODAY-2", "TODAY-1")] == [
        "passes",
        "upstream_failed",
    ]


def test_purged_outcome_satisfies_no_window(events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MAX_OUTCOMES", 1)
    for report in ({"cause": "error"}, {"cause": "error"}, {}):
        events_harness.finish_attempts(events_harness.start_run({"a": call()}, "up"), **report)
        events_harness.advance_and_settle()
    apply_retention(events_harness)
    windows = "LAST_RUN", "LAST_RUN-2", "TODAY"
    states = [decision(events_harness, runs, before_first="ignore", skipped="ok") for runs in windows]
    assert states == ["passes", "upstream_failed", "upstream_failed"]
    assert (
        run_sync(
            events_harness.store.read_raw(
                lambda db: db.exec_driver_sql(
                    "SELECT count(*) FROM run_outcomes WHERE workflow = 'default/up'"
                ).scalar()
            )
        )
        == 2
    )


@pytest.mark.slow
@pytest.mark.parametrize("runs", ["TODAY-3..TODAY-1", "LAST_RUN-2..LAST_RUN"])
@pytest.mark.parametrize("how", ["failed", "force"])
def test_window_waits_for_backfill_that_repairs_it(events_harness: EventsHarness, how: str, runs: str) -> None:
    events_harness.deploy_workflow("up", {"a": call(retries=0)}, schedule="@daily")
    events_harness.client.create_backfill("up", "2026-02-26", "2026-02-28")
    for _ in range(3):
        events_harness.advance_and_settle()
        events_harness.finish_attempts(cause="error")
    events_harness.client.create_backfill("up", "2026-02-26", "2026-02-28", **{how: True})
    events_harness.advance_and_settle()
    run = start_waiting_run(events_harness, runs)
    for _ in range(3):
        assert events_harness.get_task(run).state == "deferred"
        events_harness.finish_attempts()
        events_harness.advance_and_settle()
    assert events_harness.get_task(run).state != "deferred"
    assert decision(events_harness, runs) == "passes"


@pytest.mark.parametrize("runs", ["TODAY", "LAST_RUN"])
def test_window_waits_for_retry(events_harness: EventsHarness, runs: str) -> None:
    for report in ({}, {"cause": "error"}):
        events_harness.finish_attempts(up := events_harness.start_run({"a": call()}, "up"), **report)
        events_harness.advance_and_settle()
    up = events_harness.rerun(up)
    run = start_waiting_run(events_harness, runs)
    assert events_harness.get_task(run).state == "deferred"
    events_harness.finish_attempts(up, cause="error")
    assert events_harness.get_task(run).state == "upstream_failed"


def test_linked_run_counts_before_scheduler_has_processed_it(events_harness: EventsHarness) -> None:
    up = events_harness.start_run({"a": call()}, "up")
    run = start_waiting_run(events_harness, "TODAY")
    events_harness.deliver(
        events_harness.worker.report(events_harness.list_in_flight()[0], AttemptOutcome.FAILED, cause="error")
    )
    events_harness.request_rerun(up)
    for _ in range(2):
        run_sync(events_harness.event_processor.step())
    events_harness.advance_and_settle()
    assert events_harness.get_task(run).state == "deferred"
