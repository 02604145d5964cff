"""The tables and the chart of the everyday commands."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.everyday.groups import FILE_PEERS, MODES, PYTHON_PEERS, get_group
from benchmarks.orchestrators.chart import render_panels
from benchmarks.orchestrators.results import Result, format_cell, format_notes, format_table
from benchmarks.orchestrators.systems import SYSTEMS

_ROW_TITLES = {"first": "first run", "unchanged": "nothing changed", "dry-run": "dry run", "one-changed": "one changed"}
_CHART_GROUPS = ("file-one", "file-chain", "files-1000", "task-one", "task-map", "task-pandas", "task-chain")


def format_tables(results: Sequence[Result]) -> str:
    """Return a table of the file pipelines, a table of the Python workflows, and the notes for both."""
    tables = []
    for kind, peers in (("file pipeline", FILE_PEERS), ("Python workflow", PYTHON_PEERS)):
        rows = _group_by_title([result for result in results if get_group(_get_group_name(result)).peers == peers])
        systems = [name for name in (*MODES, *peers) if any(name in row for row in rows.values())]
        lines = [[f"{kind}, relative to {SYSTEMS[peers[0]].title}", *(SYSTEMS[name].title for name in systems)]]
        for title, row in rows.items():
            cells = (format_cell(row.get(name), row.get(peers[0]) if name in MODES else None) for name in systems)
            lines.append([title, *cells])
        tables += [format_table(lines)] if rows else []
    return "\n\n".join([*tables, format_notes(results)])


def render_chart(results: Sequence[Result]) -> str:
    """Return an SVG document with a panel for each of the main rows."""
    shown = [result for result in results if _get_group_name(result) in _CHART_GROUPS and not result.problem]
    return render_panels({title: list(row.values()) for title, row in _group_by_title(shown).items()})


def _get_group_name(result: Result) -> str:
    return result.bench.partition("/")[0]


def _group_by_title(results: Sequence[Result]) -> dict[str, dict[str, Result]]:
    """Return the results by the title of their row, and then by system."""
    rows: dict[str, dict[str, Result]] = {}
    for result in results:
        group, _, row = result.bench.partition("/")
        title = get_group(group).title + (f", {_ROW_TITLES[row]}" if row else "")
        rows.setdefault(title, {})[result.on] = result
    return rows
