"""Manages all ready queues. A ready queue is created with its first task and deleted when it becomes empty.

If a queue's first task cannot start, the queue is blocked on that condition, and costs nothing until it is woken. Of
the queues that are blocked for the same reason, only the first is woken. It wakes the next one in turn, unless it is
blocked on the same condition again.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import chain, islice

from warrener.messages.control import QueueWait
from warrener.model.alerts import AlertKind
from warrener.model.ids import TaskRef
from warrener.model.pools import PoolQueue
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.ordering import StarvationGuard, TaskSortKey, compute_decay
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.scheduling_policy import FairShareSpec
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import LimitUsageChanges
from warrener_services.control_plane.db.rows.alerts import AlertFilter
from warrener_services.control_plane.db.rows.limits import FairShareUsageRow
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.peer_demand import PeerSchedulerDemand
from warrener_services.scheduler.state.priority_bands import (
    WINDOW_CAPACITY,
    FairShareClock,
    InMemoryReadyTasks,
    PriorityBand,
    QueueRank,
    ReadyQueue,
)
from warrener_services.scheduler.state.run_times import MIN_RUN_TIME_S

BlockCondition = tuple[str, str]
"""One of the `BLOCKED_BY_*` constants, and the name of the limit or task queue that it refers to."""
BLOCKED_BY_LIMIT = "limit"
BLOCKED_BY_RATE = "rate"
BLOCKED_BY_CAPACITY = "capacity"
BLOCKED_BY_CONTENTION = "contention"
"""Any worker could run the tasks. They wait for capacity only so that others, which need placement, get their turn."""
BLOCKED_BY_MATCH = "match"
BLOCKED_BY_PAUSE = "pause"
BLOCKED_BY_RESERVE = "reserve"

_BandKey = tuple[tuple[str, ...], Hashable]
"""The worker pools of the ready queues in a band, and whatever else these queues have in common."""

_TOTAL_WINDOW_ROWS = 20_000
_MIN_WINDOW_ROWS = 32
"""A new ready queue keeps an equal share of `_TOTAL_WINDOW_ROWS` tasks in memory, but at least `_MIN_WINDOW_ROWS`."""
_MAX_DEMAND_QUEUES = 200
"""The maximum number of ready queues that are counted when a task queue's demand is computed."""
_SOLO_SAVE_INTERVAL = timedelta(seconds=10)
_COMMIT_MARGIN = timedelta(seconds=2)
_DECAY_INTERVAL = timedelta(seconds=30)

_REMATCH_BATCH_SIZE = 100
_REMATCH_DELAY_PER_BAND = timedelta(milliseconds=5)


@dataclass(slots=True)
class ReadyQueueGroup:
    """The ready queues of one task queue. `bands` holds the unblocked ones, by worker pools, tier and class."""

    share_clock: FairShareClock = field(default_factory=FairShareClock)
    starvation_guards: dict[str, StarvationGuard] = field(default_factory=lambda: defaultdict(StarvationGuard))
    """The starvation guard of each worker pool."""
    queues: dict[SchedulingKey, ReadyQueue] = field(default_factory=dict)
    bands: dict[_BandKey, PriorityBand] = field(default_factory=dict)
    dirty: dict[ReadyQueue, None] = field(default_factory=dict)
    """The ready queues whose first task may have changed since they were positioned in their band."""
    keys: Counter[str] = field(default_factory=Counter)
    pools: Counter[str] = field(default_factory=Counter)
    """The number of ready queues that each worker pool may serve."""


_EPSILON_S = 1e-3


@dataclass(slots=True)
class FairShareUsage:
    """The fair-share usage known to one scheduler.

    `in_flight` holds the share key and the estimated seconds of each attempt that was charged in advance.
    """

    groups: Mapping[TaskQueue, ReadyQueueGroup]
    weights: Mapping[str, float] = field(default_factory=dict)
    half_life_s: float = math.inf
    in_flight: dict[TaskRef, tuple[str, float]] = field(default_factory=dict)
    unsaved: dict[tuple[TaskQueue, str], float] = field(default_factory=lambda: defaultdict(float))
    known: dict[tuple[TaskQueue, str, str], FairShareUsageRow] = field(default_factory=dict)
    saved_at: datetime | None = None
    decayed_at: datetime | None = None

    def charge_start(self, row: TaskRow, key: str, expected_s: float) -> None:
        """Charge a starting attempt's expected run time, capped at one half-life, to its owner's or project's usage."""
        share_clock = self.groups[row.task_queue].share_clock
        seconds = max(min(expected_s, self.half_life_s), MIN_RUN_TIME_S)
        share_clock.start(key, seconds * row.slots, self.weights)
        self.unsaved[row.task_queue, key] += seconds * row.slots
        self.in_flight[row.ref] = key, seconds

    def charge_end(self, row: TaskRow, duration: timedelta) -> None:
        """Correct the fair-share usage charged when an attempt started, now that its actual run time is known."""
        key, charged_s = self.in_flight.pop(row.ref, ("", 0.0))
        if not key:
            return
        self.groups[row.task_queue].share_clock.end(key, charged_s * row.slots)
        if slot_s := (max(duration.total_seconds(), MIN_RUN_TIME_S) - charged_s) * row.slots:
            # Refund no more than what is left of the charge after decay.
            slot_s *= compute_decay(duration.total_seconds(), self.half_life_s) if slot_s < 0 else 1
            self.unsaved[row.task_queue, key] += slot_s
            self._charge(row.task_queue, key, slot_s)

    def take_unsaved(self, scheduler: str, now: datetime) -> list[FairShareUsageRow]:
        """Return this scheduler's usage rows that have changed, and mark them as saved."""
        rows = [
            FairShareUsageRow(
                task_queue,
                key,
                scheduler,
                max(0.0, slot_s + self._get_decayed_s((task_queue, key, scheduler), now)),
                now,
            )
            for (task_queue, key), slot_s in sorted(self.unsaved.items())
        ]
        self.known.update((row[:3], row) for row in rows)
        self.unsaved.clear()
        return rows

    def merge_peer_usage(self, rows: Iterable[FairShareUsageRow]) -> None:
        """Add the usage that other schedulers have recorded since their rows were last read."""
        for row in rows:
            if slot_s := row.slot_s - self._get_decayed_s(row[:3], row.at):
                self._charge(row.task_queue, row.key, slot_s)
            self.known[row[:3]] = row

    def apply_decay(self, now: datetime) -> None:
        """Apply exponential decay to all usage. The ready queues must then be sorted again."""
        factor = compute_decay((now - (self.decayed_at or now)).total_seconds(), self.half_life_s)
        self.decayed_at = now
        for group in self.groups.values():
            group.share_clock.decay(factor, group.keys)
        self.known = {key: row for key, row in self.known.items() if self._get_decayed_s(key, now) > _EPSILON_S}

    def _get_decayed_s(self, key: tuple[TaskQueue, str, str], at: datetime) -> float:
        row = self.known.get(key)
        return 0.0 if row is None else row.slot_s * compute_decay((at - row.at).total_seconds(), self.half_life_s)

    def _charge(self, task_queue: TaskQueue, key: str, slot_s: float) -> None:
        self.groups[task_queue].share_clock.charge(key, slot_s, self.weights)
        for band in self.groups[task_queue].bands.values() if slot_s < 0 else ():
            band.reposition(key)


class ReadyQueues:
    """All ready queues of a scheduler. `shared_by` is `owner` or `project`, or empty if fair share is disabled.

    A ready task must be removed before its scheduling key or its sort key change, and added again afterwards.
    """

    def __init__(self) -> None:
        self.groups: dict[TaskQueue, ReadyQueueGroup] = defaultdict(ReadyQueueGroup)
        self.rows: dict[TaskRef, TaskRow] = {}
        """The ready tasks that are in memory. The others are only in the database."""
        self.shared_by = ""
        self.share_usage = FairShareUsage(self.groups)
        self.partition_keys: frozenset[str] = frozenset()
        """Which of `owner` and `project` currently get separate ready queues."""
        self.unmatched_pools: set[tuple[ReadyQueue, str]] = set()
        """The pools in which no worker has matched a ready queue since `wake_unmatched`, although other pools do."""
        self._pools = PoolDirectory()
        self._all: dict[SchedulingKey, ReadyQueue] = {}
        self._to_refill: dict[ReadyQueue, None] = {}
        self._blocked: dict[BlockCondition, dict[_BandKey, PriorityBand]] = {}
        # When unmatched queues were last woken, and how long to wait before the next time.
        self._matched: tuple[datetime, timedelta] | None = None

    def __iter__(self) -> Iterator[ReadyQueue]:
        return iter(self._all.values())

    def __len__(self) -> int:
        return len(self._all)

    def get(self, key: SchedulingKey) -> ReadyQueue | None:
        return self._all.get(key)

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        """Create the ready queues that have tasks in these shards. The tasks are loaded later, by `refill`."""
        for key in tx.tasks.list_ready_queues(shards):
            self.edit_window(key, spilled=True)

    def add(self, row: TaskRow) -> None:
        """Add a ready task to its queue. If the queue has too many in memory, the last stay only in the database."""
        self.rows[row.ref] = row
        for spilled in self.edit_window(row.scheduling_key).push(row):
            self.rows.pop(spilled.ref, None)

    def remove(self, row: TaskRow) -> None:
        """Remove a ready task from its queue, if it is in memory."""
        if self.rows.pop(row.ref, None) is not None:
            self.edit_window(row.scheduling_key).discard(row.ref)

    def refill(self, key: SchedulingKey, stored: Sequence[TaskRow], limit: int) -> None:
        """Replace the in-memory tasks of a ready queue with the result of a query for `limit` rows.

        A task that is already in memory keeps its object, and takes only its aged priority level from the database.
        """
        for loaded in stored:
            self.rows.setdefault(loaded.ref, loaded).level = loaded.level
        for evicted in self.edit_window(key).refill([self.rows[loaded.ref] for loaded in stored], limit):
            self.rows.pop(evicted.ref, None)

    def set_shares(self, shares: FairShareSpec | None) -> None:
        """Apply the fair-share settings of the scheduling policy."""
        if shares is not None:
            self.share_usage.weights = shares.weights
            self.share_usage.half_life_s = shares.half_life.total_seconds()
        if (by := "" if shares is None else shares.by) != self.shared_by:
            self._sort_again(by)

    def set_pools(self, pools: PoolDirectory) -> bool:
        """Assign the ready queues to these worker pools, and return whether the pools have changed."""
        if pools.rows == self._pools.rows:
            return False
        self._pools = pools
        self._sort_again(self.shared_by)
        return True

    def get_pools(self, key: SchedulingKey) -> tuple[str, ...]:
        """Return the worker pools that may examine the tasks with this scheduling key.

        A key may have no project because it is older than the pools. Any pool then moves its tasks to the right queue.
        """
        pools = self._pools.list_serving(key.project) if key.project else self._pools.active
        return self._pools.filter_accepting(pools, is_confinable=key.is_confinable)

    def update_partition_keys(self, dedications: Iterable[str]) -> None:
        """Give each owner or project its own ready queues if fair share, pools or dedicated workers need that."""
        keys = {self.shared_by, *(dedication.partition("=")[0] for dedication in dedications)}
        if self._pools.depends_on_project:
            keys.add("project")
        self.partition_keys = frozenset(keys & {"owner", "project"})

    def sync_share_usage(
        self, tx: Transaction, peers: PeerSchedulerDemand, now: datetime, changes: LimitUsageChanges
    ) -> None:
        """Save this scheduler's fair-share usage, merge in that of the others, and let all usage decay.

        A new scheduler treats the stored usage as its baseline, so all waiting owners start out equal.
        """
        usage = self.share_usage
        if usage.saved_at is None:
            usage.known = {row[:3]: row for row in tx.limits.list_share_usage()}
            usage.saved_at = usage.decayed_at = now
        if peers.others or now - usage.saved_at >= _SOLO_SAVE_INTERVAL:
            since = usage.saved_at - _COMMIT_MARGIN
            usage.merge_peer_usage(tx.limits.list_share_usage(since, exclude_scheduler=peers.name))
            changes.share_usage = usage.take_unsaved(peers.name, now)
            usage.saved_at = now
        if now - (usage.decayed_at or now) >= _DECAY_INTERVAL:
            usage.apply_decay(now)
            self._sort_again(self.shared_by)

    def edit_window(self, key: SchedulingKey, *, spilled: bool = False) -> InMemoryReadyTasks:
        """Return the in-memory tasks of a ready queue for modification, and create the queue if necessary.

        Set `spilled` if a newly created queue may already have rows in the database.
        """
        ready_queue = self._all.get(key) or self._create_queue(key, spilled=spilled)
        self.groups[ready_queue.key.task_queue].dirty[ready_queue] = None
        return ready_queue.window

    def list_heads(self, group: ReadyQueueGroup, pool: str) -> list[tuple[QueueRank, ReadyQueue]]:
        """Return the first ready queue of each unblocked band that a worker pool may serve, with its sort key."""
        while group.dirty:
            self._reposition(group, group.dirty.popitem()[0])
        return [band.peek() for (pools, _), band in group.bands.items() if band and pool in pools]

    def take_to_refill(self, limit: int) -> list[ReadyQueue]:
        """Remove and return up to `limit` of the ready queues that must load more tasks from the database."""
        for group in self.groups.values():
            self._to_refill.update(
                (ready_queue, None) for ready_queue in group.dirty if ready_queue.window.needs_refill
            )
        found = list(islice(self._to_refill, limit))
        for ready_queue in found:
            del self._to_refill[ready_queue]
        return [ready_queue for ready_queue in found if ready_queue.window.needs_refill]

    def block(self, ready_queue: ReadyQueue, condition: BlockCondition, block_key: Hashable = None) -> None:
        """Exclude a ready queue from dispatching until `wake` is called for the condition that blocks its first task.

        Queues with the same pools, priority, class and `block_key` are assumed to be blocked for the same reason.
        """
        self.restore_skipped(ready_queue)
        task_queue = ready_queue.key.task_queue
        sort_key = ready_queue.window.sort_key
        group = self.groups[task_queue]
        bands = self._blocked.setdefault(condition, {})
        key = ready_queue.pools, (task_queue, ready_queue.key.priority, ready_queue.key.task_class, block_key)
        if key not in bands:
            bands[key] = PriorityBand(group.share_clock, condition)
        if sort_key is not None:
            group.dirty.pop(ready_queue, None)
            bands[key].put(ready_queue, sort_key)
            self._finish_update(ready_queue)

    def skip(self, ready_queue: ReadyQueue, row: TaskRow) -> None:
        """Remove a task from its ready queue until `restore_skipped` is called, so that later tasks can be examined."""
        self.edit_window(ready_queue.key).discard(row.ref)
        ready_queue.skipped.append(row)

    def restore_skipped(self, ready_queue: ReadyQueue) -> None:
        if ready_queue.skipped:
            self.edit_window(ready_queue.key).put_back(ready_queue.skipped)
            ready_queue.skipped.clear()

    def wake(self, condition: BlockCondition, pool: str | None = None) -> bool:
        """Wake the ready queues that are blocked on a condition, and return whether there were any.

        With `pool`, only those are woken that this worker pool may serve.
        """
        bands = {key: band for key, band in self._blocked.pop(condition, {}).items() if band}
        if bands:
            self._blocked[condition] = bands
        woken = [band for (pools, _), band in bands.items() if pool is None or pool in pools]
        for band in woken:
            self._wake_first(band)
        return bool(woken)

    def wake_all(self, *condition_types: str) -> None:
        for condition in [blocked for blocked in self._blocked if blocked[0] in condition_types]:
            self.wake(condition)

    def wake_unmatched(self, now: datetime) -> bool:
        """Unblock the ready queues whose tasks matched no worker, so that they are tried again. Return whether it did.

        If there are many such queues, this is rate limited.
        """
        if self._matched is not None and abs(now - self._matched[0]) < self._matched[1]:
            return False
        band_count = sum(
            len(bands) for (condition_type, _), bands in self._blocked.items() if condition_type == BLOCKED_BY_MATCH
        )
        self._matched = now, (band_count - _REMATCH_BATCH_SIZE) * _REMATCH_DELAY_PER_BAND
        self.wake_all(BLOCKED_BY_MATCH)
        self.unmatched_pools.clear()
        return True

    def iter_waiting_for_slots(self, queue: PoolQueue) -> Iterator[ReadyQueue]:
        """Yield a limited number of a task queue's ready queues that are waiting only for a pool's slots."""
        task_queue = queue.task_queue
        pool = queue.pool
        bands = (
            *self.groups[task_queue].bands.items(),
            *self._blocked.get((BLOCKED_BY_CAPACITY, task_queue), {}).items(),
            *self._blocked.get((BLOCKED_BY_CONTENTION, task_queue), {}).items(),
        )
        found = islice(chain.from_iterable(band for (pools, _), band in bands if pool in pools), _MAX_DEMAND_QUEUES)
        return (ready_queue for ready_queue in found if (ready_queue, pool) not in self.unmatched_pools)

    def _sort_again(self, shared_by: str) -> None:
        """Re-sort all ready queues after their pools, share keys or fair-share tags have changed."""
        self.shared_by = shared_by
        self._blocked = {}
        for group in self.groups.values():
            for ready_queue in group.queues.values():
                ready_queue.share_key = self.get_share_key(ready_queue.key)
                ready_queue.pools = self.get_pools(ready_queue.key)
                ready_queue.band = None
                ready_queue.woken_from = None
            group.bands = {}
            group.dirty = dict.fromkeys(group.queues.values())
            group.keys = Counter(ready_queue.share_key for ready_queue in group.queues.values())
            group.pools = Counter(pool for ready_queue in group.queues.values() for pool in ready_queue.pools)

    def get_share_key(self, scheduling_key: SchedulingKey) -> str:
        """Return the owner or project that is charged for tasks with this scheduling key."""
        return getattr(scheduling_key, self.shared_by) if self.shared_by else ""

    def clean_up(self) -> None:
        """Remove idle task queues, and conditions that no longer block any queue."""
        self._blocked = {condition: bands for condition, bands in self._blocked.items() if any(bands.values())}
        for name in [name for name, group in self.groups.items() if not group.queues and not group.share_clock.tags]:
            del self.groups[name]

    def _create_queue(self, key: SchedulingKey, *, spilled: bool) -> ReadyQueue:
        capacity = _TOTAL_WINDOW_ROWS // (len(self._all) + 1)
        window = InMemoryReadyTasks(min(max(capacity, _MIN_WINDOW_ROWS), WINDOW_CAPACITY), spilled=spilled)
        ready_queue = self._all[key] = ReadyQueue(key, self.get_share_key(key), window, self.get_pools(key))
        group = self.groups[key.task_queue]
        if not group.keys[ready_queue.share_key]:
            self._reactivate_share(group, ready_queue)
        group.queues[key] = ready_queue
        group.keys[ready_queue.share_key] += 1
        for pool in ready_queue.pools:
            group.pools[pool] += 1
        return ready_queue

    def _reactivate_share(self, group: ReadyQueueGroup, reactivated: ReadyQueue) -> None:
        if key := reactivated.share_key:
            own_pools = set(reactivated.pools)
            heads = [band.peek() for (pools, _), band in group.bands.items() if band and own_pools.intersection(pools)]
            # Ignore queues that were just woken, because a blocked key's tag may lag far behind.
            tags = [rank[1] for rank, ready_queue in heads if ready_queue.woken_from is None]
            group.share_clock.reactivate(key, min(tags, default=None))

    def _reposition(self, group: ReadyQueueGroup, ready_queue: ReadyQueue) -> None:
        sort_key = ready_queue.window.sort_key
        if sort_key is not None:
            self._add_to_band(group, ready_queue, sort_key)
        elif ready_queue.band is not None:
            ready_queue.band.remove(ready_queue)
        self._finish_update(ready_queue)
        if sort_key is None and ready_queue.window.is_exhausted and not ready_queue.skipped:
            del self._all[ready_queue.key], group.queues[ready_queue.key]
            for pool in ready_queue.pools:
                group.pools[pool] -= 1
            group.keys[ready_queue.share_key] -= 1
            if not group.keys[ready_queue.share_key]:
                del group.keys[ready_queue.share_key]

    def _add_to_band(self, group: ReadyQueueGroup, ready_queue: ReadyQueue, sort_key: TaskSortKey) -> None:
        if ready_queue.share_key and get_block_condition(ready_queue) in (BLOCKED_BY_PAUSE, BLOCKED_BY_MATCH):
            # The key must not get a burst of starts when the block ends.
            self._reactivate_share(group, ready_queue)
        key = ready_queue.pools, (ready_queue.key.tier, ready_queue.key.task_class)
        if key not in group.bands:
            group.bands[key] = PriorityBand(group.share_clock)
        group.bands[key].put(ready_queue, sort_key)

    def _finish_update(self, ready_queue: ReadyQueue) -> None:
        """Schedule a refill and wake the next blocked queue as needed, after a ready queue was served or changed."""
        if ready_queue.window.needs_refill:
            self._to_refill[ready_queue] = None
        before, ready_queue.woken_from = ready_queue.woken_from, None
        if before and before is not ready_queue.band:
            self._wake_first(before)

    def _wake_first(self, band: PriorityBand) -> None:
        (_, _, sort_key), ready_queue = band.peek()
        self._add_to_band(self.groups[ready_queue.key.task_queue], ready_queue, sort_key)
        ready_queue.woken_from = band


def get_block_condition(ready_queue: ReadyQueue) -> str:
    """Return the `BLOCKED_BY_*` constant on which a ready queue is blocked, or an empty string if it is not."""
    return ready_queue.band.condition[0] if ready_queue.band is not None and ready_queue.band.condition else ""


@dataclass(slots=True)
class RecordedQueueWaits:
    """Why the ready queues are waiting, as `dispatch/queue_waits.py` last recorded it."""

    waits: dict[str, QueueWait] = field(default_factory=dict)
    """The reasons, by the digest of each ready queue's scheduling key."""
    is_truncated: bool = False
    not_before: datetime | None = None
    """The earliest time of the next update."""
    due_at: datetime | None = None
    """When a tick must run for an update that had to be postponed."""


@dataclass(slots=True)
class TaskQueueAlertState:
    """The state of the alerts about task queues, which `dispatch/periodic_checks.py` raises and resolves."""

    unmatched: dict[str, SchedulingKey] = field(default_factory=dict)
    """The requirements that no worker meets, by the subject of their open alert."""
    matched_at: datetime | None = None
    broken_reserves: dict[PoolQueue, tuple[datetime, bool]] = field(default_factory=dict)
    """For each violated reserve, when the violation began and whether an alert was raised."""

    def load(self, tx: Transaction, now: datetime) -> None:
        """Load the open alerts about reserves, and postpone the next check for unmatched tasks."""
        alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.RESERVE_BROKEN]))
        self.broken_reserves = {PoolQueue(row.alert.subject): (now, True) for row in alerts if row.resolved_at is None}
        self.matched_at = None
