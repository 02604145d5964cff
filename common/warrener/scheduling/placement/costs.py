"""Candidates and places, and the cost of one at the other: milliseconds of expected delay."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from warrener.scheduling.placement.resources import ONE_SLOT, ResourceVector

AttributeValue = bool | float | str | tuple[str, ...]

FAILURE_COST_MS = 60_000
_FAILURE_HALF_LIFE_S = 600
_LOAD_COST_MS = 500
"""The cost of a host whose cores are all busy. It is below that of the least preference, so it decides among equals."""
_SHARED_WORKER_COST_MS = 1_000
"""The cost of a shared worker for a task that has a dedicated one."""
_MAX_DURATION_S = 1e6


class WorkerPredicate(Protocol):
    """A requirement: a statement about the attributes of a worker."""

    @property
    def text(self) -> str: ...
    @property
    def names(self) -> frozenset[str]:
        """The attributes that it reads."""
        ...

    def matches(self, attributes: Mapping[str, AttributeValue], /) -> bool:
        """Tell whether it is true; it may also be false, or unknown."""
        ...


class AffinityCost(NamedTuple):
    """Costs by the value of an attribute, which follow from where other tasks are. None: not there."""

    attribute: str
    costs_ms: tuple[tuple[AttributeValue | None, int | None], ...]
    others_ms: int | None = 0


class PlacementCandidate(NamedTuple):
    """A ready task as placement sees it. Equal candidates are interchangeable."""

    need: ResourceVector = ONE_SLOT
    site: str | None = None
    requires: tuple[WorkerPredicate, ...] = ()
    prefer: tuple[tuple[WorkerPredicate, int], ...] = ()
    """Each with its weight, in seconds."""
    dedication_keys: frozenset[str] = frozenset()
    """Its class, owner and project, as far as workers are dedicated to them: `owner=ada`."""
    inputs: tuple[tuple[str, int], ...] = ()
    """Its environment or its files by their keys, each with the milliseconds that it takes to get it."""
    expected_duration_s: float = 0.0
    """Its expected run time at speed 1."""
    max_duration_s: float = math.inf
    """Its longest run time: by its timeout, or by its history."""
    affinity_costs: tuple[AffinityCost, ...] = ()

    @property
    def names(self) -> frozenset[str]:
        """The attributes that its costs depend on."""
        requirements = (*self.requires, *(requirement for requirement, _ in self.prefer))
        return frozenset(bias.attribute for bias in self.affinity_costs).union(
            *(requirement.names for requirement in requirements)
        )

    @property
    def evaluation_cost(self) -> int:
        """A measure of the work to judge it at one place: mainly the characters of its requirements."""
        return (
            10
            + sum([len(requirement.text) for requirement in self.requires])
            + sum([len(requirement.text) for requirement, _ in self.prefer])
        )


class BackfillWindow(NamedTuple):
    """The terms of a reserved worker: a task ends within so many seconds, or takes only `spare` room."""

    within_s: float
    spare: ResourceVector


@dataclass(slots=True)
class PlacementNode:
    """A worker as a place for tasks."""

    worker: str
    capacity: ResourceVector
    free: ResourceVector
    site: str = ""
    attributes: Mapping[str, AttributeValue] = field(default_factory=dict)
    delay_ms: int = 0
    """The cost of any task there: for load, strikes and doubt."""
    dedicated: frozenset[str] = frozenset()
    cached: Mapping[str, int] = field(default_factory=dict)
    """Its environments or files by their keys, each with the milliseconds that it takes to get it elsewhere."""
    speed: float = 1.0
    drains_in_s: float = math.inf
    """When a planned drain begins."""
    backfill: BackfillWindow | None = None


def explain_mismatch(candidate: PlacementCandidate, node: PlacementNode) -> str | None:
    """Say why a worker could never do a task, as the end of "12 workers …"; None if it could."""
    if candidate.site not in (None, node.site):
        return "at another site"
    if node.dedicated and node.dedicated.isdisjoint(candidate.dedication_keys):
        return "dedicated to others"
    for requirement in candidate.requires:
        if not requirement.matches(node.attributes):
            return f"without {requirement.text}"
    return (
        None
        if node.capacity.count_fitting(candidate.need)
        else f"without {candidate.need.describe_excess(node.capacity)[0]}"
    )


def itemize_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> dict[str, int]:
    """Return the terms of the cost of a task at a place by their names, without biases and without those of 0."""
    components = {
        "preference": sum(
            get_preference_cost_ms(weight, requirement.matches(node.attributes))
            for requirement, weight in candidate.prefer
        ),
        "missing": get_cache_miss_cost_ms(candidate, node.cached),
        "speed": get_speed_cost_ms(candidate, node),
        "shared": get_sharing_cost_ms(candidate, node),
        "load and strikes": node.delay_ms,
    }
    return {name: cost for name, cost in components.items() if cost}


def get_preference_cost_ms(weight: int, matches: bool) -> int:  # noqa: FBT001 - a truth value
    """Return the cost of a preference: of a wish that is not true, or of an aversion that is."""
    return 0 if matches == (weight > 0) else abs(weight) * 1000


def get_cache_miss_cost_ms(candidate: PlacementCandidate, cached: Collection[str]) -> int:
    """Return how long it takes to get the inputs that are not cached."""
    return sum([cost for key, cost in candidate.inputs if key not in cached])


def get_speed_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> int:
    """Return how much longer a task runs at a place than at speed 1; negative at a fast one."""
    return round(min(candidate.expected_duration_s, _MAX_DURATION_S) * (1000 / node.speed - 1000))


def get_sharing_cost_ms(candidate: PlacementCandidate, node: PlacementNode) -> int:
    """Return the cost of taking a shared worker from those who have no dedicated one."""
    return _SHARED_WORKER_COST_MS if candidate.dedication_keys and not node.dedicated else 0


def get_host_cost_ms(load: float, failure_count: int = 0, last_failure_age_s: float = 0.0) -> int:
    """Return the cost of a host for any task; `load` is per core, and counts in quarters."""
    recent = failure_count * math.pow(0.5, max(0.0, last_failure_age_s) / _FAILURE_HALF_LIFE_S)
    return int(min(load, 8.0) * 4) * _LOAD_COST_MS // 4 + round(recent * FAILURE_COST_MS)
