"""The data structures that keep ready tasks in scheduling order.

A `InMemoryReadyTasks` holds the first tasks of a ready queue in memory, while the rest stay in the database. Memory use
is therefore bounded, however many tasks are ready. When a window grows too large, it *spills*: it drops its last rows
and remembers the sort key at which it was cut. When it runs low, it is refilled from the database in the same order.

A `PriorityBand` orders ready queues by priority level, then by fair-share tag, then by the sort key of their first
task. Each operation is logarithmic in the number of queues, however they are divided among owners.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from warrener.model.ids import TaskRef
from warrener.model.task_states import WaitReason
from warrener.scheduling.ordering import TaskSortKey, get_share_weight
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.rows.tasks import TaskRow

WINDOW_CAPACITY = 2_000

_WindowEntry = tuple[TaskSortKey, int, TaskRow]


class InMemoryReadyTasks:
    """The first tasks of a ready queue, kept in memory in scheduling order."""

    def __init__(self, capacity: int = WINDOW_CAPACITY, *, spilled: bool = False) -> None:
        self.capacity = capacity
        self._heap: list[_WindowEntry] = []  # May also hold stale entries, which are removed lazily.
        self._rows: dict[TaskRef, _WindowEntry] = {}
        # A tie-breaker, because the old and the new entry of a task may have the same sort key.
        self._numbers = itertools.count()
        self._spilled = spilled  # Whether the database may have more ready rows.
        self._stale = False
        self.shards: set[int] | None = None if spilled else set()
        """The shards of all tasks in the ready queue, in memory or in the database, or None if they are unknown."""
        self._spill_boundary: TaskSortKey | None = None  # The sort key of the last row that was kept at the spill.

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[TaskRow]:
        """Iterate over the rows in memory, which are not sorted."""
        return (entry[2] for entry in self._rows.values())

    def __contains__(self, ref: TaskRef) -> bool:
        return ref in self._rows

    def list_first(self, count: int) -> list[TaskRow]:
        """Return the rows that are next in order."""
        return [entry[2] for entry in heapq.nsmallest(count, self._rows.values())]

    @property
    def is_exhausted(self) -> bool:
        """Whether the ready queue has no tasks, either in memory or in the database."""
        return not self._rows and not self._spilled and not self._stale

    @property
    def is_short(self) -> bool:
        """Whether the queue is short enough that workers might soon run out of tasks."""
        return not self._spilled and len(self._rows) <= self.capacity // 2

    @property
    def needs_refill(self) -> bool:
        """Whether tasks must be loaded from the database, because few are left in memory or their order has changed."""
        return self._stale or (self._spilled and len(self._rows) <= self.capacity // 4)

    def mark_stale(self) -> None:
        """Mark the tasks in memory for reloading, because their order has changed in the database."""
        self._stale = True
        self.shards = None

    def push(self, row: TaskRow) -> Sequence[TaskRow]:
        """Add a ready row or update its position, and return the rows that were evicted from memory."""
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
        """Replace the tasks in memory with the result of a query for `limit` rows, and return those dropped."""
        new = {row.ref for row in rows}
        evicted = [row for ref, (_, _, row) in self._rows.items() if ref not in new]
        self._spilled = len(rows) >= limit
        self._stale = False
        self._spill_boundary = rows[-1].sort_key if self._spilled else None
        entries = sorted(map(self._build_entry, rows), key=lambda entry: entry[0].ready_at)
        self._rows = {entry[2].ref: entry for entry in entries}
        self._compact()
        return evicted

    @property
    def first(self) -> TaskRow | None:
        """The first row in scheduling order, or None if no row is in memory."""
        heap = self._heap
        while heap and self._rows.get(heap[0][2].ref) is not heap[0]:
            heapq.heappop(heap)
        return heap[0][2] if heap else None

    @property
    def oldest(self) -> TaskRow | None:
        """The ready task that has been in memory for the longest time."""
        return next(iter(self), None)

    @property
    def sort_key(self) -> TaskSortKey | None:
        """The sort key of the first task. If no task is in memory, it is a lower bound for those in the database."""
        return self._spill_boundary if self.first is None else self._heap[0][0]

    def widen(self) -> None:
        """Keep more tasks in memory from now on, because they ran out while workers could have taken more."""
        self.capacity = min(WINDOW_CAPACITY, 4 * self.capacity)

    def put_back(self, rows: Iterable[TaskRow]) -> None:
        """Restore rows that were removed temporarily in order to examine the rows behind them."""
        for row in rows:
            self._add(self._build_entry(row))

    def discard(self, ref: TaskRef) -> None:
        self._rows.pop(ref, None)

    def _build_entry(self, row: TaskRow) -> _WindowEntry:
        return row.sort_key, next(self._numbers), row

    def _add(self, entry: _WindowEntry) -> None:
        self._rows[entry[2].ref] = entry
        heapq.heappush(self._heap, entry)

    def _compact(self) -> None:
        """Remove the stale entries from the heap."""
        self._heap = list(self._rows.values())
        heapq.heapify(self._heap)

    def _spill(self) -> Sequence[TaskRow]:
        live = sorted(self._rows.values())
        retained = live[: self.capacity]
        dropped = live[self.capacity :]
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
    """The state of start-time fair queuing for one task queue.

    Attributes:
        tags: For each share key (an owner or a project), its usage divided by its weight.
        expected: For each share key, the slot-seconds that were charged in advance for in-flight tasks.
        virtual_time: The highest tag at which a task has started, excluding advance charges.
    """

    tags: dict[str, float] = field(default_factory=dict)
    expected: dict[str, float] = field(default_factory=dict)
    virtual_time: float = 0.0

    def start(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Charge an owner or a project in advance for the expected slot-seconds of a task that is starting."""
        expected = self.expected.get(key, 0.0)
        self.virtual_time = max(self.virtual_time, self.tags.get(key, 0.0) - expected / get_share_weight(key, weights))
        self.expected[key] = expected + slot_s
        self.charge(key, slot_s, weights)

    def end(self, key: str, slot_s: float) -> None:
        """Remove a finished task's `slot_s` from the usage that was charged in advance to its owner or project."""
        if (remaining := self.expected.pop(key, 0.0) - slot_s) > _EPSILON:
            self.expected[key] = remaining

    def charge(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Add slot-seconds to the fair-share usage of an owner or a project.

        A negative amount corrects an earlier charge.
        """
        self.tags[key] = max(0.0, self.tags.get(key, 0.0) + slot_s / get_share_weight(key, weights))

    def reactivate(self, key: str, min_tag: float | None) -> None:
        """Raise the recorded usage of an owner or a project that was idle, so that being idle earns it no credit.

        `min_tag` is the lowest weighted usage among those that have waiting tasks.
        """
        self.tags[key] = max(
            self.tags.get(key, 0.0), self.virtual_time if min_tag is None else min(min_tag, self.virtual_time)
        )

    def decay(self, factor: float, waiting: Container[str]) -> None:
        """Multiply all recorded fair-share usage by `factor`, and forget the idle owners or projects with little usage.

        Their usage would be raised by `reactivate` anyway.
        """
        min_tag = max(self.virtual_time, _EPSILON)
        self.tags = {key: tag * factor for key, tag in self.tags.items() if tag > min_tag or key in waiting}
        self.virtual_time *= factor


@dataclass(slots=True, eq=False)
class ReadyQueue:
    """A queue of ready tasks that are identical in everything that could block them.

    `share_key` is the owner or project that their usage is charged to.
    """

    key: SchedulingKey
    share_key: str
    window: InMemoryReadyTasks
    pools: tuple[str, ...] = ()
    """The worker pools that may receive the tasks."""
    band: PriorityBand | None = None
    woken_from: PriorityBand | None = None
    """The band of blocked queues that this queue was in before it was woken.

    Unless this queue is blocked there again, the band's next queue is woken too.
    """
    skipped: list[TaskRow] = field(default_factory=list)
    """The tasks that the current dispatch pass has skipped in order to examine later ones."""
    placement_reason: WaitReason | None = None
    """Why a dispatch pass last found no worker for the first task. It applies while the queue is blocked for that."""
    eligible_fraction: float = 1.0
    """The fraction of the task queue's slots that can run these tasks."""
    max_concurrent_slots: float = math.inf
    """How many of those slots these tasks could fill at the same time."""


class _IndexedHeap(Generic[T]):
    """A priority queue whose items can be reprioritized or removed."""

    __slots__ = ("_heap", "_number", "entries")

    def __init__(self) -> None:
        self._heap: list[tuple[Any, int, T]] = []  # May also hold stale entries, which are removed lazily.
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
    """The ready queues with the same task queue, priority tier, class and worker pools, in scheduling order.

    `condition` is the condition on which all of them are blocked, or None if they are not blocked.
    """

    __slots__ = ("_keys", "_queues", "_share_clock", "condition")

    def __init__(self, share_clock: FairShareClock, condition: tuple[str, str] | None = None) -> None:
        self._share_clock = share_clock
        self.condition = condition
        self._queues: dict[str, _IndexedHeap[ReadyQueue]] = {}
        self._keys: _IndexedHeap[str] = _IndexedHeap()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def __iter__(self) -> Iterator[ReadyQueue]:
        return (ready_queue for heap in self._queues.values() for ready_queue in heap.entries)

    def put(self, ready_queue: ReadyQueue, sort_key: TaskSortKey) -> None:
        """Move a ready queue into this band, or update its position within the band."""
        if ready_queue.band is not None and ready_queue.band is not self:
            ready_queue.band.remove(ready_queue)
        if ready_queue.share_key not in self._queues:
            self._queues[ready_queue.share_key] = _IndexedHeap()
        self._queues[ready_queue.share_key].put(ready_queue, sort_key)
        ready_queue.band = self
        self.reposition(ready_queue.share_key)

    def remove(self, ready_queue: ReadyQueue) -> None:
        entries = self._queues[ready_queue.share_key].entries
        ready_queue.band = None
        del entries[ready_queue]
        if not entries:
            del self._queues[ready_queue.share_key], self._keys.entries[ready_queue.share_key]
        self.reposition(ready_queue.share_key)

    def reposition(self, key: str) -> None:
        """Re-sort the ready queues of an owner or a project.

        This must be called when its fair-share usage has decreased.
        """
        if key in self._queues:
            sort_key = self._queues[key].peek()[0]
            self._keys.put(key, (sort_key[0], self._share_clock.tags.get(key, 0.0), sort_key))

    def peek(self) -> tuple[QueueRank, ReadyQueue]:
        """Return the first ready queue and its rank. The band must not be empty."""
        while True:
            rank, _, key = self._keys.peek()
            if not key or rank[1] == self._share_clock.tags.get(key, 0.0):
                return rank, self._queues[key].peek()[2]
            self.reposition(key)
