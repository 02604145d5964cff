"""Tests that corrupt rows are quarantined until they are repaired."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, submit_run
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener.messages.reports import AttemptOutcome


def test_corrupt_row_is_quarantined_without_blocking_others(harness: SchedulerHarness, worker: FakeWorker) -> None:
    bad = harness.submit({"a": job(retries={"count": 1, "delay": "1s"})})
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    good = harness.submit({"a": job(retries={"count": 1, "delay": "1s"})})
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    harness.transact(
        lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET policy = 'broken' WHERE run = '{bad}'")
    )
    harness.advance(seconds=3)
    assert (harness.get_task(bad).state, harness.get_task(good).state) == (TaskState.WAITING, TaskState.DISPATCHED)
    harness.advance(seconds=1)
    assert [alert.subject for alert in harness.alerts if alert.kind == "row-quarantined"] == [f"{bad}/0"]
    harness.transact(
        lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET policy = '{{}}' WHERE run = '{bad}'")
    )
    harness.advance(minutes=2)
    assert harness.get_task(bad).state is not TaskState.WAITING


def test_ready_task_loaded_corrupt_is_not_dispatched_until_reloaded(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job(priority=4)})
    [row] = harness.engine.state.ready_queues.rows.values()
    row.priority = 99
    harness.add_workers(worker := FakeWorker("job-a", TaskKind.JOB))
    harness.advance(seconds=2)
    assert harness.get_task(run).state is TaskState.READY
    harness.advance(minutes=2)
    harness.deliver(worker.heartbeat())
    harness.advance(seconds=1)
    assert harness.last_dispatch("a").priority == 4


def test_quarantined_ready_task_is_dispatched_after_repair(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job(priority=4)})
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET priority = 99"))
    harness.crash()
    harness.advance(seconds=2)
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET priority = 4"))
    harness.advance(minutes=2)
    harness.add_workers(FakeWorker("job-a", TaskKind.JOB))
    harness.advance(seconds=1)
    assert harness.get_task(run).state is TaskState.DISPATCHED


def damage(harness: SchedulerHarness, name: str) -> None:
    harness.transact(
        lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET policy = '{' WHERE name = ?", (name,))
    )


def cancel(harness: SchedulerHarness, run: RunId) -> None:
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now, None, None)]))
        )
    )
    harness.advance(seconds=1)


@pytest.mark.sampled
@pytest.mark.parametrize("is_reloaded", [False, True])
@pytest.mark.parametrize(
    ("tasks", "top"),
    [
        ({"bad": job()}, {}),
        ({"bad": job(for_each={"over": [1, 2]})}, {}),
        ({"a": call(), "bad": call(), "last": call(needs=["bad"])}, {"finally": ["bad", "last"]}),
    ],
    ids=["a running job", "a map", "a closing task"],
)
def test_single_cancel_ends_run_with_corrupt_task(
    harness: SchedulerHarness,
    worker: FakeWorker,
    call_worker: FakeWorker,
    tasks: dict[str, Any],
    top: dict[str, Any],
    *,
    is_reloaded: bool,
) -> None:
    run = submit_run(harness, tasks, **top)
    harness.advance(seconds=1)
    if "argv" in tasks["bad"]:
        harness.grant(worker, harness.last_dispatch("bad[0]" if "for_each" in tasks["bad"] else "bad"))
    damage(harness, "bad")
    if is_reloaded:
        harness.acquire_shards()
    cancel(harness, run)
    for _ in range(5):
        harness.advance(seconds=10)
    assert harness.get_run(run).state == RunState.CANCELLED


def test_corrupt_task_fails_on_approval_instead_of_being_dispatched(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"a": call(approve=True)})
    harness.advance(seconds=1)
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET spec = '{'"))
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "approve", harness.now, None, '{"tasks": ["a"]}')])
            )
        )
    )
    harness.advance(seconds=2)
    assert (harness.get_run(run).state, harness.dispatches) == (RunState.FAILED, [])
    assert "corrupt" in str(harness.get_task(run).message)


def test_cancel_does_not_load_corrupt_row_into_scheduler_state(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    damage(harness, "a")
    harness.acquire_shards()
    cancel(harness, run)
    harness.deliver(worker.report(grant))
    assert not harness.engine.state.attempts.in_flight
    harness.advance(minutes=1)
    assert harness.get_run(run).state == RunState.CANCELLED
