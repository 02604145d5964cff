"""The order of ready tasks: pure rules.

Ready tasks of a lane are ordered by level, share, deadline, queue time, the longest expected path to the end of their
run (the upward rank of HEFT: Topcuoglu, Hariri and Wu, 2002), and age. The level is 9 − priority: 0 goes first.

The longest path shortens one run, so it must not decide between runs. It therefore only orders tasks that have the same
queue time, and `Arrivals` gives tasks the same queue time only if that lets none of them overtake an older task of
another run.

Ageing lifts a task by one level for every `STEP` that it has been ready, at most by `MOST_LIFTS`: otherwise all tasks
of a long backlog would stand on the top level. The floor keeps the lower priorities from starving, and also the tasks
without a deadline.

Fair shares of a lane: start-time fair queuing (Goyal, Vin and Cheng, 1996) over slot-seconds that decay.

A key is an owner or a project. Its tag is what it has used, divided by its weight; within a level the least tag goes
first. A start is charged its expected slot-seconds at once, and corrected at its end. A key that comes back from idle
begins at the tag of those that wait, so nobody saves up credit.

Urgency: work that others wait for is as urgent as the most urgent of them.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from warrener.core.ids import RunId

STEP = timedelta(minutes=10)
"""The wait that lifts a task by one priority."""

NEVER = datetime(9999, 1, 1, tzinfo=UTC)
"""The deadline of a task without one: it sorts behind every other."""

SIMULTANEOUS = timedelta(seconds=1)
"""Tasks of different runs that become ready within this time can count as equally old."""

MOST_LIFTS = 2
DEFAULT_PRIORITY = 4
TOP = 0
BOTTOM = 9


class Turn(NamedTuple):
    """A task's place in the order; the smallest goes first. The same order as the index `tasks_ready`."""

    level: int
    deadline_at: datetime
    queued_at: datetime
    minus_path_s: float
    ready_at: datetime
    run: RunId
    n: int


@dataclass(slots=True)
class Arrivals:
    """Assigns queue times to the tasks that become ready in one lane.

    Consecutive arrivals form a group, and have the time of its first one. A group is open to all runs for
    `SIMULTANEOUS`. After that it stays open only while all its tasks belong to one run. So a run that has a lane to
    itself is ordered by its longest paths alone, and no task is overtaken by a task of another run that became ready
    more than `SIMULTANEOUS` later.
    """

    _queued_at: datetime = NEVER
    _open_until: datetime = NEVER
    _only_run: RunId | None = None
    _lifo_queued_at: datetime = NEVER

    def queue_time(self, run: RunId, now: datetime) -> datetime:
        """Record that a task of a run has become ready, and return its queue time."""
        if run != self._only_run:
            if self._queued_at <= now < self._open_until:
                self._only_run = None
            else:
                self._queued_at, self._open_until, self._only_run = now, now + SIMULTANEOUS, run
        return self._queued_at

    def lifo_queue_time(self, now: datetime, max_pass: timedelta) -> datetime:
        """Return the queue time of a task whose class wants the newest run first. Such a group lasts `max_pass`."""
        self._only_run = None
        if not timedelta() <= now - self._lifo_queued_at < max_pass:
            self._lifo_queued_at = now
        return self._lifo_queued_at


def level_of(priority: int) -> int:
    """Return the level of a task that has just become ready."""
    return BOTTOM - priority


def aged_level(priority: int, waited: timedelta) -> int:
    """Return the level after a wait."""
    return max(TOP, level_of(priority) - min(MOST_LIFTS, max(0, waited // STEP)))


@dataclass(frozen=True, slots=True)
class Floor:
    """The floor of a lane: of each period of starts, one goes to the lowest waiting priority, and one to another.

    The priorities between have that second start in turn. Starts count only while several priorities wait. The
    scheduler passes `Profile.tier` as the priority, which puts tasks with a deadline half a priority above the others.
    """

    starts: int = 0
    between: int = sys.maxsize
    """The priority between that had its turn last."""

    def turn(self, waiting: Collection[int], leading: int, period: int) -> int | None:
        """Return the priority that the next start is owed to; None: it goes by the order, to `leading`."""
        place = (self.starts + 1) % period
        if place == 0:
            return min(waiting)
        if place != period // 2:
            return None
        others = sorted({*waiting} - {min(waiting), leading}, reverse=True)
        return next((one for one in others if one < self.between), others[0] if others else None)

    def after(self, owed: int | None, period: int) -> Floor:
        """Return the floor after a start; `owed`: the answer of `turn` for it."""
        return Floor(self.starts + 1, owed if owed is not None and (self.starts + 1) % period else self.between)


QUANTUM_S = 0.1
"""The slot-seconds of very short tasks that a key starts in one turn: rows of the same run are cheaper to write."""
OTHERS = "*"
"""Stands for every key without an entry of its own."""


def decay(elapsed_s: float, half_life_s: float) -> float:
    """Return the part of a charge that is left after some time."""
    return math.pow(0.5, max(0.0, elapsed_s) / half_life_s)


def weight_of(key: str, weights: Mapping[str, float]) -> float:
    """Return the weight of a key; 1 unless it is given."""
    return weights.get(key) or weights.get(OTHERS, 1.0)


class Urgency(NamedTuple):
    """The three figures that order ready tasks. `path_s`: the expected seconds to the end of the work."""

    priority: int
    deadline_at: datetime
    path_s: float


def greatest(some: Iterable[Urgency]) -> Urgency:
    """Return the highest priority, the earliest deadline and the longest path."""
    priorities, deadlines, paths_s = zip(*some, strict=True)
    return Urgency(max(priorities), min(deadlines), max(paths_s))


def with_loan(own: Urgency, loan: Urgency) -> Urgency:
    """Return the urgency of a task with a loan: the path of the lender comes behind its own."""
    return greatest([own, loan._replace(path_s=own.path_s + loan.path_s)])
