"""Tests that compare greedy and min-cost-flow placement with brute force."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest

from tests.support.sampling import sample
from warrener.scheduling.placement import min_cost_flow
from warrener.scheduling.placement.capacity import PlacementCostTable
from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode, explain_mismatch, itemize_cost_ms
from warrener.scheduling.placement.min_cost_flow import Placement, TaskGroup, improve_placement, place_greedily
from warrener.scheduling.placement.resources import ResourceVector
from warrener.workflow.templates.requirements import parse_requirement


def case(seed: int, *, is_mixed: bool, size: int = 1) -> tuple[list[TaskGroup], list[PlacementNode]]:
    rng = Random(seed)
    requirements = [parse_requirement(text) for text in ("ssd", "cpus >= 8", "not ssd")]
    places = [
        PlacementNode(
            f"w{n}", ResourceVector(4, 0, 8), ResourceVector(rng.randint(0, 4), 0, rng.randint(2, 8)),
            attributes={"ssd": rng.random() < 0.5, "cpus": rng.choice((4, 8))}, delay_ms=rng.choice((0, 125, 60_000)),
            cached=dict.fromkeys(rng.sample("abc", rng.randint(0, 2)), 0), speed=rng.choice((1.0, 1.0, 0.5)),
        )
        for n in range(rng.randint(1, 4) * size)
    ]  # fmt: skip
    usual, lots = ResourceVector(rng.randint(1, 2)), []
    for _ in range(3 * size):
        one = PlacementCandidate(
            ResourceVector(rng.randint(1, 3), 0, rng.choice((0, 3))) if is_mixed else usual,
            requires=tuple(rng.sample(requirements, rng.randint(0, 1))),
            prefer=((rng.choice(requirements), rng.randint(-20, 20)),),
            inputs=tuple((key, rng.randint(1, 30_000)) for key in rng.sample("abc", 2)),
            expected_duration_s=rng.randint(0, 9),
        )
        lots.append(TaskGroup(one, rng.randint(1, 2), rng.randint(20_000, 200_000)))
    return lots, places


def least_ms(tasks: Sequence[TaskGroup], places: Sequence[PlacementNode], free: tuple[ResourceVector, ...]) -> int:
    """Return the minimum total cost, found by trying every node for every task."""
    if not tasks:
        return 0
    one, costs = tasks[0].candidate, [tasks[0].unplaced_ms + least_ms(tasks[1:], places, free)]
    for n, place in enumerate(places):
        if explain_mismatch(one, place) is None and min(left := free[n].minus(one.need)) >= 0:
            costs.append(
                sum(itemize_cost_ms(one, place).values())
                + least_ms(tasks[1:], places, (*free[:n], left, *free[n + 1 :]))
            )
    return min(costs)


def check(found: Placement, lots: Sequence[TaskGroup], places: Sequence[PlacementNode]) -> None:
    """Assert that a placement is feasible and that its reported cost is correct."""
    free, left, cost = [place.free for place in places], [lot.tasks for lot in lots], 0
    for k, n, tasks, _ in found.assignments:
        assert explain_mismatch(lots[k].candidate, places[n]) is None
        free[n], left[k] = free[n].minus(lots[k].candidate.need, tasks), left[k] - tasks
        cost += tasks * sum(itemize_cost_ms(lots[k].candidate, places[n]).values())
    assert min(*left, *map(min, free)) >= 0
    assert found.cost_ms == cost + sum(tasks * lot.unplaced_ms for tasks, lot in zip(left, lots, strict=True))


@pytest.mark.parametrize("is_mixed", [False, True])
def test_small_case_matches_brute_force_cost(is_mixed: bool) -> None:
    methods = set()
    for seed in (363, *sample(range(3_000), 300)):
        lots, places = case(seed, is_mixed=is_mixed)
        offers = PlacementCostTable(places)
        found = improve_placement(lots, offers, place_greedily(lots, offers))
        check(found, lots, places)
        tasks = [lot for lot in lots for _ in range(lot.tasks)]
        assert found.cost_ms == least_ms(tasks, places, tuple(place.free for place in places)), seed
        methods.add(found.method)
    assert methods == {"greedy", "flow", *["search"] * is_mixed}


@pytest.mark.parametrize("seed", sample(range(100), 10))
def test_large_case_is_feasible_and_never_worse_than_greedy(seed: int) -> None:
    lots, places = case(seed, is_mixed=True, size=20)
    first = place_greedily(lots, PlacementCostTable(places))
    found = improve_placement(lots, PlacementCostTable(places), first)
    check(first, lots, places)
    check(found, lots, places)
    assert found.cost_ms <= first.cost_ms
    assert found == improve_placement(lots, PlacementCostTable(places), first)


def test_greedy_placement_is_kept_without_solver(monkeypatch: pytest.MonkeyPatch) -> None:
    lots, places = case(1, is_mixed=False, size=20)
    first = place_greedily(lots, PlacementCostTable(places))
    assert improve_placement(lots, PlacementCostTable(places), first).method == "flow"
    monkeypatch.setattr(min_cost_flow, "has_solver", lambda: False)
    assert improve_placement(lots, PlacementCostTable(places), first) is first
