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
from warrener.core.kinds import Kind
from warrener.core.task_states import IN_FLIGHT, State
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import is_said, policy_of

_GOING = IN_FLIGHT | {State.READY}


def works_within(row: TaskRow) -> bool:
    """Tell whether an inner run works for a task."""
    return row.state is State.DEFERRED and row.kind == Kind.WORKFLOW and row.ordered_at is not None


def is_going(row: TaskRow) -> bool:
    """Tell whether a task counts against a throttle. One with a run of its own does while that works.

    Of a map, the items count.
    """
    return row.state in _GOING or works_within(row)


@dataclass(slots=True)
class Throttle:
    """The bounds of one run by group, and how many tasks go on. The group "" has every task of the run."""

    bounds: Mapping[str, int]
    going: Counter[str] = field(default_factory=Counter)
    """How many slots of each group are in use, including those that inner runs have borrowed."""
    parent: RunId | None = None
    """The run whose `max_parallel` this run shares."""
    lent: dict[RunId, int] = field(default_factory=dict)
    """How many slots each inner run has borrowed."""
    borrowers: dict[RunId, None] = field(default_factory=dict)
    """The inner runs that may be waiting for a slot, in the order in which they asked."""

    @classmethod
    def of(cls, bounds: Mapping[str, int], rows: Iterable[TaskRow]) -> Throttle:
        """Count the tasks of a run that go on."""
        throttle = cls(bounds)
        for row in rows:
            if is_going(row):
                throttle.count(row, 1)
        return throttle

    def count(self, row: TaskRow, number: int) -> None:
        for group in _groups(row):
            self.going[group] += number

    def lend(self, run: RunId, inner: Throttle) -> int:
        """Record how many slots an inner run has borrowed by now; return the change."""
        borrowed = max(0, inner.going[""] - 1)
        change = borrowed - self.lent.pop(run, 0)
        if borrowed:
            self.lent[run] = borrowed
        self.going[""] += change
        return change

    def room(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may go on."""
        bounded = (self.bounds[group] - self.going[group] for group in _groups(row) if group in self.bounds)
        return min(bounded, default=math.inf)

    @property
    def full(self) -> list[str]:
        """The groups of which no further task may go on."""
        return [group for group, most in self.bounds.items() if self.going[group] >= most]


def _groups(row: TaskRow) -> Sequence[str]:
    return policy_of(row.policy).groups if is_said(row.policy, "groups") else ()  # a damaged one has none
