"""Row types and queries for concurrency and rate limits, their allocation to schedulers, and fair-share usage."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple, Protocol

from warrener.core.ids import RunId
from warrener.core.task_queues import TaskQueue
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, LimitAllocation, StartRate, get_limit_maximum, parse_limit_uses
from warrener.scheduling.scheduling_key import SchedulingKey


@dataclass(frozen=True, slots=True)
class LimitRow:
    """A limit that an operator has set, for one name or for all names with a given prefix."""

    name: str
    maximum: int
    by: str
    reason: str
    at: datetime
    rate: StartRate | None = None


class RetainedLimitRow(NamedTuple):
    """Units of a limit that a task keeps after its attempt has ended."""

    run: RunId
    n: int
    name: str
    units: int
    shard: int
    at: datetime


class LimitHoldRow(NamedTuple):
    """Units of a limit that a user or an external program holds for a limited time."""

    id: str
    name: str
    units: int
    by: str
    reason: str
    at: datetime
    until: datetime


class TokenBucketRow(NamedTuple):
    """The token bucket of a rate limit: its tokens at the time `at`, and the time at which it will be full."""

    name: str
    tokens: float
    at: datetime
    full_at: datetime


class ShareUsageRow(NamedTuple):
    """The slot-seconds on a task queue that one scheduler has charged to an owner or a project, decayed to `at`."""

    task_queue: TaskQueue
    key: str
    scheduler: str
    slot_s: float
    at: datetime


class LimitedTaskCount(NamedTuple):
    """The number of in-flight or ready tasks that belong to a ready queue with limits."""

    key: SchedulingKey
    in_flight: bool
    tasks: int


class LimitHolder(NamedTuple):
    """A task that has held a limit, or has waited for it, since the given time."""

    run: RunId
    task: str
    since: datetime | None


class LimitQueries(Protocol):
    """Queries for the installation's limits."""

    def list_all(self) -> Sequence[LimitRow]:
        """Return all limits, sorted by name."""
        ...

    def set(self, limit: LimitRow) -> None:
        """Store a limit, replacing any earlier one with the same name."""
        ...

    def remove(self, name: str) -> bool:
        """Delete a limit, and return whether it existed."""
        ...

    def count_limited_tasks(self) -> Sequence[LimitedTaskCount]:
        """Count the in-flight and the ready tasks that are subject to limits, by ready queue."""
        ...

    def list_tasks(self, keys: Collection[SchedulingKey], limit: int, *, in_flight: bool) -> Sequence[LimitHolder]:
        """Return the first in-flight tasks, or the first ready tasks, that belong to these ready queues."""
        ...

    def count_in_flight(self, shards: Collection[int]) -> Sequence[LimitedTaskCount]:
        """Count the in-flight tasks of these shards that are subject to limits, by ready queue."""
        ...

    def list_retained(self, shards: Collection[int] | None = None) -> Sequence[RetainedLimitRow]:
        """Return the limits retained by tasks in the given shards, or in all shards, oldest first."""
        ...

    def list_holds(self) -> Sequence[LimitHoldRow]:
        """Return all holds, oldest first. Schedulers delete expired holds."""
        ...

    def add_hold(self, hold: LimitHoldRow) -> None: ...
    def release_hold(self, hold_id: str) -> None: ...
    def get_buckets(self, names: Collection[str]) -> Mapping[str, TokenBucketRow]:
        """Return the token buckets of these limits, by name. A missing bucket is full."""
        ...

    def save_buckets(self, buckets: Sequence[TokenBucketRow], /) -> None: ...
    def list_share_usage(
        self, since: datetime | None = None, *, exclude_scheduler: str = ""
    ) -> Sequence[ShareUsageRow]:
        """Return the fair-share usage written since the given time, except that of `exclude_scheduler`."""
        ...

    def purge(self, now: datetime, usage_before: datetime) -> None:
        """Delete full token buckets, and fair-share usage that was last written before `usage_before`."""
        ...

    def lock(self) -> None:
        """Acquire the lock on limit allocations, and hold it until this transaction commits."""
        ...

    def get_allocations(self, names: Collection[str]) -> Mapping[str, Mapping[str, LimitAllocation]]:
        """Return the allocations of these limits, by limit name and scheduler."""
        ...

    def save_allocations(self, scheduler: str, allocations: Mapping[str, LimitAllocation]) -> None:
        """Replace a scheduler's allocations of the given limits. An empty allocation is deleted."""
        ...

    def delete_other_allocations(self, schedulers: Collection[str]) -> None:
        """Delete the allocations of all schedulers except the given ones."""
        ...

    def get_scheduler_allocations(self, scheduler: str) -> Mapping[str, LimitAllocation]:
        """Return a scheduler's allocations, by limit name."""
        ...


def load_limit_maximums(limits: LimitQueries) -> dict[str, int]:
    """Return the maximum of each limit, by name."""
    return {limit.name: limit.maximum for limit in limits.list_all()}


def subtract_holds(rows: Iterable[LimitRow], holds: Iterable[LimitHoldRow]) -> dict[str, int]:
    """Return the capacity of each limit that is left for tasks after subtracting the holds."""
    maximums = {limit.name: limit.maximum for limit in rows}
    for hold in holds:
        if (maximum := get_limit_maximum(hold.name, maximums)) is not None:
            maximums[hold.name] = max(0, maximum - hold.units)
    return maximums


def compute_limit_usage(in_flight: Iterable[LimitedTaskCount], retained: Iterable[RetainedLimitRow]) -> Counter[str]:
    """Return the units of each limit that are used by in-flight attempts or retained by tasks."""
    used: Counter[str] = Counter()
    for count in in_flight:
        for name, units, keep in parse_limit_uses(count.key.limits):
            if keep == KEEP_FOR_ATTEMPT:
                used[name] += units * count.tasks
    for limit in retained:
        used[limit.name] += limit.units
    return used
