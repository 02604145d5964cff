"""Lines in their order: by level, then by the tag of their share, then by the turn of their first task.

Each step costs the logarithm of the number of lines, however they are divided among owners.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from warrener.lanes import Lane
from warrener.rules.ordering import Turn
from warrener.rules.profiles import Profile
from warrener.rules.shares import weight_of
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.book.window import Window

T = TypeVar("T")
Rank = tuple[int, float, Turn]
_NOTHING = 1e-3


@dataclass(slots=True)
class Ledger:
    """The tags of a lane's keys. `ahead`: the slot-seconds in them that are only expected.

    `now` is the virtual time: the highest tag that has had a start, without what was only expected.
    """

    tags: dict[str, float] = field(default_factory=dict)
    ahead: dict[str, float] = field(default_factory=dict)
    now: float = 0.0

    def start(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Charge a key for what it is expected to use."""
        ahead = self.ahead.get(key, 0.0)
        self.now = max(self.now, self.tags.get(key, 0.0) - ahead / weight_of(key, weights))
        self.ahead[key] = ahead + slot_s
        self.charge(key, slot_s, weights)

    def end(self, key: str, slot_s: float) -> None:
        """Note that a start with this charge has ended."""
        if (left := self.ahead.pop(key, 0.0) - slot_s) > _NOTHING:
            self.ahead[key] = left

    def charge(self, key: str, slot_s: float, weights: Mapping[str, float]) -> None:
        """Charge a key; a negative amount corrects an earlier charge."""
        self.tags[key] = max(0.0, self.tags.get(key, 0.0) + slot_s / weight_of(key, weights))

    def come_back(self, key: str, least: float | None) -> None:
        """Let a key begin anew that was idle; `least`: the least tag of those that wait."""
        self.tags[key] = max(self.tags.get(key, 0.0), self.now if least is None else min(least, self.now))

    def fade(self, part: float, waiting: Container[str]) -> None:
        """Let all charges decay to a part, and forget idle keys that would begin anew anyway."""
        least = max(self.now, _NOTHING)
        self.tags = {key: tag * part for key, tag in self.tags.items() if tag > least or key in waiting}
        self.now *= part


@dataclass(slots=True, eq=False)
class ReadyLine:
    """Ready tasks that are alike in all that could block them. `key`: the owner or project of their share."""

    name: Lane
    lane: Lane
    profile: Profile
    key: str
    window: Window
    band: Band | None = None
    woken_from: Band | None = None
    """The band of blocked lines whose first it was; unless it is blocked there again, the next one wakes."""
    passed: list[TaskRow] = field(default_factory=list)
    """Its first tasks, while a release looks behind them."""
    reach: float = 1.0
    """The part of its lane's slots that could do its tasks."""
    at_once: float = math.inf
    """How many of these its tasks could fill at a time."""


class _Heap(Generic[T]):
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

    def first(self) -> tuple[Any, int, T]:
        heap = self._heap
        while self.entries.get(heap[0][2]) is not heap[0]:
            heapq.heappop(heap)
        return heap[0]


class Band:
    """Lines of one lane, tier and class. `condition`: what all of them are blocked on, if anything."""

    __slots__ = ("_keys", "_ledger", "_lines", "condition")

    def __init__(self, ledger: Ledger, condition: tuple[str, str] | None = None) -> None:
        self._ledger, self.condition = ledger, condition
        self._lines: dict[str, _Heap[ReadyLine]] = {}
        self._keys: _Heap[str] = _Heap()

    def __bool__(self) -> bool:
        return bool(self._lines)

    def __iter__(self) -> Iterator[ReadyLine]:
        return (line for heap in self._lines.values() for line in heap.entries)

    def put(self, line: ReadyLine, turn: Turn) -> None:
        """Take a line from the band that it was in, or move it to its new turn."""
        if line.band is not None and line.band is not self:
            line.band.drop(line)
        if line.key not in self._lines:
            self._lines[line.key] = _Heap()
        self._lines[line.key].put(line, turn)
        line.band = self
        self.retag(line.key)

    def drop(self, line: ReadyLine) -> None:
        entries, line.band = self._lines[line.key].entries, None
        del entries[line]
        if not entries:
            del self._lines[line.key], self._keys.entries[line.key]
        self.retag(line.key)

    def retag(self, key: str) -> None:
        """Move the lines of a key to their place. That is needed when its tag has fallen."""
        if key in self._lines:
            turn = self._lines[key].first()[0]
            self._keys.put(key, (turn[0], self._ledger.tags.get(key, 0.0), turn))

    def first(self) -> tuple[Rank, ReadyLine]:
        """Return the first line of a band that has any."""
        while True:
            rank, _, key = self._keys.first()
            if not key or rank[1] == self._ledger.tags.get(key, 0.0):
                return rank, self._lines[key].first()[2]
            self.retag(key)
