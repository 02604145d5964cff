"""Draw a run's dependency graph as text, with one row per task.

Each vertical line occupies a column and leads down to one task, which is drawn where the line ends. Below a task, a
horizontal connector joins it to the columns of the tasks that depend on it. Other columns that the connector crosses
are drawn unbroken. A task without dependencies is drawn as a hollow circle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

ROOT_SYMBOL = "○"
TASK_SYMBOL = "●"
_CORNERS = {
    # The keys say whether a line continues up, down, left and right.
    (True, True, True, True): "┼",
    (True, True, True, False): "┤",
    (True, True, False, True): "├",
    (True, False, True, True): "┴",
    (True, False, True, False): "╯",
    (True, False, False, True): "╰",
    (False, True, True, True): "┬",
    (False, True, True, False): "╮",
    (False, True, False, True): "╭",
}
_MAX_UNGROUPED = 3


class GraphDrawingLine(NamedTuple):
    """One row of the drawing: the graph characters and the tasks in the row. Connector rows have no tasks."""

    columns: str
    tasks: tuple[str, ...] = ()


TOO_WIDE = GraphDrawingLine("…")


def draw_graph(
    tasks: Sequence[str], edges: Iterable[tuple[str, str]], *, max_columns: int = 40
) -> Iterator[GraphDrawingLine]:
    """Yield the rows of the graph, with each task below its dependencies.

    If more than three tasks have the same dependencies and dependents, they share a row.

    Args:
        tasks: The task names.
        edges: Pairs of a task and a task that depends on it.
        max_columns: The maximum width. If more columns would be needed, the drawing ends with `TOO_WIDE`.
    """
    groups, successors = _group_tasks(tasks, edges)
    columns: list[str | None] = []
    for name in _sort_topologically(list(groups), successors):
        sign = TASK_SYMBOL if name in columns else ROOT_SYMBOL
        column = _assign_column(name, columns)
        signs = (sign if n == column else "│" if item else " " for n, item in enumerate(columns))
        yield GraphDrawingLine("".join(f"{item} " for item in signs), groups[name])
        if len(columns) + len({*successors[name]} - {*columns}) > max_columns:
            yield TOO_WIDE
            return
        before = [*columns]
        columns[column] = None
        leads_to = {_assign_column(item, columns, column) for item in successors[name]}
        if leads_to - {column}:
            yield GraphDrawingLine(_draw_connector(before, columns, column, leads_to))
        while columns and columns[-1] is None:
            columns.pop()


def _group_tasks(
    tasks: Sequence[str], edges: Iterable[tuple[str, str]]
) -> tuple[dict[str, tuple[str, ...]], Mapping[str, list[str]]]:
    """Group the tasks into rows. Return each row's tasks and its successor rows, keyed by the row's first task."""
    above: dict[str, set[str]] = {name: set() for name in tasks}
    below: dict[str, set[str]] = {name: set() for name in tasks}
    for upper, lower in edges:
        above[lower].add(upper)
        below[upper].add(lower)
    by_neighbours: dict[tuple[frozenset[str], frozenset[str]], list[str]] = defaultdict(list)
    for name in tasks:
        by_neighbours[frozenset(above[name]), frozenset(below[name])].append(name)
    positions = {name: n for n, name in enumerate(tasks)}
    groups: dict[str, tuple[str, ...]] = {}
    for members in by_neighbours.values():
        groups |= {members[0]: tuple(members)} if len(members) > _MAX_UNGROUPED else {name: (name,) for name in members}
    return groups, {name: sorted(below[name] & groups.keys(), key=positions.__getitem__) for name in groups}


def _sort_topologically(names: Sequence[str], successors: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield the names in topological order, depth first so that each one stays close to its predecessors."""
    in_degree: dict[str, int] = dict.fromkeys(names, 0)
    for members in successors.values():
        for name in members:
            in_degree[name] += 1
    free = [name for name in reversed(names) if not in_degree[name]]
    while free:
        name = free.pop()
        yield name
        for item in reversed(successors[name]):
            in_degree[item] -= 1
            if not in_degree[item]:
                free.append(item)


def _assign_column(name: str, columns: list[str | None], near: int = 0) -> int:
    """Return the column of the drawing whose vertical line leads to a task.

    If the task has no column yet, it gets the first free one from index `near` onwards.
    """
    if name in columns:
        return columns.index(name)
    column = next((n for n in range(near, len(columns)) if columns[n] is None), len(columns))
    columns[column : column + 1] = [name]
    return column


def _draw_connector(before: Sequence[str | None], after: Sequence[str | None], column: int, leads_to: set[int]) -> str:
    first = min(leads_to | {column})
    last = max(leads_to | {column})
    line = ""
    for n, item in enumerate(after):
        if n == column or n in leads_to:
            up = n == column or (n < len(before) and before[n] is not None)
            line += _CORNERS[up, n in leads_to, n > first, n < last]
        else:
            line += "│" if item else "─" if first < n < last else " "
        line += "─" if first <= n < last else " "
    return line
