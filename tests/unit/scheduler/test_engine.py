"""Fences, crashes and memory: what holds for everything that an engine does."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.errors import Fenced
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.submissions import RunRequest


def test_a_fenced_engine_writes_nothing(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    rig.do(lambda tx: tx.shards.take(tx.shards.all(), "other"))
    with pytest.raises(Fenced):
        rig.deliver(caller.report(rig.take_order()))
    assert rig.task(run).state is State.ORDERED
    rig.crash()
    rig.deliver(caller.report(rig.take_order()))
    assert rig.task(run).state is State.SUCCEEDED


def test_what_was_not_sent_is_sent_again_after_a_crash(rig: Rig, caller: Hand) -> None:
    rig.submit({"a": call()})
    before = len(rig.orders)
    rig.crash()
    assert len(rig.orders) == before + 1
    rig.deliver()
    assert rig.do(lambda tx: tx.mail.unsent(range(4), 10)) == []


def test_what_was_confirmed_is_not(rig: Rig, caller: Hand) -> None:
    rig.submit({"a": call()})
    rig.deliver()
    before = len(rig.orders)
    rig.crash()
    assert len(rig.orders) == before


def test_nothing_stays_in_memory_of_what_is_over(rig: Rig, worker: Hand, caller: Hand) -> None:
    for _ in range(5):
        run = rig.submit({"a": job(), "b": call(needs=["a"])})
        grant = rig.grant(worker, rig.take_order("a"))
        rig.deliver(worker.beat(grant))
        rig.deliver(worker.report(grant))
        rig.deliver(caller.report(rig.take_order("b")))
        assert rig.run(run).state == RunState.SUCCEEDED
    book = rig.engine.book
    assert not book.in_flight
    assert not book.ready
    assert not book.leases
    assert not book.sites
    assert not any(book.used.values())
    assert not any(len(line.window) for line in book.lines)


def test_many_ready_tasks_stay_in_the_store(rig: Rig) -> None:
    for number in range(30):
        rig.submit({f"t{n}": call() for n in range(200)}, RunRequest(key=str(number)))
    assert len(rig.engine.book.ready) <= 4_000
    rig.hire(Hand("call-a", slots=100_000))
    for _ in range(10):
        rig.deliver()
    assert len(rig.orders) == 6_000
