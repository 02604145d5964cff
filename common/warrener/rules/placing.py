"""Placement: which ready tasks of a lane are ordered now, and from which workers. A pure rule.

`place` takes the tasks one by one, in their turn. Another strategy, such as a min-cost flow over many tasks at a time,
can stand in its place: it gets the same, and returns the same.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from warrener.ids import TaskRef, WorkerName

from .credit import Credit

MAX_PASSED_OVER = 1_000
"""How many tasks that no worker has room for are passed over for others behind them, in all lines together."""

SUSPECT = 2
"""How many deaths make a task a suspect: no host gets two of these at a time."""


class Candidate(NamedTuple):
    """A ready task as placement sees it."""

    task: TaskRef
    weight: int = 1
    long_s: float | None = None
    """How long it will probably run, if that is long."""
    site: str | None = None
    """Where it must be done, if not all workers of the lane are there."""
    has_grace: bool = False
    """Whether it expires unless it starts soon. It can expire in the line, but not once a worker has its order."""
    deaths: int = 0
    """How many lives of workers ended while they did it."""
    is_known: bool = False
    """Whether its run time is expected from its history, or from its workflow."""

    @property
    def is_for_anybody(self) -> bool:
        """Whether it may lie in the lane that all workers share."""
        return self.weight == 1 and self.site is None and not self.deaths


@dataclass(frozen=True, slots=True)
class Place:
    """A worker as a place for tasks: its capacity and its used slots."""

    worker: WorkerName
    site: str
    slots: int
    used: int
    doubted: bool = False
    """Whether it gets orders last, because it did not take the last order that was for it alone."""
    host: str = ""
    has_suspect: bool = False
    """Whether its host has a suspect."""

    @property
    def free(self) -> int:
        return self.slots - self.used


Placement = tuple[Candidate, WorkerName | None]
"""A task, and the worker to order it from; None: the order is for whoever takes it first."""


def place(
    candidates: Iterator[Candidate],
    places: Iterable[Place],
    credit: Credit,
    passed: Callable[[Candidate], None] = lambda _: None,
) -> tuple[list[Placement], list[Candidate]]:
    """Return the tasks to order now, in this order, and those that no worker has room for.

    The latter let others pass. A task that has to wait for a free slot does not: nothing is ordered after it.
    No more candidates are taken than there is credit for, and the places are looked at only if a task needs one.
    `passed` hears of each task without room before the next one is taken.
    """
    placements: list[Placement] = []
    unplaced: list[Candidate] = []
    room: _Room | None = None
    ordered = 0
    while ordered < credit.whole and len(unplaced) < MAX_PASSED_OVER and (one := next(candidates, None)) is not None:
        if ordered >= (credit.free if one.has_grace else credit.whole if one.long_s is None else credit.long):
            break
        worker = None
        if not one.is_for_anybody:
            room = room or _Room(places)
            worker = room.take(one)
            if worker is None:
                unplaced.append(one)
                passed(one)
                continue
        placements.append((one, worker))
        ordered += one.weight
    return placements, unplaced


class _Room:
    """The free slots of the workers, which get fewer with every task."""

    def __init__(self, places: Iterable[Place]) -> None:
        self._places = list(places)
        self._free = {place.worker: place.free for place in self._places}
        self._suspected = {place.host for place in self._places if place.has_suspect}

    def take(self, one: Candidate) -> WorkerName | None:
        """Give a task to the worker with the most free slots that may do it, one in doubt last; or to nobody."""
        free, is_suspect = self._free, one.deaths >= SUSPECT
        able = [
            place
            for place in self._places
            if free[place.worker] >= one.weight
            and one.site in (None, place.site)
            and not (is_suspect and place.host in self._suspected)
        ]
        chosen = max(able, key=lambda place: (not place.doubted, free[place.worker], place.worker), default=None)
        if chosen is None:
            return None
        free[chosen.worker] -= one.weight
        if is_suspect:
            self._suspected.add(chosen.host)
        return chosen.worker


def soonest(places: Sequence[Place], *, weight: int, ends: Mapping[str, Iterable[tuple[float, int]]]) -> Place:
    """Return the worker that will have room for a task first, if it gets no other task; doubtful workers come last.

    All of them have enough slots in all. `ends`: in how many seconds what each worker holds should end, with the slots
    of each.
    """
    return min(
        places,
        key=lambda place: (place.doubted, _room_in_s(place.free, weight, ends.get(place.worker, ())), place.worker),
    )


def _room_in_s(free: int, weight: int, ends: Iterable[tuple[float, int]]) -> float:
    """Return in how many seconds this many slots are free; infinity if that is unknown."""
    if free >= weight:
        return 0.0
    for seconds, slots in sorted(ends):
        free += slots
        if free >= weight:
            return max(0.0, seconds)
    return math.inf
