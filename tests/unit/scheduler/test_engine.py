"""Tests for general properties of the scheduler engine: fencing, crash recovery and memory use."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FencedError
from warrener.messages.submissions import RunSubmission
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState


def test_fenced_engine_writes_nothing(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "other"))
    with pytest.raises(FencedError):
        harness.deliver(call_worker.report(harness.last_dispatch()))
    assert harness.get_task(run).state is TaskState.DISPATCHED
    harness.crash()
    harness.deliver(call_worker.report(harness.last_dispatch()))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_unconfirmed_messages_are_resent_after_crash(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    harness.submit({"a": call()})
    before = len(harness.dispatches)
    harness.crash()
    assert len(harness.dispatches) == before + 1
    harness.deliver()
    assert harness.transact(lambda tx: tx.messages.list_unsent(range(4), 10)) == []


def test_confirmed_messages_are_not_resent_after_crash(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    harness.submit({"a": call()})
    harness.deliver()
    before = len(harness.dispatches)
    harness.crash()
    assert len(harness.dispatches) == before


def test_finished_runs_leave_nothing_in_memory(
    harness: SchedulerHarness, worker: FakeWorker, call_worker: FakeWorker
) -> None:
    for _ in range(5):
        run = harness.submit({"a": job(), "b": call(needs=["a"])})
        grant = harness.grant(worker, harness.last_dispatch("a"))
        harness.deliver(worker.heartbeat(grant))
        harness.deliver(worker.report(grant))
        harness.deliver(call_worker.report(harness.last_dispatch("b")))
        assert harness.get_run(run).state == RunState.SUCCEEDED
    state = harness.engine.state
    assert not state.attempts.in_flight
    assert not state.ready_queues.rows
    assert not state.attempts.leases
    assert not state.runs.sites
    assert not any(state.attempts.used_slots.values())
    assert not any(len(ready_queue.window) for ready_queue in state.ready_queues)


@pytest.mark.slow
def test_ready_tasks_beyond_memory_limit_stay_in_database(harness: SchedulerHarness) -> None:
    for number in range(30):
        harness.submit({f"t{n}": call() for n in range(200)}, RunSubmission(key=str(number)))
    assert len(harness.engine.state.ready_queues.rows) <= 4_000
    harness.add_workers(FakeWorker("call-a", slots=100_000))
    for _ in range(10):
        harness.deliver()
    assert len(harness.dispatches) == 6_000
