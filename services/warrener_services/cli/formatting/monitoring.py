"""Tables across runs: failed runs, the longest tasks, and statistics.

Each row takes one line. Names are shortened to fit the terminal, and are complete in pipes and files.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from datetime import UTC, datetime, time
from itertools import groupby
from typing import TYPE_CHECKING

from rich.cells import cell_len, set_cell_size

from warrener.formats.durations import format_duration
from warrener_services.cli.formatting.terminal import (
    create_console,
    format_age,
    format_one_line,
    print_line,
    print_stderr,
)

if TYPE_CHECKING:
    from warrener.api.runs import RunView
    from warrener.api.tasks import StatsView, TimedTaskView

_GAP = "  "
_MIN_NAME_WIDTH = 8
_MAX_CELL_CHARS = 2_000


def print_failed_runs(runs: Sequence[RunView]) -> None:
    """Print failed runs with their first failed task. If the errors do not fit in a column, each gets its own line."""
    columns = {
        "RUN": [run.id for run in runs],
        "WORKFLOW": [run.workflow for run in runs],
        "LOGICAL DATE": [_format_logical_date(run.logical_time) for run in runs],
        "ENDED": [format_age(run.finished_at) for run in runs],
        "FAILED TASK": [run.failure.task if run.failure else "" for run in runs],
    }
    if not any(columns["LOGICAL DATE"]):
        del columns["LOGICAL DATE"]
    errors = [_format_error(run) for run in runs]
    lines = _format_columns(columns | {"ERROR": errors})
    width = create_console().width
    if max(map(cell_len, lines)) > width:
        heading, *rows = _format_columns(columns, names=("WORKFLOW", "FAILED TASK"))
        lines = [heading]
        for row, error in zip(rows, errors, strict=True):
            lines += [row, _GAP + _shorten(error, width - len(_GAP))] if error else [row]
    print_line("\n".join(lines))
    first = next((run for run in runs if run.superseded_by is None), None)
    if first and first.failure and first.failure.task:
        task = format_one_line(f"{first.id}/{first.failure.task}", 400)
        print_stderr(f"\nDetails: warrener status {shlex.quote(task)}")


def _format_error(run: RunView) -> str:
    mark = f"[succeeded since, in run {run.superseded_by}] " if run.superseded_by else ""
    return format_one_line(mark + (run.failure.error if run.failure else ""), _MAX_CELL_CHARS)


def _format_logical_date(moment: datetime | None) -> str:
    if moment is None:
        return ""
    moment = moment.astimezone(UTC)
    return f"{moment:%Y-%m-%d}" if moment.time() == time() else f"{moment:%Y-%m-%d %H:%M}"


def print_timed_tasks(tasks: Sequence[TimedTaskView], *, show_state: bool) -> None:
    """Print tasks of several runs with their durations."""
    columns = {
        "RUN": [task.run for task in tasks],
        "WORKFLOW": [task.workflow for task in tasks],
        "TASK": [task.name for task in tasks],
        "STATE": [task.state.replace("_", " ") if show_state else "" for task in tasks],
        "DURATION": [_format_seconds(task.duration_s) for task in tasks],
        "WORKER": [task.worker or "" for task in tasks],
    }
    used = {heading: cells for heading, cells in columns.items() if any(cells)}
    print_line("\n".join(_format_columns(used, names=("WORKFLOW", "TASK", "WORKER"), right=("DURATION",))))


def print_stats(stats: StatsView) -> None:
    """Print one table of task statistics for each workflow."""
    for workflow, group in groupby(stats.tasks, key=lambda task: task.workflow):
        tasks = [*group]
        columns = {
            "TASK": [task.task for task in tasks],
            "COUNT": [f"{task.count:,}" for task in tasks],
            "FAILED": [f"{task.failed:,}" for task in tasks],
            "CACHED": [f"{task.cached:,}" for task in tasks],
            "P50": [_format_compact(task.run_time.p50_s) if task.run_time else "-" for task in tasks],
            "P95": [_format_compact(task.run_time.p95_s) if task.run_time else "-" for task in tasks],
            "MAX": [_format_compact(task.run_time.max_s) if task.run_time else "-" for task in tasks],
            "QUEUE P50": [_format_compact(task.queue_time.p50_s) if task.queue_time else "-" for task in tasks],
        }
        lines = _format_columns(columns, names=("TASK",), right=[*columns][1:])
        print_line("\n".join([format_one_line(workflow), *lines, ""]))
    runs = "1 run" if stats.runs == 1 else f"{stats.runs:,} runs"
    print_line(f"Based on {runs}." if stats.is_complete else f"Based on the latest {runs}; there are more.")


def _format_seconds(seconds: float | None) -> str:
    return "-" if seconds is None else format_duration(seconds)


def _format_compact(seconds: float) -> str:
    """Format a duration as it is written in workflows, such as `3m5s`."""
    return format_duration(seconds).replace("min", "m").replace(" ", "")


def _shorten(text: str, width: int) -> str:
    return text if cell_len(text) <= width else f"{set_cell_size(text, max(0, width - 1))}…"


def _format_columns(
    columns: dict[str, list[str]], *, names: Collection[str] = (), right: Collection[str] = ()
) -> list[str]:
    """Return the lines of a table, given its cells by heading.

    Args:
        columns: The cells of each column. They may contain untrusted text.
        names: The columns to shorten, widest first, if the table does not fit the terminal.
        right: The columns to align on the right.
    """
    cells = {
        name: [name, *(format_one_line(cell, _MAX_CELL_CHARS) for cell in column)] for name, column in columns.items()
    }
    widths = {name: max(map(cell_len, column)) for name, column in cells.items()}
    for _ in range(sum(widths.values()) + len(_GAP) * (len(widths) - 1) - create_console().width):
        if shrinkable := [name for name in names if widths.get(name, 0) > max(_MIN_NAME_WIDTH, len(name))]:
            widths[max(shrinkable, key=widths.__getitem__)] -= 1

    def pad(name: str, cell: str) -> str:
        cell = _shorten(cell, widths[name])
        padding = " " * (widths[name] - cell_len(cell))
        return padding + cell if name in right else cell + padding

    return [_GAP.join(map(pad, cells, row)).rstrip() for row in zip(*cells.values(), strict=True)]
