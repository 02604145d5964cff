"""The lines of ready tasks. A line opens with its first task, and closes with its last.

A line whose first task cannot start is blocked on that condition, and costs nothing until the condition wakes it. Of
the lines that are blocked alike only the first one wakes. It wakes the next one, unless it is blocked there again.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import chain, islice

from warrener.core.task_queues import TaskQueue, parse_queue_scheduling_key, parse_task_queue
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import StarvationGuard, TaskSortKey
from warrener.scheduling.scheduling_key import SchedulingKey, parse_scheduling_key
from warrener_services.scheduler.state.priority_bands import (
    WINDOW_CAPACITY,
    FairShareClock,
    PriorityBand,
    QueueRank,
    ReadyQueue,
    ReadyWindow,
)

BlockCondition = tuple[str, str]
"""One of the following words, and the name of a limit or of a lane."""
BLOCKED_BY_LIMIT, BLOCKED_BY_RATE, BLOCKED_BY_CAPACITY, BLOCKED_BY_MATCH, BLOCKED_BY_PAUSE, BLOCKED_BY_RESERVE = (
    "limit",
    "rate",
    "room",
    "match",
    "pause",
    "reserve",
)

_TOTAL_WINDOW_ROWS = 20_000
_MIN_WINDOW_ROWS = 32
"""A new window has its part of so many rows, and at least so many."""
_MAX_DEMAND_QUEUES = 200
"""How many lines of a lane are counted for its demand."""
_REMATCH_BATCH_SIZE, _REMATCH_DELAY_PER_BAND = 100, timedelta(milliseconds=5)


@dataclass(slots=True)
class ReadyQueueGroup:
    """The lines of a lane. `bands` has those that are not blocked, by `Profile.tier` and class."""

    share_clock: FairShareClock = field(default_factory=FairShareClock)
    starvation_guard: StarvationGuard = field(default_factory=StarvationGuard)
    queues: dict[TaskQueue, ReadyQueue] = field(default_factory=dict)
    bands: dict[tuple[int, str], PriorityBand] = field(default_factory=dict)
    dirty: dict[ReadyQueue, None] = field(default_factory=dict)
    """Lines that may have another first task than their bands know."""
    keys: Counter[str] = field(default_factory=Counter)


class ReadyQueues:
    """All lines of a scheduler. `shared_by`: `owner` or `project`; empty without fair shares."""

    def __init__(self) -> None:
        self.groups: dict[TaskQueue, ReadyQueueGroup] = defaultdict(ReadyQueueGroup)
        self.shared_by = ""
        self._all: dict[TaskQueue, ReadyQueue] = {}
        self._to_refill: dict[ReadyQueue, None] = {}
        self._blocked: dict[BlockCondition, dict[Hashable, PriorityBand]] = {}
        self._matched: tuple[datetime, timedelta] | None = None  # when, and the rest that follows

    def __iter__(self) -> Iterator[ReadyQueue]:
        return iter(self._all.values())

    def get(self, name: TaskQueue) -> ReadyQueue | None:
        return self._all.get(name)

    def edit_window(self, name: TaskQueue, *, spilled: bool = False) -> ReadyWindow:
        """Return the window of a line for a change; `spilled`: if the line is new, the store has its rows."""
        ready_queue = self._all.get(name) or self._create_queue(name, spilled=spilled)
        self.groups[ready_queue.task_queue].dirty[ready_queue] = None
        return ready_queue.window

    def list_heads(self, group: ReadyQueueGroup) -> list[tuple[QueueRank, ReadyQueue]]:
        """Return the first line of each band of a lane."""
        while group.dirty:
            self._reposition(group, group.dirty.popitem()[0])
        return [band.peek() for band in group.bands.values() if band]

    def take_to_refill(self, limit: int) -> list[ReadyQueue]:
        """Take out lines whose windows have to be filled."""
        for group in self.groups.values():
            self._to_refill.update(
                (ready_queue, None) for ready_queue in group.dirty if ready_queue.window.needs_refill
            )
        found = list(islice(self._to_refill, limit))
        for ready_queue in found:
            del self._to_refill[ready_queue]
        return [ready_queue for ready_queue in found if ready_queue.window.needs_refill]

    def block(self, ready_queue: ReadyQueue, condition: BlockCondition, block_key: Hashable = None) -> None:
        """Block a line; the condition holds back all lines of its priority and class that have the same `alike`."""
        self.restore_skipped(ready_queue)
        group, bands = self.groups[ready_queue.task_queue], self._blocked.setdefault(condition, {})
        key, sort_key = (ready_queue.task_queue, ready_queue.scheduling_key[:2], block_key), ready_queue.window.sort_key
        if key not in bands:
            bands[key] = PriorityBand(group.share_clock, condition)
        if sort_key is not None:
            group.dirty.pop(ready_queue, None)
            bands[key].put(ready_queue, sort_key)
            self._finish_update(ready_queue)

    def skip(self, ready_queue: ReadyQueue, row: TaskRow) -> None:
        """Look behind a task of a line, until `put_back`."""
        self.edit_window(ready_queue.name).discard(row.ref)
        ready_queue.skipped.append(row)

    def restore_skipped(self, ready_queue: ReadyQueue) -> None:
        if ready_queue.skipped:
            self.edit_window(ready_queue.name).put_back(ready_queue.skipped)
            ready_queue.skipped.clear()

    def wake(self, condition: BlockCondition) -> bool:
        """Let the lines have their turn again that are blocked on a condition; return whether there were any."""
        bands = {key: band for key, band in self._blocked.pop(condition, {}).items() if band}
        if bands:
            self._blocked[condition] = bands
        for band in bands.values():
            self._wake_first(band)
        return bool(bands)

    def wake_all(self, *condition_types: str) -> None:
        for condition in [blocked for blocked in self._blocked if blocked[0] in condition_types]:
            self.wake(condition)

    def wake_unmatched(self, now: datetime) -> bool:
        """Wake the lines that no worker matched; False if it is too soon, as they are so many."""
        if self._matched is not None and abs(now - self._matched[0]) < self._matched[1]:
            return False
        band_count = sum(
            len(bands) for (condition_type, _), bands in self._blocked.items() if condition_type == BLOCKED_BY_MATCH
        )
        self._matched = now, (band_count - _REMATCH_BATCH_SIZE) * _REMATCH_DELAY_PER_BAND
        self.wake_all(BLOCKED_BY_MATCH)
        return True

    def iter_waiting_for_slots(self, task_queue: TaskQueue) -> Iterator[ReadyQueue]:
        """Yield the first few lines of a lane that wait for nothing but slots."""
        bands = (
            *self.groups[task_queue].bands.values(),
            *self._blocked.get((BLOCKED_BY_CAPACITY, task_queue), {}).values(),
        )
        return islice(chain.from_iterable(bands), _MAX_DEMAND_QUEUES)

    def resort(self, shared_by: str) -> None:
        """Sort all lines again, because their keys or their tags have changed."""
        self.shared_by, self._blocked = shared_by, {}
        for group in self.groups.values():
            for ready_queue in group.queues.values():
                ready_queue.share_key, ready_queue.band, ready_queue.woken_from = (
                    self.get_share_key(ready_queue.scheduling_key),
                    None,
                    None,
                )
            group.bands, group.dirty = {}, dict.fromkeys(group.queues.values())
            group.keys = Counter(ready_queue.share_key for ready_queue in group.queues.values())

    def get_share_key(self, scheduling_key: SchedulingKey) -> str:
        """Return the key of the share that tasks with a profile are charged to."""
        return getattr(scheduling_key, self.shared_by) if self.shared_by else ""

    def clean_up(self) -> None:
        """Forget idle lanes, and conditions that block nothing."""
        self._blocked = {condition: bands for condition, bands in self._blocked.items() if any(bands.values())}
        for name in [name for name, group in self.groups.items() if not group.queues and not group.share_clock.tags]:
            del self.groups[name]

    def _create_queue(self, name: TaskQueue, *, spilled: bool) -> ReadyQueue:
        scheduling_key, capacity = (
            parse_scheduling_key(parse_queue_scheduling_key(name)),
            _TOTAL_WINDOW_ROWS // (len(self._all) + 1),
        )
        window = ReadyWindow(min(max(capacity, _MIN_WINDOW_ROWS), WINDOW_CAPACITY), spilled=spilled)
        ready_queue = self._all[name] = ReadyQueue(
            name, parse_task_queue(name), scheduling_key, self.get_share_key(scheduling_key), window
        )
        group = self.groups[ready_queue.task_queue]
        if not group.keys[ready_queue.share_key]:
            self._reactivate_share(group, ready_queue.share_key)
        group.queues[name] = ready_queue
        group.keys[ready_queue.share_key] += 1
        return ready_queue

    def _reactivate_share(self, group: ReadyQueueGroup, key: str) -> None:
        if key:
            firsts = [band.peek() for band in group.bands.values() if band]
            tags = [
                rank[1] for rank, ready_queue in firsts if ready_queue.woken_from is None
            ]  # a blocked key may lag far behind
            group.share_clock.reactivate(key, min(tags, default=None))

    def _reposition(self, group: ReadyQueueGroup, ready_queue: ReadyQueue) -> None:
        sort_key = ready_queue.window.sort_key
        if sort_key is not None:
            self._add_to_band(group, ready_queue, sort_key)
        elif ready_queue.band is not None:
            ready_queue.band.remove(ready_queue)
        self._finish_update(ready_queue)
        if sort_key is None and ready_queue.window.is_exhausted and not ready_queue.skipped:
            del self._all[ready_queue.name], group.queues[ready_queue.name]
            group.keys[ready_queue.share_key] -= 1
            if not group.keys[ready_queue.share_key]:
                del group.keys[ready_queue.share_key]

    def _add_to_band(self, group: ReadyQueueGroup, ready_queue: ReadyQueue, sort_key: TaskSortKey) -> None:
        if ready_queue.share_key and get_block_condition(ready_queue) in (BLOCKED_BY_PAUSE, BLOCKED_BY_MATCH):
            self._reactivate_share(group, ready_queue.share_key)  # its end is no burst
        key = ready_queue.scheduling_key.tier, ready_queue.scheduling_key.task_class
        if key not in group.bands:
            group.bands[key] = PriorityBand(group.share_clock)
        group.bands[key].put(ready_queue, sort_key)

    def _finish_update(self, ready_queue: ReadyQueue) -> None:
        """Do what follows when a line has had its turn, or has changed."""
        if ready_queue.window.needs_refill:
            self._to_refill[ready_queue] = None
        before, ready_queue.woken_from = ready_queue.woken_from, None
        if before and before is not ready_queue.band:
            self._wake_first(before)

    def _wake_first(self, band: PriorityBand) -> None:
        (_, _, sort_key), ready_queue = band.peek()
        self._add_to_band(self.groups[ready_queue.task_queue], ready_queue, sort_key)
        ready_queue.woken_from = band


def get_block_condition(ready_queue: ReadyQueue) -> str:
    """Return the word of the condition that a line is blocked on; empty if it is not."""
    return ready_queue.band.condition[0] if ready_queue.band is not None and ready_queue.band.condition else ""
