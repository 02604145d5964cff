"""Tests for leases: heartbeats keep a worker's attempts alive, and it loses them when the lease expires."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import DISPATCH_TIMEOUT, FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FailureCause
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState


def test_heartbeats_keep_attempt_alive_until_they_stop(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    for _ in range(10):
        harness.advance(seconds=20)
        harness.deliver(worker.heartbeat(grant))
        assert worker.extended[-1] == grant.ref
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.advance(seconds=36)
    assert (harness.get_task(run).state, harness.get_task(run).tries) == (TaskState.READY, 0)
    harness.deliver(worker.heartbeat(grant))
    assert [(stop.ref, stop.reason) for stop in worker.stops] == [(grant.ref, "revoked")]


def test_forged_heartbeat_does_not_extend_lease(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.advance(seconds=20)
    impostor = FakeWorker("job-z", TaskKind.JOB)
    harness.deliver(impostor.heartbeat(grant), worker.heartbeat(grant.model_copy(update={"token": "0" * 32})))
    assert (impostor.extended, worker.extended) == ([], [])
    harness.advance(seconds=16)
    assert harness.get_task(run).state is not TaskState.RUNNING


def test_new_shard_leader_gives_running_attempts_full_lease(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.now += timedelta(hours=1)
    harness.crash()
    harness.advance(seconds=30)
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(worker.heartbeat(grant))
    assert worker.extended == [grant.ref]


def test_new_shard_leader_restarts_dispatch_timeout(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    dispatch = harness.last_dispatch()
    harness.now += timedelta(hours=1)
    harness.crash()
    harness.advance(seconds=5)
    harness.deliver(call_worker.report(dispatch))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_new_shard_leader_requeues_dispatch_after_timeout(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    harness.now += timedelta(hours=1)
    harness.crash()
    harness.now += DISPATCH_TIMEOUT
    harness.deliver(worker.heartbeat())
    assert harness.get_task(run).attempt == 2


def test_grant_after_leader_change_has_normal_lease_duration(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.crash()
    harness.grant(worker, dispatch)
    harness.advance(seconds=36)
    assert harness.get_task(run).state is TaskState.READY


def test_lost_task_with_on_lost_fail_is_not_retried(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, _ = harness.start_job(worker, on_lost="fail", retries=3)
    harness.advance(seconds=36)
    row = harness.get_task(run)
    assert (row.state, row.cause, row.message) == (TaskState.FAILED, "lost", "its worker job-a stopped responding")


def start_held_job(harness: SchedulerHarness, worker: FakeWorker) -> tuple[str, object]:
    """Start a job with `on_lost: hold`, let its lease expire, and return its run and grant."""
    run, grant = harness.start_job(worker, on_lost="hold")
    harness.advance(seconds=36)
    row = harness.get_task(run)
    assert (row.state, row.due_at) == (TaskState.UNREACHABLE, None)
    assert "held" in (row.message or "")
    return run, grant


def test_held_task_waits_for_its_worker(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = start_held_job(harness, worker)
    harness.advance(hours=10)
    harness.deliver(worker.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_held_task_gets_new_lease_when_its_worker_returns(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = start_held_job(harness, worker)
    harness.deliver(worker.heartbeat(grant))
    assert (harness.get_task(run).state, harness.get_task(run).message) == (TaskState.RUNNING, None)
    harness.advance(seconds=36)
    assert harness.get_task(run).state is TaskState.UNREACHABLE


def test_held_task_can_be_cancelled_without_its_worker(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = start_held_job(harness, worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_task(run).state is TaskState.CANCELLING
    assert worker.stops[-1].ref == grant.ref
    harness.advance(seconds=6)
    assert harness.get_run(run).state == RunState.CANCELLED


def test_failed_membership_makes_task_unreachable_until_next_heartbeat(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(MembershipUpdate(members=[GossipMemberInfo(name="job-a", status="failed")]))
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    harness.submit({"b": job()})
    assert harness.last_dispatch().task_name == "a"  # Nothing is dispatched to a host that is presumed dead.
    harness.advance(seconds=20)
    harness.deliver(worker.heartbeat(grant))
    assert harness.get_task(run).state is TaskState.RUNNING
    assert harness.last_dispatch().task_name == "b"


def test_failed_membership_does_not_shorten_lease(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, _ = harness.start_job(worker)
    harness.deliver(MembershipUpdate(members=[GossipMemberInfo(name="job-a", status="failed")]))
    harness.advance(seconds=34)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    harness.advance(seconds=2)
    assert harness.get_task(run).state is TaskState.READY


@pytest.mark.expensive
@pytest.mark.parametrize("full", [False, True])
def test_false_and_flapping_membership_never_ends_live_attempt(
    harness: SchedulerHarness, worker: FakeWorker, full: bool
) -> None:
    run, grant = harness.start_job(worker)
    false_statuses = ("failed", "left", "failed", "alive", "failed", "leaving", "failed", "failed")
    for round_ in range(18):  # Three minutes, which is six lease periods.
        members = [GossipMemberInfo(name="job-a", status=false_statuses[round_ % len(false_statuses)])]
        harness.deliver(MembershipUpdate(members=[] if full and round_ % 5 == 4 else members, is_snapshot=full))
        harness.advance(seconds=9)
        harness.deliver(MembershipUpdate(members=[GossipMemberInfo(name="job-a", status="failed")], is_snapshot=full))
        assert harness.get_task(run).state in (TaskState.RUNNING, TaskState.UNREACHABLE)
        harness.advance(seconds=1)
        harness.deliver(worker.heartbeat(grant))
        row = harness.get_task(run)
        assert (row.state, row.attempt) == (TaskState.RUNNING, grant.attempt)
    harness.deliver(worker.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    assert harness.list_stale_reasons(run) == []


def test_success_reported_while_unreachable_is_applied(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(MembershipUpdate(members=[GossipMemberInfo(name="job-a", status="failed")]))
    harness.deliver(worker.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_batch_system_job_continues_without_its_worker(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.deliver(worker.heartbeat(detached_jobs=True))
    run, grant = harness.start_job(worker)
    other = FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(other)
    for _ in range(20):
        harness.advance(seconds=30)
        harness.deliver(other.heartbeat())
    harness.crash()
    harness.add_workers(other)
    for _ in range(20):
        harness.advance(seconds=30)
        harness.deliver(other.heartbeat())
    row = harness.get_task(run)
    assert (row.state, row.attempt, row.due_at) == (TaskState.UNREACHABLE, 1, None)
    assert "its job continues on its target" in (row.message or "")
    harness.deliver(worker.heartbeat(grant, detached_jobs=True))
    assert (harness.get_task(run).state, worker.extended) == (TaskState.QUEUED, [grant.ref])
    harness.deliver(worker.report(grant))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_retry_outside_batch_system_has_normal_lease(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.deliver(worker.heartbeat(detached_jobs=True))
    run, grant = harness.start_job(worker, retries=1)
    harness.deliver(
        worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=1, message="no"),
        worker.heartbeat(),
    )
    harness.advance(minutes=10)
    harness.deliver(worker.heartbeat())
    harness.grant(worker, harness.last_dispatch("a"))
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.advance(seconds=36)
    assert harness.get_task(run).state is TaskState.READY
