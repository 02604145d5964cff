"""Tests that a run whose processing keeps raising exceptions is failed, and releases what it holds."""

from __future__ import annotations

import pytest

from tests.support.error_guard import guard_errors, list_alerts
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, insert_run, job, submit_run
from warrener.core.clock import SystemClock
from warrener.core.errors import FencedError, StoreUnavailableError
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle import dependencies
from warrener_services.scheduler.loop.error_guard import ErrorGuard
from warrener_services.scheduler.tick.tick import Tick


def break_task_starts(monkeypatch: pytest.MonkeyPatch, errors: list[Exception]) -> None:
    """Make the next starts of tasks with dependencies raise these errors."""
    start_task = dependencies.start_task

    def start_or_raise(tick: Tick, row: TaskRow) -> None:
        if errors:
            raise errors.pop()
        start_task(tick, row)

    monkeypatch.setattr(dependencies, "start_task", start_or_raise)


def damage(harness: SchedulerHarness, run: RunId, assignment: str) -> None:
    harness.transact(lambda tx: tx._connection.exec_driver_sql(f"UPDATE tasks SET {assignment} WHERE run = '{run}'"))


def test_third_error_fails_the_run_with_an_alert(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    guard_errors(harness)
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    break_task_starts(monkeypatch, [KeyError("bug") for _ in range(3)])
    finish_call(harness, call_worker, "a")
    assert harness.get_states(run) == {"a": "failed", "b": "cancelled"}
    assert harness.get_task(run).message == (
        f"the scheduler could not process the run (KeyError: 'bug'); `warrener rerun {run}` continues it"
    )
    assert list_alerts(harness) == [("task-failed", run)]
    assert [(event.task, event.state) for event in harness.events[-3:]] == [
        (None, "failed"),
        ("a", "failed"),
        ("b", "cancelled"),
    ]
    harness.check_invariants()


def test_rerun_continues_a_run_whose_rows_could_not_be_read(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    guard_errors(harness)
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    finish_call(harness, call_worker, "a")
    harness.transact(lambda tx: tx._connection.exec_driver_sql("UPDATE tasks SET policy = '[' WHERE name = 'b'"))
    harness.crash()
    harness.add_workers(call_worker)
    linked = harness.rerun(run)
    finish_call(harness, call_worker, "b")
    assert harness.get_run(linked).state == "succeeded"
    assert [dispatch.task_name for dispatch in harness.dispatches if dispatch.run == linked] == ["b"]


def test_run_survives_two_errors(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    guard_errors(harness)
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    break_task_starts(monkeypatch, [KeyError("bug") for _ in range(2)])
    finish_call(harness, call_worker, "a")
    assert harness.get_states(run) == {"a": "succeeded", "b": "dispatched"}


def test_run_whose_changes_violate_a_constraint_fails_alone(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    guard_errors(harness)
    good = harness.submit({"a": call()})
    bad = harness.submit({"a": call(), "b": call(needs=["a"])})
    monkeypatch.setattr(dependencies, "start_task", lambda _, row: setattr(row, "unmet_needs", -1))
    harness.deliver(*map(call_worker.report, harness.dispatches))
    assert (harness.get_run(good).state, harness.get_run(bad).state) == ("succeeded", "failed")
    assert "tasks_unmet_needs_check" in str(harness.get_task(bad).message)


def test_failed_run_releases_its_slot_and_concurrency_key_and_its_attempt_is_stopped(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    guard_errors(harness)
    bad = submit_run(harness, {"a": job()}, concurrency={"key": "one"})
    harness.advance(seconds=1)
    grant = harness.grant(worker, harness.last_dispatch())
    waiting = insert_run(harness, {"a": job()}, concurrency={"key": "one"})
    harness.advance(seconds=1)
    damage(harness, bad, "policy = 'broken'")
    harness.crash()
    harness.deliver(worker.heartbeat(grant))
    harness.advance(seconds=1)
    assert harness.get_run(bad).state == "failed"
    assert [stop.run for stop in worker.stops] == [bad]
    assert [ref.run for ref in harness.engine.state.attempts.in_flight] == [waiting]


async def test_outage_does_not_count(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    guard = ErrorGuard(harness.store, SystemClock())

    def read(run: RunId) -> None:
        raise StoreUnavailableError(f"cannot read {run}")

    for _ in range(4):
        with pytest.raises(StoreUnavailableError):
            await guard.transact(lambda _: read(run), harness.epochs)
    assert harness.get_run(run).state == "running"


async def test_scheduler_that_lost_its_shards_fails_no_run() -> None:
    harness = SchedulerHarness()
    run = harness.submit({"a": call()})
    damage(harness, run, "policy = 'broken'")
    outdated = {shard: epoch - 1 for shard, epoch in harness.epochs.items()}
    with pytest.raises(FencedError):
        await ErrorGuard(harness.store, SystemClock()).transact(lambda tx: tx.tasks.list_by_run(run), outdated)
    assert harness.get_run(run).state == "running"
