"""Earlier run times of tasks, as a hint for later ones: they decide the order of ready tasks, and the bundles.

Run times are learned from reports, in memory. Now and then the changed ones go to the store, for the next scheduler.
Only the order depends on them, so they may be old, or lost. The order goes by `settled_s`, which follows the moving
mean only after a clear change. So noise neither reorders equal tasks nor causes writes. Bounded in every direction.

The expected ends of long tasks in flight: as many tasks may be ordered ahead of free slots.
"""

from __future__ import annotations

import heapq
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import islice

from warrener.core.ids import TaskRef
from warrener.db.rows.tasks import RunTimeRow
from warrener.scheduling.credit import FREE_SOON_WINDOW
from warrener.scheduling.placement.capacity import DEFAULT_SPREAD, estimate_p95_duration_s

MIN_RUN_TIME_S = 0.01
"""Shorter run times count as this: a queue could not tell the difference."""

MAX_WORKFLOWS = 20_000
MAX_TASKS_PER_WORKFLOW = 5_000
MAX_TASKS = 50_000

_SMOOTHING = 0.2
"""The weight of the latest run time in the mean: the last ten make nine tenths of it."""
_CHANGE_THRESHOLD = 0.1
"""The part of itself by which the mean must move to count as changed."""


@dataclass(slots=True)
class _RunTimeMean:
    moving_s: float
    settled_s: float
    spread: float = DEFAULT_SPREAD
    """The mean deviation, as a part of the mean."""


@dataclass(slots=True)
class _WorkflowMeans:
    means: dict[str, _RunTimeMean] = field(default_factory=dict)
    version: int = 0
    """Grows with each changed mean. While it stays, so do the expectations."""
    is_loaded: bool = False
    """Whether the store was asked."""


class RunTimeHistory:
    """The mean run times of tasks, by the names of workflow and task."""

    def __init__(self) -> None:
        self._workflows: dict[str, _WorkflowMeans] = {}  # the workflow used last stands last
        self._tasks = 0
        self._unsaved: dict[tuple[str, str], None] = {}

    def __len__(self) -> int:
        return self._tasks

    def get_expected_s(self, workflow: str, task: str) -> float | None:
        """Return the expected run time of a task; None without a history."""
        known = self._workflows.get(workflow)
        mean = known.means.get(task) if known else None
        return None if mean is None else mean.settled_s

    def get_p95_s(self, workflow: str, task: str, expected_s: float) -> float:
        """Return the run time that about 95 % of a task's attempts stay below."""
        known = self._workflows.get(workflow)
        mean = known.means.get(task) if known else None
        return estimate_p95_duration_s(expected_s, DEFAULT_SPREAD if mean is None else mean.spread)

    def get_version(self, workflow: str) -> int:
        """Return a number that stays while no expectation of a workflow changes."""
        known = self._workflows.get(workflow)
        return known.version if known else -1

    def record(self, workflow: str, task: str, seconds: float) -> None:
        """Learn from the run time of a task."""
        seconds = max(seconds, MIN_RUN_TIME_S)
        known = self._workflows.get(workflow) or self._add_workflow(workflow)
        mean = known.means.get(task)
        if mean is None:
            if len(known.means) >= MAX_TASKS_PER_WORKFLOW:
                return
            known.means[task] = _RunTimeMean(seconds, seconds)
            self._tasks += 1
        else:
            mean.spread += (abs(seconds / max(mean.moving_s, MIN_RUN_TIME_S) - 1) - mean.spread) * _SMOOTHING
            mean.moving_s += (seconds - mean.moving_s) * _SMOOTHING
            if abs(mean.moving_s - mean.settled_s) <= _CHANGE_THRESHOLD * mean.settled_s:
                return
            mean.settled_s = mean.moving_s
        known.version += 1
        self._unsaved[workflow, task] = None
        self._evict()

    # ── with the store ───────────────────────────────────────────────────────────────────────────────────────

    def is_loaded(self, workflow: str) -> bool:
        """Tell whether the store's run times of a workflow were taken in; asking counts as a use of them."""
        known = self._workflows.pop(workflow, None)
        if known is None:
            return False
        self._workflows[workflow] = known
        return known.is_loaded

    def load(self, workflow: str, means_s: Mapping[str, float]) -> None:
        """Take in the store's run times of a workflow. Means that were learned here since are newer, and stay."""
        known = self._workflows.get(workflow) or self._add_workflow(workflow)
        known.is_loaded = True
        known.version += 1
        for task, mean_s in islice(means_s.items(), MAX_TASKS_PER_WORKFLOW - len(known.means)):
            if task not in known.means:
                known.means[task] = _RunTimeMean(mean_s, mean_s)
                self._tasks += 1
        self._evict()

    @property
    def has_unsaved(self) -> bool:
        """Whether any mean is to be saved."""
        return bool(self._unsaved)

    def list_unsaved(self, limit: int, now: datetime) -> list[RunTimeRow]:
        """Return some of the means that have changed since they were saved."""
        batch = ((*key, self.get_expected_s(*key)) for key in islice(self._unsaved, limit))
        return [RunTimeRow(workflow, task, mean_s, now) for workflow, task, mean_s in batch if mean_s is not None]

    def mark_saved(self, rows: list[RunTimeRow]) -> None:
        """Note that the store has these means."""
        for row in rows:
            self._unsaved.pop((row.workflow, row.task), None)

    def _add_workflow(self, workflow: str) -> _WorkflowMeans:
        known = self._workflows[workflow] = _WorkflowMeans()
        return known

    def _evict(self) -> None:
        """Forget the workflows that were unused for the longest time."""
        while len(self._workflows) > 1 and (len(self._workflows) > MAX_WORKFLOWS or self._tasks > MAX_TASKS):
            workflow, known = next(iter(self._workflows.items()))
            del self._workflows[workflow]
            self._tasks -= len(known.means)
            for task in known.means:
                self._unsaved.pop((workflow, task), None)


_HEAP_SLACK = 1_000


class ExpectedEndTracker:
    """The expected ends of tasks in flight. A task that ended earlier, or is long overdue, does not count."""

    def __init__(self) -> None:
        self._later: list[tuple[datetime, TaskRef]] = []  # a heap; also holds tasks that have ended, for a while
        self._soon: dict[TaskRef, datetime] = {}

    def __len__(self) -> int:
        return len(self._later) + len(self._soon)

    def add(self, task: TaskRef, at: datetime, in_flight: Container[TaskRef], open_tasks: int) -> None:
        """Note when a newly ordered task will probably end."""
        heapq.heappush(self._later, (at, task))
        if len(self._later) > 2 * open_tasks + _HEAP_SLACK:
            self._later = [entry for entry in self._later if entry[1] in in_flight]
            heapq.heapify(self._later)

    def count_ending_soon(self, now: datetime, in_flight: Container[TaskRef]) -> int:
        """Return how many tasks should end within `SOON`, or should just have ended."""
        while self._later and self._later[0][0] <= now + FREE_SOON_WINDOW:
            at, task = heapq.heappop(self._later)
            self._soon[task] = at
        self._soon = {task: at for task, at in self._soon.items() if at >= now - FREE_SOON_WINDOW and task in in_flight}
        return len(self._soon)


def compute_expected_end(now: datetime, seconds: float) -> datetime:
    """Return when a task of this length will end; a far future stays within the calendar."""
    return now + timedelta(seconds=min(seconds, 1e8))
