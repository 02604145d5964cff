"""Limits, the portions of them that schedulers have, and the charges of fair shares."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple, Protocol

from warrener.core.ids import RunId
from warrener.core.task_queues import Lane, limits_in
from warrener.scheduling.limits import ATTEMPT, Portion, StartRate, bound_of, uses_of


@dataclass(frozen=True, slots=True)
class LimitRow:
    """A limit, or a family of limits, as a person has set it."""

    name: str
    most: int
    by: str
    reason: str
    at: datetime
    rate: StartRate | None = None


class KeptLimit(NamedTuple):
    """A limit that a task keeps beyond its attempt."""

    run: RunId
    n: int
    name: str
    weight: int
    shard: int
    at: datetime


class Hold(NamedTuple):
    """A part of a limit that a person or an outside program has, for a time."""

    id: str
    name: str
    weight: int
    by: str
    reason: str
    at: datetime
    until: datetime


class Bucket(NamedTuple):
    """The tokens of a rate at some moment, and when the bucket will be full."""

    name: str
    tokens: float
    at: datetime
    full_at: datetime


class Charge(NamedTuple):
    """The slot-seconds of a lane that one scheduler has charged to an owner or a project, as decayed until `at`."""

    lane: Lane
    key: str
    scheduler: str
    slot_s: float
    at: datetime


class Standing(NamedTuple):
    """How many tasks of a line with limits are in flight, or ready."""

    line: Lane
    in_flight: bool
    tasks: int


class Holder(NamedTuple):
    """A task that has a limit since then, or waits for it."""

    run: RunId
    task: str
    since: datetime | None


class Limits(Protocol):
    """The limits of a deployment."""

    def all(self) -> Sequence[LimitRow]:
        """Return every limit, by name."""
        ...

    def set(self, limit: LimitRow) -> None:
        """Set a limit, in place of an earlier one of that name."""
        ...

    def remove(self, name: str) -> bool:
        """Remove a limit; return whether there was one."""
        ...

    def standing(self) -> Sequence[Standing]:
        """Count the tasks with limits that are in flight or ready."""
        ...

    def tasks(self, lines: Collection[Lane], limit: int, *, in_flight: bool) -> Sequence[Holder]:
        """Return the first tasks of these lines that are in flight, or ready."""
        ...

    def in_flight(self, shards: Collection[int]) -> Sequence[Standing]:
        """Count those of some shards that are in flight."""
        ...

    def kept(self, shards: Collection[int] | None = None) -> Sequence[KeptLimit]:
        """Return the limits that the tasks of some shards keep, or of all; the oldest first."""
        ...

    def holds(self) -> Sequence[Hold]:
        """Return the holds, the oldest first. Schedulers remove those whose time is over."""
        ...

    def hold(self, hold: Hold) -> None: ...
    def release(self, hold: str) -> None: ...
    def buckets(self, names: Collection[str]) -> Mapping[str, Bucket]:
        """Return the buckets of these limits; a missing one is full."""
        ...

    def keep_buckets(self, buckets: Sequence[Bucket], /) -> None: ...
    def charges(self, since: datetime | None = None, *, but: str = "") -> Sequence[Charge]:
        """Return the charges that were written since some moment, but for those of one scheduler."""
        ...

    def forget(self, now: datetime, charged_before: datetime) -> None:
        """Remove full buckets, and old charges."""
        ...

    def turn(self) -> None:
        """Wait until no other transaction changes portions, and keep others from it until the commit."""
        ...

    def portions(self, names: Collection[str]) -> Mapping[str, Mapping[str, Portion]]:
        """Return the portions of these limits, by limit and scheduler."""
        ...

    def keep(self, scheduler: str, portions: Mapping[str, Portion]) -> None:
        """Keep portions of a scheduler, in place of earlier ones of the same limits; one of size 0 is removed."""
        ...

    def leave(self, schedulers: Collection[str]) -> None:
        """Remove the portions of all schedulers but these."""
        ...

    def of(self, scheduler: str) -> Mapping[str, Portion]:
        """Return the portions of a scheduler, by limit."""
        ...


def bounds_in(limits: Limits) -> dict[str, int]:
    """Read the most that may go on under each name."""
    return {limit.name: limit.most for limit in limits.all()}


def less_holds(rows: Iterable[LimitRow], holds: Iterable[Hold]) -> dict[str, int]:
    """Return the most that tasks may have under each name, beside the holds of people."""
    bounds = {limit.name: limit.most for limit in rows}
    for hold in holds:
        if (most := bound_of(hold.name, bounds)) is not None:
            bounds[hold.name] = max(0, most - hold.weight)
    return bounds


def taken(in_flight: Iterable[Standing], kept: Iterable[KeptLimit]) -> Counter[str]:
    """Return how much of each limit some attempts take, and some tasks keep."""
    used: Counter[str] = Counter()
    for one in in_flight:
        for name, weight, keep in uses_of(limits_in(one.line)):
            if keep == ATTEMPT:
                used[name] += weight * one.tasks
    for limit in kept:
        used[limit.name] += limit.weight
    return used
