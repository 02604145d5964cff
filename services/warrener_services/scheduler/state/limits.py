"""A scheduler's view of the concurrency and rate limits: maximums, allocations, tokens, usage and demand."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from heapq import nsmallest
from typing import NamedTuple

from warrener.model.ids import TaskRef
from warrener.model.resources import ONE_SLOT
from warrener.scheduling.limits import (
    KEEP_FOR_ATTEMPT,
    MAX_LIMIT_VALUE,
    QUOTA_PREFIX,
    LimitUse,
    SchedulerLimitShare,
    StartRateLimit,
    find_limit_entry,
    get_limit_maximum,
    is_own_rate_limit,
    parse_rate,
)
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import LimitUsageChanges
from warrener_services.control_plane.db.rows.limits import RetainedLimitUnitsRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.ready_queues import BLOCKED_BY_LIMIT, BLOCKED_BY_RATE, BlockCondition

TOKEN_TTL = timedelta(seconds=2)
"""How long drawn tokens stay valid. The bucket refills in the meantime, so old tokens would exceed the burst size."""
_MAX_OVERDUE = 100


class ReadyQueueLimitWait(NamedTuple):
    """The limits that a ready queue is waiting for, the condition that last blocked it, and when it began to wait."""

    uses: Sequence[LimitUse]
    tasks: int
    condition: BlockCondition
    since: datetime
    priority: int
    is_heavy: bool
    """Whether a task needs more than one slot, so that others may take its limits while it waits for a worker."""

    @property
    def can_starve(self) -> bool:
        """Whether these tasks could be overtaken forever, because each needs more than one finishing task releases."""
        return self.is_heavy or sum(use.units for use in self.uses) > 1


class _LimitStarvedReadyQueue(NamedTuple):
    """A ready queue whose tasks have been overtaken for too long while waiting for a concurrency limit.

    Other tasks with at most its `priority` must leave `units` of that limit free.
    """

    ready_queue: SchedulingKey
    units: int
    priority: int


@dataclass(slots=True)
class DrawnRateTokens:
    """Tokens that a scheduler drew from a rate limit's bucket at time `at`. The next token is due at `next_at`."""

    remaining: int
    at: datetime
    next_at: datetime


@dataclass(slots=True)
class SchedulerLimitShares:
    """One scheduler's allocation and usage of each limit, by name. `LimitAllocator` supplies allocations and tokens."""

    maximums: Mapping[str, int] = field(default_factory=dict)
    """The configured maximum of each limit, including wildcard limits, less the units that users hold manually.
    """
    rates: Mapping[str, StartRateLimit | None] = field(default_factory=dict)
    own_rates: dict[str, StartRateLimit] = field(default_factory=dict)
    """The `rate_limit` of the task that has last waited for each such limit."""
    polled_at: datetime | None = None
    caps: dict[str, int] = field(default_factory=dict)
    """How much of each limit this scheduler's attempts may use."""
    used: Counter[str] = field(default_factory=Counter)
    tokens: dict[str, DrawnRateTokens] = field(default_factory=dict)
    retained: dict[TaskRef, dict[str, int]] = field(default_factory=dict)
    """For each task, the amount of each limit that it retains across attempts."""
    demands: dict[SchedulingKey, ReadyQueueLimitWait] = field(default_factory=dict)
    overdue: dict[str, _LimitStarvedReadyQueue] = field(default_factory=dict)
    last_acquired_at: dict[str, datetime] = field(default_factory=dict)
    """When a task last acquired each limit that other tasks are waiting for."""
    relaxed_conditions: deque[BlockCondition] = field(default_factory=deque)
    """The block conditions that may have cleared since the last dispatch pass."""
    is_declared: bool = False
    """Whether all usage has been loaded and declared to the other schedulers."""
    needs_rebalance: bool = False
    """Whether a rebalance is needed, because a larger allocation would let tasks start or a maximum has changed."""

    def load(self, tx: Transaction, scheduler: str, shards: Collection[int], in_flight: Iterable[TaskRow]) -> None:
        """Count the limit units that the tasks of these shards use, and store them as the scheduler's allocations.

        The usage of a shard that the scheduler has lost is released, unless that shard has no leader yet.
        """
        for row in in_flight:
            self.count(row.limits, 1)
        for limit in tx.limits.list_retained(shards):
            self.retain(limit)
        self.refresh(tx)
        if self.maximums or self.used or tx.limits.get_scheduler_allocations(scheduler):
            self._declare(tx, scheduler, shards)
        self.is_declared = True

    def _declare(self, tx: Transaction, scheduler: str, shards: Collection[int]) -> None:
        tx.limits.lock()
        # Read again under the lock, because a rebalance for the previous state may have just committed.
        previous = tx.limits.get_scheduler_allocations(scheduler)
        sizes = {name: self.used[name] for name in previous.keys() | self.used.keys()}
        if None in get_shard_leaders(tx, scheduler, shards).values():
            sizes |= {name: max(sizes[name], allocation.size) for name, allocation in previous.items()}
        tx.limits.save_allocations(
            scheduler, {name: SchedulerLimitShare(size, self.used[name]) for name, size in sizes.items()}
        )
        # Unused allocations get an entry too, so that the next rebalance releases them.
        self.caps = {name: self.used[name] for name, size in sizes.items() if size}

    def refresh(self, tx: Transaction) -> None:
        """Reload the limits' maximums and rates from the database."""
        rows = tx.limits.list_all()
        self.set_maximums({row.name: row.maximum for row in rows})
        self.rates = {row.name: row.rate for row in rows} if any(row.rate for row in rows) else {}

    def set_maximums(self, maximums: Mapping[str, int]) -> None:
        """Apply the configured maximums. A lower maximum takes effect immediately."""
        if maximums != self.maximums:
            self.maximums = maximums
            self.needs_rebalance = bool(self.caps)
            self.caps = {name: min(cap, get_limit_maximum(name, maximums) or 0) for name, cap in self.caps.items()}

    def set_caps(self, caps: dict[str, int]) -> bool:
        """Set how much of each concurrency limit this scheduler may use, and return whether any amount has grown."""
        grown = [(BLOCKED_BY_LIMIT, name) for name, cap in caps.items() if cap > self.caps.get(name, 0)]
        self.caps = caps
        self.relaxed_conditions.extend(grown)
        return bool(grown)

    def add_tokens(self, drawn: Mapping[str, DrawnRateTokens]) -> bool:
        """Store the rate limit tokens just drawn from the database, and return whether there is at least one."""
        self.tokens.update(drawn)
        self.relaxed_conditions.extend((BLOCKED_BY_RATE, name) for name, entry in drawn.items() if entry.remaining)
        return any(entry.remaining for entry in drawn.values())

    def count(self, limits: Sequence[LimitUse], attempts: int) -> None:
        """Add the concurrency limit units that `attempts` attempts use to the totals. A negative number subtracts."""
        for name, units, keep in limits:
            if keep == KEEP_FOR_ATTEMPT:
                self._add_usage(name, units * attempts)

    def retain(self, limit: RetainedLimitUnitsRow) -> None:
        self.retained.setdefault(TaskRef(limit.run, limit.n), {})[limit.name] = limit.units
        self._add_usage(limit.name, limit.units)

    def acquire(self, row: TaskRow, ready_queue: SchedulingKey, now: datetime, changes: LimitUsageChanges) -> None:
        """Charge a task that is being dispatched to its rate limits, and to the limits that it keeps between attempts.

        The task spends one token of each rate limit. Units that it keeps between attempts are taken unless it already
        holds them, and are added to `changes` to be stored. Units held for one attempt only are added by `count`.
        """
        self.record_start(row, ready_queue, now)
        for use in self.list_needed(row):
            if use.keep != KEEP_FOR_ATTEMPT:
                limit = RetainedLimitUnitsRow(row.run, row.n, use.name, use.units, row.shard, now)
                self.retain(limit)
                changes.retained.append(limit)

    def release(self, finished: Iterable[TaskRow], changes: LimitUsageChanges) -> None:
        """Release the limit units that finished tasks kept across their attempts."""
        for row in finished if self.retained else ():
            for name, units in self.retained.pop(row.ref, {}).items():
                self._add_usage(name, -units)
                changes.released.append((row.run, row.n, name))

    def list_needed(self, row: TaskRow) -> Sequence[LimitUse]:
        """Return the limits that a task needs to start, except those that it still holds from an earlier attempt."""
        uses = row.limits
        if not self.retained:
            return uses
        return [use for use in uses if use.keep == KEEP_FOR_ATTEMPT or use.name not in self.retained.get(row.ref, ())]

    def retains_any(self, row: TaskRow) -> bool:
        """Return whether a task still holds a limit from an earlier attempt.

        Such a task never has to let other tasks go first, because they may be waiting for that limit.
        """
        return bool(self.retained) and row.ref in self.retained

    def find_blocking_condition(
        self, row: TaskRow, ready_queue: SchedulingKey, now: datetime
    ) -> tuple[BlockCondition, Hashable] | None:
        """Return what blocks a task: its first exhausted limit, or else its first rate limit without a token.

        Returns:
            The block condition and the key for `ReadyQueues.block`, or None if the task can start.
        """
        for name, units, _ in self.list_needed(row):
            first = self.overdue.get(name)
            passes = (
                first is None
                or first.ready_queue == ready_queue
                or row.priority > first.priority
                or self.retains_any(row)
            )
            required = units if first is None or passes else units + first.units
            if self.used[name] + required > self.caps.get(name, 0):
                return (BLOCKED_BY_LIMIT, name), (
                    units,
                    first is not None and first.ready_queue == ready_queue,
                    self.retains_any(row),
                )
        for name in self._list_rate_limits(row):
            tokens = self.tokens.get(name)
            if tokens is None or tokens.remaining <= 0 or abs(now - tokens.at) >= TOKEN_TTL:
                return (BLOCKED_BY_RATE, name), None
        return None

    def record_demand(
        self, row: TaskRow, ready_queue: SchedulingKey, tasks: int, condition: BlockCondition, now: datetime
    ) -> None:
        """Record that `tasks` tasks in a ready queue are waiting for the same limits as this task."""
        before = self.demands.get(ready_queue)
        uses = self.list_needed(row)
        since = now if before is None else before.since
        is_heavy = row.scheduling_key.need != ONE_SLOT
        self.demands[ready_queue] = ReadyQueueLimitWait(uses, tasks, condition, since, row.priority, is_heavy)
        self.needs_rebalance |= any(
            self.caps.get(use.name, 0) < (get_limit_maximum(use.name, self.maximums) or 0) for use in uses
        )

    def record_start(self, row: TaskRow, ready_queue: SchedulingKey, now: datetime) -> None:
        """Spend a task's rate tokens, and reset the waiting time of its ready queue."""
        for name in self._list_rate_limits(row):
            self.tokens.get(name, DrawnRateTokens(0, now, now)).remaining -= 1
        self.demands.pop(ready_queue, None)
        for name, _, _ in row.limits if self.demands or self.overdue else ():
            self.last_acquired_at[name] = now
            if name in self.overdue and self.overdue[name].ready_queue == ready_queue:
                del self.overdue[name]
                self.relaxed_conditions.append((BLOCKED_BY_LIMIT, name))

    def update_overdue(
        self,
        waits: Callable[[SchedulingKey], bool],
        has_worker: Callable[[SchedulingKey], bool],
        passed_since: datetime,
    ) -> None:
        """Set limit units aside for the ready queues that other tasks have been overtaking for too long.

        Units are set aside in all of a queue's limits or in none. The recorded demand of queues that are no longer
        waiting is dropped.
        """
        self.demands = {ready_queue: demand for ready_queue, demand in self.demands.items() if waits(ready_queue)}
        wanted = {use.name for demand in self.demands.values() for use in demand.uses}
        self.last_acquired_at = {name: at for name, at in self.last_acquired_at.items() if name in wanted}
        self.overdue = {}
        old = [
            entry for entry in self.demands.items() if entry[1].since <= passed_since and self._is_overtaken(entry[1])
        ]
        for ready_queue, demand in nsmallest(_MAX_OVERDUE, old, key=lambda entry: (-entry[1].priority, entry[1].since)):
            if all(use.name not in self.overdue for use in demand.uses) and has_worker(ready_queue):
                self.overdue |= {
                    name: _LimitStarvedReadyQueue(ready_queue, units, demand.priority) for name, units, _ in demand.uses
                }

    def _is_overtaken(self, demand: ReadyQueueLimitWait) -> bool:
        """Return whether a ready queue is starving because other tasks keep taking the limit units that it waits for.

        It is not if it only lacks a rate token, or waits for one long-running task.
        """
        if not demand.can_starve or demand.condition[0] == BLOCKED_BY_RATE:
            return False
        passed = {
            name
            for name, _, _ in demand.uses
            if name in self.last_acquired_at and self.last_acquired_at[name] >= demand.since
        }
        return bool(passed) and all(
            units + self.used[name] * (name not in passed) <= (get_limit_maximum(name, self.maximums) or 0)
            for name, units, _ in demand.uses
        )

    def are_strict(self, limits: Sequence[LimitUse]) -> bool:
        """Return whether any of these limits must never be exceeded, even by an attempt that was just requeued."""
        return any(
            get_limit_maximum(name, self.maximums) != MAX_LIMIT_VALUE and not name.startswith(QUOTA_PREFIX)
            for name, _, _ in limits
        )

    def count_startable(self, limits: Sequence[LimitUse]) -> int:
        """Return how many more tasks with these limits could start if no other scheduler used the limits."""
        remaining = (
            max(0, (get_limit_maximum(name, self.maximums) or 0) - self.used[name]) // units
            for name, units, _ in limits
        )
        return min(remaining, default=MAX_LIMIT_VALUE)

    def build_requests(self) -> dict[str, tuple[SchedulerLimitShare, int]]:
        """Return this scheduler's usage and demand for each concurrency limit, and the most units it may be using.

        These are the inputs for dividing the limits among the schedulers.
        """
        wanted = Counter[str]()
        max_units = Counter[str]()
        for demand in list(self.demands.values()):
            for name, units, _ in demand.uses:
                # Skip tasks that exceed the maximum, or other schedulers would set capacity aside for them in vain.
                if units <= (get_limit_maximum(name, self.maximums) or 0):
                    wanted[name] = min(wanted[name] + units * demand.tasks, 1_000 * MAX_LIMIT_VALUE)
                    max_units[name] = max(max_units[name], units)
        return {
            name: (
                SchedulerLimitShare(0, self.used[name], wanted[name], max_units[name]),
                max(self.used[name], self.caps.get(name, 0)),
            )
            for name in self.caps.keys() | self.used.keys() | wanted.keys()
        }

    @property
    def uses_tokens(self) -> bool:
        """Whether tasks are waiting for a rate limit, or tokens have been drawn that may have to be returned."""
        demands = list(self.demands.values())  # A tick may be changing them in another thread.
        return bool(self.tokens) or any(demand.condition[0] == BLOCKED_BY_RATE for demand in demands)

    def get_wanted_tokens(self, now: datetime) -> Counter[str]:
        """Return how many tokens to draw for each rate limit. Zero means only to return expired tokens."""
        known = dict(self.tokens)
        wanted = Counter({name: 0 for name, entry in known.items() if abs(now - entry.at) >= TOKEN_TTL})
        for demand in list(self.demands.values()):
            condition_type, name = demand.condition
            if condition_type == BLOCKED_BY_RATE and (
                name in wanted or name not in known or (known[name].remaining <= 0 and known[name].next_at <= now)
            ):
                wanted[name] += demand.tasks
        return wanted

    def _list_rate_limits(self, row: TaskRow) -> list[str]:
        if row.policy.rate_limit:
            own = (use.name for use in row.limits if is_own_rate_limit(use.name))
            self.own_rates.update(dict.fromkeys(own, parse_rate(row.policy.rate_limit)))
        return [use.name for use in row.limits if self.find_rate(use.name)] if self.rates or self.own_rates else []

    def find_rate(self, name: str) -> StartRateLimit | None:
        """Return the rate of a limit. That of an administrator goes before a task's own."""
        return find_limit_entry(name, self.rates) or self.own_rates.get(name)

    def _add_usage(self, name: str, units: int) -> None:
        self.used[name] += units
        if units < 0:
            self.relaxed_conditions.append((BLOCKED_BY_LIMIT, name))
        if not self.used[name]:
            del self.used[name]


def get_shard_leaders(tx: Transaction, scheduler: str, known: Collection[int]) -> dict[int, str | None]:
    """Return the leader of each shard. A shard that names this scheduler but is not in `known` has no leader."""
    return {
        row.shard: None if row.leader == scheduler and row.shard not in known else row.leader
        for row in tx.shards.list_all()
    }
