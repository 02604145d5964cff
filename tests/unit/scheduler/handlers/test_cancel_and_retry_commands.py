"""What people want of runs: to cancel them, or to give them another go."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, job
from warrener.core.errors import FailureCause
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import NewRunCommand
from warrener.messages.control import MemberInfo, MembershipUpdate, WakeupMessage
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage


def test_a_run_that_is_cancelled_before_it_is_taken_up_ends(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]), WakeupMessage(shards=[0]))
    harness.advance(seconds=2)
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.dispatches == []
    assert harness.list_published_states(run) == ["cancelled"]


def test_a_run_that_ended_before_it_was_taken_up_can_be_retried(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "retry", harness.now)])))
    harness.advance(seconds=2)
    harness.advance(seconds=2)
    assert harness.last_dispatch().run == run


def test_an_intent_to_cancel_meets_a_run_taken_up_in_the_same_tick(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, {"a": call(), "b": job(needs=["a"])})
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "cancel", harness.now)])))
    harness.advance(seconds=2)
    assert harness.get_run(run).state == RunState.CANCELLED
    assert set(harness.get_states(run).values()) == {TaskState.CANCELLED}


def test_nobody_cancels_for_another_owner(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(CancelRunsMessage(owner="you", runs=[run]))
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_what_nobody_holds_is_cancelled_at_once(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.list_published_states(run) == ["running", "cancelled"]


def test_an_unclaimed_order_is_cancelled_at_once(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.deliver(worker.claim(dispatch))
    assert worker.refusals == [(dispatch.ref, "superseded")]


def test_a_running_task_is_stopped_and_then_cancelled(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLING
    assert [(stop.ref, stop.reason) for stop in worker.stops] == [(grant.ref, "cancelled")]
    harness.deliver(worker.heartbeat(grant))
    assert len(worker.stops) == 2  # the first may have been lost
    harness.deliver(worker.report(grant, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
    assert harness.get_run(run).state == RunState.CANCELLED


def test_success_before_the_kill_is_success(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]), worker.report(grant))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_why_a_run_was_cancelled_is_told_of_each_of_its_tasks(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    waiting = harness.submit({"a": job()})
    for one in (run, waiting):
        harness.transact(
            lambda tx, one=one: tx.write(
                ChangeSet(forwarded_commands=[NewRunCommand(one, "cancel", harness.now, "a wrong sample")])
            )
        )
    harness.advance(seconds=2)
    harness.deliver(worker.report(grant, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
    for one in (run, waiting):
        assert harness.get_run(one).state == RunState.CANCELLED
        assert harness.get_task(one).message == "a wrong sample"


def test_a_failure_while_cancelling_is_not_tried_again(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retry=5)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_run(run).state == RunState.CANCELLED


def test_a_worker_that_does_not_confirm_loses_the_attempt(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.advance(seconds=36)
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.deliver(worker.report(grant))
    assert worker.receipts[-1].applied is False


def test_an_unreachable_task_is_cancelled_when_its_lease_is_over(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, _ = harness.start_job(worker)
    harness.deliver(
        MembershipUpdate(members=[MemberInfo(name="job-a", status="failed")]), CancelRunsMessage(owner="me", runs=[run])
    )
    assert harness.get_run(run).state == RunState.CANCELLING
    harness.advance(seconds=36)
    assert harness.get_run(run).state == RunState.CANCELLED


@pytest.mark.parametrize("crashed", [False, True])
def test_a_direct_call_may_still_report_for_a_moment(
    harness: SchedulerHarness, call_worker: FakeWorker, crashed: bool
) -> None:
    run = harness.submit({"a": call()})
    other = harness.submit({"a": call()})
    first, second = (next(one for one in harness.dispatches if one.run == which) for which in (run, other))
    if crashed:
        harness.crash()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run, other]))
    harness.deliver(call_worker.report(first), call_worker.claim(second))
    assert call_worker.refusals == [(second.ref, "cancelled")]
    assert (harness.get_run(run).state, harness.get_run(other).state) == (RunState.SUCCEEDED, RunState.CANCELLED)


@pytest.mark.parametrize("crashed", [False, True])
def test_a_direct_call_that_says_nothing_is_cancelled(
    harness: SchedulerHarness, call_worker: FakeWorker, crashed: bool
) -> None:
    run = harness.submit({"a": call()})
    if crashed:
        harness.crash()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    harness.advance(seconds=6)
    assert harness.get_run(run).state == RunState.CANCELLED


def test_a_task_waiting_for_its_retry_is_cancelled(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retry=5)
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.advance(hours=1)
    assert harness.get_run(run).state == RunState.CANCELLED


def test_what_did_not_succeed_gets_another_go(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(), "c": call(needs=["b"], args={"x": "{{ tasks.a.output }}"})})
    harness.deliver(call_worker.report(harness.last_dispatch("a"), output=7))
    harness.deliver(call_worker.report(harness.last_dispatch("b"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_run(run).state == RunState.FAILED
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "retry", harness.now)])))
    harness.advance(seconds=2)
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "b": TaskState.DISPATCHED, "c": TaskState.WAITING}
    again = harness.last_dispatch("b")
    assert again.attempt == 2
    harness.deliver(call_worker.report(again))
    assert harness.last_dispatch("c").body["args"] == {"x": 7}
    harness.deliver(call_worker.report(harness.last_dispatch("c")))
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert harness.list_published_states(run) == ["running", "failed", "running", "succeeded"]


def test_a_running_run_is_not_retried(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "retry", harness.now)])))
    harness.advance(seconds=2)
    assert harness.get_task(run).attempt == 1
