"""The penalty box: hosts that fail at what others can do."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, at_once, job, jobber
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.db.base import Changes
from warrener.messages.dispatches import Grant
from warrener.messages.heartbeats import EndedLife
from warrener.messages.reports import Outcome
from warrener.scheduling.fleet.quarantine import FIRST, strike


def fail_at(rig: Rig, hand: Hand, runs: int, **report: Any) -> list[RunId]:
    """Let a worker fail at tasks, one after another."""
    found = []
    for _ in range(runs):
        found.append(rig.submit({"a": job()}))
        grant = rig.grant(hand, rig.take_order("a"))
        rig.deliver(hand.report(grant, Outcome.FAILED, **report))
    return found


def test_a_full_disk_puts_a_host_in_quarantine_and_a_probe_brings_it_back(rig: Rig) -> None:
    one = jobber("one", slots=4)
    rig.hire(one, jobber("two", slots=0))
    other = jobber("other", slots=4)
    fail_at(rig, one, 3, cause=Cause.ERROR, message="no space left on device", blames_host=True)
    rig.deliver(other.beat(), one.beat())
    rig.wait(seconds=1)
    assert 0 in one.limited_to
    assert one.limits[-1].reason == "the penalty box: no space left on device"
    assert [(alert.subject, alert.site) for alert in rig.alerts if alert.kind == "host-set-aside"] == [("one", "local")]
    rig.wait(seconds=FIRST.total_seconds())
    rig.deliver(one.beat(limit=0), other.beat())
    rig.wait(seconds=1)
    assert one.limited_to[-1] == 1, "a probe"
    rig.orders.clear()
    rig.submit({"p": job()})
    rig.deliver(one.report(rig.grant(one, rig.take_order("p"))))
    rig.deliver(one.beat(limit=1))
    rig.wait(seconds=1)
    assert one.limited_to[-1] is None
    assert [alert.over for alert in rig.alerts if alert.kind == "host-set-aside"] == [False, True]


def test_what_a_users_command_returns_is_not_held_against_a_host(rig: Rig) -> None:
    one = jobber("one")
    rig.hire(one, jobber("two"))
    fail_at(rig, one, 10, cause=Cause.EXIT, exit_code=1, message="it ended with exit code 1")
    rig.wait(seconds=1)
    assert not one.limits


def test_a_task_that_kills_its_worker_again_and_again_is_one_strike_against_a_host(rig: Rig, witness: Hand) -> None:
    rig.submit({"a": job()})
    for number in (1, 2, 3):
        hand = jobber("w", boot=f"b{number}")
        rig.hire(hand)
        rig.wait(seconds=1)
        rig.grant(hand, rig.take_order("a"))
        rig.outlive(witness)
    (penalty,) = rig.do(lambda tx: tx.restraints.penalties())
    assert (penalty.host, penalty.strikes) == ("w", 1)


@pytest.mark.parametrize(("after_s", "strikes"), [(1, 1), (-1, 2)])
def test_a_strike_since_a_worker_was_last_heard_is_that_for_its_death(
    rig: Rig, witness: Hand, after_s: int, strikes: int
) -> None:
    hand = jobber("w")
    rig.hire(hand)
    rig.start(hand)
    by_another_scheduler = strike(None, "w", "its worker w died", rig.now + timedelta(seconds=after_s))
    at_once(rig.store.apply(lambda _: (None, Changes(penalties=[by_another_scheduler]))))
    rig.outlive(witness)
    assert [penalty.strikes for penalty in rig.do(lambda tx: tx.restraints.penalties())] == [strikes]


def test_a_host_that_dies_with_three_workers_gets_one_strike(rig: Rig, witness: Hand) -> None:
    for name in "abc":
        hand = jobber(name, boot=f"b{name}")
        hand.host = "meadow"
        rig.hire(hand)
        rig.start(hand)
    rig.outlive(witness)
    assert [(one.host, one.strikes) for one in rig.do(lambda tx: tx.restraints.penalties())] == [("meadow", 1)]


def come_back(rig: Rig, name: str, boot: str, ended: str, held: Grant) -> None:
    """Let a worker of the host `meadow` begin a new life, and tell of the attempt that its earlier one held."""
    hand = rig.hands[name] = jobber(name, boot=boot, slots=8)
    hand.host = "meadow"
    rig.now += timedelta(seconds=0.05)
    life = EndedLife(boot=ended, run=held.run, n=held.n, attempt=held.attempt, token=held.token)
    rig.deliver(hand.beat(ended=[life]))


@pytest.mark.parametrize("with_its_scheduler", [False, True])
def test_a_host_that_is_back_at_once_with_three_workers_gets_one_strike(rig: Rig, with_its_scheduler: bool) -> None:
    held = {}
    for name in "abc":
        hand = jobber(name, boot=f"b{name}")
        hand.host = "meadow"
        rig.hire(hand)
        held[name] = rig.start(hand)[1]
    rig.wait(seconds=15)
    if with_its_scheduler:
        rig.crash()
    for name, grant in held.items():
        come_back(rig, name, f"c{name}", f"b{name}", grant)
    assert [(one.host, one.strikes) for one in rig.do(lambda tx: tx.restraints.penalties())] == [("meadow", 1)]


def test_a_worker_that_comes_back_gets_its_host_a_strike_beside_an_earlier_one(rig: Rig) -> None:
    hand = jobber("w")
    hand.host = "meadow"
    rig.hire(hand)
    _, grant = rig.start(hand)
    earlier = strike(None, "meadow", "its disk is full", rig.now - timedelta(seconds=1))
    at_once(rig.store.apply(lambda _: (None, Changes(penalties=[earlier]))))
    rig.wait(seconds=15)
    come_back(rig, "w", "b2", "b1", grant)
    assert [penalty.strikes for penalty in rig.do(lambda tx: tx.restraints.penalties())] == [2]


def test_each_life_of_a_crash_loop_is_a_strike_though_it_is_heard_only_once(rig: Rig) -> None:
    hand = jobber("w", boot="b0", slots=8)
    hand.host = "meadow"
    rig.hire(hand)
    for life in (1, 2, 3):
        rig.submit({f"t{life}": job()})
        held = rig.grant(rig.hands["w"], rig.take_order(f"t{life}"))
        come_back(rig, "w", f"b{life}", f"b{life - 1}", held)
        assert [penalty.strikes for penalty in rig.do(lambda tx: tx.restraints.penalties())] == [life]


def test_a_restart_is_one_strike_though_a_busy_scheduler_hears_both_lives_at_once(rig: Rig) -> None:
    before, after = [], []
    for name in "abc":
        old, new = jobber(name, boot=f"b{name}"), jobber(name, boot=f"c{name}")
        old.host = new.host = "meadow"
        rig.hire(old)
        _, held = rig.start(old)
        life = EndedLife(boot=f"b{name}", run=held.run, n=held.n, attempt=held.attempt, token=held.token)
        before.append(old.beat(held))
        after.append(new.beat(ended=[life]))
    rig.now += timedelta(seconds=8)
    rig.deliver(*before, *after)
    assert [penalty.strikes for penalty in rig.do(lambda tx: tx.restraints.penalties())] == [1]


def stage_at(rig: Rig, hand: Hand, outcome: Outcome, *, workflow: str, **more: Any) -> None:
    rig.submit({workflow: {"stage": [{"from": "file:/tmp/x", "to": "x"}]}})
    rig.deliver(hand.report(rig.grant(hand, rig.take_order(workflow)), outcome, **more))


def test_staging_that_fails_where_others_can_is_the_hosts_trouble(rig: Rig) -> None:
    one, two = Hand("one", Kind.STAGE), Hand("two", Kind.STAGE)
    rig.hire(one, two)
    stage_at(rig, two, Outcome.SUCCEEDED, workflow="a")
    for name in ("b", "c", "d"):
        stage_at(rig, one, Outcome.FAILED, workflow=name, cause=Cause.STAGE, message="no route to host")
    rig.wait(seconds=1)
    assert one.limited_to[-1] == 0


def test_staging_that_nobody_can_do_is_no_hosts_trouble(rig: Rig) -> None:
    one, two = Hand("one", Kind.STAGE), Hand("two", Kind.STAGE)
    rig.hire(one, two)
    stage_at(rig, two, Outcome.SUCCEEDED, workflow="a")
    for name in ("b", "c", "d"):
        for hand in (two, one):
            stage_at(rig, hand, Outcome.FAILED, workflow=name, cause=Cause.STAGE, message="there is no such file")
    rig.wait(seconds=1)
    assert 0 not in one.limited_to
