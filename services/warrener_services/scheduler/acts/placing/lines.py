"""The lines of a lane: tasks with the same limits and the same site stand in one."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator, Sequence

from warrener.lanes import Lane
from warrener.rules.limits import uses_of
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.book.limits import OwnPortions
from warrener_services.scheduler.book.window import Window

PASSED_IN_A_LINE = 200
"""How many tasks that no worker has room for are passed over for others of their line."""
_PASSED_AT_A_SITE = 10
"""The same in a line that names a site: fewer, as many sites may be full at a time."""


class InTurn:
    """Takes out the ready tasks of some lines in their turn.

    A line stands still once its limits have no more room, or its tasks find no worker. So tasks that wait for a limit,
    or for a site that they name, do not hide those of other lines.
    """

    def __init__(self, limits: OwnPortions, lines: Sequence[Window]) -> None:
        self._limits, self._lines = limits, lines
        self._asked: Counter[str] = Counter()
        """The units of limits that are promised to the tasks that were taken out."""
        self._passed: dict[Lane, int] = {}

    def __iter__(self) -> Iterator[TaskRow]:
        return self._of_line(self._lines[0]) if len(self._lines) == 1 else self._of_all()

    def pass_over(self, row: TaskRow) -> None:
        """Note that no worker has room for the task that was taken out last."""
        self._passed[row.line] = self._passed.get(row.line, 0) + 1
        for name, weight in uses_of(row.limits):
            self._asked[name] -= weight

    def may_order(self, row: TaskRow) -> bool:
        """Tell whether the limits of a task that was passed over still have room, once the others are ordered."""
        return not row.limits or not self._limits.lacking(row.limits, Counter())

    def _of_all(self) -> Iterator[TaskRow]:
        lines = self._lines
        firsts = [(turn, n, self._of_line(line)) for n, line in enumerate(lines) if (turn := line.first) is not None]
        heapq.heapify(firsts)
        while firsts:
            _, n, rows = heapq.heappop(firsts)
            row = next(rows, None)
            if row is None:
                continue
            yield row
            if (turn := lines[n].first) is not None:
                heapq.heappush(firsts, (turn, n, rows))

    def _of_line(self, line: Window) -> Iterator[TaskRow]:
        passed = self._passed
        while (row := line.pop()) is not None:
            if row.limits:
                if self._limits.lacking(row.limits, self._asked):
                    line.put_back([row])
                    self._limits.want(row.limits, len(line))
                    return
                for name, weight in uses_of(row.limits):
                    self._asked[name] += weight
            yield row
            if passed and passed.get(row.line, 0) >= (_PASSED_AT_A_SITE if row.site else PASSED_IN_A_LINE):
                return
