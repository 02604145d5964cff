"""The plug-in interface for placement strategies.

The scheduler first assigns the tasks of a dispatch pass greedily, one at a time. A strategy then sees all of these
tasks together, and may return a cheaper assignment. It cannot change which tasks are dispatched.
See docs/reference/plugins.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from warrener.plugins import PluginGroup
from warrener.scheduling.placement.costs import PlacementCandidate
from warrener.scheduling.placement.greedy_placement import FreeCapacity, PlacementCostTable


class IdenticalTaskGroup(NamedTuple):
    """A number of identical tasks, and the cost of leaving one of them unplaced."""

    candidate: PlacementCandidate
    tasks: int
    unplaced_ms: int


class NodeAssignment(NamedTuple):
    """The assignment of some tasks of a group to a node, both given by index. `cost_ms` is the cost per task."""

    group: int
    node: int
    tasks: int
    cost_ms: int


class PlacementSolution(NamedTuple):
    """An assignment of tasks to nodes.

    Attributes:
        assignments: Where the placed tasks run.
        cost_ms: The total cost, including the cost of the unplaced tasks.
        method: The name of the algorithm that found it.
    """

    assignments: Sequence[NodeAssignment]
    cost_ms: int
    method: str


class PlacementStrategy(ABC):
    """Improves greedy placements. A scheduler creates one instance, without arguments."""

    @abstractmethod
    def improve(
        self, groups: Sequence[IdenticalTaskGroup], cost_table: PlacementCostTable, greedy: PlacementSolution
    ) -> PlacementSolution:
        """Return a feasible placement that is cheaper than `greedy`, or else `greedy` itself.

        This runs inside the scheduler's tick. It must be deterministic, do no I/O, raise no exception, and return
        within about 100 ms. Return `greedy` if the problem is too large for that.

        Args:
            groups: The tasks of this pass, followed by tasks that are waiting for capacity. The scheduler ignores a
                result that leaves out a task of this pass, and such tasks have a very high `unplaced_ms`. Placing a
                waiting task frees capacity for it in the next pass.
            cost_table: The nodes, with their free capacity before this pass, and the tasks' costs on them. Do not
                modify the nodes; track allocations in a `FreeCapacity`.
            greedy: The scheduler's own placement.
        """


class GreedyStrategy(PlacementStrategy):
    """Keeps the greedy placement."""

    def improve(
        self,
        groups: Sequence[IdenticalTaskGroup],  # noqa: ARG002
        cost_table: PlacementCostTable,  # noqa: ARG002
        greedy: PlacementSolution,
    ) -> PlacementSolution:
        return greedy


PLACEMENT_STRATEGIES: Final = PluginGroup[PlacementStrategy](
    "warrener.placement_strategies", "placement strategy", PlacementStrategy
)
"""The installed strategies, by the name that `WARRENER_PLACEMENT_STRATEGY` selects."""


@cache
def get_placement_strategy(name: str) -> PlacementStrategy:
    """Return this process's instance of a strategy. Raises `PluginError` if it is missing or broken."""
    return PLACEMENT_STRATEGIES.load(name)()


def place_greedily(groups: Sequence[IdenticalTaskGroup], cost_table: PlacementCostTable) -> PlacementSolution:
    """Assign each group of identical tasks, in order, to the cheapest workers that still have capacity."""
    return build_placement(
        groups,
        list(fill_greedily(groups, FreeCapacity(cost_table), enumerate(group.tasks for group in groups))),
        "greedy",
    )


def build_placement(
    groups: Sequence[IdenticalTaskGroup], assignments: Sequence[NodeAssignment], method: str
) -> PlacementSolution:
    """Build a `PlacementSolution` from assignments, and compute its total cost."""
    saved = sum([tasks * (groups[k].unplaced_ms - cost) for k, _, tasks, cost in assignments])
    return PlacementSolution(assignments, sum(group.tasks * group.unplaced_ms for group in groups) - saved, method)


def fill_greedily(
    groups: Sequence[IdenticalTaskGroup], capacity: FreeCapacity, requests: Iterable[tuple[int, int]]
) -> Iterator[NodeAssignment]:
    """Greedily place the tasks in `requests`, which holds pairs of a group index and a task count."""
    for k, tasks in requests:
        candidate = groups[k].candidate
        remaining = tasks
        while (
            remaining and (found := capacity.find_cheapest(candidate)) is not None and found[1] < groups[k].unplaced_ms
        ):
            count = min(remaining, capacity.count_fitting(candidate, found[0]))
            capacity.allocate(candidate, found[0], count)
            remaining -= count
            yield NodeAssignment(k, found[0], count, found[1])
