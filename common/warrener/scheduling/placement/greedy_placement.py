"""Greedy placement and worker reservations.

In greedy placement, each task in scheduling order takes the cheapest node that still has capacity. Nodes are identified
by their index. Nodes that no candidate can distinguish form a *cohort*. Requirements and costs are evaluated per
cohort, so the work per task grows with the number of worker types, not the number of workers.

A reservation keeps capacity on one worker for a large task, which smaller tasks could otherwise overtake forever. Other
tasks may use the *gap* until then if they will finish in time, and may always use what the large task will not need.
This is the EASY algorithm (Lifka, 1995), which Slurm calls backfill scheduling. The large task starts no later than the
end of the tasks that were running on its worker when the reservation was made.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from heapq import heapify, heappop, heapreplace
from operator import itemgetter
from typing import NamedTuple

from warrener.model.resources import NO_RESOURCES, ResourceVector
from warrener.scheduling.placement.costs import (
    PlacementCandidate,
    PlacementNode,
    ReservationGap,
    WorkerPredicate,
    get_cache_miss_cost_ms,
    get_preference_cost_ms,
    get_sharing_cost_ms,
    get_speed_cost_ms,
)


@dataclass(slots=True, eq=False)
class EquivalentNodeGroup:
    """A group of workers on which any task has the same placement cost, apart from each worker's own `delay_ms`."""

    members: list[int]
    min_delay_ms: int


CohortCost = tuple[int, EquivalentNodeGroup]
"""A cost in milliseconds, excluding each node's `delay_ms`, and the cohort to which it applies."""


class PlacementCostTable:
    """Computes and caches the cost of placing each kind of task on each worker, regardless of free capacity."""

    def __init__(self, nodes: Sequence[PlacementNode]) -> None:
        """Create a table for some workers."""
        self.nodes = nodes
        self._costs_by_candidate: dict[PlacementCandidate, list[CohortCost]] = {}
        self._single_node_cohorts: dict[int, EquivalentNodeGroup] = {}
        self._build_cohorts(frozenset())

    def get_costs(self, candidate: PlacementCandidate) -> list[CohortCost]:
        """Return the groups of equivalent workers that can run a task, each with the cost of placing the task there.

        A worker that has some of the task's inputs cached also appears on its own, with a lower cost.
        """
        cohort_costs = self._costs_by_candidate.get(candidate)
        if cohort_costs is None:
            new = candidate.names - self._names
            if new and (new := new & self._attribute_names):
                self._build_cohorts(self._names | new)
            costs = self._compute_costs(candidate)
            missing = get_cache_miss_cost_ms(candidate, ())
            cohort_costs = self._costs_by_candidate[candidate] = [
                (cost + missing, self._cohorts[k]) for k, cost in costs.items()
            ]
            saved: dict[int, int] = {}
            for key, cost in candidate.inputs:
                for n in self._nodes_by_cache_key.get(key, ()):
                    saved[n] = saved.get(n, 0) + cost
            for n, saving in saved.items():
                if (k := self._cohort_of[n]) in costs:
                    cohort_costs.append((costs[k] + missing - saving, self._get_single_cohort(n)))
        return cohort_costs

    def get_min_cost_ms(self, candidate: PlacementCandidate) -> int:
        """Return a task's lowest cost on any eligible node, ignoring free capacity, or 0 if no node is eligible."""
        return min([cost + cohort.min_delay_ms for cost, cohort in self.get_costs(candidate)], default=0)

    def _compute_costs(self, candidate: PlacementCandidate) -> dict[int, int]:
        """Return a task's placement cost, excluding cache misses, by the index of each worker group that can run it."""
        eligible = self._find_eligible(candidate)
        samples = self._samples
        for requirement in candidate.requires:
            eligible = eligible & self._find_matching(requirement)
        costs = dict.fromkeys(sorted(eligible), 0)
        if candidate.dedication_keys or self._is_time_sensitive:
            in_time = (k for k in costs if candidate.expected_duration_s / samples[k].speed < samples[k].drains_in_s)
            costs = {
                k: get_speed_cost_ms(candidate, samples[k]) + get_sharing_cost_ms(candidate, samples[k])
                for k in in_time
            }
        for preference, weight in candidate.prefer:
            matching = self._find_matching(preference)
            met_ms = get_preference_cost_ms(weight, matches=True)
            unmet_ms = get_preference_cost_ms(weight, matches=False)
            costs = {k: cost + (met_ms if k in matching else unmet_ms) for k, cost in costs.items()}
        for affinity in candidate.affinity_costs:
            by_value = dict(affinity.costs_ms)
            extra = {k: by_value.get(samples[k].attributes.get(affinity.attribute), affinity.others_ms) for k in costs}
            costs = {k: costs[k] + cost for k, cost in extra.items() if cost is not None}
        return costs

    def _find_eligible(self, candidate: PlacementCandidate) -> frozenset[int]:
        key = candidate.location, candidate.dedication_keys, candidate.need
        if key not in self._eligible:
            self._eligible[key] = frozenset(
                k
                for k, node in enumerate(self._samples)
                if candidate.location in (None, node.location)
                and (not node.dedicated or node.dedicated & candidate.dedication_keys)
                and node.capacity.count_fitting(candidate.need)
            )
        return self._eligible[key]

    def _find_matching(self, requirement: WorkerPredicate) -> frozenset[int]:
        if requirement not in self._matches:
            matches = requirement.matches
            self._matches[requirement] = frozenset(
                [k for k, node in enumerate(self._samples) if matches(node.attributes)]
            )
        return self._matches[requirement]

    def _build_cohorts(self, names: frozenset[str]) -> None:
        """Group the workers so that those in a group have equal values for the named attributes.

        A worker that is reserved for a large task forms a group of its own.
        """
        self._names = names
        self._cohorts = list[EquivalentNodeGroup]()
        self._cohort_of = list[int]()
        self._matches: dict[WorkerPredicate, frozenset[int]] = {}
        self._eligible: dict[object, frozenset[int]] = {}
        numbers: dict[object, int] = {}
        for n, node in enumerate(self.nodes):
            key = (
                node.location,
                node.dedicated,
                node.capacity,
                node.speed,
                node.drains_in_s,
                *map(node.attributes.get, names),
            )
            k = numbers.setdefault(key if node.gap is None else n, len(numbers))
            if k == len(self._cohorts):
                self._cohorts.append(EquivalentNodeGroup([], 0))
            self._cohorts[k].members.append(n)
            self._cohort_of.append(k)
        for cohort in self._cohorts:
            cohort.min_delay_ms = min([self.nodes[n].delay_ms for n in cohort.members])
        self._samples = [self.nodes[cohort.members[0]] for cohort in self._cohorts]
        self._is_time_sensitive = any(node.speed != 1 or node.drains_in_s < math.inf for node in self._samples)

    def _get_single_cohort(self, n: int) -> EquivalentNodeGroup:
        if n not in self._single_node_cohorts:
            self._single_node_cohorts[n] = EquivalentNodeGroup([n], self.nodes[n].delay_ms)
        return self._single_node_cohorts[n]

    @cached_property
    def _attribute_names(self) -> frozenset[str]:
        return frozenset[str]().union(*(node.attributes for node in self.nodes))

    @cached_property
    def _nodes_by_cache_key(self) -> dict[str, list[int]]:
        found: dict[str, list[int]] = {}
        for n, node in enumerate(self.nodes):
            for key in node.cached:
                found.setdefault(key, []).append(n)
        return found


class FreeCapacity:
    """Tracks the free capacity of a set of nodes as tasks are placed on them."""

    def __init__(self, cost_table: PlacementCostTable) -> None:
        self.cost_table = cost_table
        self._nodes = cost_table.nodes
        self.free = [node.free for node in self._nodes]
        self._spare = {n: node.gap.spare for n, node in enumerate(self._nodes) if node.gap is not None}
        # Both hold heaps of (cost, negated free slots, node). A stale entry can only look too good, so it is refreshed
        # when it reaches the top.
        self._members: dict[tuple[EquivalentNodeGroup, ResourceVector], list[tuple[int, int, int]]] = {}
        self._cohorts: dict[PlacementCandidate, list[tuple[int, float, int, int]]] = {}

    def count_fitting(self, candidate: PlacementCandidate, n: int) -> int:
        """Return how many tasks like this candidate fit on node `n`."""
        times = self.free[n].count_fitting(candidate.need)
        if n in self._spare and self._exceeds_gap(candidate, n):
            return min(times, self._spare[n].count_fitting(candidate.need))
        return times

    def allocate(self, candidate: PlacementCandidate, n: int, times: int = 1) -> None:
        """Allocate capacity on node `n` for `times` tasks like this candidate."""
        self.free[n] = self.free[n].minus(candidate.need, times)
        if n in self._spare and self._exceeds_gap(candidate, n):
            self._spare[n] = self._spare[n].minus(candidate.need, times)

    def find_cheapest(self, candidate: PlacementCandidate) -> tuple[int, int] | None:
        """Return the index and cost of the cheapest node with capacity, or None. Ties go to the most free slots."""
        costs = self.cost_table.get_costs(candidate)
        heap = self._cohorts.get(candidate)
        if heap is None:
            heap = self._cohorts[candidate] = [
                (cost + group.min_delay_ms, -math.inf, 0, k) for k, (cost, group) in enumerate(costs)
            ]
            heapify(heap)
        while heap:
            k = heap[0][3]
            cost, cohort = costs[k]
            first = self._find_best_node(candidate, cohort)
            if first is None:
                heappop(heap)
                continue
            entry: tuple[int, float, int, int] = (cost + first[0], first[1], first[2], k)
            heapreplace(heap, entry)
            if heap[0] is entry:
                return first[2], entry[0]
        return None

    def _find_best_node(
        self, candidate: PlacementCandidate, cohort: EquivalentNodeGroup
    ) -> tuple[int, int, int] | None:
        """Return the heap entry of the cheapest worker in a group that has capacity for a task, or None if none has."""
        free = self.free
        nodes = self._nodes
        need = candidate.need
        if len(cohort.members) == 1:
            n = cohort.members[0]
            return (cohort.min_delay_ms, -free[n][0], n) if free[n][0] and self.count_fitting(candidate, n) else None
        heap = self._members.get((cohort, need))
        if heap is None:
            heap = [(nodes[n].delay_ms, -free[n][0], n) for n in cohort.members if free[n].count_fitting(need)]
            heapify(heap)
            self._members[cohort, need] = heap
        while heap and -heap[0][1] != free[n := heap[0][2]][0]:
            if free[n].count_fitting(need):
                heapreplace(heap, (heap[0][0], -free[n][0], n))
            else:
                heappop(heap)
        return heap[0] if heap else None

    def _exceeds_gap(self, candidate: PlacementCandidate, n: int) -> bool:
        gap = self._nodes[n].gap
        return gap is not None and candidate.max_duration_s > gap.within_s


def get_locality_wait_s(extra_cost_ms: int, waited_s: float, max_wait_s: float) -> float:
    """Return how much longer a task should wait for a busy node that is `extra_cost_ms` cheaper than the free one.

    The task waits until the wait has cost as much as it could save, but for at most `max_wait_s`. This is delay
    scheduling (Zaharia et al., 2010).
    """
    return max(0.0, min(extra_cost_ms / 1000, max_wait_s) - waited_s)


DEFAULT_SPREAD = 0.25
"""The assumed mean deviation of run times, as a fraction of the mean, until it is measured."""
_RESERVATION_MOVE_RATIO = 0.9
"""A reservation moves to another worker only if the wait there is less than this fraction of the current wait."""

ExpectedRelease = tuple[float, ResourceVector]
"""The maximum seconds until an attempt finishes (infinity if unknown), and the resources that it then releases."""


class ExpectedWorkerVacancy(NamedTuple):
    """When a worker will have capacity for a task.

    Attributes:
        in_s: The maximum number of seconds until then.
        release_count: How many attempts must finish first.
        spare: The capacity that will be left over after the task starts.
    """

    in_s: float
    release_count: float
    spare: ResourceVector

    @property
    def gap(self) -> ReservationGap:
        """The time and spare capacity that other tasks may use on the worker without delaying the waiting task.

        If the time is unknown, it is zero, because no task can be sure to finish before it.
        """
        return ReservationGap(self.in_s if self.in_s < math.inf else 0.0, self.spare)


def compute_vacancy(
    need: ResourceVector, free: ResourceVector, releases: Iterable[ExpectedRelease]
) -> ExpectedWorkerVacancy:
    """Return when a worker will have capacity for a task if it gets no other tasks.

    `releases` describes the worker's current attempts, oldest first.
    """
    for number, (seconds, taken) in enumerate([(0.0, NO_RESOURCES), *sorted(releases, key=itemgetter(0))]):
        free = free.plus(taken)
        if free.count_fitting(need):
            return ExpectedWorkerVacancy(seconds, number, free.minus(need))
    return ExpectedWorkerVacancy(
        math.inf, math.inf, NO_RESOURCES
    )  # Attempts of other schedulers hold the missing capacity.


def choose_reserved_worker(vacancies: Mapping[str, ExpectedWorkerVacancy], reserved: str | None = None) -> str:
    """Return the worker to reserve for a large task, which is the one that will have capacity for it first.

    The currently `reserved` worker is kept unless another will have capacity clearly sooner.
    """
    first = min(vacancies, key=lambda worker: (*vacancies[worker][:2], worker))
    if reserved is None or reserved not in vacancies:
        return first
    return first if vacancies[first].in_s < _RESERVATION_MOVE_RATIO * vacancies[reserved].in_s else reserved


def estimate_p95_duration_s(expected_s: float, spread: float = DEFAULT_SPREAD) -> float:
    """Estimate the 95th percentile of a run time. `spread` is the mean deviation as a fraction of the mean.

    For both normal and exponential distributions, this percentile is about 2.5 mean deviations above the mean. Another
    10 % is added because the stored mean may lag by that much.
    """
    return expected_s * (1.1 + 2.5 * spread)


def get_max_remaining_s(max_duration_s: float, elapsed_s: float) -> float:
    """Return an attempt's maximum remaining run time, or infinity if it is already overdue."""
    return max_duration_s - elapsed_s if elapsed_s <= max_duration_s else math.inf
