"""Row types for concurrency and rate limits, their allocation to schedulers, and fair-share usage."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from warrener.model.ids import RunId
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, StartRateLimit
from warrener.scheduling.scheduling_key import SchedulingKey


@dataclass(frozen=True, slots=True)
class LimitRow:
    """A concurrency or rate limit that an operator has set, for one name or for all names with a given prefix."""

    name: str
    maximum: int
    by: str
    reason: str
    at: datetime
    rate: StartRateLimit | None = None


class RetainedLimitUnitsRow(NamedTuple):
    """Units of a limit that a task keeps after its attempt has ended."""

    run: RunId
    n: int
    name: str
    units: int
    shard: int
    at: datetime


class TokenBucketRow(NamedTuple):
    """The token bucket of a rate limit: its tokens at the time `at`, and the time at which it will be full."""

    name: str
    tokens: float
    at: datetime
    full_at: datetime


class FairShareUsageRow(NamedTuple):
    """An owner's or project's recent usage of a task queue, in slot-seconds, for fair-share scheduling.

    The usage decays over time, and `slot_s` is its value at the time `at`. Each scheduler has its own rows, so that
    ticks never block each other.
    """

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


class TaskUsingLimit(NamedTuple):
    """A task that has held a limit, or has waited for it, since the given time."""

    run: RunId
    task: str
    since: datetime | None


def compute_limit_usage(
    in_flight: Iterable[LimitedTaskCount], retained: Iterable[RetainedLimitUnitsRow]
) -> Counter[str]:
    """Return the units of each limit that are used by in-flight attempts or retained by tasks."""
    used: Counter[str] = Counter()
    for count in in_flight:
        for name, units, keep in count.key.limits:
            if keep == KEEP_FOR_ATTEMPT:
                used[name] += units * count.tasks
    for limit in retained:
        used[limit.name] += limit.units
    return used
