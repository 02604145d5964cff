"""Limits how many tasks of one run may be active at the same time, in total and per group.

A child run shares the `max_parallel` limit of its parent run. The task that started the child run holds one slot in the
parent. The child run uses that slot for its first task, so it can always make progress. Each additional task borrows a
free slot from the parent.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from warrener.core.ids import RunId
from warrener.core.kinds import TaskKind
from warrener.core.task_states import IN_FLIGHT_STATES, TaskState
from warrener.db.rows.tasks import TaskRow

_ACTIVE_STATES = IN_FLIGHT_STATES | {TaskState.READY}


def has_active_child_run(row: TaskRow) -> bool:
    """Return whether a task has a child run in progress."""
    return row.state is TaskState.DEFERRED and row.kind == TaskKind.WORKFLOW and row.dispatched_at is not None


def is_active(row: TaskRow) -> bool:
    """Return whether a task counts against its run's limits.

    A sub-workflow task counts while its child run is in progress. For a map, the individual items count.
    """
    return row.state in _ACTIVE_STATES or has_active_child_run(row)


@dataclass(slots=True)
class RunThrottle:
    """The limits of one run and the number of active tasks, by group. The group "" contains every task of the run."""

    limits: Mapping[str, int]
    active: Counter[str] = field(default_factory=Counter)
    """The number of slots in use in each group, including the slots that child runs have borrowed."""
    parent: RunId | None = None
    """The run whose `max_parallel` limit this run shares."""
    lent: dict[RunId, int] = field(default_factory=dict)
    """The number of slots that each child run has borrowed."""
    borrowers: dict[RunId, None] = field(default_factory=dict)
    """The child runs that may be waiting for a slot, in the order of their requests."""

    @classmethod
    def from_rows(cls, limits: Mapping[str, int], rows: Iterable[TaskRow]) -> RunThrottle:
        """Create a throttle, and count the run's active tasks."""
        throttle = cls(limits)
        for row in rows:
            if is_active(row):
                throttle.add_active(row, 1)
        return throttle

    def add_active(self, row: TaskRow, delta: int) -> None:
        for group in row.policy.groups:
            self.active[group] += delta

    def update_lent(self, run: RunId, child: RunThrottle) -> int:
        """Update the number of slots that a child run has borrowed, and return the change."""
        borrowed = max(0, child.active[""] - 1)
        change = borrowed - self.lent.pop(run, 0)
        if borrowed:
            self.lent[run] = borrowed
        self.active[""] += change
        return change

    def get_capacity(self, row: TaskRow) -> float:
        """Return how many more tasks in the same groups as this task may become active."""
        bounded = (self.limits[group] - self.active[group] for group in row.policy.groups if group in self.limits)
        return min(bounded, default=math.inf)

    @property
    def full_groups(self) -> list[str]:
        """The groups that have reached their limit."""
        return [group for group, limit in self.limits.items() if self.active[group] >= limit]
