"""Large runs that are written in parts, new ones and ended ones that go on, and the parts that wait for their tick.

Bookmarks: where the last tick stopped in a run that takes many ticks to cancel, pause or resume.

No index has the open tasks of a run. A query from its beginning passes all tasks that are dealt with already, so each
tick would take longer than the one before. A bookmark is only a guess: the last word is that of a query over all tasks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from warrener.core.ids import RunId
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import RunCommand
from warrener.db.rows.maps import MapItemsRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import DependencyEdge, TaskRow


@dataclass(frozen=True, slots=True)
class PlanChunk:
    """Tasks to be written, their successors, and the items of maps.

    `total` counts the tasks of the run; `last`: no part follows.
    """

    total: int
    tasks: Sequence[TaskRow]
    needs: Sequence[DependencyEdge]
    items: Sequence[MapItemsRow]
    is_last: bool


@dataclass(frozen=True, slots=True)
class RejectedPlan:
    """Takes the place of the first part: the run cannot be planned."""

    reason: str


@dataclass(frozen=True, slots=True)
class ReopenChunk:
    """Changes of a run that goes on though it had ended.

    `run`: as it is after the last part; None: it stays as it ended. `last`: no part follows.
    """

    changes: ChangeSet
    run: RunRow | None = None
    is_last: bool = False


ExpansionChunk = PlanChunk | RejectedPlan | ReopenChunk


@dataclass(frozen=True, slots=True, eq=False)
class ChunkedExpansion:
    """A run that is written in parts, and the parts that wait for their tick.

    `intent`: what a person wants of a run that has ended; None: the run is new.
    """

    command: RunCommand | None = None
    chunks: deque[ExpansionChunk] = field(default_factory=deque)


class RunCursors:
    """The number of the task with which each run goes on."""

    def __init__(self) -> None:
        self._numbers: dict[RunId, int] = {}

    def read_next(
        self, run: RunId, limit: int, read: Callable[[range | None], Sequence[TaskRow]]
    ) -> tuple[Sequence[TaskRow], bool]:
        """Return the next tasks of a run, and whether no others are left.

        `read` returns at most `limit` tasks: of these numbers, or of any.
        """
        first = self._numbers.pop(run, None)
        if first is not None and (rows := read(range(first, first + limit))):
            self._numbers[run] = first + limit
            return rows, False
        rows = read(None)
        if len(rows) >= limit:
            self._numbers[run] = max(row.n for row in rows) + 1
        return rows, len(rows) < limit

    def clear(self, run: RunId) -> None:
        """Forget the bookmark of a run that has ended."""
        self._numbers.pop(run, None)
