"""Tests for drawing a run's dependency graph as text."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_services.cli.formatting.graph import ROOT_SYMBOL, TASK_SYMBOL, TOO_WIDE, draw_graph


def render_graph(tasks: str, *edges: str) -> str:
    return "\n".join(
        f"{row.columns}{' '.join(row.tasks)}".rstrip() for row in draw_graph(list(tasks), map(tuple, edges))
    )  # type: ignore[arg-type]


def test_edges_connect_each_task_to_its_dependents() -> None:
    assert (
        render_graph("abcd", "ab", "ac", "bd", "cd")
        == """\
○ a
├─╮
● │ b
│ ● c
├─╯
● d"""
    )


def test_tasks_with_same_neighbors_share_one_row() -> None:
    siblings = "bcde"
    assert (
        render_graph("abcdef", *(f"a{sibling}" for sibling in siblings), *(f"{sibling}f" for sibling in siblings))
        == "○ a\n● b c d e\n● f"
    )


def test_crossed_column_continues_below_crossing() -> None:
    assert (
        render_graph("abcxy", "ab", "ac", "ax", "bx", "cy", "by")
        == """\
○ a
├─┬─╮
● │ │ b
├─│─┤
│ │ ● x
│ ● c
├─╯
● y"""
    )


def test_task_without_dependencies_is_drawn_as_root() -> None:
    assert render_graph("abc", "ab") == "○ a\n● b\n○ c"


@pytest.mark.slow
def test_graph_is_truncated_where_it_becomes_too_wide() -> None:
    chains = [(f"{kind}{n}", f"{after}{n}") for n in range(20_000) for kind, after in ("bc", "cd")]
    edges = [("a", f"b{n}") for n in range(20_000)] + chains
    tasks = ["a", *(name for edge in chains for name in edge)]
    rows = list(draw_graph(list(dict.fromkeys(tasks)), edges))
    assert [row.tasks for row in rows] == [("a",), ()]
    assert rows[-1] is TOO_WIDE


@given(st.sets(st.tuples(st.integers(0, 11), st.integers(0, 11)).filter(lambda edge: edge[0] < edge[1]), max_size=40))
def test_every_task_appears_once_below_its_dependencies(edges: set[tuple[int, int]]) -> None:
    rows = list(draw_graph([str(n) for n in range(12)], [(str(one), str(other)) for one, other in sorted(edges)]))
    places = {name: n for n, row in enumerate(rows) for name in row.tasks}
    assert len(places) == sum(len(row.tasks) for row in rows) == 12
    assert all(places[str(one)] < places[str(other)] for one, other in edges)
    assert all(
        row.columns.count(TASK_SYMBOL) + row.columns.count(ROOT_SYMBOL) == (1 if row.tasks else 0) for row in rows
    )
