"""The order of ready tasks: pure rules.

Ready tasks of a lane are ordered by level, share, deadline, queue time, the longest expected path to the end of their
run (the upward rank of HEFT: Topcuoglu, Hariri and Wu, 2002), and age. The level is 9 − priority: 0 goes first.

The longest path shortens one run, so it must not decide between runs. It therefore only orders tasks that have the same
queue time, and `Arrivals` gives tasks the same queue time only if that lets none of them overtake an older task of
another run.

Ageing lifts a task by one level for every `STEP` that it has been ready, at most by `MAX_AGEING_LEVELS`: otherwise all tasks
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

AGEING_INTERVAL = timedelta(minutes=10)
"""The wait that lifts a task by one priority."""

NEVER = datetime(9999, 1, 1, tzinfo=UTC)
"""The deadline of a task without one: it sorts behind every other."""

ARRIVAL_WINDOW = timedelta(seconds=1)
"""Tasks of different runs that become ready within this time can count as equally old."""

MAX_AGEING_LEVELS = 2
DEFAULT_PRIORITY = 4
TOP_LEVEL = 0
BOTTOM_LEVEL = 9


class TaskSortKey(NamedTuple):
    """A task's place in the order; the smallest goes first. The same order as the index `tasks_ready`."""

    level: int
    deadline_at: datetime
    queued_at: datetime
    minus_path_s: float
    ready_at: datetime
    run: RunId
    n: int


@dataclass(slots=True)
class QueueTimeAssigner:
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

    def assign(self, run: RunId, now: datetime) -> datetime:
        """Record that a task of a run has become ready, and return its queue time."""
        if run != self._only_run:
            if self._queued_at <= now < self._open_until:
                self._only_run = None
            else:
                self._queued_at, self._open_until, self._only_run = now, now + ARRIVAL_WINDOW, run
        return self._queued_at

    def assign_lifo(self, now: datetime, max_pass: timedelta) -> datetime:
        """Return the queue time of a task whose class wants the newest run first. Such a group lasts `max_pass`."""
        self._only_run = None
        if not timedelta() <= now - self._lifo_queued_at < max_pass:
            self._lifo_queued_at = now
        return self._lifo_queued_at


def get_initial_level(priority: int) -> int:
    """Return the level of a task that has just become ready."""
    return BOTTOM_LEVEL - priority


def get_aged_level(priority: int, waited: timedelta) -> int:
    """Return the level after a wait."""
    return max(TOP_LEVEL, get_initial_level(priority) - min(MAX_AGEING_LEVELS, max(0, waited // AGEING_INTERVAL)))


@dataclass(frozen=True, slots=True)
class StarvationGuard:
    """The floor of a lane: of each period of starts, one goes to the lowest waiting priority, and one to another.

    The priorities between have that second start in turn. Starts count only while several priorities wait. The
    scheduler passes `Profile.tier` as the priority, which puts tasks with a deadline half a priority above the others.
    """

    starts: int = 0
    last_middle_priority: int = sys.maxsize
    """The priority between that had its turn last."""

    def get_owed_priority(self, waiting: Collection[int], leading: int, period: int) -> int | None:
        """Return the priority that the next start is owed to; None: it goes by the order, to `leading`."""
        position = (self.starts + 1) % period
        if position == 0:
            return min(waiting)
        if position != period // 2:
            return None
        others = sorted({*waiting} - {min(waiting), leading}, reverse=True)
        return next(
            (priority for priority in others if priority < self.last_middle_priority), others[0] if others else None
        )

    def record_start(self, owed: int | None, period: int) -> StarvationGuard:
        """Return the floor after a start; `owed`: the answer of `turn` for it."""
        return StarvationGuard(
            self.starts + 1, owed if owed is not None and (self.starts + 1) % period else self.last_middle_priority
        )


FAIR_SHARE_QUANTUM_S = 0.1
"""The slot-seconds of very short tasks that a key starts in one turn: rows of the same run are cheaper to write."""
DEFAULT_SHARE_KEY = "*"
"""Stands for every key without an entry of its own."""


def compute_decay(elapsed_s: float, half_life_s: float) -> float:
    """Return the part of a charge that is left after some time."""
    return math.pow(0.5, max(0.0, elapsed_s) / half_life_s)


def get_share_weight(key: str, weights: Mapping[str, float]) -> float:
    """Return the weight of a key; 1 unless it is given."""
    return weights.get(key) or weights.get(DEFAULT_SHARE_KEY, 1.0)


class Urgency(NamedTuple):
    """The three figures that order ready tasks. `path_s`: the expected seconds to the end of the work."""

    priority: int
    deadline_at: datetime
    path_s: float


def combine_urgencies(urgencies: Iterable[Urgency]) -> Urgency:
    """Return the highest priority, the earliest deadline and the longest path."""
    priorities, deadlines, paths_s = zip(*urgencies, strict=True)
    return Urgency(max(priorities), min(deadlines), max(paths_s))


def inherit_urgency(own: Urgency, inherited: Urgency) -> Urgency:
    """Return the urgency of a task with a loan: the path of the lender comes behind its own."""
    return combine_urgencies([own, inherited._replace(path_s=own.path_s + inherited.path_s)])
