"""Large runs: written over many ticks, whatever happens in between."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from itertools import pairwise
from random import Random

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, call
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.reports import Outcome
from warrener.messages.submissions import CancelRuns, RunRequest, Submit
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.lifecycle import expansion as parts


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let few tasks be many."""
    monkeypatch.setattr(parts, "LARGE_TASKS", 5)
    monkeypatch.setattr(parts, "PART_ROWS", 4)
    monkeypatch.setattr(commands, "AT_ONCE", 3)


def web(size: int) -> dict[str, object]:
    """Return tasks that need some of those before them."""
    rng = Random(size)
    return {
        f"t{n}": call() | {"needs": [f"t{one}" for one in rng.sample(range(n), min(n, rng.randrange(3)))]}
        for n in range(size)
    }


def finish(rig: Rig, hand: Hand, run: RunId) -> None:
    """Do everything that is ordered, until the run is over."""
    done = 0
    for _ in range(100):
        orders, done = rig.orders[done:], len(rig.orders)
        rig.deliver(*(hand.report(order) for order in orders))
        if rig.run(run).finished_at is not None:
            return
    raise AssertionError("the run does not end")


@pytest.mark.parametrize("crashes", [(), (1,), (2, 3), (5,)])
def test_a_large_run_is_written_in_parts_and_nothing_twice(rig: Rig, crashes: tuple[int, ...]) -> None:
    hand = Hand("a", slots=100)
    rig.hire(hand)
    run = accept(rig, web(30))
    sizes = []
    rig.now += timedelta(seconds=1)
    for tick in range(40):
        if tick in crashes:
            rig.crash()
            rig.hire(hand)
        rig.wait(seconds=0)
        sizes.append(len(rig.states(run)))
        if rig.run(run).state != RunState.ACCEPTED:
            break
    assert sizes[-1] == 30
    assert max(after - before for before, after in pairwise(sizes)) <= parts.PART_ROWS
    finish(rig, hand, run)
    row = rig.run(run)
    assert (row.state, row.tasks, row.failed) == (RunState.SUCCEEDED, 30, 0)
    assert set(Counter(order.task_name for order in rig.orders).values()) <= ({1} if not crashes else {1, 2})


def test_its_tasks_start_before_all_of_it_is_written(rig: Rig) -> None:
    hand = Hand("a", slots=100)
    rig.hire(hand)
    run = rig.submit({f"t{n}": call() for n in range(20)})
    rig.wait(seconds=0)
    assert rig.run(run).state == RunState.ACCEPTED
    assert rig.orders
    rig.deliver(*(hand.report(order, Outcome.FAILED) for order in rig.orders))
    finish(rig, hand, run)
    assert rig.run(run).failed == 4


def begin(rig: Rig, tasks: dict[str, object], top: dict[str, object]) -> tuple[Hand, RunId]:
    """Submit a run, and let it be written until its first task is ordered."""
    hand = Hand("a", slots=100)
    rig.hire(hand)
    asked = Submit(owner="me", workflow={"workflow": "w", "tasks": tasks, **top}, runs=[RunRequest(key="k")])
    run = rig.reply(asked).results[0].run
    for _ in range(20):
        if not rig.orders:
            rig.wait(seconds=0)
    return hand, run


def test_a_large_run_closes_though_its_tasks_end_as_soon_as_they_are_written(rig: Rig) -> None:
    tasks = {f"t{n}": call(when="run.id == ''") for n in range(8)} | {"end": call()}
    hand, run = begin(rig, tasks, {"finally": ["end"]})
    finish(rig, hand, run)
    assert rig.states(run)["end"] is State.SUCCEEDED


def test_a_failure_halts_a_run_that_is_still_being_written(rig: Rig) -> None:
    tasks = {"first": call()} | {f"t{n}": call(delay="1h") for n in range(30)}
    hand, run = begin(rig, tasks, {"on_failure": "stop"})
    rig.deliver(hand.report(rig.orders[0], Outcome.FAILED))
    finish(rig, hand, run)
    assert rig.run(run).cancelled == 30


def test_a_task_that_adds_others_is_written_last(rig: Rig) -> None:
    hand, run = begin(rig, {"first": call(adds=True)} | {f"t{n}": call(delay="1h") for n in range(30)}, {})
    rig.deliver(hand.report(rig.orders[0], output={"tasks": {"more": call()}}))
    for _ in range(10):
        rig.wait(seconds=0)
    assert rig.run(run).tasks == len(rig.states(run)) == 32


def test_a_task_that_adds_to_a_half_written_run_fails_and_says_why(rig: Rig) -> None:
    hand, run = begin(rig, {f"t{n}": call(adds=True) for n in range(9)}, {})
    rig.deliver(hand.report(rig.orders[0], output={"tasks": {"more": call()}}))
    assert "still being written" in rig.task(run, rig.orders[0].n).message


def test_a_small_run_does_not_wait_for_a_large_one(rig: Rig) -> None:
    rig.hire(Hand("a", slots=100))
    accept(rig, web(100))
    rig.wait(seconds=1)
    small = rig.submit({"a": call()})
    assert rig.run(small).state == RunState.RUNNING
    assert rig.orders[-1].run == small


@pytest.mark.parametrize("after", [0, 1, 3, 20])
def test_a_large_run_is_cancelled_over_many_ticks_whenever_that_is_asked(rig: Rig, after: int) -> None:
    hand = Hand("a", slots=2)
    rig.hire(hand)
    run = accept(rig, web(40))
    rig.now += timedelta(seconds=1)
    for _ in range(after):
        rig.wait(seconds=0)
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    ordered = len(rig.orders)
    for _ in range(30):
        rig.wait(seconds=0)
    rig.wait(seconds=10)
    rig.wait(seconds=10)
    row = rig.run(run)
    assert (row.state, row.failed) == (RunState.CANCELLED, 0)
    assert len(rig.orders) == ordered
    assert set(rig.states(run).values()) <= {State.CANCELLED}
    assert len(rig.states(run)) == (40 if after > 1 else 0)
