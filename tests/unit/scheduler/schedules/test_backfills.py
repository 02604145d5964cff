"""Backfills: a run for each past logical time that has none."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import at_once, call
from tests.support.schedules_harness import NAME, Office
from warrener.api.schedules import ByAsked
from warrener.core.errors import Conflict, InvalidWorkflow
from warrener.workflow.spec.policy import policy_of
from warrener_services.gateway.routes import schedules as routes


@pytest.fixture
def office() -> Office:
    office = Office("2025-03-18T12:00Z")
    office.deploy({"cron": "@daily", "from": "2025-01-20"})
    return office


@pytest.mark.parametrize("is_folded", [False, True])
def test_a_backfill_makes_no_other_runs_and_none_twice(office: Office, is_folded: bool) -> None:
    """apache/airflow#47886, #1266, #1089."""
    first = office.backfill("2025-01-01", "2025-01-03")
    for _ in range(3):
        office.finish()
        (run,) = office.going()
        assert policy_of(office.task(run).policy).task_class == "batch"
    office.finish()
    assert office.ledger("%d") == ["01 started", "02 started", "03 started"]
    assert office.progress(first).state == "finished"
    if is_folded:
        assert office.do(lambda tx: tx.fires.fold(office.now, 100)) == 3
    second = office.backfill("2025-01-01", "2025-01-03")
    office.go_to("2025-03-19T00:00Z")
    assert [one.reason for one in office.fires() if one.origin == second.id] == ["exists"] * 3
    assert (office.ledger("%m-%d")[-1], len(office.all_runs())) == ("03-19 started", 4)
    office.backfill("2025-01-01", "2025-01-03T00:00Z", again=True, parallel=5)
    office.finish()
    assert len(office.going()) == 2


def test_only_failures_are_repeated_and_each_once() -> None:
    mill, days = Mill(), ("2026-01-01", "2026-01-05")
    mill.put_up("w", {"a": call(retry=0)}, schedule="@daily")
    mill.backfill("2026-01-01", "2026-01-04", parallel=4)
    mill.later()
    succeeded, failed, cancelled, _ = (one.run for one in mill.fires())
    mill.end(succeeded)
    mill.wish(cancelled, "cancel")
    for run in (failed, cancelled):
        mill.end(run, cause="exit")
    mill.later()
    assert [one.day for one in mill.backfill(*days, failed=True, dry_run=True).times] == [2, 3]
    both = [mill.backfill(*days, failed=True, parallel=5) for _ in range(2)]
    mill.later()
    mill.end()
    mill.later()
    assert [one.logical_time.day for one in mill.fires()] == [1, 2, 2, 3, 3, 4]
    assert {(one.state, one.existing) for one in map(mill.progress, both)} == {("finished", 3), ("finished", 5)}
    assert mill.backfill(*days, failed=True, dry_run=True).times == []
    with pytest.raises(InvalidWorkflow, match="choose one"):
        mill.backfill(*days, failed=True, again=True)


def test_a_backfill_has_its_own_order_and_its_own_pause(office: Office) -> None:
    backfill = office.backfill("2025-01-01", "2025-01-09", parallel=2, newest_first=True)
    office.pause()
    office.finish()
    assert office.ledger("%d") == ["08 started", "09 started"]
    for what, started in (("pause", 2), ("resume", 4), ("cancel", 4)):
        at_once(routes.steer_backfill(backfill.id, what, office.gateway))
        office.finish()
        assert office.progress(backfill).started == started
    with pytest.raises(Conflict, match="is over"):
        at_once(routes.steer_backfill(backfill.id, "resume", office.gateway))


def test_the_clock_leaves_out_what_a_backfill_has_run_during_a_pause(office: Office) -> None:
    office.pause()
    office.go_to("2025-03-19T08:00Z")
    office.backfill("2025-03-19", "2025-12-31")
    office.finish()
    office.resume()
    office.finish()
    assert office.ledger("%d") == ["19 started", "19 exists"]


def test_a_backfill_ends_with_its_workflow(office: Office) -> None:
    backfill = office.backfill("2025-01-01", "2025-01-09")
    at_once(routes.undeploy(NAME, ByAsked(), office.gateway))
    office.go_to("2025-03-20T00:00Z")
    assert (office.fires(), office.progress(backfill).state) == ([], "cancelled")


def test_a_repeated_request_is_one_backfill(office: Office) -> None:
    for _ in range(2):
        office.backfill("2025-01-01", "2025-01-01", id="same", again=True)
    with pytest.raises(Conflict, match="another backfill"):
        office.backfill("2025-01-02", "2025-01-03", id="same")
    office.finish()
    assert len(office.all_runs()) == 1


def test_odd_ranges_start_nothing(office: Office) -> None:
    assert office.backfill("2020-01-01", "2024-12-31", dry_run=True).total == 1_827
    with pytest.raises(Conflict, match="1,827 runs"):
        office.backfill("2020-01-01", "2024-12-31")
    for ends in (("2026-01-01", "2026-02-01"), ("2025-02-01", "2025-01-01"), ("then", "now")):
        with pytest.raises(InvalidWorkflow):
            office.backfill(*ends)
    office.finish()
    assert office.fires() == []


@pytest.mark.parametrize("past", [{"workflow": "self", "runs": "TODAY-1"}, {"dataset": "sums"}])
def test_a_workflow_that_awaits_its_own_past_is_not_filled_backwards(office: Office, past: dict[str, str]) -> None:
    schedule = {"cron": "0 0 * * *", "order": "newest_first"}
    (warning,) = office.deploy(schedule, awaits=[past], tasks={"a": call(produces=["sums"])}).warnings
    assert "awaits[0] may wait for an older run" in warning
    with pytest.raises(InvalidWorkflow, match="start the oldest first"):
        office.backfill("2025-01-01", "2025-01-09", parallel=2, newest_first=True)
    assert office.backfill("2025-01-01", "2025-01-09", parallel=2).total == 9


def test_a_time_whose_older_run_is_retried_is_not_repeated() -> None:
    mill, day = Mill(), ("2026-01-01", "2026-01-01")
    mill.put_up("w", {"a": call(retry=0)}, schedule="@daily")
    for failed in (False, True):
        mill.backfill(*day, failed=failed)
        mill.later()
        mill.end(cause="exit")
        mill.later()
    assert mill.backfill(*day, failed=True, dry_run=True).times
    mill.wish(min(mill.fires(), key=lambda one: one.at).run, "retry")
    assert mill.backfill(*day, failed=True, dry_run=True).times == []
    mill.end()
    assert mill.backfill(*day, failed=True, dry_run=True).times == []
    mill.later()
    for run in (one.run for one in mill.fires() if one.run):
        mill.archive(run)
    assert mill.backfill(*day, failed=True, dry_run=True).times == []


@pytest.mark.parametrize("task_class", [None, "batch"])
@pytest.mark.parametrize(
    ("inner", "outer", "by_default", "with_batch"),
    [
        ({}, None, 0, 3),
        ({"retry": 1}, None, 1, 1),
        ({"class": "batch"}, None, 3, 3),
        ({}, {}, 0, 3),
        ({}, {"class": "batch"}, 3, 3),
        ({}, {"retry": 0}, 0, 0),
        ({"retry": 1}, {"retry": 0}, 1, 1),
    ],
)
def test_a_backfill_adds_retries_only_if_its_class_is_chosen(
    task_class: str | None, inner: dict[str, Any], outer: dict[str, Any] | None, by_default: int, with_batch: int
) -> None:
    mill, tasks, top = Mill(), {"a": call(**inner)}, {}
    if outer is not None:
        tasks, top = {"sub": {"workflow": "in", **outer}}, {"workflows": {"in": {"tasks": tasks}}}
    mill.put_up("w", tasks, schedule="@daily", **top)
    mill.backfill("2026-01-01", "2026-01-01", task_class=task_class)
    mill.later()
    (order,) = mill.flying()
    task = mill.task(order.run)
    assert (policy_of(task.policy).retry.count, task.priority) == (with_batch if task_class else by_default, 2)


@pytest.mark.parametrize("newest_first", [False, True])
def test_failures_are_repeated_after_a_deploy_has_moved_the_hour(newest_first: bool) -> None:
    mill, days = Mill(), ("2026-03-02", "2026-03-04")

    def deploy(hour: int) -> None:
        schedule = {"cron": f"0 {hour} * * *", "params": {"day": "{{ previous | date }}"}}
        mill.put_up("w", {"a": call(retry=0)}, params={"day": ""}, schedule=schedule)

    deploy(2)
    for day, report in ((2, {"cause": "exit"}), (3, {}), (4, {"cause": "exit"})):
        mill.go_to(f"2026-03-0{day}T02:00Z")
        mill.end(**report)
    failed = [(run.logical_time, run.params) for run in mill.runs_of("w") if run.state == "failed"]
    deploy(1)
    mill.later()
    backfill = mill.backfill(*days, failed=True, parallel=5, newest_first=newest_first)
    mill.later()
    assert sorted((run.logical_time, run.params) for run in mill.runs_of("w")[3:]) == failed
    progress = mill.progress(backfill)
    assert (progress.started, progress.existing) == (2, progress.total - 2)
