"""What people want of runs: to cancel them, or to give them another go."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, call, job
from warrener.core.errors import Cause
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.control import Members, MemberSeen, Wake
from warrener.messages.reports import Outcome
from warrener.messages.submissions import CancelRuns


def test_a_run_that_is_cancelled_before_it_is_taken_up_ends(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {"a": call()})
    rig.deliver(CancelRuns(owner="me", runs=[run]), Wake(shards=[0]))
    rig.wait(seconds=2)
    assert rig.run(run).state == RunState.CANCELLED
    assert rig.orders == []
    assert rig.told(run) == ["cancelled"]


def test_a_run_that_ended_before_it_was_taken_up_can_be_retried(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {"a": call()})
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    rig.wait(seconds=2)
    assert rig.take_order().run == run


def test_an_intent_to_cancel_meets_a_run_taken_up_in_the_same_tick(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {"a": call(), "b": job(needs=["a"])})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=2)
    assert rig.run(run).state == RunState.CANCELLED
    assert set(rig.states(run).values()) == {State.CANCELLED}


def test_nobody_cancels_for_another_owner(rig: Rig) -> None:
    run = rig.submit({"a": call()})
    rig.deliver(CancelRuns(owner="you", runs=[run]))
    assert rig.states(run) == {"a": State.READY}


def test_what_nobody_holds_is_cancelled_at_once(rig: Rig) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"])})
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert rig.run(run).state == RunState.CANCELLED
    assert rig.told(run) == ["running", "cancelled"]


def test_an_unclaimed_order_is_cancelled_at_once(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert rig.run(run).state == RunState.CANCELLED
    rig.deliver(worker.claim(order))
    assert worker.refusals == [(order.ref, "superseded")]


def test_a_running_task_is_stopped_and_then_cancelled(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert rig.run(run).state == RunState.CANCELLING
    assert [(stop.ref, stop.reason) for stop in worker.stops] == [(grant.ref, "cancelled")]
    rig.deliver(worker.beat(grant))
    assert len(worker.stops) == 2  # the first may have been lost
    rig.deliver(worker.report(grant, Outcome.CANCELLED, cause=Cause.CANCELLED))
    assert rig.run(run).state == RunState.CANCELLED


def test_success_before_the_kill_is_success(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(CancelRuns(owner="me", runs=[run]), worker.report(grant))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_why_a_run_was_cancelled_is_told_of_each_of_its_tasks(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    waiting = rig.submit({"a": job()})
    for one in (run, waiting):
        rig.do(lambda tx, one=one: tx.write(Changes(wanted=[Wish(one, "cancel", rig.now, "a wrong sample")])))
    rig.wait(seconds=2)
    rig.deliver(worker.report(grant, Outcome.CANCELLED, cause=Cause.CANCELLED))
    for one in (run, waiting):
        assert rig.run(one).state == RunState.CANCELLED
        assert rig.task(one).message == "a wrong sample"


def test_a_failure_while_cancelling_is_not_tried_again(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker, retry=5)
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT))
    assert rig.run(run).state == RunState.CANCELLED


def test_a_worker_that_does_not_confirm_loses_the_attempt(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    rig.wait(seconds=36)
    assert rig.run(run).state == RunState.CANCELLED
    rig.deliver(worker.report(grant))
    assert worker.receipts[-1].applied is False


def test_an_unreachable_task_is_cancelled_when_its_lease_is_over(rig: Rig, worker: Hand) -> None:
    run, _ = rig.start(worker)
    rig.deliver(Members(members=[MemberSeen(name="job-a", status="failed")]), CancelRuns(owner="me", runs=[run]))
    assert rig.run(run).state == RunState.CANCELLING
    rig.wait(seconds=36)
    assert rig.run(run).state == RunState.CANCELLED


@pytest.mark.parametrize("crashed", [False, True])
def test_a_direct_call_may_still_report_for_a_moment(rig: Rig, caller: Hand, crashed: bool) -> None:
    run = rig.submit({"a": call()})
    other = rig.submit({"a": call()})
    first, second = (next(one for one in rig.orders if one.run == which) for which in (run, other))
    if crashed:
        rig.crash()
    rig.deliver(CancelRuns(owner="me", runs=[run, other]))
    rig.deliver(caller.report(first), caller.claim(second))
    assert caller.refusals == [(second.ref, "cancelled")]
    assert (rig.run(run).state, rig.run(other).state) == (RunState.SUCCEEDED, RunState.CANCELLED)


@pytest.mark.parametrize("crashed", [False, True])
def test_a_direct_call_that_says_nothing_is_cancelled(rig: Rig, caller: Hand, crashed: bool) -> None:
    run = rig.submit({"a": call()})
    if crashed:
        rig.crash()
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    rig.wait(seconds=6)
    assert rig.run(run).state == RunState.CANCELLED


def test_a_task_waiting_for_its_retry_is_cancelled(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker, retry=5)
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT))
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert rig.run(run).state == RunState.CANCELLED
    rig.wait(hours=1)
    assert rig.run(run).state == RunState.CANCELLED


def test_what_did_not_succeed_gets_another_go(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(), "c": call(needs=["b"], args={"x": "{{ tasks.a.output }}"})})
    rig.deliver(caller.report(rig.take_order("a"), output=7))
    rig.deliver(caller.report(rig.take_order("b"), Outcome.FAILED, cause=Cause.ERROR))
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.states(run) == {"a": State.SUCCEEDED, "b": State.ORDERED, "c": State.WAITING}
    again = rig.take_order("b")
    assert again.attempt == 2
    rig.deliver(caller.report(again))
    assert rig.take_order("c").body["args"] == {"x": 7}
    rig.deliver(caller.report(rig.take_order("c")))
    assert rig.run(run).state == RunState.SUCCEEDED
    assert rig.told(run) == ["running", "failed", "running", "succeeded"]


def test_a_running_run_is_not_retried(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.task(run).attempt == 1
