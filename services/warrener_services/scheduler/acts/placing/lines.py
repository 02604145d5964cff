"""The lines of a lane: tasks with the same limits and the same site stand in one."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from warrener.rules.limits import uses_of
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.book.limits import OwnPortions
from warrener_services.scheduler.book.window import Window


def in_turn(limits: OwnPortions, lines: Sequence[Window], most: Mapping[Window, int]) -> Iterator[TaskRow]:
    """Take out the ready tasks of some lines in their turn. A line stands still once its limits have no more room.

    It also does once it has given as many as `most` says. So tasks that wait for a limit, or for a site that they name,
    never hide others, however many they are.
    """
    asked: Counter[str] = Counter()
    if len(lines) == 1:
        yield from _while_there_is_room(limits, lines[0], asked)
        return
    firsts = [
        (turn, n, islice(_while_there_is_room(limits, line, asked), most.get(line)))
        for n, line in enumerate(lines)
        if (turn := line.first) is not None
    ]
    heapq.heapify(firsts)
    while firsts:
        _, n, rows = heapq.heappop(firsts)
        row = next(rows, None)
        if row is None:
            continue
        yield row
        if (turn := lines[n].first) is not None:
            heapq.heappush(firsts, (turn, n, rows))


def _while_there_is_room(limits: OwnPortions, line: Window, asked: Counter[str]) -> Iterator[TaskRow]:
    """Take out the tasks of one line; `asked` is promised to those that were taken out."""
    while (row := line.pop()) is not None:
        if row.limits:
            if limits.lacking(row.limits, asked):
                line.put_back([row])
                limits.want(row.limits, len(line))
                return
            for name, weight in uses_of(row.limits):
                asked[name] += weight
        yield row
