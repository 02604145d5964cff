"""State for operations on large runs that span many ticks: buffered chunks and pagination cursors.

A large run is written in chunks when it is created or reopened. The chunks wait here until a tick writes them.

Cancelling, pausing or resuming a large run uses a cursor. No index covers the unfinished tasks of a run, so a query
from the start would scan all tasks that were already processed, and each tick would be slower than the last. The cursor
is only a hint: a final query over all tasks decides whether the operation is complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from warrener.core.ids import RunId
from warrener.db.changes import ChangeSet
from warrener.db.rows.commands import RunCommand
from warrener.db.rows.maps import MapItemsRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import DependencyEdge, TaskRow


@dataclass(frozen=True, slots=True)
class PlanChunk:
    """One chunk of a new large run: tasks, the edges to their successors, and map items.

    `total` is the number of tasks in the whole run.
    """

    total: int
    tasks: Sequence[TaskRow]
    needs: Sequence[DependencyEdge]
    items: Sequence[MapItemsRow]
    is_last: bool


@dataclass(frozen=True, slots=True)
class RejectedPlan:
    """Sent instead of the first chunk if the run cannot be planned."""

    reason: str


@dataclass(frozen=True, slots=True)
class ReopenChunk:
    """One chunk of the changes that reopen a finished run.

    In the last chunk, `run` is the run's new row, or None if the run stays finished.
    """

    changes: ChangeSet
    run: RunRow | None = None
    is_last: bool = False


ExpansionChunk = PlanChunk | RejectedPlan | ReopenChunk


@dataclass(frozen=True, slots=True, eq=False)
class ChunkedExpansion:
    """The buffered chunks of a run that is being written in chunks.

    `command` is the command that reopens a finished run, or None if the run is new.
    """

    command: RunCommand | None = None
    chunks: deque[ExpansionChunk] = field(default_factory=deque)


class RunCursors:
    """Stores, for each run, the task number at which a batched operation continues."""

    def __init__(self) -> None:
        self._numbers: dict[RunId, int] = {}

    def read_next(
        self, run: RunId, limit: int, read: Callable[[range | None], Sequence[TaskRow]]
    ) -> tuple[Sequence[TaskRow], bool]:
        """Return a run's next batch of tasks, and whether it is the last batch.

        `read` must return at most `limit` tasks, from the given range of task numbers or, for None, from the whole run.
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
        """Delete the cursor of a finished run."""
        self._numbers.pop(run, None)
