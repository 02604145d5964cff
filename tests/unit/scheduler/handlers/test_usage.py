"""Tests that resource usage and progress of attempts are stored, published, and passed to the next attempt."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FailureCause
from warrener.messages.dispatches import ClaimGrant
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.messages.reports import AttemptOutcome
from warrener.messages.usage_and_progress import ProgressReport, RequestedResources, ResourceUsage
from warrener.model.ids import TaskRef
from warrener.model.task_states import TaskState
from warrener_services.gateway.queries.runs import (
    build_run_detail,
    build_task_detail,
    find_run,
    find_task,
)

USED = ResourceUsage(memory_bytes=2**30, cpu_s=3.5, read_bytes=0, written_bytes=7, requested=RequestedResources(cpus=2))
HALF = ProgressReport(fraction=0.5, message="epoch 5", remaining_s=60)


def with_progress(worker: FakeWorker, grant: ClaimGrant, progress: ProgressReport):
    held = HeartbeatAttempt(run=grant.run, n=grant.n, attempt=grant.attempt, token=grant.token, progress=progress)
    return worker.heartbeat(attempts=[held])


def get_task_view(harness: SchedulerHarness, run: str):
    def poll(tx):
        _, task = find_task(tx, run, "a")
        return build_task_detail(tx, task)

    return harness.transact(poll)


def test_resource_usage_is_stored_with_each_attempt(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retries={"count": 1, "delay": "1s"})})
    first = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(first, AttemptOutcome.FAILED, cause=FailureCause.EXIT, usage=USED))
    harness.advance(seconds=3)
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), usage=USED.model_copy(update={"cpu_s": 9.0}))
    )
    task = get_task_view(harness, run)
    assert (task.state, task.attempts[0].usage, task.usage.cpu_s) == (TaskState.SUCCEEDED, USED, 9.0)
    assert [event.usage.cpu_s for event in harness.events if event.usage] == [3.5, 9.0]


def test_running_attempt_shows_progress_and_expected_end(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(with_progress(worker, grant, HALF))
    (task,) = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run))).tasks
    assert task.progress is not None
    assert (task.progress.fraction, task.progress.message) == (0.5, "epoch 5")
    assert task.progress.ends_at == task.progress.at + timedelta(seconds=60)


def test_unchanged_progress_is_not_written_again(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    for left_s in (60, 50, 40):
        harness.deliver(with_progress(worker, grant, HALF.model_copy(update={"remaining_s": left_s})))
    assert len([event for event in harness.events if event.progress]) == 1


def test_progress_with_invalid_token_is_ignored(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(with_progress(worker, grant.model_copy(update={"token": "0" * 32}), HALF))
    assert get_task_view(harness, run).progress is None


@pytest.mark.parametrize("crash", [False, True])
def test_next_attempt_receives_progress_of_previous_attempt(
    harness: SchedulerHarness, worker: FakeWorker, crash: bool
) -> None:
    harness.submit({"a": job(retries={"count": 1, "delay": "1s"})})
    dispatch = harness.last_dispatch()
    assert not dispatch.progress
    grant = harness.grant(worker, dispatch)
    harness.deliver(with_progress(worker, grant, HALF))
    if crash:
        harness.crash()
        harness.acquire_shards()
        harness.add_workers(worker)
    harness.deliver(
        worker.report(
            grant,
            AttemptOutcome.FAILED,
            cause=FailureCause.EXIT,
            progress=ProgressReport(fraction=0.75, message="epoch 7"),
        )
    )
    harness.advance(seconds=3)
    assert harness.last_dispatch().progress == "0.7500 epoch 7"


def test_plain_calls_store_no_usage_rows(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch()))
    assert harness.transact(lambda tx: tx.tasks.list_usage([TaskRef(run, 0)])) == []
