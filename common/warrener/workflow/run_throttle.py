"""Throttles: how many tasks of a run may go on at once, in all and by group.

An inner run shares the `max_parallel` of its parent run. The task that started it holds one slot there, and the inner
run uses that slot for its first task, so it can always make progress. Each further task borrows a free slot.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from warrener.core.ids import RunId
from warrener.core.kinds import TaskKind
from warrener.core.task_states import IN_FLIGHT_STATES, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import has_flag, parse_policy

_ACTIVE_STATES = IN_FLIGHT_STATES | {TaskState.READY}


def has_active_child_run(row: TaskRow) -> bool:
    """Tell whether an inner run works for a task."""
    return row.state is TaskState.DEFERRED and row.kind == TaskKind.WORKFLOW and row.ordered_at is not None


def is_active(row: TaskRow) -> bool:
    """Tell whether a task counts against a throttle. One with a run of its own does while that works.

    Of a map, the items count.
    """
    return row.state in _ACTIVE_STATES or has_active_child_run(row)


@dataclass(slots=True)
class RunThrottle:
    """The bounds of one run by group, and how many tasks go on. The group "" has every task of the run."""

    limits: Mapping[str, int]
    active: Counter[str] = field(default_factory=Counter)
    """How many slots of each group are in use, including those that inner runs have borrowed."""
    parent: RunId | None = None
    """The run whose `max_parallel` this run shares."""
    lent: dict[RunId, int] = field(default_factory=dict)
    """How many slots each inner run has borrowed."""
    borrowers: dict[RunId, None] = field(default_factory=dict)
    """The inner runs that may be waiting for a slot, in the order in which they asked."""

    @classmethod
    def from_rows(cls, limits: Mapping[str, int], rows: Iterable[TaskRow]) -> RunThrottle:
        """Count the tasks of a run that go on."""
        throttle = cls(limits)
        for row in rows:
            if is_active(row):
                throttle.add_active(row, 1)
        return throttle

    def add_active(self, row: TaskRow, delta: int) -> None:
        for group in _get_groups(row):
            self.active[group] += delta

    def update_lent(self, run: RunId, child: RunThrottle) -> int:
        """Record how many slots an inner run has borrowed by now; return the change."""
        borrowed = max(0, child.active[""] - 1)
        change = borrowed - self.lent.pop(run, 0)
        if borrowed:
            self.lent[run] = borrowed
        self.active[""] += change
        return change

    def get_capacity(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may go on."""
        bounded = (self.limits[group] - self.active[group] for group in _get_groups(row) if group in self.limits)
        return min(bounded, default=math.inf)

    @property
    def full_groups(self) -> list[str]:
        """The groups of which no further task may go on."""
        return [group for group, limit in self.limits.items() if self.active[group] >= limit]


def _get_groups(row: TaskRow) -> Sequence[str]:
    return parse_policy(row.policy).groups if has_flag(row.policy, "groups") else ()  # a damaged one has none
