"""Tests for recovery that happens immediately after a worker or everything restarts, without waiting for timeouts."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import cast

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.messages.dispatches import ClaimGrant
from warrener.messages.heartbeats import DeletedQueueNotice, EndedWorkerInstance, Heartbeat
from warrener.model.ids import NO_ATTEMPT
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.lost_queues import LostQueueTracker

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def make_first_heartbeat(worker: FakeWorker, *held: ClaimGrant, proof: ClaimGrant, instance_id: str) -> Heartbeat:
    instance = EndedWorkerInstance(
        run=proof.run, n=proof.n, attempt=proof.attempt, instance_id=instance_id, token=proof.token
    )
    return worker.heartbeat(*held).model_copy(update={"seq": 1, "ended_instances": [instance]})


def test_attempts_not_resumed_by_new_worker_instance_are_requeued_immediately(
    harness: SchedulerHarness,
) -> None:
    old, new = FakeWorker("job-a", TaskKind.JOB, instance_id="b1"), FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    harness.add_workers(old)
    lost, _ = harness.start_job(old)
    stored, grant = harness.start_job(old)
    harness.deliver(make_first_heartbeat(new, grant, proof=grant, instance_id="b1"))
    assert (harness.get_task(lost).attempt, harness.get_task(lost).tries) == (2, 0)
    assert (harness.get_task(stored).state, harness.get_task(stored).attempt) == (TaskState.RUNNING, 1)


def test_heartbeat_that_reports_no_ended_instance_requeues_nothing(harness: SchedulerHarness) -> None:
    old, new = FakeWorker("job-a", TaskKind.JOB, instance_id="b1"), FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    harness.add_workers(old)
    run, _ = harness.start_job(old)
    harness.deliver(new.heartbeat())
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


def test_heartbeat_of_earlier_instance_does_not_end_later_instance(harness: SchedulerHarness) -> None:
    old, new = FakeWorker("job-a", TaskKind.JOB, instance_id="b1"), FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    harness.add_workers(old)
    _, proof = harness.start_job(old)
    harness.add_workers(new)
    run, _ = harness.start_job(new)
    harness.deliver(make_first_heartbeat(old, proof=proof, instance_id="b1"))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


@pytest.mark.parametrize("impostor", ["job-a", "job-z"])
def test_worker_instance_cannot_be_ended_with_token_of_another_worker(harness: SchedulerHarness, impostor: str) -> None:
    old, other = (
        FakeWorker("job-a", TaskKind.JOB, instance_id="b1"),
        FakeWorker("job-z", TaskKind.JOB, instance_id="b9"),
    )
    harness.add_workers(old)
    run, _ = harness.start_job(old)
    harness.add_workers(other)
    _, own = harness.start_job(other)
    liar = FakeWorker(impostor, TaskKind.JOB, instance_id="b7")
    harness.deliver(make_first_heartbeat(liar, proof=own, instance_id="b1"))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


def test_unfinished_attempts_of_stopping_worker_are_requeued_immediately(harness: SchedulerHarness) -> None:
    old, other = (
        FakeWorker("job-a", TaskKind.JOB, instance_id="b1"),
        FakeWorker("job-b", TaskKind.JOB, instance_id="b2"),
    )
    harness.add_workers(old)
    run, grant = harness.start_job(old)
    harness.add_workers(other)
    last = make_first_heartbeat(old, proof=grant, instance_id="b1").model_copy(update={"state": "leaving"})
    harness.deliver(last)
    assert (harness.get_task(run).state, harness.get_task(run).attempt, harness.get_task(run).tries) == (
        TaskState.DISPATCHED,
        2,
        0,
    )


def test_dispatches_lost_with_broker_are_requeued_immediately(harness: SchedulerHarness) -> None:
    caller = FakeWorker("call-a")
    harness.add_workers(caller)
    run = harness.submit({"t": call()})
    assert harness.get_task(run).state is TaskState.DISPATCHED
    harness.crash()
    harness.lose_queues()
    harness.deliver()
    assert harness.get_task(run).state is TaskState.READY
    harness.add_workers(caller)
    assert (harness.get_task(run).state, harness.get_task(run).attempt, harness.get_task(run).tries) == (
        TaskState.DISPATCHED,
        2,
        0,
    )


def test_repeated_grant_restarts_lease(harness: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    run, grant = harness.start_job(worker)
    harness.advance(seconds=25)
    harness.deliver(worker.claim(grant))  # The first reply was lost, so the worker counts its lease from this claim.
    harness.advance(seconds=25)
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


def make_lost_queue_heartbeat(worker: FakeWorker, task_queue: str, ago_s: float = 0.0) -> Heartbeat:
    return worker.heartbeat().model_copy(
        update={"lost_queues": [DeletedQueueNotice(task_queue=task_queue, ago_s=ago_s)]}
    )


def test_lost_queue_report_requeues_only_dispatches_in_that_queue(
    harness: SchedulerHarness,
) -> None:
    caller, job_worker = FakeWorker("call-a"), FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(caller, job_worker)
    lost, other = harness.submit({"t": call()}), harness.submit({"t": job()})
    harness.advance(seconds=1)
    harness.deliver(make_lost_queue_heartbeat(caller, harness.get_task(lost).task_queue))
    assert (harness.get_task(lost).state, harness.get_task(lost).attempt, harness.get_task(lost).tries) == (
        TaskState.DISPATCHED,
        2,
        0,
    )
    assert harness.get_task(other).attempt == 1


def test_repeated_lost_queue_report_does_not_requeue_newer_dispatches(harness: SchedulerHarness) -> None:
    caller = FakeWorker("call-a")
    harness.add_workers(caller)
    run = harness.submit({"t": call()})
    harness.advance(seconds=1)
    harness.deliver(make_lost_queue_heartbeat(caller, harness.get_task(run).task_queue))
    harness.advance(seconds=5)
    harness.deliver(make_lost_queue_heartbeat(caller, harness.get_task(run).task_queue, ago_s=5.0))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.DISPATCHED, 2)


def test_lost_report_queue_requeues_dispatched_but_not_running_tasks(
    harness: SchedulerHarness,
) -> None:
    caller, job_worker = FakeWorker("call-a"), FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(caller, job_worker)
    running_run, _ = harness.start_job(job_worker)
    runs = [harness.submit({"t": call()}) for _ in range(3)]
    harness.lose_queues()
    harness.advance(seconds=1)
    assert [harness.get_task(run).attempt for run in runs] == [2, 2, 2]
    assert (harness.get_task(running_run).state, harness.get_task(running_run).attempt) == (TaskState.RUNNING, 1)


def test_many_lost_dispatches_are_requeued_in_batches() -> None:
    lost, rows = LostQueueTracker(), [lost_row(n) for n in range(1_200)]
    lost.add("dispatches.job", NOW + timedelta(seconds=1))
    assert [len(lost.take(rows, NOW + timedelta(seconds=2), 500)) for _ in range(3)] == [500, 500, 200]
    assert not lost


def test_dispatch_with_future_timestamp_counts_as_sent_before_queue_loss() -> None:
    lost = LostQueueTracker()
    lost.add("dispatches.job", NOW - timedelta(minutes=1))
    assert len(lost.take([lost_row(1)], NOW - timedelta(seconds=59), 10)) == 1
    lost.add("dispatches.job", NOW - timedelta(minutes=1))
    assert lost.take([lost_row(1)], NOW, 10) == []


def lost_row(n: int) -> TaskRow:
    return cast(
        "TaskRow",
        SimpleNamespace(
            pool="default",
            ref=(f"r{n}", 0),
            attempt=1,
            state=TaskState.DISPATCHED,
            dispatched_at=NOW,
            task_queue="job",
            worker=None,
            shard=0,
        ),
    )


@pytest.mark.slow
def test_repeated_state_reloads_do_not_postpone_dispatch_timeout_forever(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a"))
    run = harness.submit({"t": call()})
    for _ in range(30):
        harness.acquire_shards()
        harness.advance(seconds=7)
        harness.deliver(FakeWorker("call-a").heartbeat())
    assert harness.get_task(run).attempt > 2


def test_uncommitted_requeue_of_lost_dispatches_is_repeated(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a"))
    run = harness.submit({"t": call()})
    harness.advance(seconds=1)
    harness.engine.record_lost_queue(f"dispatches.{harness.get_task(run).task_queue}", harness.now)
    harness.engine.state.lost_queues.take(
        harness.engine.state.attempts.in_flight.values(), harness.now, 10
    )  # Simulate a tick that was not committed.
    harness.acquire_shards()
    harness.advance(seconds=1)
    assert harness.get_task(run).attempt == 2


def test_attempt_is_requeued_if_instance_died_before_receiving_first_grant(harness: SchedulerHarness) -> None:
    old, new = FakeWorker("job-a", TaskKind.JOB, instance_id="b1"), FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    harness.add_workers(old)
    harness.deliver(old.heartbeat(detached_jobs=True, needs_instance_token=True))
    run, _ = harness.start_job(old)
    assert old.proof is not None
    ended_instance = EndedWorkerInstance(**NO_ATTEMPT._asdict(), instance_id=old.instance_id, token=old.proof)
    harness.deliver(
        new.heartbeat(detached_jobs=True, ended_instances=[ended_instance.model_copy(update={"token": "0" * 32})])
    )
    assert harness.get_task(run).attempt == 1
    harness.deliver(new.heartbeat(detached_jobs=True, ended_instances=[ended_instance]))
    assert (harness.get_task(run).attempt, harness.get_task(run).tries) == (2, 0)


@pytest.mark.usefixtures("without_backoff")
def test_worker_crashes_do_not_make_batch_system_job_poison(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job()})
    ended = []
    for number in range(1, 6):
        instance = FakeWorker("hpc", TaskKind.JOB, instance_id=f"b{number}")
        harness.add_workers(instance)
        harness.deliver(instance.heartbeat(detached_jobs=True, needs_instance_token=True, ended_instances=ended))
        harness.grant(instance, harness.last_dispatch("a"))
        ended = [EndedWorkerInstance(**NO_ATTEMPT._asdict(), instance_id=instance.instance_id, token=instance.proof)]
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.QUEUED, 5)
