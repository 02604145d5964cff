"""A run as a graph of text: a line for each task, and a column for each task that is still to come.

Every column leads down to one task, which stands where it ends. Between two tasks, lines lead from the upper one to the
columns of those that need it. A column that such a line crosses goes on unbroken. A task without needs is hollow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

ROOT_SYMBOL, TASK_SYMBOL = "○", "●"
_CORNERS = {
    # up, down, left, right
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


class GraphLine(NamedTuple):
    """A line of the drawing: its columns, and the tasks in it. Lines that only connect have none."""

    columns: str
    tasks: tuple[str, ...] = ()


TOO_WIDE = GraphLine("…")


def draw_graph(tasks: Sequence[str], edges: Iterable[tuple[str, str]], *, max_columns: int = 40) -> Iterator[GraphLine]:
    """Draw tasks, each below those that it needs; `edges` lead from a task to one that needs it.

    More than three tasks that stand between the same ones share a line. Where more than `widest` columns would stand
    side by side, the drawing ends with `TOO_WIDE`.
    """
    groups, successors = _group_tasks(tasks, edges)
    columns: list[str | None] = []
    for name in _sort_topologically(list(groups), successors):
        sign = TASK_SYMBOL if name in columns else ROOT_SYMBOL
        column = _assign_column(name, columns)
        signs = (sign if n == column else "│" if item else " " for n, item in enumerate(columns))
        yield GraphLine("".join(f"{item} " for item in signs), groups[name])
        if len(columns) + len({*successors[name]} - {*columns}) > max_columns:
            yield TOO_WIDE
            return
        before, columns[column] = [*columns], None
        leads_to = {_assign_column(item, columns, column) for item in successors[name]}
        if leads_to - {column}:
            yield GraphLine(_draw_connector(before, columns, column, leads_to))
        while columns and columns[-1] is None:
            columns.pop()


def _group_tasks(
    tasks: Sequence[str], edges: Iterable[tuple[str, str]]
) -> tuple[dict[str, tuple[str, ...]], Mapping[str, list[str]]]:
    """Return the tasks of each line by the first of them, and the lines that follow each line."""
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
    """Yield every name below those that lead to it, and near them."""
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
    """Return the column that leads to a task. If there is none yet, begin one, as near as possible to the right."""
    if name in columns:
        return columns.index(name)
    column = next((n for n in range(near, len(columns)) if columns[n] is None), len(columns))
    columns[column : column + 1] = [name]
    return column


def _draw_connector(before: Sequence[str | None], after: Sequence[str | None], column: int, leads_to: set[int]) -> str:
    first, last = min(leads_to | {column}), max(leads_to | {column})
    line = ""
    for n, item in enumerate(after):
        if n == column or n in leads_to:
            up = n == column or (n < len(before) and before[n] is not None)
            line += _CORNERS[up, n in leads_to, n > first, n < last]
        else:
            line += "│" if item else "─" if first < n < last else " "
        line += "─" if first <= n < last else " "
    return line
