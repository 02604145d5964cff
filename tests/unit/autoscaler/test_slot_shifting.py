"""Tests for how a multi-kind worker divides its slots: bounds hold, and the division converges without oscillating."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_plugins.autoscaler.queue_slot_shifting import (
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
        name: SlotBounds(minimum := draw(st.integers(0, 4)), minimum + draw(st.integers(0, 12))) for name in names
    }
    held = {name: draw(st.integers(bounds.minimum, bounds.maximum)) for name, bounds in task_queues.items()}
    demand = st.builds(
        SlotDemand, wanted=st.integers(0, 60), slots=st.integers(0, 40), max_task_slots=st.integers(1, 8)
    )
    return held, task_queues, {name: draw(demand) for name in draw(st.sets(st.sampled_from(names)))}


def as_single_worker_demand(held: dict[str, int], demands: dict[str, SlotDemand]) -> dict[str, SlotDemand]:
    """Return the demands as they would be if this worker were the only one in the fleet."""
    return {task_queue: replace(demand, slots=held[task_queue]) for task_queue, demand in demands.items()}


def make_demands(**slots: int) -> dict[str, SlotDemand]:
    return {task_queue: SlotDemand(demand) for task_queue, demand in slots.items()}


def test_idle_queue_gives_all_but_its_minimum_to_queue_with_backlog() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, make_demands(job=100)) == {
        "env": 1,
        "stage": 1,
        "job": 10,
    }


def test_only_needed_slots_are_moved() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, make_demands(job=6)) == {
        "env": 3,
        "stage": 3,
        "job": 6,
    }


def test_no_slots_move_without_backlog() -> None:
    held = {"env": 8, "stage": 2, "job": 2}
    assert rebalance_slots(held, QUEUE_BOUNDS, make_demands(job=2, stage=2)) == held


def test_queues_share_slots_in_proportion_to_backlog() -> None:
    assert rebalance_slots({"env": 4, "stage": 4, "job": 4}, QUEUE_BOUNDS, make_demands(env=0, stage=30, job=60)) in (
        {"env": 1, "stage": 4, "job": 7},
        {"env": 1, "stage": 3, "job": 8},
    )


def test_queue_never_exceeds_its_maximum() -> None:
    task_queues = {"env": SlotBounds(1, 8), "job": SlotBounds(1, 5)}
    assert rebalance_slots({"env": 4, "job": 4}, task_queues, make_demands(job=100)) == {"env": 3, "job": 5}


def test_queue_can_drop_to_zero_slots_and_regain_one() -> None:
    task_queues = {"env": SlotBounds(0), "job": SlotBounds(0)}
    assert rebalance_slots({"env": 4, "job": 4}, task_queues, make_demands(job=100)) == {"env": 0, "job": 8}
    assert rebalance_slots({"env": 0, "job": 8}, task_queues, make_demands(job=100, env=1)) == {"env": 1, "job": 7}


def test_large_task_gets_enough_slots_regardless_of_other_demand() -> None:
    demands = {"env": SlotDemand(200), "job": SlotDemand(4, max_task_slots=4)}
    assert rebalance_slots({"env": 6, "job": 2}, {"env": SlotBounds(), "job": SlotBounds()}, demands) == {
        "env": 4,
        "job": 4,
    }


def test_each_of_many_workers_moves_its_share_of_slots() -> None:
    demands = {"env": SlotDemand(0, slots=40), "job": SlotDemand(20, slots=10)}
    task_queues = {"env": SlotBounds(), "job": SlotBounds()}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, demands) == {
        "env": 3,
        "job": 2,
    }  # Ten more slots are needed, and this worker is one tenth of the fleet.
    demands = {"env": SlotDemand(0, slots=40), "job": SlotDemand(15, slots=10)}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, demands, random_offset=0.4) == {"env": 4, "job": 1}
    assert rebalance_slots({"env": 4, "job": 1}, task_queues, demands, random_offset=0.6) == {"env": 3, "job": 2}


def test_slots_of_other_workers_count_against_demand() -> None:
    held = {"env": 2, "job": 2}
    assert rebalance_slots(held, {"env": SlotBounds(), "job": SlotBounds()}, {"job": SlotDemand(50, slots=100)}) == held


@given(cases())
def test_total_slots_are_preserved_and_bounds_hold(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, demands = case
    divided = rebalance_slots(held, task_queues, demands)
    assert sum(divided.values()) == sum(held.values())
    assert all(
        task_queues[task_queue].minimum <= slots <= task_queues[task_queue].maximum
        for task_queue, slots in divided.items()
    )


@given(cases())
def test_division_is_stable_after_one_step_under_constant_demand(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, demands = case
    divided = rebalance_slots(held, task_queues, as_single_worker_demand(held, demands))
    assert rebalance_slots(divided, task_queues, as_single_worker_demand(divided, demands)) == divided


@given(cases())
def test_donor_queue_does_not_end_up_as_short_as_recipient_was(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]],
) -> None:
    held, task_queues, demands = case
    light = {
        task_queue: replace(demand, max_task_slots=1)
        for task_queue, demand in as_single_worker_demand(held, demands).items()
    }
    divided = rebalance_slots(held, task_queues, light)
    lack = [
        light[task_queue].wanted / max(held[task_queue], 0.001)
        for task_queue in light
        if divided[task_queue] > held[task_queue]
    ]
    for task_queue, demand in light.items():
        if divided[task_queue] < held[task_queue]:
            assert demand.wanted <= divided[task_queue] * max(lack) / 1.2


@given(st.randoms(), st.integers(2, 12), st.dictionaries(st.sampled_from(NAMES[:3]), st.integers(0, 200), min_size=1))
def test_fleet_of_many_workers_converges(rng: Random, workers: int, demand: dict[str, int]) -> None:
    fleet = [{"env": 2, "stage": 2, "job": 2} for _ in range(workers)]
    for _ in range(60):
        demands = {
            task_queue: SlotDemand(demand.get(task_queue, 0), slots=sum(held[task_queue] for held in fleet))
            for task_queue in ("env", "stage", "job")
        }
        after = [rebalance_slots(held, QUEUE_BOUNDS, demands, random_offset=min(rng.random(), 0.999)) for held in fleet]
        if after == fleet:
            break
        fleet = after
    else:
        raise AssertionError(f"still moving: {fleet[:3]}")


@given(cases(), st.integers(0, 60))
def test_initial_division_respects_feasible_bounds(
    case: tuple[dict[str, int], dict[str, SlotBounds], dict[str, SlotDemand]], budget: int
) -> None:
    _, task_queues, _ = case
    problem = check_slot_bounds(task_queues, budget)
    if problem is None:
        held = divide_slots_evenly(task_queues, budget)
        assert sum(held.values()) == budget
        assert all(
            task_queues[task_queue].minimum <= slots <= task_queues[task_queue].maximum
            for task_queue, slots in held.items()
        )
    else:
        assert str(budget) in problem


@pytest.mark.parametrize(
    ("budget", "description"),
    [
        (4, None),
        (3, "minimums add up to 4 slots, but the worker has 3;"),
        (6, None),
        (7, "maximums add up to 6 slots, but the worker has 7;"),
    ],
)
def test_bounds_may_use_whole_budget(budget: int, description: str | None) -> None:
    problem = check_slot_bounds({"env": SlotBounds(2, 3), "job": SlotBounds(2, 3)}, budget)
    assert problem is None if description is None else description in (problem or "")


def test_swapped_bounds_are_reported() -> None:
    assert (
        check_slot_bounds({"env": SlotBounds(), "job": SlotBounds(3, 2)}, 4)
        == "job has a minimum of 3 slots but a maximum of 2; swap them"
    )
