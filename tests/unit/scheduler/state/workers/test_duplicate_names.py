"""Two workers of one name on different hosts, and what must not be taken for them."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.kinds import Kind
from warrener.core.task_states import State


@pytest.fixture
def first(rig: Rig) -> Hand:
    hand = Hand("job-a", Kind.JOB, boot="b1")
    rig.hire(hand)
    return hand


def told(rig: Rig) -> list[str]:
    return [alert.text for alert in rig.alerts if alert.subject == "job-a" and not alert.over]


def test_the_later_of_two_workers_of_one_name_has_to_end_and_the_admins_hear_of_both(rig: Rig, first: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(first, rig.take_order())
    second = Hand("job-a", Kind.JOB, boot="b2")
    for _ in range(6):
        rig.now += timedelta(seconds=1)
        rig.deliver(second.beat(host="copy"))
        rig.deliver(first.beat(grant, host="original"))
    assert told(rig) == ["two workers are called job-a: on original and copy"]
    assert set(rig.ended) == {"b2"}
    rig.deliver(first.report(grant))
    assert rig.task(run).state is State.SUCCEEDED
    for _ in range(7):
        rig.deliver(first.beat())
        rig.wait(seconds=10)
    assert rig.alerts[-1].over


def test_an_invented_life_without_work_ends_nobody(rig: Rig, first: Hand) -> None:
    forged = Hand("job-a", Kind.JOB, boot="a0")  # it seems to have begun before
    rig.submit({"a": job()})
    grant = rig.grant(first, rig.take_order())
    for _ in range(10):
        rig.wait(seconds=1)
        rig.deliver(forged.beat())
        rig.deliver(first.beat(grant))
    assert len(told(rig)) == 1
    assert rig.ended == []
    rig.deliver(forged.beat(slots=0))
    known = rig.engine.book.fleet.get("job-a")
    assert known is not None
    assert (known.boot, known.slots) == (first.boot, first.slots)


def test_a_restarted_worker_whose_old_heartbeats_come_late_is_one_worker(rig: Rig, first: Hand) -> None:
    late = [first.beat() for _ in range(5)]
    del rig.hands["job-a"]  # its life is over: it answers nothing
    again = Hand("job-a", Kind.JOB, boot="b2")
    for old in late:
        rig.deliver(again.beat(), old)
    for _ in range(5):
        rig.wait(seconds=10)
        rig.deliver(again.beat())
    assert (told(rig), rig.ended) == ([], [])


def test_a_worker_that_is_killed_again_and_again_is_one_worker(rig: Rig, first: Hand) -> None:
    del rig.hands["job-a"]
    for number in range(2, 12):
        rig.wait(seconds=2)
        rig.deliver(Hand("job-a", Kind.JOB, boot=f"c{number:02}").beat())
    assert (told(rig), rig.ended) == ([], [])
