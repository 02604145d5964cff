"""Tests for the command that cancels runs."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, job
from warrener.core.errors import FailureCause
from warrener.messages.control import GossipMemberInfo, MembershipUpdate, SchedulerWakeupMessage
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand


def test_run_cancelled_before_expansion_finishes_as_cancelled(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]), SchedulerWakeupMessage(shards=[0]))
    harness.advance(seconds=2)
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.dispatches == []
    assert harness.list_published_states(run) == ["cancelled"]


def test_run_cancelled_before_expansion_can_be_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    run = harness.rerun(run)
    assert harness.last_dispatch().run == run


def test_cancel_command_applies_to_run_expanded_in_same_tick(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, {"a": call(), "b": job(needs=["a"])})
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    harness.advance(seconds=2)
    assert harness.get_run(run).state == RunState.CANCELLED
    assert set(harness.get_states(run).values()) == {TaskState.CANCELLED}


def test_cancel_by_another_owner_is_ignored(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(CancelRunsMessage(owner="you", runs=[run]))
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_run_without_active_attempts_is_cancelled_immediately(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.list_published_states(run) == ["running", "cancelled"]


def test_unclaimed_dispatch_is_cancelled_immediately(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.deliver(worker.claim(dispatch))
    assert worker.refusals == [(dispatch.ref, "superseded")]


def test_running_task_is_stopped_and_then_cancelled(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLING
    assert [(stop.ref, stop.reason) for stop in worker.stops] == [(grant.ref, "cancelled")]
    harness.deliver(worker.heartbeat(grant))
    assert len(worker.stops) == 2  # The stop request is repeated in case the first one was lost.
    harness.deliver(worker.report(grant, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
    assert harness.get_run(run).state == RunState.CANCELLED


def test_task_that_succeeds_before_being_stopped_counts_as_succeeded(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]), worker.report(grant))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_cancel_reason_is_recorded_on_each_task(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    waiting = harness.submit({"a": job()})
    for one in (run, waiting):
        harness.transact(
            lambda tx, one=one: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(one, "cancel", harness.now, "a wrong sample")]))
            )
        )
    harness.advance(seconds=2)
    harness.deliver(worker.report(grant, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
    for one in (run, waiting):
        assert harness.get_run(one).state == RunState.CANCELLED
        assert harness.get_task(one).message == "a wrong sample"


def test_failure_during_cancellation_is_not_retried(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retries=5)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_run(run).state == RunState.CANCELLED


def test_worker_that_does_not_confirm_cancellation_loses_attempt(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.advance(seconds=36)
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.deliver(worker.report(grant))
    assert worker.receipts[-1].applied is False


def test_unreachable_task_is_cancelled_when_its_lease_expires(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, _ = harness.start_job(worker)
    harness.deliver(
        MembershipUpdate(members=[GossipMemberInfo(name="job-a", status="failed")]),
        CancelRunsMessage(owner="me", runs=[run]),
    )
    assert harness.get_run(run).state == RunState.CANCELLING
    harness.advance(seconds=36)
    assert harness.get_run(run).state == RunState.CANCELLED


@pytest.mark.parametrize("crashed", [False, True])
def test_direct_call_can_still_report_shortly_after_cancel(
    harness: SchedulerHarness, call_worker: FakeWorker, crashed: bool
) -> None:
    run = harness.submit({"a": call()})
    other = harness.submit({"a": call()})
    first, second = (
        next(dispatch for dispatch in harness.dispatches if dispatch.run == which) for which in (run, other)
    )
    if crashed:
        harness.crash()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run, other]))
    harness.deliver(call_worker.report(first), call_worker.claim(second))
    assert call_worker.refusals == [(second.ref, "cancelled")]
    assert (harness.get_run(run).state, harness.get_run(other).state) == (RunState.SUCCEEDED, RunState.CANCELLED)


@pytest.mark.parametrize("crashed", [False, True])
def test_direct_call_that_does_not_report_is_cancelled(
    harness: SchedulerHarness, call_worker: FakeWorker, crashed: bool
) -> None:
    run = harness.submit({"a": call()})
    if crashed:
        harness.crash()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert crashed or [(stop.run, stop.reason) for stop in call_worker.stops] == [(run, "cancelled")]
    harness.advance(seconds=6)
    assert harness.get_run(run).state == RunState.CANCELLED


def test_task_waiting_for_retry_is_cancelled(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retries=5)
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.advance(hours=1)
    assert harness.get_run(run).state == RunState.CANCELLED
