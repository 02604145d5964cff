"""The run times of tasks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class RunTime:
    """The run time of a task of a workflow, as known at the time `at`."""

    workflow: str
    task: str
    mean_s: float
    at: datetime


class RunTimes(Protocol):
    """The run times of tasks. They are hints: the last writer wins, and only the order of tasks depends on them."""

    def of(self, workflow: str, limit: int) -> dict[str, float]:
        """Return the means of a workflow's tasks in seconds, by the tasks' names; the latest if there are more."""
        ...

    def of_all(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        """Return the means of each of some workflows; of none if they have more than `limit` together."""
        ...

    def keep(self, rows: Sequence[RunTime]) -> None:
        """Write means, new or instead of older ones; each task at most once."""
        ...

    def forget(self, before: datetime, limit: int) -> int:
        """Drop run times that are older than this; return how many."""
        ...
