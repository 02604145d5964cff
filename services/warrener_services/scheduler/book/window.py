"""The first ready tasks of a line, kept in memory; the others stay in the store.

Memory is bounded however many tasks are ready. Beyond `capacity` the window spills, and remembers the turn of its last
row. When it runs low, it is refilled from the store, in the same order.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter

from warrener.ids import TaskRef
from warrener.rules.ordering import Turn
from warrener.store.tasks import TaskRow

CAPACITY = 2_000


def turn_of(row: TaskRow) -> Turn:
    """Return the place of a ready row in the order."""
    assert row.ready_at is not None
    assert row.queued_at is not None
    return Turn(row.level, row.deadline_at, row.queued_at, row.minus_path_s, row.ready_at, row.run, row.n)


_Entry = tuple[Turn, int, TaskRow]


class Window:
    """Ready rows in their order."""

    def __init__(self, capacity: int = CAPACITY, *, spilled: bool = False) -> None:
        self.capacity = capacity
        self._heap: list[_Entry] = []  # also holds entries that were replaced or discarded, for a while
        self._rows: dict[TaskRef, _Entry] = {}
        self._numbers = itertools.count()  # two rows of one task, old and new, may have the same turn
        self._spilled = spilled  # the store may have more ready rows
        self._stale = False
        self.shards: set[int] | None = None if spilled else set()
        """The shards of all its rows, here or in the store; None if they are not known."""
        self._bound: Turn | None = None  # of the last row that was here at the spill

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[TaskRow]:
        """Go through the rows that are here, in no order."""
        return (entry[2] for entry in self._rows.values())

    def __contains__(self, ref: TaskRef) -> bool:
        return ref in self._rows

    @property
    def spent(self) -> bool:
        """Whether the line has no ready task, here or in the store."""
        return not self._rows and not self._spilled and not self._stale

    @property
    def is_short(self) -> bool:
        """Whether workers might soon want more ready tasks than there are."""
        return not self._spilled and len(self._rows) <= self.capacity // 2

    @property
    def low(self) -> bool:
        """Whether to read more rows from the store, or to read them anew."""
        return self._stale or (self._spilled and len(self._rows) <= self.capacity // 4)

    def overtaken(self) -> None:
        """Note that rows were lifted in the store, so the first ones must be read anew."""
        self._stale, self.shards = True, None

    def push(self, row: TaskRow) -> Sequence[TaskRow]:
        """Add a ready row, or move one to its new turn; return the rows that only the store keeps now."""
        entry = self._entry(row)
        if self.shards is not None:
            self.shards.add(row.shard)
        if self._spilled and self._bound is not None and entry[0] > self._bound:
            self._rows.pop(row.ref, None)
            return [row]
        self._add(entry)
        if len(self._rows) > 2 * self.capacity:
            return self._spill()
        if len(self._heap) > 4 * self.capacity:
            self._sweep()
        return []

    def refill(self, rows: Sequence[TaskRow], limit: int) -> Sequence[TaskRow]:
        """Take the first `limit` ready rows of the store; return the rows that only the store keeps now."""
        new = {row.ref for row in rows}
        gone = [row for ref, (_, _, row) in self._rows.items() if ref not in new]
        self._spilled, self._stale = len(rows) >= limit, False
        self._bound = turn_of(rows[-1]) if self._spilled else None
        self._rows = {row.ref: self._entry(row) for row in sorted(rows, key=attrgetter("ready_at"))}
        self._sweep()
        return gone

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
    def turn(self) -> Turn | None:
        """The turn of the first row; of a window that has run dry, the earliest that the store can have."""
        return self._bound if self.first is None else self._heap[0][0]

    def widen(self) -> None:
        """Keep more rows from now on: it ran dry while workers wanted more."""
        self.capacity = min(CAPACITY, 4 * self.capacity)

    def put_back(self, rows: Iterable[TaskRow]) -> None:
        """Return rows that were discarded for a moment, to look behind them."""
        for row in rows:
            self._add(self._entry(row))

    def discard(self, ref: TaskRef) -> None:
        self._rows.pop(ref, None)

    def _entry(self, row: TaskRow) -> _Entry:
        return turn_of(row), next(self._numbers), row

    def _add(self, entry: _Entry) -> None:
        self._rows[entry[2].ref] = entry
        heapq.heappush(self._heap, entry)

    def _sweep(self) -> None:
        """Drop outdated entries."""
        self._heap = list(self._rows.values())
        heapq.heapify(self._heap)

    def _spill(self) -> Sequence[TaskRow]:
        live = sorted(self._rows.values())
        kept, dropped = live[: self.capacity], live[self.capacity :]
        self._heap = kept
        self._rows = {entry[2].ref: entry for entry in kept}
        self._spilled = True
        self._bound = kept[-1][0]
        return [row for _, _, row in dropped]
