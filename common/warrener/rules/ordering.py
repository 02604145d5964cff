"""The order of ready tasks: pure rules.

Ready tasks of a lane are ordered by level, then share, then deadline, then the longest expected path to the end of
their run (the upward rank of HEFT: Topcuoglu, Hariri and Wu, 2002), then age. The level is 9 − priority: 0 goes first.
Ageing lifts a task by one level for every `STEP` that it has been ready, at most by `MOST_LIFTS`: otherwise all tasks
of a long backlog would stand on the top level. The floor keeps the lower priorities from starving.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from warrener.ids import RunId

STEP = timedelta(minutes=10)
"""The wait that lifts a task by one priority."""

NEVER = datetime(9999, 1, 1, tzinfo=UTC)
"""The deadline of a task without one: it sorts behind every other."""

MOST_LIFTS = 2
DEFAULT_PRIORITY = 4
TOP = 0
BOTTOM = 9


class Turn(NamedTuple):
    """A task's place in the order; the smallest goes first. The same order as the index `tasks_ready`."""

    level: int
    deadline_at: datetime
    minus_path_s: float
    ready_at: datetime
    run: RunId
    n: int


def level_of(priority: int) -> int:
    """Return the level of a task that has just become ready."""
    return BOTTOM - priority


def aged_level(priority: int, waited: timedelta) -> int:
    """Return the level after a wait."""
    return max(TOP, level_of(priority) - min(MOST_LIFTS, max(0, waited // STEP)))


@dataclass(frozen=True, slots=True)
class Floor:
    """The floor of a lane: of each period of starts, one goes to the lowest waiting priority, and one to another.

    The priorities between have that second start in turn. Starts count only while several priorities wait.
    """

    starts: int = 0
    between: int = BOTTOM + 1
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
