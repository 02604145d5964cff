"""Tracks historical task run times, and the expected end times of long in-flight tasks.

Run times are learned from reports and kept in memory. Changed values are saved periodically for the next scheduler.
They are only hints for ordering and batching tasks, so they may be outdated or lost. The scheduler uses `settled_s`,
which follows the moving average only after a significant change, so that noise neither reorders equal tasks nor causes
writes. The numbers of workflows and tasks in the history are bounded.

The expected end times determine how many long tasks may be dispatched before their slots are free.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import islice

from warrener.model.ids import TaskRef, qualify_workflow
from warrener.scheduling.critical_paths import compute_upward_ranks
from warrener.scheduling.placement.greedy_placement import DEFAULT_SPREAD, estimate_p95_duration_s
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.tasks import TaskDurationRow, TaskRow
from warrener_services.scheduler.state.dispatch_credit import FREE_SOON_WINDOW

MIN_RUN_TIME_S = 0.01
"""Shorter run times are rounded up to this value, because the difference does not matter for scheduling."""

DEFAULT_DURATION_S = 1.0
"""The expected run time of a task that has no history."""

_MAX_CACHED_PLANS = 256
_MAX_CACHED_TASKS = 2_000
MAX_WORKFLOWS = 20_000
MAX_TASKS_PER_WORKFLOW = 5_000
MAX_TASKS = 50_000

_SMOOTHING = 0.2
"""The weight of the latest run time in the moving average. The last ten run times make up about 90 % of it."""
_CHANGE_THRESHOLD = 0.1
"""The relative change in the moving average at which the run time used for scheduling (`settled_s`) is updated."""


@dataclass(slots=True)
class _RunTimeMean:
    moving_s: float
    settled_s: float
    spread: float = DEFAULT_SPREAD
    """The mean absolute deviation, as a fraction of the mean."""


@dataclass(slots=True)
class _WorkflowRunTimes:
    means: dict[str, _RunTimeMean] = field(default_factory=dict)
    version: int = 0
    """Incremented whenever an expected run time changes."""
    is_loaded: bool = False
    """Whether the stored run times have been loaded from the database."""


@dataclass(frozen=True, slots=True)
class _CriticalPaths:
    """The critical path of each task in a definition, in seconds.

    `version` is the version of the run time history that was used, or None if no history was needed.
    """

    version: int | None
    seconds: Sequence[float]


class RunTimeHistory:
    """The mean run time of each task, by task name and the workflow's name from `qualify_workflow`."""

    def __init__(self) -> None:
        self._workflows: dict[str, _WorkflowRunTimes] = {}  # Ordered from least to most recently used.
        self._tasks = 0
        self._paths: dict[tuple[str, str], _CriticalPaths] = {}  # By project and definition digest.
        self._unsaved: dict[tuple[str, str], None] = {}

    def __len__(self) -> int:
        return self._tasks

    def get_expected_s(self, workflow: str, task: str) -> float | None:
        """Return a task's expected run time, or None if it has no history."""
        known = self._workflows.get(workflow)
        mean = known.means.get(task) if known else None
        return None if mean is None else mean.settled_s

    def get_p95_s(self, workflow: str, task: str, expected_s: float) -> float:
        """Return the estimated 95th percentile of a task's run time."""
        known = self._workflows.get(workflow)
        mean = known.means.get(task) if known else None
        return estimate_p95_duration_s(expected_s, DEFAULT_SPREAD if mean is None else mean.spread)

    def get_version(self, workflow: str) -> int:
        """Return a number that changes whenever an expected run time in this workflow changes."""
        known = self._workflows.get(workflow)
        return known.version if known else -1

    def get_critical_paths(self, tx: Transaction, plan: RunPlan) -> Sequence[float]:
        """Return, for each task, the expected number of seconds from its start to the end of the run.

        All runs of a definition have the same dependencies, so the result is cached until an expected run time changes.
        """
        workflow = qualify_workflow(plan.run.project, plan.name)
        key = (plan.run.project, plan.digest)
        cached = self._paths.get(key)
        if cached is not None and cached.version in (None, self.get_version(workflow)):
            return cached.seconds
        # The calls of a workflow function are not in its plan.
        uses_history = any(
            task.policy.expected_duration_s is None or task.policy.is_workflow_function for task in plan.tasks
        )
        if uses_history and not self.is_loaded(workflow):
            self.load(workflow, tx.run_times.get_means(workflow, MAX_TASKS_PER_WORKFLOW))
        expected_s = [get_planned_duration_s(task, self.get_expected_s(workflow, task.name)) for task in plan.tasks]
        seconds = compute_upward_ranks([task.needs for task in plan.tasks], expected_s)
        self._paths.pop(key, None)
        if len(plan.tasks) <= _MAX_CACHED_TASKS:
            self._paths[key] = _CriticalPaths(self.get_version(workflow) if uses_history else None, seconds)
        if len(self._paths) > _MAX_CACHED_PLANS:
            del self._paths[next(iter(self._paths))]
        return seconds

    def record(self, workflow: str, task: str, seconds: float) -> None:
        """Add an observed run time to a task's moving average."""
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

    # ── Loading and saving ───────────────────────────────────────────────────────────────────────────────────

    def is_loaded(self, workflow: str) -> bool:
        """Return whether a workflow's stored run times are loaded, and mark the workflow as recently used."""
        known = self._workflows.pop(workflow, None)
        if known is None:
            return False
        self._workflows[workflow] = known
        return known.is_loaded

    def load(self, workflow: str, means_s: Mapping[str, float]) -> None:
        """Add a workflow's stored run times. Values that are already in memory are newer, and are kept."""
        known = self._workflows.get(workflow) or self._add_workflow(workflow)
        known.is_loaded = True
        known.version += 1
        for task, mean_s in islice(means_s.items(), MAX_TASKS_PER_WORKFLOW - len(known.means)):
            if task not in known.means:
                known.means[task] = _RunTimeMean(mean_s, mean_s)
                self._tasks += 1
        self._evict()

    def preload(self, tx: Transaction, workflows: Iterable[str]) -> None:
        """Load the run times of several workflows in one query, instead of one query per workflow later."""
        if unread := {name for name in workflows if not self.is_loaded(name)}:
            for name, means_s in sorted(tx.run_times.get_means_by_workflow(unread, MAX_TASKS_PER_WORKFLOW).items()):
                self.load(name, means_s)

    @property
    def has_unsaved(self) -> bool:
        """Whether any mean has changed since it was saved."""
        return bool(self._unsaved)

    def list_unsaved(self, limit: int, now: datetime) -> list[TaskDurationRow]:
        """Return up to `limit` means that have changed since they were saved."""
        batch = ((*key, self.get_expected_s(*key)) for key in islice(self._unsaved, limit))
        return [TaskDurationRow(workflow, task, mean_s, now) for workflow, task, mean_s in batch if mean_s is not None]

    def mark_saved(self, rows: list[TaskDurationRow]) -> None:
        """Record that these means were saved to the database."""
        for row in rows:
            self._unsaved.pop((row.workflow, row.task), None)

    def _add_workflow(self, workflow: str) -> _WorkflowRunTimes:
        known = self._workflows[workflow] = _WorkflowRunTimes()
        return known

    def _evict(self) -> None:
        """Evict the least recently used workflows until the history is within its size limits."""
        while len(self._workflows) > 1 and (len(self._workflows) > MAX_WORKFLOWS or self._tasks > MAX_TASKS):
            workflow, known = next(iter(self._workflows.items()))
            del self._workflows[workflow]
            self._tasks -= len(known.means)
            for task in known.means:
                self._unsaved.pop((workflow, task), None)


_HEAP_SLACK = 1_000


class TaskEndTimeTracker:
    """The expected end times of in-flight tasks. Tasks that finished early or are well overdue are ignored."""

    def __init__(self) -> None:
        self._later: list[tuple[datetime, TaskRef]] = []  # A heap. Finished tasks are removed lazily.
        self._soon: dict[TaskRef, datetime] = {}

    def __len__(self) -> int:
        return len(self._later) + len(self._soon)

    def add(self, task: TaskRef, at: datetime, in_flight: Container[TaskRef], open_tasks: int) -> None:
        """Record when a newly dispatched task is expected to finish."""
        heapq.heappush(self._later, (at, task))
        if len(self._later) > 2 * open_tasks + _HEAP_SLACK:
            self._later = [entry for entry in self._later if entry[1] in in_flight]
            heapq.heapify(self._later)

    def count_ending_soon(self, now: datetime, in_flight: Container[TaskRef]) -> int:
        """Return how many in-flight tasks are expected to finish within `FREE_SOON_WINDOW` before or after now."""
        while self._later and self._later[0][0] <= now + FREE_SOON_WINDOW:
            at, task = heapq.heappop(self._later)
            self._soon[task] = at
        self._soon = {task: at for task, at in self._soon.items() if at >= now - FREE_SOON_WINDOW and task in in_flight}
        return len(self._soon)


def compute_expected_end(now: datetime, seconds: float) -> datetime:
    """Return the expected end time of a task, capped so that a huge run time cannot overflow `datetime`."""
    return now + timedelta(seconds=min(seconds, 1e8))


def get_expected_s(history: RunTimeHistory, row: TaskRow) -> float | None:
    """Return a task's expected run time: the declared value if there is one, otherwise the historical mean."""
    declared_s = row.policy.expected_duration_s
    return (
        history.get_expected_s(qualify_workflow(row.project, row.workflow), row.history_name)
        if declared_s is None
        else declared_s
    )


def get_max_duration_s(history: RunTimeHistory, row: TaskRow) -> float:
    """Return an upper bound for an attempt's run time: its timeout, else its 95th percentile, else infinity."""
    policy = row.policy
    if policy.timeout_s is not None:
        return math.inf if row.tries and policy.retries.grow and policy.retries.grow.timeout else policy.timeout_s
    seconds = get_expected_s(history, row)
    return (
        math.inf
        if seconds is None
        else history.get_p95_s(qualify_workflow(row.project, row.workflow), row.history_name, seconds)
    )


def get_duration_in_gap_s(history: RunTimeHistory, row: TaskRow) -> float:
    """Return the run time that decides whether a task fits into the gap before a reservation.

    A declared `expected_duration` without a timeout counts as infinite, because nothing enforces it.
    """
    policy = row.policy
    return (
        math.inf
        if policy.timeout_s is None and policy.expected_duration_s is not None
        else get_max_duration_s(history, row)
    )


def get_planned_duration_s(task: TaskPlan, mean_s: float | None) -> float:
    """Return a planned task's expected run time: the declared value, else its historical mean, else the default."""
    if task.policy.expected_duration_s is not None:
        return task.policy.expected_duration_s
    return DEFAULT_DURATION_S if mean_s is None else mean_s
