"""The conformance suite for placement strategies.

Subclass `PlacementStrategyTestSuite` in a test module, and set `name`. The suite loads the strategy through its entry
point, so the package must be installed. It needs pytest.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import ClassVar

import pytest

from warrener.model.resources import NO_RESOURCES, ResourceVector
from warrener.scheduling.placement.costs import (
    PlacementCandidate,
    PlacementNode,
    explain_mismatch,
    get_cache_miss_cost_ms,
    get_preference_cost_ms,
    get_sharing_cost_ms,
    get_speed_cost_ms,
)
from warrener.scheduling.placement.greedy_placement import PlacementCostTable
from warrener.scheduling.placement.strategies import (
    PLACEMENT_STRATEGIES,
    IdenticalTaskGroup,
    PlacementSolution,
    PlacementStrategy,
    place_greedily,
)
from warrener.workflows.templates.requirement_expressions import parse_requirement


def itemize_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> dict[str, int]:
    """Return the non-zero components of a task's cost on a node by name, excluding affinity costs."""
    components = {
        "preference": sum(
            get_preference_cost_ms(weight, requirement.matches(node.attributes))
            for requirement, weight in candidate.prefer
        ),
        "missing": get_cache_miss_cost_ms(candidate, node.cached),
        "speed": get_speed_cost_ms(candidate, node),
        "shared": get_sharing_cost_ms(candidate, node),
        "load and failures": node.delay_ms,
    }
    return {name: cost for name, cost in components.items() if cost}


def generate_problem(
    seed: int, *, is_mixed: bool, size: int = 1
) -> tuple[list[IdenticalTaskGroup], list[PlacementNode]]:
    """Return a random placement problem: `3 * size` task groups and up to `4 * size` worker nodes.

    With `is_mixed`, the groups need different amounts of resources.
    """
    rng = Random(seed)
    requirements = [parse_requirement(text) for text in ("ssd", "cpus >= 8", "not ssd")]
    nodes = [
        PlacementNode(
            f"w{n}",
            ResourceVector(4, 0, 8),
            ResourceVector(rng.randint(0, 4), 0, rng.randint(2, 8)),
            attributes={"ssd": rng.random() < 1 / 2, "cpus": rng.choice((4, 8))},
            delay_ms=rng.choice((0, 125, 60_000)),
            cached=dict.fromkeys(rng.sample("abc", rng.randint(0, 2)), 0),
            speed=rng.choice((1.0, 1.0, 0.5)),
        )
        for n in range(rng.randint(1, 4) * size)
    ]
    common_need, groups = ResourceVector(rng.randint(1, 2)), []
    for _ in range(3 * size):
        candidate = PlacementCandidate(
            ResourceVector(rng.randint(1, 3), 0, rng.choice((0, 3))) if is_mixed else common_need,
            requires=tuple(rng.sample(requirements, rng.randint(0, 1))),
            prefer=((rng.choice(requirements), rng.randint(-20, 20)),),
            inputs=tuple((key, rng.randint(1, 30_000)) for key in rng.sample("abc", 2)),
            expected_duration_s=rng.randint(0, 9),
        )
        groups.append(IdenticalTaskGroup(candidate, rng.randint(1, 2), rng.randint(20_000, 200_000)))
    return groups, nodes


def check_placement(
    placement: PlacementSolution, groups: Sequence[IdenticalTaskGroup], nodes: Sequence[PlacementNode]
) -> None:
    """Assert that a placement is feasible and that its reported cost is correct."""
    free, unplaced, cost_ms = [node.free for node in nodes], [group.tasks for group in groups], 0
    for k, n, tasks, _ in placement.assignments:
        candidate = groups[k].candidate
        assert explain_mismatch(candidate, nodes[n]) is None
        free[n] = free[n].minus(candidate.need, tasks)
        unplaced[k] -= tasks
        cost_ms += tasks * sum(itemize_cost_ms(candidate, nodes[n]).values())
    assert min(unplaced) >= 0, "a task is placed twice"
    assert min(map(min, free)) >= 0, "a node is overfilled"
    cost_ms += sum(tasks * group.unplaced_ms for tasks, group in zip(unplaced, groups, strict=True))
    assert placement.cost_ms == cost_ms


class PlacementStrategyTestSuite:
    """The tests that every placement strategy must pass."""

    name: ClassVar[str]
    """The name of the strategy's entry point."""

    @pytest.fixture
    def strategy(self) -> PlacementStrategy:
        """Provide the strategy, created as a scheduler creates it."""
        return PLACEMENT_STRATEGIES.load(self.name)()

    @pytest.mark.parametrize("is_mixed", [False, True])
    @pytest.mark.parametrize(("size", "cases"), [(1, 100), (20, 10)])
    def test_placement_is_feasible_deterministic_and_never_worse_than_greedy(
        self, strategy: PlacementStrategy, *, is_mixed: bool, size: int, cases: int
    ) -> None:
        for seed in range(cases):
            groups, nodes = generate_problem(seed, is_mixed=is_mixed, size=size)
            greedy = place_greedily(groups, PlacementCostTable(nodes))
            placement = strategy.improve(groups, PlacementCostTable(nodes), greedy)
            check_placement(greedy, groups, nodes)
            check_placement(placement, groups, nodes)
            assert placement.cost_ms <= greedy.cost_ms
            assert placement == strategy.improve(groups, PlacementCostTable(nodes), greedy)

    def test_arguments_are_not_modified(self, strategy: PlacementStrategy) -> None:
        groups, nodes = generate_problem(1, is_mixed=True, size=20)
        strategy.improve(groups, PlacementCostTable(nodes), place_greedily(groups, PlacementCostTable(nodes)))
        assert (groups, nodes) == generate_problem(1, is_mixed=True, size=20)

    def test_nothing_is_placed_on_full_nodes(self, strategy: PlacementStrategy) -> None:
        groups, nodes = generate_problem(1, is_mixed=True, size=5)
        cost_table = PlacementCostTable([replace(node, free=NO_RESOURCES) for node in nodes])
        assert not strategy.improve(groups, cost_table, place_greedily(groups, cost_table)).assignments
