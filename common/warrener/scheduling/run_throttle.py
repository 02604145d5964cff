"""Limits how many tasks of one run may be active at the same time, in total and per group.

A child run shares the `max_parallel` limit of its parent run. The task that started the child run holds one slot in the
parent. The child run uses that slot for its first task, so it can always make progress. Each additional task borrows a
free slot from the parent.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from warrener.core.ids import RunId


@dataclass(slots=True)
class RunThrottle:
    """The `max_parallel` limits of one run and its task groups, and the number of active tasks under each.

    The group "" contains every task of the run.
    """

    limits: Mapping[str, int]
    active: Counter[str] = field(default_factory=Counter)
    """The number of slots in use in each group, including the slots that child runs have borrowed."""
    parent: RunId | None = None
    """The run whose `max_parallel` limit this run shares."""
    lent: dict[RunId, int] = field(default_factory=dict)
    """The number of slots that each child run has borrowed."""
    borrowers: dict[RunId, None] = field(default_factory=dict)
    """The child runs that may be waiting for a slot, in the order of their requests."""
    may_hold_tasks: bool = True
    """False if no task was held at some time, and no limit has been reached or changed since."""

    @classmethod
    def from_active(cls, limits: Mapping[str, int], tasks: Iterable[Sequence[str]]) -> RunThrottle:
        """Create a throttle for a run, given the groups of each of its active tasks."""
        return cls(limits, Counter(group for groups in tasks for group in groups))

    def add_active(self, groups: Sequence[str], delta: int) -> None:
        for group in groups:
            self.active[group] += delta
        self.may_hold_tasks |= self.get_capacity(groups) < 1

    def update_lent(self, run: RunId, child: RunThrottle) -> int:
        """Update how many of this run's `max_parallel` slots a child run has borrowed, and return the change."""
        borrowed = max(0, child.active[""] - 1)
        change = borrowed - self.lent.pop(run, 0)
        if borrowed:
            self.lent[run] = borrowed
        self.add_active([""], change)
        return change

    def get_capacity(self, groups: Sequence[str]) -> float:
        """Return how many more tasks in these groups may become active."""
        bounded = (self.limits[group] - self.active[group] for group in groups if group in self.limits)
        return min(bounded, default=math.inf)

    @property
    def full_groups(self) -> list[str]:
        """The groups that have reached their limit."""
        return [group for group, limit in self.limits.items() if self.active[group] >= limit]
