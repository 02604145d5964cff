"""Candidates and places, and the cost of one at the other: milliseconds of expected delay."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from warrener.scheduling.placement.resources import ONE_SLOT, Amounts

Attribute = bool | float | str | tuple[str, ...]

STRIKE_MS = 60_000
_STRIKE_HALF_LIFE_S = 600
_LOAD_MS = 500
"""The cost of a host whose cores are all busy. It is below that of the least preference, so it decides among equals."""
_SHARED_MS = 1_000
"""The cost of a shared worker for a task that has a dedicated one."""
_LONGEST_S = 1e6


class Demanded(Protocol):
    """A requirement: a statement about the attributes of a worker."""

    @property
    def text(self) -> str: ...
    @property
    def names(self) -> frozenset[str]:
        """The attributes that it reads."""
        ...

    def holds(self, attributes: Mapping[str, Attribute], /) -> bool:
        """Tell whether it is true; it may also be false, or unknown."""
        ...


class Bias(NamedTuple):
    """Costs by the value of an attribute, which follow from where other tasks are. None: not there."""

    by: str
    costs_ms: tuple[tuple[Attribute | None, int | None], ...]
    others_ms: int | None = 0


class Candidate(NamedTuple):
    """A ready task as placement sees it. Equal candidates are interchangeable."""

    need: Amounts = ONE_SLOT
    site: str | None = None
    requires: tuple[Demanded, ...] = ()
    prefer: tuple[tuple[Demanded, int], ...] = ()
    """Each with its weight, in seconds."""
    belongs: frozenset[str] = frozenset()
    """Its class, owner and project, as far as workers are dedicated to them: `owner=ada`."""
    inputs: tuple[tuple[str, int], ...] = ()
    """Its environment or its files by their keys, each with the milliseconds that it takes to get it."""
    length_s: float = 0.0
    """Its expected run time at speed 1."""
    bound_s: float = math.inf
    """Its longest run time: by its timeout, or by its history."""
    biases: tuple[Bias, ...] = ()

    @property
    def names(self) -> frozenset[str]:
        """The attributes that its costs depend on."""
        said = (*self.requires, *(one for one, _ in self.prefer))
        return frozenset(bias.by for bias in self.biases).union(*(one.names for one in said))

    @property
    def work(self) -> int:
        """A measure of the work to judge it at one place: mainly the characters of its requirements."""
        return 10 + sum([len(one.text) for one in self.requires]) + sum([len(one.text) for one, _ in self.prefer])


class Backfill(NamedTuple):
    """The terms of a reserved worker: a task ends within so many seconds, or takes only `spare` room."""

    within_s: float
    spare: Amounts


@dataclass(slots=True)
class Place:
    """A worker as a place for tasks."""

    worker: str
    whole: Amounts
    free: Amounts
    site: str = ""
    attributes: Mapping[str, Attribute] = field(default_factory=dict)
    delay_ms: int = 0
    """The cost of any task there: for load, strikes and doubt."""
    dedicated: frozenset[str] = frozenset()
    cached: Mapping[str, int] = field(default_factory=dict)
    """Its environments or files by their keys, each with the milliseconds that it takes to get it elsewhere."""
    speed: float = 1.0
    closes_in_s: float = math.inf
    """When a planned drain begins."""
    backfill: Backfill | None = None


def misfit(one: Candidate, place: Place) -> str | None:
    """Say why a worker could never do a task, as the end of "12 workers …"; None if it could."""
    if one.site not in (None, place.site):
        return "at another site"
    if place.dedicated and place.dedicated.isdisjoint(one.belongs):
        return "dedicated to others"
    for requirement in one.requires:
        if not requirement.holds(place.attributes):
            return f"without {requirement.text}"
    return None if place.whole.holds(one.need) else f"without {one.need.beyond(place.whole)[0]}"


def terms_ms(one: Candidate, place: Place) -> dict[str, int]:
    """Return the terms of the cost of a task at a place by their names, without biases and without those of 0."""
    terms = {
        "preference": sum(unmet_ms(weight, said.holds(place.attributes)) for said, weight in one.prefer),
        "missing": missing_ms(one, place.cached),
        "speed": slowness_ms(one, place),
        "shared": shared_ms(one, place),
        "load and strikes": place.delay_ms,
    }
    return {name: cost for name, cost in terms.items() if cost}


def unmet_ms(weight: int, holds: bool) -> int:  # noqa: FBT001 - a truth value
    """Return the cost of a preference: of a wish that is not true, or of an aversion that is."""
    return 0 if holds == (weight > 0) else abs(weight) * 1000


def missing_ms(one: Candidate, cached: Collection[str]) -> int:
    """Return how long it takes to get the inputs that are not cached."""
    return sum([cost for key, cost in one.inputs if key not in cached])


def slowness_ms(one: Candidate, place: Place) -> int:
    """Return how much longer a task runs at a place than at speed 1; negative at a fast one."""
    return round(min(one.length_s, _LONGEST_S) * (1000 / place.speed - 1000))


def shared_ms(one: Candidate, place: Place) -> int:
    """Return the cost of taking a shared worker from those who have no dedicated one."""
    return _SHARED_MS if one.belongs and not place.dedicated else 0


def delay_ms(load: float, strikes: int = 0, struck_ago_s: float = 0.0) -> int:
    """Return the cost of a host for any task; `load` is per core, and counts in quarters."""
    recent = strikes * math.pow(0.5, max(0.0, struck_ago_s) / _STRIKE_HALF_LIFE_S)
    return int(min(load, 8.0) * 4) * _LOAD_MS // 4 + round(recent * STRIKE_MS)
