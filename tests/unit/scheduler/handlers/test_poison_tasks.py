"""Poison: tasks that workers die of, and those that were merely near."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import DEAD_S, ORDER_TIMEOUT, Hand, Rig, call, job, jobber
from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.heartbeats import EndedLife
from warrener.messages.reports import Claim, Outcome


def die_with(rig: Rig, name: str, number: int, *, alive: Hand) -> None:
    """Let a new worker take a task and die with it."""
    hand = jobber(f"w{number}", boot=f"b{number}")
    rig.hire(hand)
    rig.wait(seconds=1)
    rig.grant(hand, rig.take_order(name))
    rig.outlive(alive)


def test_a_task_that_three_workers_die_of_is_poison(rig: Rig, witness: Hand) -> None:
    run = rig.submit({"a": job(retry=5)})
    for number in (1, 2):
        die_with(rig, "a", number, alive=witness)
        assert rig.states(run) == {"a": State.READY}
    die_with(rig, "a", 3, alive=witness)
    task = rig.task(run)
    assert (task.state, task.cause, task.tries) == (State.FAILED, Cause.POISON, 0)
    assert task.message == ("workers died 3 times while they did this (w1, w2, w3); it is not tried again by itself")
    (alert,) = rig.alerts
    assert (alert.kind, alert.subject, alert.over) == ("task-poison", f"{run}/a", False)
    assert (alert.owner, alert.site) == (rig.run(run).owner, "local")


def test_deaths_are_remembered_by_the_next_scheduler(rig: Rig, witness: Hand) -> None:
    run = rig.submit({"a": job()})
    die_with(rig, "a", 1, alive=witness)
    die_with(rig, "a", 2, alive=witness)
    rig.crash()
    rig.deliver(witness.beat())
    die_with(rig, "a", 3, alive=witness)
    assert rig.task(run).cause == Cause.POISON


def test_a_person_may_let_poison_out_and_it_begins_anew(rig: Rig, witness: Hand) -> None:
    run = rig.submit({"a": job()})
    for number in (1, 2, 3):
        die_with(rig, "a", number, alive=witness)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=1)
    assert [alert.over for alert in rig.alerts if alert.kind == "task-poison"] == [False, True]
    for number in (4, 5):
        die_with(rig, "a", number, alive=witness)
    assert rig.states(run) == {"a": State.READY}


def life_with(rig: Rig, task: str, number: int) -> tuple[Hand, EndedLife]:
    """Let a life of a worker hold a task; return it, and its end as the next life tells it."""
    hand = jobber("one", boot=f"b{number}")
    rig.hire(hand)
    grant = rig.grant(hand, rig.take_order(task))
    return hand, EndedLife(run=grant.run, n=grant.n, attempt=grant.attempt, boot=hand.boot, token=grant.token)


def test_a_worker_that_says_that_it_was_killed_counts_at_once(rig: Rig) -> None:
    run = rig.submit({"a": job()})
    for number in range(1, 4):
        _, life = life_with(rig, "a", number)
        rig.deliver(jobber("one", boot=f"b{number + 1}").beat(ended=[life]))
    assert rig.task(run).cause == Cause.POISON


def test_a_direct_call_that_a_life_died_of_travels_alone_and_is_claimed_next_time(rig: Rig) -> None:
    """As `warrener up` finds it: scheduler, broker and worker died together, and nobody but the worker's disk knows."""
    run = rig.submit({"die": call(), "near": call()})
    rig.hire(Hand("one"))
    order = next(order for order in rig.orders if order.task_name == "die")
    rig.crash()
    rig.lose_queues()
    rig.routes.clear()
    life = EndedLife(run=order.run, n=order.n, attempt=order.attempt, boot="b1", token=order.token)
    again = Hand("one", boot="b2")
    rig.deliver(again.beat(ended=[life]))
    rig.deliver(again.beat(ended=[life]))
    rig.wait(seconds=1)
    assert sorted(rig.routes) == [("call.demo", ["near"], False), ("worker.one", ["die"], True)]
    assert [death.boot for death in rig.engine.book.deaths[TaskRef(run, order.n)]] == ["b1"]


def dies_of(rig: Rig, number: int, **more: Any) -> None:
    """Let the life `number` of the one worker start the call, and the next life say that this one died."""
    hand = Hand("one", boot=f"b{number}")
    rig.hands["one"] = hand
    rig.deliver(hand.beat(**more))
    grant = rig.grant(hand, rig.take_order("a"))
    life = EndedLife(run=grant.run, n=grant.n, attempt=grant.attempt, boot=hand.boot, token=grant.token)
    rig.deliver(Hand("one", boot=f"b{number + 1}").beat(ended=[life], **more))


def test_a_call_has_a_trial_before_it_is_poison(rig: Rig) -> None:
    run = rig.submit({"a": call(once=True)})
    for number in range(1, 4):
        dies_of(rig, number, isolates=True)
    order = rig.take_order("a")
    assert (order.attempt, order.isolated) == (4, True)
    hand = rig.hands["one"] = Hand("one", boot="b4")
    grant = rig.grant(hand, order)
    rig.deliver(hand.report(grant, Outcome.FAILED, cause=Cause.POISON, message="its process crashed (SIGSEGV)"))
    task = rig.task(run)
    assert (task.state, task.cause, task.tries) == (State.FAILED, Cause.POISON, 0)
    assert "workers died 3 times while they did this (one)" in task.message
    assert "SIGSEGV" in task.message


@pytest.mark.usefixtures("without_backoff")
def test_restarts_within_a_long_call_do_not_end_it(rig: Rig) -> None:
    run = rig.submit({"a": call(once=True)})
    for number in range(1, 10):
        dies_of(rig, number, isolates=True)
    hand = rig.hands["one"] = Hand("one", boot="b10")
    rig.deliver(hand.report(rig.grant(hand, rig.take_order("a"))))
    assert rig.states(run) == {"a": State.SUCCEEDED}


def falls_silent_and_comes_back(rig: Rig, hand: Hand, speaks: str) -> bool:
    """Let a worker start a call, fall silent for longer than it may, and be heard again; tell whether it was apart."""
    order = rig.take_order("a")
    if speaks == "claims":
        rig.grant(hand, order)
    for _ in range(4):
        rig.wait(seconds=ORDER_TIMEOUT.total_seconds() / 3)
        rig.deliver(rig.hands["witness"].beat())
    rig.deliver(hand.beat())
    if speaks == "reports late":
        rig.deliver(hand.report(order))
    elif speaks == "claims late":
        claims = hand.claim(order)
        rig.deliver(claims.model_copy(update={"claims": [claims.claims[0].model_copy(update={"token": order.token})]}))
    rig.wait(seconds=1)
    return order.isolated


@pytest.mark.parametrize("speaks", ["claims", "claims late", "reports late"])
def test_a_call_that_keeps_its_worker_from_answering_gets_a_process_of_its_own(
    rig: Rig, witness: Hand, speaks: str
) -> None:
    del witness
    hand, once = Hand("one"), speaks == "claims"
    rig.hire(hand)
    run = rig.submit({"a": call(once=once)})
    apart = [falls_silent_and_comes_back(rig, hand, speaks) for _ in range(8)]
    assert apart == sorted(apart)
    assert 5 <= apart.index(True) <= 6
    order = rig.take_order("a")
    rig.deliver(hand.report(rig.grant(hand, order) if once else order, Outcome.FAILED, cause=Cause.POISON))
    assert (rig.task(run).state, rig.task(run).cause) == (State.FAILED, Cause.EXIT)
    assert not rig.engine.book.silences


def test_saying_again_that_one_attempt_was_late_sets_no_call_apart(rig: Rig, caller: Hand) -> None:
    """Whoever may claim may repeat it, with any token, and for attempts that there never were."""
    run = rig.submit({"a": call()})
    order = rig.take_order("a")
    rig.wait(seconds=ORDER_TIMEOUT.total_seconds() + 1)
    rig.deliver(caller.beat())
    for attempt in (order.attempt, *range(order.attempt, order.attempt + 9)):
        if attempt != rig.task(run).attempt:
            late = Claim(run=order.run, n=order.n, attempt=attempt, token="0" * 32)
            rig.deliver(caller.claim(order).model_copy(update={"claims": [late]}))
    rig.orders.clear()
    rig.wait(seconds=ORDER_TIMEOUT.total_seconds() + 1)
    rig.deliver(caller.beat())
    assert not rig.take_order("a").isolated


def test_a_call_that_failed_or_waited_often_stays_with_the_others(rig: Rig, caller: Hand) -> None:
    rig.submit({"a": call(retry={"count": 9, "delay": 0})})
    for _ in range(9):
        order = rig.take_order("a")
        assert not order.isolated
        rig.deliver(caller.report(order, Outcome.FAILED, cause=Cause.ERROR))
        rig.wait(seconds=1)
        rig.wait(seconds=ORDER_TIMEOUT.total_seconds() + 1)
        rig.deliver(caller.beat())


@pytest.mark.usefixtures("without_backoff")
def test_ten_deaths_and_workers_that_cannot_isolate_need_no_trial(rig: Rig) -> None:
    for isolates, deaths in ((True, 10), (False, 3)):
        run = rig.submit({"a": call(once=True)})
        for number in range(1, deaths + 1):
            assert rig.states(run) != {"a": State.FAILED}
            dies_of(rig, 100 * deaths + number, isolates=isolates)
        assert rig.task(run).cause == Cause.POISON


def test_only_who_had_the_order_may_say_that_it_died_of_it(rig: Rig) -> None:
    rig.submit({"a": call()})
    hand = Hand("one")
    rig.hire(hand)
    [order] = rig.orders
    life = EndedLife(run=order.run, n=order.n, attempt=order.attempt, boot="b0", token="0" * 32)
    rig.deliver(hand.beat(ended=[life]))
    assert not rig.engine.book.deaths


@pytest.mark.usefixtures("without_backoff")
def test_a_worker_that_leaves_as_planned_did_not_die(rig: Rig) -> None:
    run = rig.submit({"a": job()})
    for number in range(1, 6):
        hand, life = life_with(rig, "a", number)
        rig.deliver(hand.beat(ended=[life], state="leaving"))
    assert rig.states(run) == {"a": State.READY}


def test_when_nobody_is_heard_nobody_is_dead(rig: Rig) -> None:
    run = rig.submit({"a": job()})
    for number in range(1, 6):
        hand = jobber(f"w{number}", boot=f"b{number}")
        rig.hire(hand)
        rig.grant(hand, rig.take_order("a"))
        rig.wait(seconds=DEAD_S)
    assert rig.states(run) == {"a": State.READY}


def test_a_life_that_is_heard_again_was_not_dead(rig: Rig, witness: Hand) -> None:
    run = rig.submit({"a": job()})
    for number in range(1, 6):
        die_with(rig, "a", number, alive=witness)
        rig.deliver(jobber(f"w{number}", boot=f"b{number}").beat(state="draining"))
    assert rig.states(run) == {"a": State.READY}


def test_bystanders_are_told_from_the_culprit(rig: Rig, witness: Hand) -> None:
    """Two tasks die together with two workers; from then on they are kept apart, and only one goes on killing."""
    run = rig.submit({"a": job(), "b": job()})
    for number in (1, 2):
        hand = jobber(f"w{number}", slots=2, boot=f"b{number}")
        rig.hire(hand)
        rig.wait(seconds=1)
        for name in ("a", "b"):
            rig.grant(hand, rig.take_order(name))
        rig.outlive(witness)
    rig.orders.clear()
    third = jobber("w3", slots=2, boot="b3")
    rig.hire(third)
    rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders] == ["a"], "one suspect at a time on one host"
    rig.deliver(third.report(rig.grant(third, rig.take_order("a"))))
    rig.wait(seconds=1)
    rig.grant(third, rig.take_order("b"))
    rig.outlive(witness)
    assert rig.states(run) == {"a": State.SUCCEEDED, "b": State.FAILED}


def test_three_power_cuts_do_not_make_thirty_bystanders_poison(rig: Rig, witness: Hand) -> None:
    run = rig.submit({f"a{n}": job() for n in range(30)})
    for number in (1, 2, 3):
        hands = [jobber(f"w{k}", slots=10, boot=f"b{number}x{k}") for k in range(3)]
        rig.orders.clear()
        rig.deliver(*(hand.beat(host="node7") for hand in hands))
        rig.wait(seconds=1)
        for n, order in enumerate(list(rig.orders)):
            rig.deliver(next(h for h in hands if h.name == f"w{n % 3}").claim(order))
        rig.outlive(witness)
    failed = [name for name, state in rig.states(run).items() if state is State.FAILED]
    assert len(failed) <= 1


def test_a_suspect_travels_alone_and_is_claimed(rig: Rig, witness: Hand) -> None:
    del witness
    one, two = Hand("one"), Hand("two")
    rig.hire(one)
    run = rig.submit({"a": call(once=True)})
    rig.grant(one, rig.take_order("a"))
    rig.deliver(two.beat())
    rig.outlive(two)
    lane, names, claim = rig.routes[-1]
    assert (lane, names, claim) == ("worker.two", ["a"], True)
    assert rig.states(run) == {"a": State.ORDERED}


def test_what_died_goes_to_nobody_who_has_missed_a_heartbeat(rig: Rig, witness: Hand) -> None:
    one, two = jobber("one"), jobber("two", boot="b2")
    rig.hire(one)
    run = rig.submit({"a": job()})
    rig.grant(one, rig.take_order("a"))
    rig.wait(seconds=DEAD_S - 26)
    rig.deliver(witness.beat(), two.beat())
    for _ in range(2):
        rig.wait(seconds=13)
        rig.deliver(witness.beat())
    assert rig.states(run) == {"a": State.READY}
    rig.deliver(two.beat())
    assert rig.states(run) == {"a": State.ORDERED}


@pytest.mark.parametrize(("beats", "goes_to"), [(True, "worker.two"), (False, "worker.three")])
def test_an_order_for_one_worker_waits_as_long_as_that_one_is_heard(
    beats: bool, goes_to: str, rig: Rig, witness: Hand
) -> None:
    one, two, three = jobber("one"), jobber("two", boot="b2"), jobber("three", boot="b3")
    rig.hire(one)
    run = rig.submit({"a": job()})
    rig.grant(one, rig.take_order("a"))
    rig.outlive(witness)
    rig.deliver(two.beat())
    assert rig.states(run) == {"a": State.ORDERED}
    for _ in range(3):
        rig.wait(seconds=7)
        rig.deliver(three.beat(), *([two.beat()] if beats else []))
    assert rig.routes[-1][0] == goes_to


@pytest.mark.usefixtures("without_backoff")
def test_what_ended_with_a_worker_that_left_as_planned_is_no_death(rig: Rig) -> None:
    """A function in a thread is still listed in the last heartbeat; the next life says that it is over."""
    run = rig.submit({"a": job()})
    for number in range(1, 6):
        hand = jobber("one", boot=f"b{number}")
        rig.hire(hand)
        grant = rig.grant(hand, rig.take_order("a"))
        rig.deliver(hand.beat(grant, state="leaving"))
        life = EndedLife(
            run=grant.run, n=grant.n, attempt=grant.attempt, boot=hand.boot, token=grant.token, planned=True
        )
        rig.deliver(jobber("one", boot=f"b{number}x").beat(ended=[life]))
    assert rig.states(run) != {"a": State.FAILED}
    assert not rig.engine.book.deaths
