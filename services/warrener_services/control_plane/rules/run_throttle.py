"""Limits how many tasks of one run may be active at the same time, in total and per map."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(slots=True)
class RunThrottle:
    """The `max_parallel` limits of one run and its maps, and the number of active tasks under each.

    The group "" contains every task of the run, and the group `m[]` the items of the map `m`.
    """

    limits: Mapping[str, int]
    active: Counter[str] = field(default_factory=Counter)
    """The number of slots in use in each group."""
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

    def get_capacity(self, groups: Sequence[str]) -> float:
        """Return how many more tasks in these groups may become active."""
        bounded = (self.limits[group] - self.active[group] for group in groups if group in self.limits)
        return min(bounded, default=math.inf)

    @property
    def full_groups(self) -> list[str]:
        """The groups that have reached their limit."""
        return [group for group, limit in self.limits.items() if self.active[group] >= limit]
