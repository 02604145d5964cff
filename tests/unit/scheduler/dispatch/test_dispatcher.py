"""Ready tasks become orders."""

from __future__ import annotations

from datetime import timedelta

import pytest
from pydantic import ValidationError

from tests.support.scheduler_harness import Hand, Rig, call, job, jobber
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.submissions import RunRequest


def test_nothing_is_ordered_without_workers(rig: Rig) -> None:
    rig.submit({"a": call(), "b": job()})
    assert rig.orders == []


def test_a_task_that_nobody_starts_within_its_grace_expires(rig: Rig) -> None:
    run = rig.submit({"a": call(grace="10s"), "b": call(needs=["a"])})
    rig.wait(seconds=9)
    assert rig.states(run)["a"] is State.READY
    rig.wait(seconds=1)
    assert rig.states(run) == {"a": State.EXPIRED, "b": State.UPSTREAM_FAILED}
    assert rig.run(run).state == RunState.FAILED


def test_priority_then_deadline_then_age(rig: Rig) -> None:
    rig.submit({"plain": call()})
    rig.now += timedelta(seconds=1)
    rig.submit({"later": call(), "soon": call(deadline="1m"), "high": call(priority=9), "low": call(priority=0)})
    rig.hire(Hand("call-a", slots=1))
    for place in range(5):
        rig.now += timedelta(seconds=1)
        rig.deliver(rig.hands["call-a"].report(rig.orders[place]), rig.hands["call-a"].beat())
    names = [order.task_name for order in rig.orders]
    assert names == ["high", "soon", "plain", "later", "low"]


@pytest.mark.parametrize(("priority", "first"), [(7, "low"), (6, "high")])
def test_waiting_makes_up_for_two_priorities_at_most(rig: Rig, priority: int, first: str) -> None:
    rig.submit({"low": call(priority=priority)})
    for _ in range(9):
        rig.wait(minutes=10)
    rig.submit({"high": call(priority=9)})
    rig.hire(Hand("call-a", slots=1))
    assert rig.take_order().task_name == first


def test_no_more_is_ordered_than_the_slots_take(rig: Rig, worker: Hand) -> None:
    rig.submit({f"t{number}": job() for number in range(10)})
    assert len(rig.orders) == worker.slots
    grant = rig.grant(worker, rig.orders[0])
    rig.deliver(worker.report(grant))
    assert len(rig.orders) <= worker.slots + 2


def test_a_heavy_task_goes_to_a_worker_with_room(rig: Rig) -> None:
    rig.hire(Hand("small", Kind.JOB, slots=2), Hand("large", Kind.JOB, slots=8))
    rig.submit({"heavy": job(weight=5)})
    assert rig.routes == [("worker.large", ["heavy"], True)]
    order = rig.take_order()
    small, large = rig.hands["small"], rig.hands["large"]
    rig.deliver(small.claim(order))
    assert small.refusals == [(order.ref, "it was meant for another worker")]
    assert rig.engine.book.used["large"] == 5
    rig.grant(large, order)
    assert rig.engine.book.used["large"] == 5
    rig.submit({"other": job(weight=4)})
    assert rig.take_order() is order


def test_a_task_too_heavy_for_all_lets_others_pass(rig: Rig, worker: Hand) -> None:
    rig.submit({"giant": job(weight=100, priority=9), "light": job(priority=0)})
    assert [order.task_name for order in rig.orders] == ["light"]


def test_a_worker_that_leaves_gets_nothing_more(rig: Rig, worker: Hand) -> None:
    rig.deliver(worker.beat(state="leaving"))
    rig.submit({"a": job()})
    assert rig.orders == []


def test_light_calls_travel_together_when_many_wait(rig: Rig) -> None:
    rig.submit({f"t{number}": call() for number in range(200)})
    rig.hire(Hand("call-a", slots=100))
    assert max(len(names) for _, names, _ in rig.routes) > 5
    assert len(rig.orders) == 100


def test_a_bundle_is_never_larger_than_a_message_may_be(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=100))
    rig.submit({f"t{n}": call(args={"text": "x" * 24_000}) for n in range(40)}, *(RunRequest(key=k) for k in "ab"))
    sizes = [len(names) * 24_000 for _, names, _ in rig.routes]
    assert len(rig.orders) == 80
    assert 300_000 < max(sizes) <= 512 * 1024


def test_a_task_with_a_grace_is_not_ordered_ahead_of_a_free_slot(rig: Rig, worker: Hand) -> None:
    rig.submit({"a": job()})
    rig.grant(worker, rig.take_order("a"))
    for _ in range(worker.slots - 1):
        rig.submit({"more": job()})
        rig.grant(worker, rig.take_order("more"))
    late = rig.submit({"late": job(grace="1s")})
    rig.wait(seconds=2)
    assert rig.task(late).state is State.EXPIRED


def test_a_task_that_nothing_can_be_done_with_takes_no_other_out_of_the_line(rig: Rig) -> None:
    run = rig.submit({name: job() for name in "abc"})
    row = rig.engine.book.ready[TaskRef(run, 1)]
    row.policy = "broken"
    with pytest.raises(ValidationError):
        rig.hire(Hand("job-a", Kind.JOB))
    assert not rig.engine.is_untouched
    rig.own()  # so the loop reads the book anew
    rig.deliver()
    assert [order.task_name for order in rig.orders] == ["a", "b", "c"]


def test_a_worker_that_lets_its_orders_lapse_gets_them_last(rig: Rig) -> None:
    zombie, other = jobber("zombie", slots=9), jobber("other", slots=2)
    rig.hire(zombie, other)
    rig.submit({"a": job(weight=2)})
    assert rig.routes[-1][0] == "worker.zombie"
    for _ in range(7):
        rig.wait(seconds=10)
        rig.deliver(zombie.beat(), other.beat())
    assert rig.routes[-1][0] == "worker.other"
    grant = rig.grant(other, rig.take_order())
    rig.deliver(other.report(grant))


def test_what_is_held_for_a_worker_that_is_gone_takes_nothing_from_the_others(rig: Rig) -> None:
    gone, there = jobber("gone", slots=2), jobber("there", boot="b2", slots=2)
    rig.hire(gone)
    rig.submit({"a": job(on_lost="hold"), "b": job(on_lost="hold")})
    for name in ("a", "b"):
        rig.grant(gone, rig.take_order(name))
    rig.outlive(there)
    rig.wait(hours=1)
    rig.crash()
    rig.deliver(there.beat())
    run = rig.submit({"c": job(), "d": job()})
    assert set(rig.states(run).values()) == {State.ORDERED}
