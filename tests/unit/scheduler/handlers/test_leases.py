"""Whoever beats keeps its attempts; whoever is silent loses them when the lease runs out."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import ORDER_TIMEOUT, Hand, Rig, call, job
from warrener.core.errors import Cause
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.control import Members, MemberSeen
from warrener.messages.reports import Outcome
from warrener.messages.submissions import CancelRuns


def test_heartbeats_hold_an_attempt_for_as_long_as_they_come(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    for _ in range(10):
        rig.wait(seconds=20)
        rig.deliver(worker.beat(grant))
        assert worker.extended[-1] == grant.ref
    assert rig.task(run).state is State.RUNNING
    rig.wait(seconds=36)
    assert (rig.task(run).state, rig.task(run).tries) == (State.READY, 0)
    rig.deliver(worker.beat(grant))
    assert [(stop.ref, stop.reason) for stop in worker.stops] == [(grant.ref, "not yours")]


def test_a_forged_heartbeat_extends_nothing(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.wait(seconds=20)
    thief = Hand("job-z", Kind.JOB)
    rig.deliver(thief.beat(grant), worker.beat(grant.model_copy(update={"token": "0" * 32})))
    assert (thief.extended, worker.extended) == ([], [])
    rig.wait(seconds=16)
    assert rig.task(run).state is not State.RUNNING


def test_a_new_owner_gives_every_holder_one_lease(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.now += timedelta(hours=1)
    rig.crash()
    rig.wait(seconds=30)
    assert rig.task(run).state is State.RUNNING
    rig.deliver(worker.beat(grant))
    assert worker.extended == [grant.ref]


def test_a_new_owner_gives_every_order_its_time(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    order = rig.take_order()
    rig.now += timedelta(hours=1)
    rig.crash()
    rig.wait(seconds=5)
    rig.deliver(caller.report(order))
    assert rig.task(run).state is State.SUCCEEDED


def test_an_order_that_a_new_owner_waited_for_is_placed_anew_at_last(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    rig.now += timedelta(hours=1)
    rig.crash()
    rig.now += ORDER_TIMEOUT
    rig.deliver(worker.beat())
    assert rig.task(run).attempt == 2


def test_a_grant_after_a_change_of_owners_has_a_lease_and_no_more(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    rig.crash()
    rig.grant(worker, order)
    rig.wait(seconds=36)
    assert rig.task(run).state is State.READY


def test_work_that_must_not_run_twice_fails_when_lost(rig: Rig, worker: Hand) -> None:
    run, _ = rig.start(worker, on_lost="fail", retry=3)
    rig.wait(seconds=36)
    row = rig.task(run)
    assert (row.state, row.cause, row.message) == (State.FAILED, "lost", "its worker job-a stopped answering")


def held(rig: Rig, worker: Hand) -> tuple[str, object]:
    run, grant = rig.start(worker, on_lost="hold")
    rig.wait(seconds=36)
    row = rig.task(run)
    assert (row.state, row.due_at) == (State.UNREACHABLE, None)
    assert "held" in (row.message or "")
    return run, grant


def test_held_work_waits_for_its_worker(rig: Rig, worker: Hand) -> None:
    run, grant = held(rig, worker)
    rig.wait(hours=10)
    rig.deliver(worker.report(grant))
    assert rig.task(run).state is State.SUCCEEDED


def test_held_work_that_came_back_has_a_lease_again(rig: Rig, worker: Hand) -> None:
    run, grant = held(rig, worker)
    rig.deliver(worker.beat(grant))
    assert (rig.task(run).state, rig.task(run).message) == (State.RUNNING, None)
    rig.wait(seconds=36)
    assert rig.task(run).state is State.UNREACHABLE


def test_held_work_can_be_cancelled_without_its_worker(rig: Rig, worker: Hand) -> None:
    run, grant = held(rig, worker)
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert rig.task(run).state is State.CANCELLING
    assert worker.stops[-1].ref == grant.ref
    rig.wait(seconds=6)
    assert rig.run(run).state == RunState.CANCELLED


def test_gossip_makes_unreachable_and_a_heartbeat_finds(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(Members(members=[MemberSeen(name="job-a", status="failed")]))
    assert rig.task(run).state is State.UNREACHABLE
    rig.submit({"b": job()})
    assert rig.take_order().task_name == "a"  # nothing for a host that is thought dead
    rig.wait(seconds=20)
    rig.deliver(worker.beat(grant))
    assert rig.task(run).state is State.RUNNING
    assert rig.take_order().task_name == "b"


def test_gossip_does_not_shorten_a_lease(rig: Rig, worker: Hand) -> None:
    run, _ = rig.start(worker)
    rig.deliver(Members(members=[MemberSeen(name="job-a", status="failed")]))
    rig.wait(seconds=34)
    assert rig.task(run).state is State.UNREACHABLE
    rig.wait(seconds=2)
    assert rig.task(run).state is State.READY


@pytest.mark.parametrize("full", [False, True])
def test_gossip_that_lies_and_flaps_never_takes_a_live_attempt_away(rig: Rig, worker: Hand, full: bool) -> None:
    run, grant = rig.start(worker)
    lies = ("failed", "left", "failed", "alive", "failed", "leaving", "failed", "failed")
    for round_ in range(60):  # ten minutes, twenty leases
        told = [MemberSeen(name="job-a", status=lies[round_ % len(lies)])]
        rig.deliver(Members(members=[] if full and round_ % 5 == 4 else told, full=full))
        rig.wait(seconds=9)
        rig.deliver(Members(members=[MemberSeen(name="job-a", status="failed")], full=full))
        assert rig.task(run).state in (State.RUNNING, State.UNREACHABLE)
        rig.wait(seconds=1)
        rig.deliver(worker.beat(grant))
        row = rig.task(run)
        assert (row.state, row.attempt) == (State.RUNNING, grant.attempt)
    rig.deliver(worker.report(grant))
    assert rig.task(run).state is State.SUCCEEDED
    assert rig.strays(run) == []


def test_success_reported_while_unreachable_counts(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(Members(members=[MemberSeen(name="job-a", status="failed")]))
    rig.deliver(worker.report(grant))
    assert rig.task(run).state is State.SUCCEEDED


def test_a_job_in_a_batch_system_goes_on_without_its_worker(rig: Rig, worker: Hand) -> None:
    rig.deliver(worker.beat(outlives=True))
    run, grant = rig.start(worker)
    other = Hand("job-b", Kind.JOB)
    rig.hire(other)
    for _ in range(20):
        rig.wait(seconds=30)
        rig.deliver(other.beat())
    rig.crash()
    rig.hire(other)
    for _ in range(20):
        rig.wait(seconds=30)
        rig.deliver(other.beat())
    row = rig.task(run)
    assert (row.state, row.attempt, row.due_at) == (State.UNREACHABLE, 1, None)
    assert "its job goes on at its target" in (row.message or "")
    rig.deliver(worker.beat(grant, outlives=True))
    assert (rig.task(run).state, worker.extended) == (State.RUNNING, [grant.ref])
    rig.deliver(worker.report(grant))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_another_attempt_elsewhere_has_a_lease_again(rig: Rig, worker: Hand) -> None:
    rig.deliver(worker.beat(outlives=True))
    run, grant = rig.start(worker, retry=1)
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT, exit_code=1, message="no"), worker.beat())
    rig.wait(minutes=10)
    rig.deliver(worker.beat())
    rig.grant(worker, rig.take_order("a"))
    assert rig.task(run).state is State.RUNNING
    rig.wait(seconds=36)
    assert rig.task(run).state is State.READY
