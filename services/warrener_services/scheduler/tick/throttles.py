"""Enforces the `max_parallel` of runs and groups during one tick. A run's `RunThrottle` is kept between ticks."""

from __future__ import annotations

import math
from collections import defaultdict

from warrener.core.ids import RunId, get_creation_key
from warrener.db.base import Transaction
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow, is_active
from warrener.scheduling.run_throttle import RunThrottle
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.runs import TickRuns
from warrener_services.scheduler.tick.tasks import TickTasks


class TickThrottles:
    """Enforces `max_parallel` during a tick, by counting each run's active tasks and noting those that must wait."""

    def __init__(self, state: SchedulerState, tx: Transaction, runs: TickRuns, tasks: TickTasks) -> None:
        self._state, self._tx, self._runs, self._tasks = state, tx, runs, tasks
        self.freed_runs: set[RunId] = set()
        """The throttled runs whose number of active tasks has decreased."""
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
            if row is not None and "" in maximums:
                self._link_throttle(row, throttle)
        return throttle

    def get_capacity(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may become active under the `max_parallel` of its run and groups."""
        if not row.policy.groups:
            return math.inf
        return min(self.get(row.run).get_capacity(row.policy.groups), self.get_run_capacity(row.run))

    def get_run_capacity(self, run: RunId) -> float:
        """Return how many more tasks a run may start under its own `max_parallel` and that of its ancestor runs.

        If an ancestor is full, it records this run so that it can offer it the next free slot.
        """
        throttle = self.get(run)
        capacity = throttle.limits.get("", math.inf) - throttle.active[""]
        if throttle.parent is None:
            return capacity
        available = (throttle.active[""] == 0) + max(0, self.get_run_capacity(throttle.parent))
        if available < 1 <= capacity:
            self.get(throttle.parent).borrowers[run] = None
        return min(capacity, available)

    def add_active(self, row: TaskRow, throttle: RunThrottle, change: int) -> None:
        """Count a task that became active (1) or inactive (-1) in its run's throttle and in those of its ancestors."""
        throttle.add_active(row.policy.groups, change)
        if change < 0:
            self.freed_runs.add(row.run)
        self._update_outer_throttles(row.run, throttle)

    def update_limits(self, run: RunRow) -> None:
        """Apply a run's changed limits, and let it start more tasks if they now allow that."""
        throttle = self.get(run.id)
        throttle.limits, throttle.may_hold_tasks = run.group_limits, True
        self.freed_runs.add(run.id)

    def recount(self, run: RunId) -> None:
        """Count a run's active tasks again, because the counts may be too high."""
        self._state.runs.throttles.pop(run, None)
        self.get(run)
        self.freed_runs.add(run)

    def _update_outer_throttles(self, run: RunId, throttle: RunThrottle) -> None:
        while throttle.parent is not None:
            outer = self.get(throttle.parent)
            if outer.update_lent(run, throttle) < 0:
                self.freed_runs.add(throttle.parent)
            else:
                outer.borrowers[run] = None  # A map in the child run may have more items than it found slots for.
            run, throttle = throttle.parent, outer

    def _link_throttle(self, run: RunRow, throttle: RunThrottle) -> None:
        """Connect a run's new `max_parallel` counter to those of its parent run and child runs that share it."""
        parent = None if run.parent is None else self._runs.read_many({run.parent}).get(run.parent)
        if parent is not None and parent.finished_at is None and "" in parent.group_limits:
            throttle.parent = parent.id
        new = [entry.id for entry in self._runs.new.values() if entry.parent == run.id]
        stored = () if run.id in self._runs.new else self._tx.runs.list_active_children(run.id)
        for name, inner in sorted(
            self._runs.read_many({*stored, *new}).items(), key=lambda item: get_creation_key(item[0])
        ):
            if inner.finished_at is None and inner.group_limits:
                self.get(name).parent = run.id if "" in inner.group_limits else None
                throttle.update_lent(name, self.get(name))
                throttle.borrowers[name] = None
