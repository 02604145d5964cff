"""Lines in their order: by level, then by the tag of their share, then by the turn of their first task.

Each step costs the logarithm of the number of lines, however they are divided among owners.

The first ready tasks of a line, kept in memory; the others stay in the store.

Memory is bounded however many tasks are ready. Beyond `capacity` the window spills, and remembers the turn of its last
row. When it runs low, it is refilled from the store, in the same order.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Generic, TypeVar

from warrener.core.ids import TaskRef
from warrener.core.task_queues import TaskQueue
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import TaskSortKey, get_share_weight
from warrener.scheduling.scheduling_key import SchedulingKey

WINDOW_CAPACITY = 2_000


def get_sort_key(row: TaskRow) -> TaskSortKey:
    """Return the place of a ready row in the order."""
    assert row.ready_at is not None
    assert row.queued_at is not None
    return TaskSortKey(row.level, row.deadline_at, row.queued_at, row.minus_path_s, row.ready_at, row.run, row.n)


_WindowEntry = tuple[TaskSortKey, int, TaskRow]


class ReadyWindow:
    """Ready rows in their order."""

    def __init__(self, capacity: int = WINDOW_CAPACITY, *, spilled: bool = False) -> None:
        self.capacity = capacity
        self._heap: list[_WindowEntry] = []  # also holds entries that were replaced or discarded, for a while
        self._rows: dict[TaskRef, _WindowEntry] = {}
        self._numbers = itertools.count()  # two rows of one task, old and new, may have the same turn
        self._spilled = spilled  # the store may have more ready rows
        self._stale = False
        self.shards: set[int] | None = None if spilled else set()
        """The shards of all its rows, here or in the store; None if they are not known."""
        self._spill_boundary: TaskSortKey | None = None  # of the last row that was here at the spill

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[TaskRow]:
        """Go through the rows that are here, in no order."""
        return (entry[2] for entry in self._rows.values())

    def __contains__(self, ref: TaskRef) -> bool:
        return ref in self._rows

    @property
    def is_exhausted(self) -> bool:
        """Whether the line has no ready task, here or in the store."""
        return not self._rows and not self._spilled and not self._stale

    @property
    def is_short(self) -> bool:
        """Whether workers might soon want more ready tasks than there are."""
        return not self._spilled and len(self._rows) <= self.capacity // 2

    @property
    def needs_refill(self) -> bool:
        """Whether to read more rows from the store, or to read them anew."""
        return self._stale or (self._spilled and len(self._rows) <= self.capacity // 4)

    def mark_stale(self) -> None:
        """Note that rows were lifted in the store, so the first ones must be read anew."""
        self._stale, self.shards = True, None

    def push(self, row: TaskRow) -> Sequence[TaskRow]:
        """Add a ready row, or move one to its new turn; return the rows that only the store keeps now."""
        entry = self._build_entry(row)
        if self.shards is not None:
            self.shards.add(row.shard)
        if self._spilled and self._spill_boundary is not None and entry[0] > self._spill_boundary:
            self._rows.pop(row.ref, None)
            return [row]
        self._add(entry)
        if len(self._rows) > 2 * self.capacity:
            return self._spill()
        if len(self._heap) > 4 * self.capacity:
            self._compact()
        return []

    def refill(self, rows: Sequence[TaskRow], limit: int) -> Sequence[TaskRow]:
        """Take the first `limit` ready rows of the store; return the rows that only the store keeps now."""
        new = {row.ref for row in rows}
        evicted = [row for ref, (_, _, row) in self._rows.items() if ref not in new]
        self._spilled, self._stale = len(rows) >= limit, False
        self._spill_boundary = get_sort_key(rows[-1]) if self._spilled else None
        self._rows = {row.ref: self._build_entry(row) for row in sorted(rows, key=attrgetter("ready_at"))}
        self._compact()
        return evicted

    @property
    def first(self) -> TaskRow | None:
        """The first row; None when there is none here."""
        heap = self._heap
        while heap and self._rows.get(heap[0][2].ref) is not heap[0]:
            heapq.heappop(heap)
        return heap[0][2] if heap else None

    @property
    def oldest(self) -> TaskRow | None:
        """The row that has been here for the longest time."""
        return next(iter(self), None)

    @property
    def sort_key(self) -> TaskSortKey | None:
        """The turn of the first row; of a window that has run dry, the earliest that the store can have."""
        return self._spill_boundary if self.first is None else self._heap[0][0]

    def widen(self) -> None:
        """Keep more rows from now on: it ran dry while workers wanted more."""
        self.capacity = min(WINDOW_CAPACITY, 4 * self.capacity)

    def put_back(self, rows: Iterable[TaskRow]) -> None:
        """Return rows that were discarded for a moment, to look behind them."""
        for row in rows:
            self._add(self._build_entry(row))

    def discard(self, ref: TaskRef) -> None:
        self._rows.pop(ref, None)

    def _build_entry(self, row: TaskRow) -> _WindowEntry:
        return get_sort_key(row), next(self._numbers), row

    def _add(self, entry: _WindowEntry) -> None:
        self._rows[entry[2].ref] = entry
        heapq.heappush(self._heap, entry)

    def _compact(self) -> None:
        """Drop outdated entries."""
        self._heap = list(self._rows.values())
        heapq.heapify(self._heap)

    def _spill(self) -> Sequence[TaskRow]:
        live = sorted(self._rows.values())
        retained, dropped = live[: self.capacity], live[self.capacity :]
        self._heap = retained
        self._rows = {entry[2].ref: entry for entry in retained}
        self._spilled = True
        self._spill_boundary = retained[-1][0]
        return [row for _, _, row in dropped]


T = TypeVar("T")
QueueRank = tuple[int, float, TaskSortKey]
_EPSILON = 1e-3


@dataclass(slots=True)
class FairShareClock:
    """The tags of a lane's keys. `ahead`: the slot-seconds in them that are only expected.

    `now` is the virtual time: the highest tag that has had a start, without what was only expected.
    """

    tags: dict[str, float] = field(default_factory=dict)
    expected: dict[str, float] = field(default_factory=dict)
    virtual_time: float = 0.0

    def start(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Charge a key for what it is expected to use."""
        expected = self.expected.get(key, 0.0)
        self.virtual_time = max(self.virtual_time, self.tags.get(key, 0.0) - expected / get_share_weight(key, weights))
        self.expected[key] = expected + slot_s
        self.charge(key, slot_s, weights)

    def end(self, key: str, slot_s: float) -> None:
        """Note that a start with this charge has ended."""
        if (remaining := self.expected.pop(key, 0.0) - slot_s) > _EPSILON:
            self.expected[key] = remaining

    def charge(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Charge a key; a negative amount corrects an earlier charge."""
        self.tags[key] = max(0.0, self.tags.get(key, 0.0) + slot_s / get_share_weight(key, weights))

    def reactivate(self, key: str, min_tag: float | None) -> None:
        """Let a key begin anew that was idle; `least`: the least tag of those that wait."""
        self.tags[key] = max(
            self.tags.get(key, 0.0), self.virtual_time if min_tag is None else min(min_tag, self.virtual_time)
        )

    def decay(self, factor: float, waiting: Container[str]) -> None:
        """Let all charges decay to a part, and forget idle keys that would begin anew anyway."""
        min_tag = max(self.virtual_time, _EPSILON)
        self.tags = {key: tag * factor for key, tag in self.tags.items() if tag > min_tag or key in waiting}
        self.virtual_time *= factor


@dataclass(slots=True, eq=False)
class ReadyQueue:
    """Ready tasks that are alike in all that could block them. `key`: the owner or project of their share."""

    name: TaskQueue
    task_queue: TaskQueue
    scheduling_key: SchedulingKey
    share_key: str
    window: ReadyWindow
    band: PriorityBand | None = None
    woken_from: PriorityBand | None = None
    """The band of blocked lines whose first it was; unless it is blocked there again, the next one wakes."""
    skipped: list[TaskRow] = field(default_factory=list)
    """Its first tasks, while a release looks behind them."""
    eligible_fraction: float = 1.0
    """The part of its lane's slots that could do its tasks."""
    max_concurrent_slots: float = math.inf
    """How many of these its tasks could fill at a time."""


class _IndexedHeap(Generic[T]):
    """A priority queue whose items can move, and leave."""

    __slots__ = ("_heap", "_number", "entries")

    def __init__(self) -> None:
        self._heap: list[tuple[Any, int, T]] = []  # also holds outdated entries, for a while
        self.entries: dict[T, tuple[Any, int, T]] = {}
        self._number = 0

    def put(self, item: T, rank: Any) -> None:
        self._number += 1
        entry = self.entries[item] = rank, self._number, item
        heapq.heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self.entries) + 8:
            self._heap = sorted(self.entries.values())

    def peek(self) -> tuple[Any, int, T]:
        heap = self._heap
        while self.entries.get(heap[0][2]) is not heap[0]:
            heapq.heappop(heap)
        return heap[0]


class PriorityBand:
    """Lines of one lane, tier and class. `condition`: what all of them are blocked on, if anything."""

    __slots__ = ("_keys", "_queues", "_share_clock", "condition")

    def __init__(self, share_clock: FairShareClock, condition: tuple[str, str] | None = None) -> None:
        self._share_clock, self.condition = share_clock, condition
        self._queues: dict[str, _IndexedHeap[ReadyQueue]] = {}
        self._keys: _IndexedHeap[str] = _IndexedHeap()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def __iter__(self) -> Iterator[ReadyQueue]:
        return (ready_queue for heap in self._queues.values() for ready_queue in heap.entries)

    def put(self, ready_queue: ReadyQueue, sort_key: TaskSortKey) -> None:
        """Take a line from the band that it was in, or move it to its new turn."""
        if ready_queue.band is not None and ready_queue.band is not self:
            ready_queue.band.remove(ready_queue)
        if ready_queue.share_key not in self._queues:
            self._queues[ready_queue.share_key] = _IndexedHeap()
        self._queues[ready_queue.share_key].put(ready_queue, sort_key)
        ready_queue.band = self
        self.reposition(ready_queue.share_key)

    def remove(self, ready_queue: ReadyQueue) -> None:
        entries, ready_queue.band = self._queues[ready_queue.share_key].entries, None
        del entries[ready_queue]
        if not entries:
            del self._queues[ready_queue.share_key], self._keys.entries[ready_queue.share_key]
        self.reposition(ready_queue.share_key)

    def reposition(self, key: str) -> None:
        """Move the lines of a key to their place. That is needed when its tag has fallen."""
        if key in self._queues:
            sort_key = self._queues[key].peek()[0]
            self._keys.put(key, (sort_key[0], self._share_clock.tags.get(key, 0.0), sort_key))

    def peek(self) -> tuple[QueueRank, ReadyQueue]:
        """Return the first line of a band that has any."""
        while True:
            rank, _, key = self._keys.peek()
            if not key or rank[1] == self._share_clock.tags.get(key, 0.0):
                return rank, self._queues[key].peek()[2]
            self.reposition(key)
