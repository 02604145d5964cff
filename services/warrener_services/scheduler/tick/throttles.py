"""Enforces the `max_parallel` of runs and maps during one tick. A run's `RunThrottle` is kept between ticks.

A ready task counts against these limits, so the order of the ready queues cannot decide who gets a run's free slots.
Tasks that compete for them are therefore *held*. When a tick has applied all results, it releases the most urgent ones.
"""

from __future__ import annotations

import math
from collections import defaultdict

from warrener.model.ids import RunId
from warrener.scheduling.maps import MIN_ACTIVE_ITEMS
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow, is_active
from warrener_services.control_plane.rules.run_throttle import RunThrottle
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.runs import TickRuns
from warrener_services.scheduler.tick.tasks import TickTasks


class TickThrottles:
    """Enforces `max_parallel` during a tick, by counting each run's active tasks and noting those that must wait."""

    def __init__(self, state: SchedulerState, tx: Transaction, runs: TickRuns, tasks: TickTasks) -> None:
        self._state = state
        self._tx = tx
        self._runs = runs
        self._tasks = tasks
        self.freed_runs: set[RunId] = set()
        """The throttled runs that may have both a free slot and a held task."""
        self.held: dict[RunId, list[TaskRow]] = defaultdict(list)
        """The tasks that this tick has held back, which the database does not show as held yet."""

    def get(self, run: RunId) -> RunThrottle:
        """Return the `max_parallel` limits and active task counts of a run. The tasks are counted on first use."""
        throttle = self._state.runs.throttles.get(run)
        if throttle is None:
            row = self._runs.get_for_update(run)
            maximums = {} if row is None else row.group_limits
            active = (task.policy.groups for task in self._tasks.list_by_run(run) if is_active(task))
            throttle = self._state.runs.throttles[run] = RunThrottle.from_active(maximums, active)
        return throttle

    def get_capacity(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may become active under the `max_parallel` of its run and map."""
        if not row.policy.groups:
            return math.inf
        return self.get(row.run).get_capacity(row.policy.groups)

    def get_item_capacity(self, map_task: TaskRow, unfinished_items: int) -> float:
        """Return how many items a map may add. If enough of them are waiting, it gets only what a release leaves."""
        if map_task.run in self.freed_runs and unfinished_items > self.get(map_task.run).active[""] + MIN_ACTIVE_ITEMS:
            return 0
        return self.get_capacity(map_task)

    def must_hold(self, row: TaskRow) -> bool:
        """Return whether a task has no free slot, or may have to leave its run's free slots to more urgent tasks."""
        if not row.policy.groups:
            return False
        throttle = self.get(row.run)
        if throttle.get_capacity(row.policy.groups) < 1:
            return True
        return throttle.limits.get("", math.inf) < self._runs.read(row.run).unfinished

    def hold(self, row: TaskRow) -> None:
        """Make a waiting task a candidate for this tick's release, and for later ones."""
        self.get(row.run).may_hold_tasks = True
        self.held[row.run].append(row)
        self.freed_runs.add(row.run)

    def add_active(self, row: TaskRow, throttle: RunThrottle, change: int) -> None:
        """Count a task that became active (1) or inactive (-1) in its run's throttle."""
        throttle.add_active(row.policy.groups, change)
        if change < 0:
            self.freed_runs.add(row.run)

    def review(self, row: TaskRow) -> None:
        """Let a task's run start the tasks that it has room for, because an earlier tick may have freed a slot."""
        if row.policy.groups:
            self.get(row.run)
            self.freed_runs.add(row.run)

    def update_limits(self, run: RunRow) -> None:
        """Apply a run's changed limits, and let it start more tasks if they now allow that."""
        throttle = self.get(run.id)
        throttle.limits = run.group_limits
        throttle.may_hold_tasks = True
        self.freed_runs.add(run.id)
