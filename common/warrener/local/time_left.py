"""Estimates when a run will end, from what its status shows anyway.

A map is expected to go on at the pace at which its items have ended so far. That pace includes the time for which they
have waited for slots and for earlier steps, so the run ends with its slowest map. Nothing is guessed about a task that
has not begun: the estimate names it as not counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from warrener.api.tasks import MapItemsView, TaskView
from warrener.formats.durations import format_duration
from warrener.model.task_states import FINAL_TASK_STATES, TaskState

_MIN_EXECUTED_ITEMS = 3
_EXECUTED_STATES = (TaskState.SUCCEEDED, TaskState.FAILED)
_BUSY_STATES = (TaskState.RUNNING, TaskState.QUEUED)
_ROUNDING_STEPS_S = (3_600, 600, 60, 10, 1)
_MIN_STEPS = 5
"""The time left is rounded to the largest step that it contains this often."""


class TimeLeft(NamedTuple):
    """When a run is expected to end, and the names of the unfinished tasks whose end is unknown."""

    ends_at: datetime
    uncounted: Sequence[str] = ()

    def format(self, now: datetime) -> str:
        """Return a text such as `about 12 min left, plus merge`, which is empty once the end is due."""
        left_s = (self.ends_at - now).total_seconds()
        if left_s < 1:
            return ""
        step_s = next((step_s for step_s in _ROUNDING_STEPS_S if left_s >= _MIN_STEPS * step_s), 1)
        duration = format_duration(round(left_s / step_s) * step_s).replace(".0 ", " ")
        text = f"about {duration} left"
        if len(self.uncounted) > 1:
            return f"{text}, plus {len(self.uncounted):,} tasks"
        return f"{text}, plus {self.uncounted[0]}" if self.uncounted else text


@dataclass
class _MapPace:
    """When a map's first item started, how many had been executed at the last look, and its expected end."""

    started_at: datetime
    executed: int = 0
    ends_at: datetime | None = None


class TimeLeftEstimator:
    """Follows the tasks of one run. Each update takes time linear in the number of tasks, whatever their items."""

    def __init__(self) -> None:
        self._paces: dict[str, _MapPace] = {}

    def update(self, tasks: Sequence[TaskView], now: datetime) -> TimeLeft | None:
        """Take note of the current state of a run's top-level tasks, and return an estimate if there is one."""
        ends: list[datetime] = []
        uncounted: list[str] = []
        for task in tasks:
            if task.state in FINAL_TASK_STATES:
                continue
            if task.items is not None:
                ends_at = self._estimate_map(task.name, task.items, now)
            else:
                ends_at = task.progress.ends_at if task.progress and task.state is TaskState.RUNNING else None
            if ends_at is None or ends_at < now:
                uncounted.append(task.name)
            else:
                ends.append(ends_at)
        return TimeLeft(max(ends), uncounted) if ends else None

    def _estimate_map(self, name: str, items: MapItemsView, now: datetime) -> datetime | None:
        executed = _count(items, _EXECUTED_STATES) - items.cached
        busy = _count(items, _BUSY_STATES)
        if not executed and not busy:
            return None
        pace = self._paces.setdefault(name, _MapPace(items.started_at or now))
        remaining = items.size - _count(items, [*FINAL_TASK_STATES])
        # Items that start together end together, so the pace shows only after a whole round, and before the last one.
        if executed > pace.executed and executed >= max(_MIN_EXECUTED_ITEMS, busy) and remaining > busy:
            pace.ends_at = now + (now - pace.started_at) * (remaining / executed)
        pace.executed = executed
        return pace.ends_at


def _count(items: MapItemsView, states: Sequence[TaskState]) -> int:
    return sum(items.counts.get(state, 0) for state in states)
