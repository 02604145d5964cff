"""A run as a graph of text: a line for each task, and a column for each task that is still to come.

Every column leads down to one task, which stands where it ends. Between two tasks, lines lead from the upper one to the
columns of those that need it. A column that such a line crosses goes on unbroken. A task without needs is hollow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

FIRST, TASK = "○", "●"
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
_FEW = 3


class GraphLine(NamedTuple):
    """A line of the drawing: its columns, and the tasks in it. Lines that only connect have none."""

    columns: str
    tasks: tuple[str, ...] = ()


TOO_WIDE = GraphLine("…")


def draw(tasks: Sequence[str], edges: Iterable[tuple[str, str]], *, widest: int = 40) -> Iterator[GraphLine]:
    """Draw tasks, each below those that it needs; `edges` lead from a task to one that needs it.

    More than three tasks that stand between the same ones share a line. Where more than `widest` columns would stand
    side by side, the drawing ends with `TOO_WIDE`.
    """
    groups, following = _grouped(tasks, edges)
    columns: list[str | None] = []
    for name in _in_order(list(groups), following):
        sign = TASK if name in columns else FIRST
        at = _column_for(name, columns)
        signs = (sign if n == at else "│" if one else " " for n, one in enumerate(columns))
        yield GraphLine("".join(f"{one} " for one in signs), groups[name])
        if len(columns) + len({*following[name]} - {*columns}) > widest:
            yield TOO_WIDE
            return
        before, columns[at] = [*columns], None
        leads_to = {_column_for(one, columns, at) for one in following[name]}
        if leads_to - {at}:
            yield GraphLine(_connected(before, columns, at, leads_to))
        while columns and columns[-1] is None:
            columns.pop()


def _grouped(
    tasks: Sequence[str], edges: Iterable[tuple[str, str]]
) -> tuple[dict[str, tuple[str, ...]], Mapping[str, list[str]]]:
    """Return the tasks of each line by the first of them, and the lines that follow each line."""
    above: dict[str, set[str]] = {name: set() for name in tasks}
    below: dict[str, set[str]] = {name: set() for name in tasks}
    for upper, lower in edges:
        above[lower].add(upper)
        below[upper].add(lower)
    alike: dict[tuple[frozenset[str], frozenset[str]], list[str]] = defaultdict(list)
    for name in tasks:
        alike[frozenset(above[name]), frozenset(below[name])].append(name)
    places = {name: n for n, name in enumerate(tasks)}
    groups: dict[str, tuple[str, ...]] = {}
    for some in alike.values():
        groups |= {some[0]: tuple(some)} if len(some) > _FEW else {name: (name,) for name in some}
    return groups, {name: sorted(below[name] & groups.keys(), key=places.__getitem__) for name in groups}


def _in_order(names: Sequence[str], following: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield every name below those that lead to it, and near them."""
    left: dict[str, int] = dict.fromkeys(names, 0)
    for some in following.values():
        for name in some:
            left[name] += 1
    free = [name for name in reversed(names) if not left[name]]
    while free:
        name = free.pop()
        yield name
        for one in reversed(following[name]):
            left[one] -= 1
            if not left[one]:
                free.append(one)


def _column_for(name: str, columns: list[str | None], near: int = 0) -> int:
    """Return the column that leads to a task. If there is none yet, begin one, as near as possible to the right."""
    if name in columns:
        return columns.index(name)
    at = next((n for n in range(near, len(columns)) if columns[n] is None), len(columns))
    columns[at : at + 1] = [name]
    return at


def _connected(before: Sequence[str | None], after: Sequence[str | None], at: int, leads_to: set[int]) -> str:
    first, last = min(leads_to | {at}), max(leads_to | {at})
    line = ""
    for n, one in enumerate(after):
        if n == at or n in leads_to:
            up = n == at or (n < len(before) and before[n] is not None)
            line += _CORNERS[up, n in leads_to, n > first, n < last]
        else:
            line += "│" if one else "─" if first < n < last else " "
        line += "─" if first <= n < last else " "
    return line
