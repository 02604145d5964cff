"""Runs the conformance suite against the built-in placement strategies, and compares `mincost` with brute force."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from tests.contract.suites.placement import (
    PlacementStrategyTestSuite,
    check_placement,
    generate_problem,
    itemize_cost_ms,
)
from tests.support.sampling import sample
from warrener.model.resources import ResourceVector
from warrener.scheduling.placement.costs import PlacementNode, explain_mismatch
from warrener.scheduling.placement.greedy_placement import PlacementCostTable
from warrener.scheduling.placement.strategies import IdenticalTaskGroup, place_greedily
from warrener_plugins.mincost import strategy
from warrener_plugins.mincost.strategy import MinCostPlacementStrategy, improve_placement


class TestGreedy(PlacementStrategyTestSuite):
    name = "greedy"


class TestMinCost(PlacementStrategyTestSuite):
    name = "mincost"


def compute_min_cost_ms(
    tasks: Sequence[IdenticalTaskGroup], nodes: Sequence[PlacementNode], free: tuple[ResourceVector, ...]
) -> int:
    """Return the minimum total cost, found by trying every node for every task."""
    if not tasks:
        return 0
    one, costs = tasks[0].candidate, [tasks[0].unplaced_ms + compute_min_cost_ms(tasks[1:], nodes, free)]
    for n, node in enumerate(nodes):
        if explain_mismatch(one, node) is None and min(left := free[n].minus(one.need)) >= 0:
            costs.append(
                sum(itemize_cost_ms(one, node).values())
                + compute_min_cost_ms(tasks[1:], nodes, (*free[:n], left, *free[n + 1 :]))
            )
    return min(costs)


@pytest.mark.slow
@pytest.mark.parametrize("is_mixed", [False, True])
def test_small_case_matches_brute_force_cost(is_mixed: bool) -> None:
    methods = set()
    for seed in (363, *sample(range(3_000), 300)):
        groups, nodes = generate_problem(seed, is_mixed=is_mixed)
        cost_table = PlacementCostTable(nodes)
        found = improve_placement(groups, cost_table, place_greedily(groups, cost_table))
        check_placement(found, groups, nodes)
        tasks = [group for group in groups for _ in range(group.tasks)]
        assert found.cost_ms == compute_min_cost_ms(tasks, nodes, tuple(node.free for node in nodes)), seed
        methods.add(found.method)
    assert methods == {"greedy", "flow", *["search"] * is_mixed}


def test_greedy_placement_is_kept_without_solver(monkeypatch: pytest.MonkeyPatch) -> None:
    groups, nodes = generate_problem(1, is_mixed=False, size=20)
    first = place_greedily(groups, PlacementCostTable(nodes))
    assert improve_placement(groups, PlacementCostTable(nodes), first).method == "flow"
    monkeypatch.setattr(strategy, "has_solver", lambda: False)
    assert improve_placement(groups, PlacementCostTable(nodes), first) is first


def test_greedy_placement_is_kept_if_network_is_too_large(monkeypatch: pytest.MonkeyPatch) -> None:
    groups, nodes = generate_problem(1, is_mixed=False, size=20)
    first = place_greedily(groups, PlacementCostTable(nodes))
    assert MinCostPlacementStrategy().improve(groups, PlacementCostTable(nodes), first).method == "flow"
    monkeypatch.setattr(strategy, "_MAX_ARCS", 10)
    assert MinCostPlacementStrategy().improve(groups, PlacementCostTable(nodes), first) is first
