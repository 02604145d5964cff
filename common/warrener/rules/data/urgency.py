"""Urgency: work that others wait for is as urgent as the most urgent of them."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple


class Urgency(NamedTuple):
    """The three figures that order ready tasks. `path_s`: the expected seconds to the end of the work."""

    priority: int
    deadline_at: datetime
    path_s: float


def greatest(some: Iterable[Urgency]) -> Urgency:
    """Return the highest priority, the earliest deadline and the longest path."""
    priorities, deadlines, paths_s = zip(*some, strict=True)
    return Urgency(max(priorities), min(deadlines), max(paths_s))


def with_loan(own: Urgency, loan: Urgency) -> Urgency:
    """Return the urgency of a task with a loan: the path of the lender comes behind its own."""
    return greatest([own, loan._replace(path_s=own.path_s + loan.path_s)])
