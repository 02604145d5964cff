"""How a worker of several kinds divides its slots: bounds, an end, and no way back."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.scheduling.fleet.slot_shifting import (
    SlotBounds,
    SlotDemand,
    check_slot_bounds,
    divide_slots_evenly,
    rebalance_slots,
)

QUEUE_BOUNDS = {"env": SlotBounds(), "stage": SlotBounds(), "job": SlotBounds()}
NAMES = ["env", "stage", "job", "call.app"]


@st.composite
def cases(draw: st.DrawFn) -> tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]]:
    names = NAMES[: draw(st.integers(1, 4))]
    task_queues = {
        name: SlotBounds(least := draw(st.integers(0, 4)), least + draw(st.integers(0, 12))) for name in names
    }
    held = {name: draw(st.integers(bounds.minimum, bounds.maximum)) for name, bounds in task_queues.items()}
    want = st.builds(SlotDemand, wanted=st.integers(0, 60), slots=st.integers(0, 40), heaviest=st.integers(1, 8))
    return held, task_queues, {name: draw(want) for name in draw(st.sets(st.sampled_from(names)))}


def alone(held: dict[str, int], wants: dict[str, SlotDemand]) -> dict[str, SlotDemand]:
    """Tell of a fleet of this one worker."""
    return {task_queue: replace(want, slots=held[task_queue]) for task_queue, want in wants.items()}


def wanting(**slots: int) -> dict[str, SlotDemand]:
    return {task_queue: SlotDemand(wanted) for task_queue, wanted in slots.items()}


def test_an_idle_lane_gives_all_but_its_least_to_one_with_a_backlog() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, wanting(job=100)) == {
        "env": 1,
        "stage": 1,
        "job": 10,
    }


def test_no_more_moves_than_are_needed() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, wanting(job=6)) == {
        "env": 3,
        "stage": 3,
        "job": 6,
    }


def test_without_a_backlog_nothing_moves() -> None:
    held = {"env": 8, "stage": 2, "job": 2}
    assert rebalance_slots(held, QUEUE_BOUNDS, wanting(job=2, stage=2)) == held


def test_lanes_with_backlogs_share_by_them() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, wanting(env=0, stage=30, job=60)) in (
        {"env": 1, "stage": 4, "job": 7},
        {"env": 1, "stage": 3, "job": 8},
    )


def test_a_lane_never_has_more_than_its_most() -> None:
    task_queues = {"env": SlotBounds(1, 8), "job": SlotBounds(1, 5)}
    assert rebalance_slots({"env": 4, "job": 4}, task_queues, wanting(job=100)) == {"env": 3, "job": 5}


def test_a_lane_may_be_left_without_a_slot_and_gets_one_back() -> None:
    task_queues = {"env": SlotBounds(0), "job": SlotBounds(0)}
    assert rebalance_slots({"env": 4, "job": 4}, task_queues, wanting(job=100)) == {"env": 0, "job": 8}
    assert rebalance_slots({"env": 0, "job": 8}, task_queues, wanting(job=100, env=1)) == {"env": 1, "job": 7}


def test_a_heavy_task_gets_room_however_much_others_want() -> None:
    wants = {"env": SlotDemand(200), "job": SlotDemand(4, max_task_slots=4)}
    assert rebalance_slots({"env": 6, "job": 2}, {"env": SlotBounds(), "job": SlotBounds()}, wants) == {
        "env": 4,
        "job": 4,
    }


def test_each_of_many_workers_moves_its_part() -> None:
    wants = {"env": SlotDemand(0, slots=40), "job": SlotDemand(20, slots=10)}
    task_queues = {"env": SlotBounds(), "job": SlotBounds()}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, wants) == {
        "env": 3,
        "job": 2,
    }  # ten more are wanted, this is a tenth
    wants = {"env": SlotDemand(0, slots=40), "job": SlotDemand(15, slots=10)}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, wants, random_offset=0.4) == {"env": 4, "job": 1}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, wants, random_offset=0.6) == {"env": 3, "job": 2}


def test_other_workers_of_a_lane_count() -> None:
    held = {"env": 2, "job": 2}
    assert rebalance_slots(held, {"env": SlotBounds(), "job": SlotBounds()}, {"job": SlotDemand(50, slots=100)}) == held


@given(cases())
def test_the_sum_is_the_budget_and_bounds_hold(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, wants = case
    divided = rebalance_slots(held, task_queues, wants)
    assert sum(divided.values()) == sum(held.values())
    assert all(
        task_queues[task_queue].minimum <= slots <= task_queues[task_queue].maximum
        for task_queue, slots in divided.items()
    )


@given(cases())
def test_under_constant_demand_it_comes_to_rest_after_one_division(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, wants = case
    divided = rebalance_slots(held, task_queues, alone(held, wants))
    assert rebalance_slots(divided, task_queues, alone(divided, wants)) == divided


@given(cases())
def test_nobody_gives_who_then_lacks_as_much_as_the_taker_did(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, wants = case
    light = {task_queue: replace(want, max_task_slots=1) for task_queue, want in alone(held, wants).items()}
    divided = rebalance_slots(held, task_queues, light)
    lack = [
        light[task_queue].wanted / max(held[task_queue], 0.001)
        for task_queue in light
        if divided[task_queue] > held[task_queue]
    ]
    for task_queue, want in light.items():
        if divided[task_queue] < held[task_queue]:
            assert want.wanted <= divided[task_queue] * max(lack) / 1.2


@given(st.randoms(), st.integers(2, 12), st.dictionaries(st.sampled_from(NAMES[:3]), st.integers(0, 200), min_size=1))
def test_a_fleet_of_many_comes_to_rest(rng: Random, workers: int, wanted: dict[str, int]) -> None:
    fleet = [{"env": 2, "stage": 2, "job": 2} for _ in range(workers)]
    for _ in range(60):
        wants = {
            task_queue: SlotDemand(wanted.get(task_queue, 0), slots=sum(held[task_queue] for held in fleet))
            for task_queue in ("env", "stage", "job")
        }
        after = [rebalance_slots(held, QUEUE_BOUNDS, wants, random_offset=min(rng.random(), 0.999)) for held in fleet]
        if after == fleet:
            break
        fleet = after
    else:
        raise AssertionError(f"still moving: {fleet[:3]}")


@given(cases(), st.integers(0, 60))
def test_the_first_division_keeps_the_bounds_that_can_be_kept(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]], budget: int
) -> None:
    _, task_queues, _ = case
    wrong = check_slot_bounds(task_queues, budget)
    if wrong is None:
        held = divide_slots_evenly(task_queues, budget)
        assert sum(held.values()) == budget
        assert all(
            task_queues[task_queue].minimum <= slots <= task_queues[task_queue].maximum
            for task_queue, slots in held.items()
        )
    else:
        assert str(budget) in wrong


@pytest.mark.parametrize(
    ("budget", "description"),
    [(4, None), (3, "at least 4 slots together, of 3;"), (6, None), (7, "at most 6 slots together, of 7;")],
)
def test_bounds_may_use_all_of_a_budget(budget: int, description: str | None) -> None:
    wrong = check_slot_bounds({"env": SlotBounds(2, 3), "job": SlotBounds(2, 3)}, budget)
    assert wrong is None if description is None else description in (wrong or "")


def test_bounds_that_were_swapped_are_named() -> None:
    assert (
        check_slot_bounds({"env": SlotBounds(), "job": SlotBounds(3, 2)}, 4)
        == "job has at least 3 slots and at most 2; swap them"
    )
