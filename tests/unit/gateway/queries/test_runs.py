"""Tests for the gateway's views of a run."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.messages.reports import AttemptOutcome
from warrener.model.task_states import TaskState
from warrener_services.gateway.queries.runs import build_run_detail, find_run


def test_truncated_task_list_prefers_failed_and_active_tasks(harness: SchedulerHarness) -> None:
    worker = FakeWorker("a", slots=3)
    harness.add_workers(worker)
    run = harness.submit({f"t{n}": call() for n in range(20)})
    harness.deliver(worker.report(harness.dispatches[1], AttemptOutcome.FAILED))
    whole = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run)))
    some = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run), 3))
    none = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run), 0))
    assert (len(whole.tasks), whole.omitted) == (20, 0)
    assert [task.state for task in some.tasks] == [TaskState.FAILED, TaskState.DISPATCHED, TaskState.DISPATCHED]
    assert (some.omitted, none.omitted) == (17, 20)
    assert whole.counts == some.counts == none.counts
