"""Places many tasks jointly by solving a minimum-cost flow, as in Quincy (Isard et al., 2009).

    task group ─▶ cohort ─▶ node ─▶ sink
        └─────────────────────────▶ sink    (the task stays unplaced)

A node that has some of a task's inputs cached also has a direct arc from the task's group.

One flow cannot model tasks with different slot counts. A separate flow is therefore solved for each slot count, largest
first, and greedy placement handles the tasks with which a flow overfills a node. For a handful of tasks with different
resource needs, a branch-and-bound search is used as well.

The result is used only if it is cheaper than the greedy placement. Without OR-Tools (`warrener[solver]`), the greedy
placement is always used.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cache
from importlib.util import find_spec
from itertools import chain

from warrener.model.resources import ResourceVector
from warrener.scheduling.placement.costs import PlacementCandidate
from warrener.scheduling.placement.greedy_placement import EquivalentNodeGroup, FreeCapacity, PlacementCostTable
from warrener.scheduling.placement.strategies import (
    IdenticalTaskGroup,
    NodeAssignment,
    PlacementSolution,
    PlacementStrategy,
    build_placement,
    fill_greedily,
)

_MAX_ARCS = 50_000
"""The maximum size of the flow network. A larger one would delay the tick by more than about 100 ms."""
_MAX_SEARCH_TASKS = 8
_MAX_SEARCH_STEPS = 5_000
"""The size limits of the branch-and-bound search, which keep it to about 20 ms."""


class MinCostPlacementStrategy(PlacementStrategy):
    """Finds a cheaper assignment of tasks to workers than the greedy one, by solving a minimum-cost flow problem.

    The greedy assignment is kept if the problem is too large to solve within one scheduler tick.
    """

    def improve(
        self, groups: Sequence[IdenticalTaskGroup], cost_table: PlacementCostTable, greedy: PlacementSolution
    ) -> PlacementSolution:
        needs = {group.candidate.need for group in groups}
        group_arcs = sum(len(cost_table.get_costs(group.candidate)) for group in groups)
        if group_arcs + 2 * len(needs) * len(cost_table.nodes) > _MAX_ARCS:
            return greedy
        return improve_placement(groups, cost_table, greedy)


@cache
def has_solver() -> bool:
    """Return whether OR-Tools is installed."""
    return find_spec("ortools") is not None


def improve_placement(
    groups: Sequence[IdenticalTaskGroup], cost_table: PlacementCostTable, incumbent: PlacementSolution
) -> PlacementSolution:
    """Return an assignment of tasks to workers that costs less than `incumbent`, or else `incumbent` itself.

    The result is deterministic.
    """
    if not has_solver():
        return incumbent
    capacity = FreeCapacity(cost_table)
    min_costs_ms = [
        min((capacity.find_cheapest(group.candidate) or (0, group.unplaced_ms))[1], group.unplaced_ms)
        for group in groups
    ]
    ideal_ms = sum(cost * group.tasks for cost, group in zip(min_costs_ms, groups, strict=True))
    if incumbent.cost_ms > ideal_ms:
        incumbent = min(incumbent, _place_by_flows(groups, capacity), key=lambda placement: placement.cost_ms)
    is_mixed = len({group.candidate.need for group in groups}) > 1
    if incumbent.cost_ms > ideal_ms and is_mixed and sum(group.tasks for group in groups) <= _MAX_SEARCH_TASKS:
        incumbent = _BranchAndBoundPlacer(groups, cost_table, min_costs_ms, incumbent).best
    return incumbent


def _place_by_flows(groups: Sequence[IdenticalTaskGroup], capacity: FreeCapacity) -> PlacementSolution:
    found: list[NodeAssignment] = []
    for slots in sorted({group.candidate.need.slots for group in groups}, reverse=True):
        remaining = {k: group.tasks for k, group in enumerate(groups) if group.candidate.need.slots == slots}
        for k, n, tasks, cost in _PlacementFlowNetwork(groups, remaining, capacity).solve():
            candidate = groups[k].candidate
            if count := min(tasks, capacity.count_fitting(candidate, n)):
                capacity.allocate(candidate, n, count)
                remaining[k] -= count
                found.append(NodeAssignment(k, n, count, cost))
        found += fill_greedily(groups, capacity, remaining.items())
    return build_placement(groups, found, "flow")


class _PlacementFlowNetwork:
    """The minimum-cost flow problem that assigns tasks to worker nodes, for the tasks that need the same slot count.

    Its vertices are numbered in this order: the nodes, the sink, the groups, and one hub for each cohort.
    """

    def __init__(self, groups: Sequence[IdenticalTaskGroup], numbers: Collection[int], capacity: FreeCapacity) -> None:
        self._capacity = capacity
        self._sink = len(capacity.free)
        self._first_hub = self._sink + 1 + len(groups)
        self._hubs: dict[tuple[EquivalentNodeGroup, ResourceVector], int] = {}
        self._supplies: dict[int, int] = {}
        least = ResourceVector(*map(min, zip(*(groups[k].candidate.need for k in numbers), strict=True)))
        self._arcs = [
            (n, self._sink, fits, placement_node.delay_ms)
            for n, (free, placement_node) in enumerate(zip(capacity.free, capacity.cost_table.nodes, strict=True))
            if (fits := free.count_fitting(least))
        ]
        for k in numbers:
            self._add(self._sink + 1 + k, groups[k])

    def _add(self, node: int, group: IdenticalTaskGroup) -> None:
        (candidate, tasks, unplaced_ms) = group
        arcs = self._arcs
        hubs = self._hubs
        capacity = self._capacity
        self._supplies[node] = tasks
        arcs.append((node, self._sink, tasks, unplaced_ms))
        for cost, cohort in capacity.cost_table.get_costs(candidate):
            if len(cohort.members) > 1:
                arcs.append(
                    (node, hubs.get((cohort, candidate.need)) or self._add_hub(cohort, candidate.need), tasks, cost)
                )
            elif fits := capacity.count_fitting(candidate, cohort.members[0]):
                arcs.append((node, cohort.members[0], fits, cost))

    def _add_hub(self, cohort: EquivalentNodeGroup, need: ResourceVector) -> int:
        hub = self._hubs[cohort, need] = self._first_hub + len(self._hubs)
        self._arcs += [
            (hub, n, fits, 0) for n in cohort.members if (fits := self._capacity.free[n].count_fitting(need))
        ]
        return hub

    def solve(self) -> Iterator[tuple[int, int, int, int]]:
        """Yield (group, node, task count, cost) for each assignment, or nothing if the costs would overflow."""
        nodes = self._capacity.cost_table.nodes
        hub_flows = dict[int, list[list[int]]]()
        # The arcs out of a hub come before the arcs into it.
        for (tail, head, _, cost), flow in self._compute_flows():
            if tail >= self._first_hub:
                hub_flows.setdefault(tail, []).append([head, flow])
            elif head != self._sink:
                paths = hub_flows[head] if head > self._sink else [[head, flow]]
                remaining = flow
                while remaining:
                    n, available = paths.pop()
                    if available > remaining:
                        paths.append([n, available - remaining])
                    yield tail - self._sink - 1, n, min(available, remaining), cost + nodes[n].delay_ms
                    remaining -= min(available, remaining)

    def _compute_flows(self) -> list[tuple[tuple[int, int, int, int], int]]:
        import numpy as np  # NumPy is optional, and is installed with OR-Tools.
        from ortools.graph.python.min_cost_flow import SimpleMinCostFlow

        solver = SimpleMinCostFlow()
        columns = np.fromiter(chain.from_iterable(self._arcs), np.int64, 4 * len(self._arcs)).reshape(-1, 4).T
        arcs = solver.add_arcs_with_capacity_and_unit_cost(*columns)
        for node, tasks in (*self._supplies.items(), (self._sink, -sum(self._supplies.values()))):
            solver.set_node_supply(node, tasks)
        if solver.solve() != solver.OPTIMAL:
            return []
        flows = solver.flows(arcs)
        used = flows.nonzero()[0]
        return [(self._arcs[arc], flow) for arc, flow in zip(used.tolist(), flows[used].tolist(), strict=True)]


class _BranchAndBoundPlacer:
    """Searches for the cheapest assignment of a handful of tasks to workers, by branch and bound.

    `min_costs_ms` is the lowest possible cost of a task in each task group.
    """

    def __init__(
        self,
        groups: Sequence[IdenticalTaskGroup],
        cost_table: PlacementCostTable,
        min_costs_ms: Sequence[int],
        incumbent: PlacementSolution,
    ) -> None:
        self.best = incumbent
        self._groups = groups
        self._min_costs_ms = min_costs_ms
        self._capacity = FreeCapacity(cost_table)
        self._steps = _MAX_SEARCH_STEPS
        self._choices = [self._list_cheapest_nodes(group.candidate) for group in groups]
        tasks = [k for k, group in enumerate(groups) for _ in range(group.tasks)]
        self._explore(tasks, [], sum(min_costs_ms[k] for k in tasks))

    def _list_cheapest_nodes(self, candidate: PlacementCandidate) -> list[tuple[int, int]]:
        """Return (cost, node) for the cheapest worker nodes that have room for a task.

        There is one for each task that the search can handle, so the other tasks cannot fill them all.
        """
        cost_table = self._capacity.cost_table
        costs = {
            n: cost + cost_table.nodes[n].delay_ms
            for cost, cohort in cost_table.get_costs(candidate)
            for n in cohort.members
        }
        return sorted((cost, n) for n, cost in costs.items() if self._capacity.count_fitting(candidate, n))[
            :_MAX_SEARCH_TASKS
        ]

    def _explore(self, tasks: Sequence[int], chosen: list[NodeAssignment], bound_ms: int) -> None:
        if bound_ms >= self.best.cost_ms or not self._steps:
            return
        if not tasks:
            self.best = PlacementSolution(chosen, bound_ms, "search")
            return
        self._steps -= 1
        k = tasks[0]
        others_ms = bound_ms - self._min_costs_ms[tasks[0]]
        candidate = self._groups[k].candidate
        for cost, n in self._choices[k]:
            if others_ms + cost < self.best.cost_ms and self._capacity.count_fitting(candidate, n):
                self._capacity.allocate(candidate, n)
                self._explore(tasks[1:], [*chosen, NodeAssignment(k, n, 1, cost)], others_ms + cost)
                self._capacity.allocate(candidate, n, -1)
        self._explore(tasks[1:], chosen, others_ms + self._groups[k].unplaced_ms)
