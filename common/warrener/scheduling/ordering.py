"""The order in which ready tasks are dispatched.

The ready tasks of a task queue are sorted by level, fair-share tag, deadline, queue time, critical path and age. The
*level* is 9 − priority, so level 0 goes first.

**Critical path.** This is the longest expected path to the end of the task's run (the upward rank of HEFT: Topcuoglu,
Hariri and Wu, 2002). Favouring it shortens a single run, so it must not decide between runs. It therefore only orders
tasks with the same queue time. `QueueTimeAssigner` gives tasks the same queue time only if none of them can then
overtake an older task of another run. `item_pipelines.py` adjusts the paths of items, so that samples finish early.

**Starvation.** Ageing raises a task by one level for every `AGEING_INTERVAL` that it has been ready. It adds at most
`MAX_AGEING_LEVELS`, because all tasks of a long backlog would otherwise reach the top level. `StarvationGuard` ensures
that low priorities, and tasks without a deadline, still get some starts.

**Fair share.** Each task queue uses start-time fair queuing (Goyal, Vin and Cheng, 1996) over decaying slot-seconds. A
*share key* is an owner or a project, and its *tag* is its usage divided by its weight. Within a level, the lowest tag
goes first. A task is charged its expected slot-seconds when it starts, and the charge is corrected when it finishes. A
key that was idle restarts at the tag of the waiting keys, so it cannot save up credit.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from warrener.model.ids import RunId

AGEING_INTERVAL = timedelta(minutes=10)
"""The waiting time after which a task is raised by one priority level."""

NEVER = datetime(9999, 1, 1, tzinfo=UTC)
"""The deadline of a task that has none. It sorts after every real deadline."""

ARRIVAL_WINDOW = timedelta(seconds=1)
"""Tasks of different runs that become ready within this interval can get the same queue time."""

MAX_AGEING_LEVELS = 2
DEFAULT_PRIORITY = 4
TOP_LEVEL = 0
BOTTOM_LEVEL = 9


class TaskSortKey(NamedTuple):
    """The sort key of a ready task, where the smallest goes first. It matches the database index `tasks_ready`."""

    level: int
    deadline_at: datetime
    queued_at: datetime
    minus_path_s: float
    ready_at: datetime
    run_creation_key: str  # See `warrener.model.ids.get_creation_key`.
    n: int


class HeldSortKey(NamedTuple):
    """The order in which a run's `max_parallel` releases its tasks. It matches the database index `tasks_held`."""

    level: int
    deadline_at: datetime
    minus_path_s: float
    n: int


@dataclass(slots=True)
class QueueTimeAssigner:
    """Assigns queue times to the tasks that become ready in one task queue.

    Consecutive arrivals form a group, and all get the time of its first task. A group is open to all runs for
    `ARRIVAL_WINDOW`. After that, it stays open only while all of its tasks belong to one run. A run that has a task
    queue to itself is therefore ordered purely by critical path, and no task is overtaken by a task of another run that
    became ready more than `ARRIVAL_WINDOW` later.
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
                self._queued_at = now
                self._open_until = now + ARRIVAL_WINDOW
                self._only_run = run
        return self._queued_at

    def assign_lifo(self, now: datetime, starvation_timeout: timedelta) -> datetime:
        """Return the queue time for a task with last-in, first-out ordering.

        All such tasks that become ready within one `starvation_timeout` get the same time, so that the newest of them
        can go first, but none can overtake the tasks of an earlier period.
        """
        self._only_run = None
        if not timedelta() <= now - self._lifo_queued_at < starvation_timeout:
            self._lifo_queued_at = now
        return self._lifo_queued_at


def get_initial_level(priority: int) -> int:
    """Return the priority level (9 − priority, so that 0 goes first) of a task that has just become ready."""
    return BOTTOM_LEVEL - priority


def get_aged_level(priority: int, waited: timedelta) -> int:
    """Return the priority level (0 goes first) of a task that has been ready for `waited`. Waiting lowers it."""
    return max(TOP_LEVEL, get_initial_level(priority) - min(MAX_AGEING_LEVELS, max(0, waited // AGEING_INTERVAL)))


@dataclass(frozen=True, slots=True)
class StarvationGuard:
    """Keeps the low priorities in a task queue from starving, as set by the policy's `low_priority_share`.

    In every `period` starts, one goes to the lowest waiting priority, and another goes to the intermediate priorities
    in rotation. Starts are counted only while several priorities are waiting. The scheduler passes `SchedulingKey.tier`
    as the priority, which puts tasks with a deadline half a priority above the others.
    """

    starts: int = 0
    last_middle_priority: int = sys.maxsize
    """The intermediate priority that was served most recently."""

    def get_owed_priority(self, waiting: Collection[int], leading: int, period: int) -> int | None:
        """Return the lower priority that must get the next task start so that it does not starve.

        The result is None if the start goes to the first priority in line, `leading`, as usual.
        """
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
        """Return a copy of the guard with one more task start counted. `owed` is the result of `get_owed_priority`."""
        return StarvationGuard(
            self.starts + 1, owed if owed is not None and (self.starts + 1) % period else self.last_middle_priority
        )


FAIR_SHARE_QUANTUM_S = 0.1
"""How much expected work, in slot-seconds, one owner or project may start in a row before fair share moves on.

Starting several very short tasks together is cheaper, because rows of the same run are faster to write.
"""
DEFAULT_SHARE_KEY = "*"
"""The key of the fair-share weight that applies to every owner or project without a weight of its own."""


def compute_decay(elapsed_s: float, half_life_s: float) -> float:
    """Return the fraction of recorded fair-share usage that still counts after `elapsed_s` seconds."""
    return math.pow(0.5, max(0.0, elapsed_s) / half_life_s)


def get_share_weight(key: str, weights: Mapping[str, float]) -> float:
    """Return the fair-share weight of an owner or a project, which defaults to 1."""
    return weights.get(key) or weights.get(DEFAULT_SHARE_KEY, 1.0)
