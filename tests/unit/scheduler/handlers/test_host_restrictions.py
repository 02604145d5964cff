"""Drained and loaded hosts get less, or nothing."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, call, job, jobber
from warrener.core.task_states import State
from warrener.db.rows.host_restrictions import Drain


def test_a_drained_worker_is_told_so_and_gets_nothing(rig: Rig) -> None:
    one = jobber("one", slots=4)
    rig.hire(one)
    rig.drain("worker", "one", "new disk")
    rig.wait(seconds=1)
    assert [(limit.slots, limit.reason) for limit in one.limits] == [(0, "drained by anna: new disk")]
    rig.submit({"a": job()})
    assert not rig.orders


def test_a_drained_host_drains_its_workers_also_those_to_come(rig: Rig) -> None:
    rig.drain("host", "one")
    one = jobber("one")
    rig.hire(one)
    rig.wait(seconds=1)
    assert one.limited_to == [0]
    run = rig.submit({"a": job()})
    assert rig.states(run) == {"a": State.READY}


def test_a_worker_that_obeys_is_not_told_again_and_after_the_drain_it_is_told(rig: Rig) -> None:
    one = jobber("one")
    rig.hire(one)
    rig.drain("worker", "one")
    rig.wait(seconds=1)
    for _ in range(5):
        rig.deliver(one.beat(limit=0))
        rig.wait(seconds=3)
    assert one.limited_to == [0]
    rig.do(lambda tx: tx.restraints.undrain("worker", "one"))
    rig.wait(seconds=1)
    assert one.limited_to == [0, None]


def test_a_word_that_was_lost_is_said_again(rig: Rig) -> None:
    one = jobber("one")
    rig.hire(one)
    rig.drain("worker", "one")
    rig.wait(seconds=1)
    rig.wait(seconds=5)
    assert one.limited_to == [0, 0]


def test_what_runs_on_a_drained_worker_ends_as_planned(rig: Rig) -> None:
    one = jobber("one")
    rig.hire(one)
    run = rig.submit({"a": job()})
    grant = rig.grant(one, rig.take_order())
    rig.drain("worker", "one")
    rig.wait(seconds=1)
    rig.deliver(one.beat(grant, limit=0))
    assert grant.ref in one.extended
    rig.deliver(one.report(grant))
    assert rig.states(run) == {"a": State.SUCCEEDED}


def test_a_drained_worker_is_refused_what_it_had_not_begun_and_another_gets_it(rig: Rig) -> None:
    one, two = jobber("one"), jobber("two")
    rig.hire(one)
    run = rig.submit({"a": job()})
    rig.drain("worker", "one")
    rig.wait(seconds=1)
    rig.deliver(one.claim(rig.take_order()))
    assert [reason for _, reason in one.refusals] == ["one is drained by anna"]
    rig.hire(two)
    rig.deliver(two.report(rig.grant(two, rig.take_order())))
    assert rig.states(run) == {"a": State.SUCCEEDED}


def test_what_was_meant_for_a_drained_worker_goes_to_another_at_once(rig: Rig) -> None:
    one, two = jobber("one", slots=2), jobber("two", slots=2)
    rig.hire(one)
    rig.submit({"a": job(weight=2)})
    assert rig.routes[-1][0] == "worker.one"
    rig.drain("worker", "one")
    rig.deliver(two.beat())
    rig.wait(seconds=1)
    assert rig.routes[-1][0] == "worker.two"


def test_a_long_call_of_a_drained_worker_gets_its_lease(rig: Rig) -> None:
    one = Hand("one")
    rig.hire(one)
    rig.submit({"a": call()})
    order = rig.take_order()
    rig.drain("worker", "one")
    rig.wait(seconds=1)
    claims = one.claim(order)
    rig.deliver(claims.model_copy(update={"claims": [claims.claims[0].model_copy(update={"token": order.token})]}))
    assert [grant.ref for grant in one.grants] == [order.ref]


def test_what_runs_on_drained_slots_takes_nothing_from_the_others(rig: Rig) -> None:
    one, two = jobber("one", slots=4), jobber("two", slots=4)
    rig.hire(one)
    rig.submit({f"a{n}": job() for n in range(4)})
    held = [rig.grant(one, order) for order in list(rig.orders)]
    rig.drain("worker", "one")
    rig.deliver(two.beat(), one.beat(*held))
    rig.wait(seconds=1)
    rig.orders.clear()
    rig.submit({f"b{n}": job() for n in range(4)})
    assert len(rig.orders) == 4


def test_a_loaded_host_gets_fewer_orders(rig: Rig) -> None:
    one = jobber("one", slots=4)
    rig.hire(one)
    rig.deliver(one.beat(withheld=3))
    rig.submit({f"a{n}": job() for n in range(4)})
    assert len(rig.orders) == 1
    rig.deliver(one.beat())
    assert len(rig.orders) == 4


def test_a_host_that_withholds_everything_gets_no_order_in_either_lane(rig: Rig) -> None:
    one = jobber("one", slots=4)
    rig.hire(one)
    rig.deliver(one.beat(withheld=4))
    rig.submit({"a": job(), "b": job(weight=2)})
    assert not rig.orders


def test_what_a_host_was_to_do_goes_to_others_also_if_it_beats_meanwhile(rig: Rig) -> None:
    one, two = jobber("one", slots=2), jobber("two", slots=2)
    rig.hire(one)
    rig.submit({"a": job(weight=2)})
    assert rig.routes[-1][0] == "worker.one"
    rig.drain("worker", "one")
    rig.engine.book.fleet.restraints.drains = {("worker", "one"): Drain("worker", "one", "anna", "", rig.now)}
    rig.deliver(one.beat(), two.beat())
    rig.wait(seconds=2)
    assert rig.routes[-1][0] == "worker.two"
