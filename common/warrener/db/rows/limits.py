"""Limits, the portions of them that schedulers have, and the charges of fair shares."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple, Protocol

from warrener.core.ids import RunId
from warrener.core.task_queues import TaskQueue, parse_queue_limits
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, LimitAllocation, StartRate, get_limit_maximum, parse_limit_uses


@dataclass(frozen=True, slots=True)
class LimitRow:
    """A limit, or a family of limits, as a person has set it."""

    name: str
    most: int
    by: str
    reason: str
    at: datetime
    rate: StartRate | None = None


class RetainedLimitRow(NamedTuple):
    """A limit that a task keeps beyond its attempt."""

    run: RunId
    n: int
    name: str
    weight: int
    shard: int
    at: datetime


class LimitHoldRow(NamedTuple):
    """A part of a limit that a person or an outside program has, for a time."""

    id: str
    name: str
    weight: int
    by: str
    reason: str
    at: datetime
    until: datetime


class TokenBucketRow(NamedTuple):
    """The tokens of a rate at some moment, and when the bucket will be full."""

    name: str
    tokens: float
    at: datetime
    full_at: datetime


class ShareUsageRow(NamedTuple):
    """The slot-seconds of a lane that one scheduler has charged to an owner or a project, as decayed until `at`."""

    lane: TaskQueue
    key: str
    scheduler: str
    slot_s: float
    at: datetime


class LimitedTaskCount(NamedTuple):
    """How many tasks of a line with limits are in flight, or ready."""

    line: TaskQueue
    in_flight: bool
    tasks: int


class LimitHolder(NamedTuple):
    """A task that has a limit since then, or waits for it."""

    run: RunId
    task: str
    since: datetime | None


class LimitQueries(Protocol):
    """The limits of a deployment."""

    def list_all(self) -> Sequence[LimitRow]:
        """Return every limit, by name."""
        ...

    def set(self, limit: LimitRow) -> None:
        """Set a limit, in place of an earlier one of that name."""
        ...

    def remove(self, name: str) -> bool:
        """Remove a limit; return whether there was one."""
        ...

    def count_limited_tasks(self) -> Sequence[LimitedTaskCount]:
        """Count the tasks with limits that are in flight or ready."""
        ...

    def list_tasks(self, ready_queues: Collection[TaskQueue], limit: int, *, in_flight: bool) -> Sequence[LimitHolder]:
        """Return the first tasks of these lines that are in flight, or ready."""
        ...

    def count_in_flight(self, shards: Collection[int]) -> Sequence[LimitedTaskCount]:
        """Count those of some shards that are in flight."""
        ...

    def list_retained(self, shards: Collection[int] | None = None) -> Sequence[RetainedLimitRow]:
        """Return the limits that the tasks of some shards keep, or of all; the oldest first."""
        ...

    def list_holds(self) -> Sequence[LimitHoldRow]:
        """Return the holds, the oldest first. Schedulers remove those whose time is over."""
        ...

    def add_hold(self, hold: LimitHoldRow) -> None: ...
    def release_hold(self, hold_id: str) -> None: ...
    def get_buckets(self, names: Collection[str]) -> Mapping[str, TokenBucketRow]:
        """Return the buckets of these limits; a missing one is full."""
        ...

    def save_buckets(self, buckets: Sequence[TokenBucketRow], /) -> None: ...
    def list_share_usage(
        self, since: datetime | None = None, *, exclude_scheduler: str = ""
    ) -> Sequence[ShareUsageRow]:
        """Return the charges that were written since some moment, but for those of one scheduler."""
        ...

    def purge(self, now: datetime, usage_before: datetime) -> None:
        """Remove full buckets, and old charges."""
        ...

    def lock(self) -> None:
        """Wait until no other transaction changes portions, and keep others from it until the commit."""
        ...

    def get_allocations(self, names: Collection[str]) -> Mapping[str, Mapping[str, LimitAllocation]]:
        """Return the portions of these limits, by limit and scheduler."""
        ...

    def save_allocations(self, scheduler: str, allocations: Mapping[str, LimitAllocation]) -> None:
        """Keep portions of a scheduler, in place of earlier ones of the same limits; one of size 0 is removed."""
        ...

    def delete_other_allocations(self, schedulers: Collection[str]) -> None:
        """Remove the portions of all schedulers but these."""
        ...

    def get_scheduler_allocations(self, scheduler: str) -> Mapping[str, LimitAllocation]:
        """Return the portions of a scheduler, by limit."""
        ...


def load_limit_maximums(limits: LimitQueries) -> dict[str, int]:
    """Read the most that may go on under each name."""
    return {limit.name: limit.most for limit in limits.list_all()}


def subtract_holds(rows: Iterable[LimitRow], holds: Iterable[LimitHoldRow]) -> dict[str, int]:
    """Return the most that tasks may have under each name, beside the holds of people."""
    maximums = {limit.name: limit.most for limit in rows}
    for hold in holds:
        if (maximum := get_limit_maximum(hold.name, maximums)) is not None:
            maximums[hold.name] = max(0, maximum - hold.weight)
    return maximums


def compute_limit_usage(in_flight: Iterable[LimitedTaskCount], retained: Iterable[RetainedLimitRow]) -> Counter[str]:
    """Return how much of each limit some attempts take, and some tasks keep."""
    used: Counter[str] = Counter()
    for count in in_flight:
        for name, weight, keep in parse_limit_uses(parse_queue_limits(count.line)):
            if keep == KEEP_FOR_ATTEMPT:
                used[name] += weight * count.tasks
    for limit in retained:
        used[limit.name] += limit.weight
    return used
