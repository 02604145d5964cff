"""What a scheduler does at once after a restart, of a worker or of everything, instead of waiting for time to pass."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import cast

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.ids import NO_ATTEMPT
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import Grant
from warrener.messages.heartbeats import EndedLife, Heartbeat, LostLane
from warrener_services.scheduler.state.lost_queues import GoneQueues

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def first_beat(hand: Hand, *held: Grant, proof: Grant, boot: str) -> Heartbeat:
    life = EndedLife(run=proof.run, n=proof.n, attempt=proof.attempt, boot=boot, token=proof.token)
    return hand.beat(*held).model_copy(update={"seq": 1, "ended": [life]})


def test_what_the_earlier_life_held_and_the_new_one_did_not_take_back_is_placed_anew_at_once(rig: Rig) -> None:
    old, new = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-a", Kind.JOB, boot="b2")
    rig.hire(old)
    lost, _ = rig.start(old)
    kept, grant = rig.start(old)
    rig.deliver(first_beat(new, grant, proof=grant, boot="b1"))
    assert (rig.task(lost).attempt, rig.task(lost).tries) == (2, 0)
    assert (rig.task(kept).state, rig.task(kept).attempt) == (State.RUNNING, 1)


def test_a_heartbeat_that_ends_no_life_gives_up_nothing(rig: Rig) -> None:
    old, new = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-a", Kind.JOB, boot="b2")
    rig.hire(old)
    run, _ = rig.start(old)
    rig.deliver(new.beat())
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 1)


def test_the_word_of_an_earlier_life_does_not_end_a_later_one(rig: Rig) -> None:
    old, new = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-a", Kind.JOB, boot="b2")
    rig.hire(old)
    _, proof = rig.start(old)
    rig.hire(new)
    run, _ = rig.start(new)
    rig.deliver(first_beat(old, proof=proof, boot="b1"))
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 1)


@pytest.mark.parametrize("thief", ["job-a", "job-z"])
def test_a_life_is_not_ended_by_whoever_says_so(rig: Rig, thief: str) -> None:
    old, other = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-z", Kind.JOB, boot="b9")
    rig.hire(old)
    run, _ = rig.start(old)
    rig.hire(other)
    _, own = rig.start(other)
    liar = Hand(thief, Kind.JOB, boot="b7")
    rig.deliver(first_beat(liar, proof=own, boot="b1"))
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 1)


def test_what_a_stopping_worker_could_not_finish_is_placed_anew_at_once(rig: Rig) -> None:
    old, other = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-b", Kind.JOB, boot="b2")
    rig.hire(old)
    run, grant = rig.start(old)
    rig.hire(other)
    last = first_beat(old, proof=grant, boot="b1").model_copy(update={"state": "leaving"})
    rig.deliver(last)
    assert (rig.task(run).state, rig.task(run).attempt, rig.task(run).tries) == (State.ORDERED, 2, 0)


def test_orders_that_went_with_their_broker_are_placed_anew_at_once(rig: Rig) -> None:
    caller = Hand("call-a")
    rig.hire(caller)
    run = rig.submit({"t": call()})
    assert rig.task(run).state is State.ORDERED
    rig.crash()
    rig.lose_queues()
    rig.deliver()
    assert rig.task(run).state is State.READY
    rig.hire(caller)
    assert (rig.task(run).state, rig.task(run).attempt, rig.task(run).tries) == (State.ORDERED, 2, 0)


def test_a_grant_told_again_begins_the_lease_again(rig: Rig) -> None:
    worker = Hand("job-a", Kind.JOB)
    rig.hire(worker)
    run, grant = rig.start(worker)
    rig.wait(seconds=25)
    rig.deliver(worker.claim(grant))  # the first answer got lost; the worker will count from this claim
    rig.wait(seconds=25)
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 1)


def lost_beat(hand: Hand, lane: str, ago_s: float = 0.0) -> Heartbeat:
    return hand.beat().model_copy(update={"lost": [LostLane(lane=lane, ago_s=ago_s)]})


def test_orders_are_placed_anew_when_a_worker_says_that_their_queue_is_gone_and_others_are_not(rig: Rig) -> None:
    caller, jobber = Hand("call-a"), Hand("job-a", Kind.JOB)
    rig.hire(caller, jobber)
    lost, other = rig.submit({"t": call()}), rig.submit({"t": job()})
    rig.wait(seconds=1)
    rig.deliver(lost_beat(caller, rig.task(lost).lane))
    assert (rig.task(lost).state, rig.task(lost).attempt, rig.task(lost).tries) == (State.ORDERED, 2, 0)
    assert rig.task(other).attempt == 1


def test_a_queue_that_is_told_of_again_recalls_nothing_that_was_ordered_since(rig: Rig) -> None:
    caller = Hand("call-a")
    rig.hire(caller)
    run = rig.submit({"t": call()})
    rig.wait(seconds=1)
    rig.deliver(lost_beat(caller, rig.task(run).lane))
    rig.wait(seconds=5)
    rig.deliver(lost_beat(caller, rig.task(run).lane, ago_s=5.0))
    assert (rig.task(run).state, rig.task(run).attempt) == (State.ORDERED, 2)


def test_what_was_sent_to_a_queue_of_reports_that_is_gone_is_ordered_anew_and_what_runs_is_not(rig: Rig) -> None:
    caller, jobber = Hand("call-a"), Hand("job-a", Kind.JOB)
    rig.hire(caller, jobber)
    at_work, _ = rig.start(jobber)
    runs = [rig.submit({"t": call()}) for _ in range(3)]
    rig.lose_queues()
    rig.wait(seconds=1)
    assert [rig.task(run).attempt for run in runs] == [2, 2, 2]
    assert (rig.task(at_work).state, rig.task(at_work).attempt) == (State.RUNNING, 1)


def test_many_lost_orders_are_placed_anew_a_part_at_a_time() -> None:
    lost, rows = GoneQueues(), [lost_row(n) for n in range(1_200)]
    lost.add("orders.job", NOW + timedelta(seconds=1))
    assert [len(lost.take(rows, NOW + timedelta(seconds=2), 500)) for _ in range(3)] == [500, 500, 200]
    assert not lost


def test_an_order_of_the_future_was_sent_before_the_clock_was_set_back() -> None:
    lost = GoneQueues()
    lost.add("orders.job", NOW - timedelta(minutes=1))
    assert len(lost.take([lost_row(1)], NOW - timedelta(seconds=59), 10)) == 1
    lost.add("orders.job", NOW - timedelta(minutes=1))
    assert lost.take([lost_row(1)], NOW, 10) == []


def lost_row(n: int) -> TaskRow:
    return cast("TaskRow", SimpleNamespace(
        ref=(f"r{n}", 0), attempt=1, state=State.ORDERED, ordered_at=NOW, lane="job", worker=None, shard=0
    ))  # fmt: skip


def test_a_book_that_is_read_again_and_again_lets_no_order_stand_for_ever(rig: Rig) -> None:
    rig.hire(Hand("call-a"))
    run = rig.submit({"t": call()})
    for _ in range(30):
        rig.own()
        rig.wait(seconds=7)
        rig.deliver(Hand("call-a").beat())
    assert rig.task(run).attempt > 2


def test_what_was_recalled_and_not_written_is_recalled_again(rig: Rig) -> None:
    rig.hire(Hand("call-a"))
    run = rig.submit({"t": call()})
    rig.wait(seconds=1)
    rig.engine.lose(f"orders.{rig.task(run).lane}", rig.now)
    rig.engine.book.lost.take(rig.engine.book.in_flight.values(), rig.now, 10)  # by a tick that was not committed
    rig.own()
    rig.wait(seconds=1)
    assert rig.task(run).attempt == 2


def test_a_life_that_died_with_its_first_grant_on_the_way_holds_nothing_for_ever(rig: Rig) -> None:
    old, new = Hand("job-a", Kind.JOB, boot="b1"), Hand("job-a", Kind.JOB, boot="b2")
    rig.hire(old)
    rig.deliver(old.beat(outlives=True, unproved=True))
    run, _ = rig.start(old)
    assert old.proof is not None
    over = EndedLife(**NO_ATTEMPT._asdict(), boot=old.boot, token=old.proof)
    rig.deliver(new.beat(outlives=True, ended=[over.model_copy(update={"token": "0" * 32})]))
    assert rig.task(run).attempt == 1
    rig.deliver(new.beat(outlives=True, ended=[over]))
    assert (rig.task(run).attempt, rig.task(run).tries) == (2, 0)


@pytest.mark.usefixtures("without_backoff")
def test_no_task_is_poison_because_workers_died_that_had_it_run_elsewhere(rig: Rig) -> None:
    run = rig.submit({"a": job()})
    ended = []
    for number in range(1, 6):
        life = Hand("hpc", Kind.JOB, boot=f"b{number}")
        rig.hire(life)
        rig.deliver(life.beat(outlives=True, unproved=True, ended=ended))
        rig.grant(life, rig.take_order("a"))
        ended = [EndedLife(**NO_ATTEMPT._asdict(), boot=life.boot, token=life.proof)]
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 5)
