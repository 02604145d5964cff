"""Bookmarks: where the last tick stopped in a run that takes many ticks to cancel, pause or resume.

No index has the open tasks of a run. A query from its beginning passes all tasks that are dealt with already, so each
tick would take longer than the one before. A bookmark is only a guess: the last word is that of a query over all tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from warrener.ids import RunId
from warrener.store.tasks import TaskRow


class Bookmarks:
    """The number of the task with which each run goes on."""

    def __init__(self) -> None:
        self._numbers: dict[RunId, int] = {}

    def next_of(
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

    def forget(self, run: RunId) -> None:
        """Forget the bookmark of a run that has ended."""
        self._numbers.pop(run, None)
