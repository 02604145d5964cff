"""The placement cost model, which expresses the cost of a task on a worker in milliseconds of expected delay."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from warrener.model.resources import ONE_SLOT, ResourceVector
from warrener.model.site_location import SiteLocation
from warrener.model.task_states import WaitReason

AttributeValue = bool | float | str | tuple[str, ...]

FAILURE_COST_MS = 60_000
_FAILURE_HALF_LIFE_S = 600
_LOAD_COST_MS = 500
"""The cost of a host whose cores are all busy. It is less than the weakest preference, so it only breaks ties."""
_SHARED_WORKER_COST_MS = 1_000
"""The cost of using a shared worker for a task that has dedicated workers."""
_MAX_DURATION_S = 1e6


class WorkerPredicate(Protocol):
    """A requirement or preference, which is a boolean expression over a worker's attributes."""

    @property
    def text(self) -> str: ...
    @property
    def names(self) -> frozenset[str]:
        """The names of the attributes that the expression reads."""
        ...

    def matches(self, attributes: Mapping[str, AttributeValue], /) -> bool:
        """Return True if the expression is true for these attributes, and False if it is false or unknown."""
        ...


class AffinityCost(NamedTuple):
    """A task's extra placement cost for each value of one worker attribute, given where related tasks run.

    `others_ms` applies to the values that are not in `costs_ms`. A cost of None excludes those workers, and a task
    that has no other worker then waits with `reason`.
    """

    attribute: str
    costs_ms: tuple[tuple[AttributeValue | None, int | None], ...]
    others_ms: int | None = 0
    reason: WaitReason = WaitReason.WORKERS_BUSY


class PlacementCandidate(NamedTuple):
    """The properties of a ready task that affect its placement. Equal candidates are interchangeable."""

    need: ResourceVector = ONE_SLOT
    location: SiteLocation | None = None
    requires: tuple[WorkerPredicate, ...] = ()
    prefer: tuple[tuple[WorkerPredicate, int], ...] = ()
    """The task's preferences, each with its weight in seconds."""
    dedication_keys: frozenset[str] = frozenset()
    """The task's class, owner and project selectors to which workers are dedicated, such as `owner=ada`."""
    inputs: tuple[tuple[str, int], ...] = ()
    """The cache keys of the task's environment or files, each with its fetch time in milliseconds."""
    expected_duration_s: float = 0.0
    """The expected run time on a host with speed 1."""
    max_duration_s: float = math.inf
    """The maximum run time, from the task's timeout or its history."""
    affinity_costs: tuple[AffinityCost, ...] = ()

    @property
    def names(self) -> frozenset[str]:
        """The names of the worker attributes that affect this candidate's costs."""
        requirements = (*self.requires, *(requirement for requirement, _ in self.prefer))
        return frozenset(affinity.attribute for affinity in self.affinity_costs).union(
            *(requirement.names for requirement in requirements)
        )

    @property
    def evaluation_cost(self) -> int:
        """The approximate work of evaluating this candidate on one node, mainly the length of its expressions."""
        return (
            10
            + sum([len(requirement.text) for requirement in self.requires])
            + sum([len(requirement.text) for requirement, _ in self.prefer])
        )


class ReservationGap(NamedTuple):
    """The conditions under which other tasks may use a worker that is reserved for a large task.

    A task must either finish within `within_s` seconds or fit in the `spare` resources.
    """

    within_s: float
    spare: ResourceVector


@dataclass(slots=True)
class PlacementNode:
    """The properties of a worker that affect placement."""

    worker: str
    capacity: ResourceVector
    free: ResourceVector
    location: SiteLocation | None = None
    attributes: Mapping[str, AttributeValue] = field(default_factory=dict)
    delay_ms: int = 0
    """The cost that applies to any task on this node, because of load, recent failures and ignored dispatches."""
    dedicated: frozenset[str] = frozenset()
    cached: Mapping[str, int] = field(default_factory=dict)
    """The keys of the environments and files cached here, each with the milliseconds needed to fetch it elsewhere."""
    speed: float = 1.0
    drains_in_s: float = math.inf
    """The number of seconds until a planned drain starts."""
    gap: ReservationGap | None = None


def explain_mismatch(candidate: PlacementCandidate, node: PlacementNode) -> str | None:
    """Return why a worker can never run a task, or None if it can. The text completes the phrase "12 workers …"."""
    if candidate.location not in (None, node.location):
        return "at another site"
    if node.dedicated and node.dedicated.isdisjoint(candidate.dedication_keys):
        return "dedicated to others"
    for requirement in candidate.requires:
        if not requirement.matches(node.attributes):
            return f"without {requirement.text}"
    if not node.capacity.count_fitting(candidate.need):
        return f"without {candidate.need.describe_excess(node.capacity)[0]}"
    return None


def get_preference_cost_ms(weight: int, matches: bool) -> int:  # noqa: FBT001 - the result of the predicate
    """Return the placement penalty in milliseconds for a worker that goes against a task's preference, otherwise 0.

    A worker goes against a preference with a positive weight by not matching it, and one with a negative weight by
    matching it.
    """
    return 0 if matches == (weight > 0) else abs(weight) * 1000


def get_cache_miss_cost_ms(candidate: PlacementCandidate, cached: Collection[str]) -> int:
    """Return the time needed to fetch the inputs that are not in `cached`."""
    return sum([cost for key, cost in candidate.inputs if key not in cached])


def get_speed_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> int:
    """Return how much longer a task runs on a node than at speed 1. The result is negative for a faster node."""
    return round(min(candidate.expected_duration_s, _MAX_DURATION_S) * (1000 / node.speed - 1000))


def get_sharing_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> int:
    """Return the placement penalty for using a general-purpose worker for a task that has dedicated workers.

    The penalty leaves the general-purpose workers to tasks that have no others.
    """
    return _SHARED_WORKER_COST_MS if candidate.dedication_keys and not node.dedicated else 0


def get_host_cost_ms(load: float, failure_count: int = 0, last_failure_age_s: float = 0.0) -> int:
    """Return the placement penalty that a host's load and recent failures add to every task.

    `load` is the load per core, which is rounded down to a multiple of 0.25.
    """
    recent = failure_count * math.pow(0.5, max(0.0, last_failure_age_s) / _FAILURE_HALF_LIFE_S)
    return int(min(load, 8.0) * 4) * _LOAD_COST_MS // 4 + round(recent * FAILURE_COST_MS)
