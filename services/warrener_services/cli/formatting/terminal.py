"""The screen: plain words, calm tables, and no control character from a task.

The words of a command while the gateway takes no more runs.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime

from pydantic import BaseModel
from rich.console import Console
from rich.table import Table
from rich.text import Text

from warrener.core.errors import OverloadedError
from warrener.scheduling.alerts import strip_control_characters

_UNBOUNDED_WIDTH = 1_000_000
"""The width of a pipe or a file: lines there are as long as they need to be."""
_MIN_WIDTH_FOR_NOTES = 110

STATE_STYLES = {
    "waiting": "dim",
    "ready": "cyan",
    "ordered": "cyan",
    "running": "bold blue",
    "deferred": "blue",
    "unreachable": "yellow",
    "cancelling": "yellow",
    "succeeded": "green",
    "failed": "bold red",
    "cancelled": "magenta",
    "expired": "red",
    "skipped": "dim",
    "upstream_failed": "red",
    "accepted": "cyan",
    "critical": "bold red",
    "error": "red",
    "warning": "yellow",
    "info": "cyan",
    "up": "green",
    "draining": "yellow",
    "drained": "yellow",
    "quarantined": "red",
    "silent": "red",
    "well": "green",
    "unwell": "red",
    "gone": "dim",
    "alive": "green",
    "leaving": "yellow",
    "left": "dim",
}
STATE_SYMBOLS = {
    "waiting": "·", "ready": "○", "ordered": "○", "running": "●", "deferred": "◐", "unreachable": "?",
    "cancelling": "…",
    "succeeded": "✓", "failed": "✗", "cancelled": "–", "expired": "✗", "skipped": "–", "upstream_failed": "✗",
}  # fmt: skip


def get_max_width(max_chars: int) -> int:
    """Return how long a text may be: `most` if lines have to fit, otherwise any length."""
    return max_chars if is_width_limited() else _UNBOUNDED_WIDTH


def format_one_line(text: str, max_chars: int = 160) -> str:
    """Squeeze a text to one clean line."""
    lines = (" ".join(line.split()) for line in strip_control_characters(text).splitlines())
    line = " · ".join(line for line in lines if line)
    return line if len(line) <= max_chars else f"{line[: max_chars - 1]}…"


def format_failure_line(text: str, max_chars: int = 160) -> str:
    """Squeeze a failure to one clean line: its beginning, and as much of its end as there is room for."""
    line = format_one_line(text, len(text) + 1000)
    if len(line) <= max_chars:
        return line
    summary, *printed = line.split(" · ")
    tail: list[str] = []
    remaining = max_chars - len(summary) - len(" · … ")
    while printed and len(printed[-1]) + len(" · ") <= remaining:
        tail.insert(0, printed.pop())
        remaining -= len(tail[0]) + len(" · ")
    return f"{summary} · … {' · '.join(tail)}" if tail else format_one_line(text, max_chars)


def is_width_limited() -> bool:
    """Tell whether lines have to fit: on a terminal, and if COLUMNS says how wide it is."""
    return sys.stdout.isatty() or os.environ.get("COLUMNS", "").isdecimal()


def is_wide_terminal() -> bool:
    """Tell whether a remark fits at the end of a table's rows."""
    return create_console().width >= _MIN_WIDTH_FOR_NOTES


def create_console() -> Console:
    """Make the console: as wide as the terminal or COLUMNS, otherwise unbounded."""
    width = None if is_width_limited() else _UNBOUNDED_WIDTH
    return Console(width=width, highlight=False, markup=False, emoji=False, soft_wrap=False)


def print_line(text: str = "") -> None:
    """Write a line of text."""
    print(strip_control_characters(text))  # noqa: T201 - the screen is what this is for


def print_stderr(text: str) -> None:
    """Write a line to stderr: it is no result."""
    print(strip_control_characters(text), file=sys.stderr)  # noqa: T201


def print_json(value: BaseModel | Mapping[str, object] | Sequence[BaseModel | Mapping[str, object]]) -> None:
    """Write JSON: one object over several lines; a list with a line for each item."""
    if isinstance(value, (BaseModel, Mapping)):
        print(format_json(value, indent=2))  # noqa: T201
    else:
        print("[" + ",\n ".join(format_json(item) for item in value) + "]")  # noqa: T201


def format_json(value: BaseModel | Mapping[str, object], *, indent: int | None = None) -> str:
    """Return the whole JSON of a value, without characters that steer a terminal."""
    plain = value.model_dump(mode="json") if isinstance(value, BaseModel) else value
    text = json.dumps(plain, ensure_ascii=False, indent=indent)
    return text if strip_control_characters(text) == text else json.dumps(plain, indent=indent)


def render_state(state: str, *, sign: bool = False) -> Text:
    """Show a state in its colour."""
    label = state.replace("_", " ")
    return Text(f"{STATE_SYMBOLS.get(state, ' ')} {label}" if sign else label, style=STATE_STYLES.get(state, ""))


def print_table(headings: Sequence[str], rows: Iterable[Sequence[str | Text]], *, right: Iterable[str] = ()) -> None:
    """Show rows beneath headings; `right` names the columns of numbers."""
    print_rendered_table(build_table(headings, rows, right=right))


def print_rendered_table(table: Table) -> None:
    """Show a table without the blanks that fill its last column."""
    out = create_console()
    with out.capture() as drawn:
        out.print(table)
    for line in drawn.get().splitlines():
        print(line.rstrip())  # noqa: T201


def build_table(headings: Sequence[str], rows: Iterable[Sequence[str | Text]], *, right: Iterable[str] = ()) -> Table:
    """Make a table of rows beneath headings."""
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    numbers = set(right)
    for heading in headings:
        table.add_column(heading, justify="right" if heading in numbers else "left", overflow="fold")
    for row in rows:
        table.add_row(
            *(cell if isinstance(cell, Text) else Text(format_one_line(cell, get_max_width(160))) for cell in row)
        )
    return table


# ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────


def now() -> datetime:
    """Return the time of day."""
    return datetime.now(UTC)


def format_duration(seconds: float) -> str:
    """Write a length of time: `0.4 s`, `12 s`, `3 min 5 s`, `2 h 10 min`, `3 d 4 h`."""
    if seconds < 10:  # noqa: PLR2004 - here tenths matter
        return f"{max(seconds, 0):.1f} s"
    whole = round(seconds)
    for large, large_name, small, small_name in _UNITS:
        if whole >= large:
            rest = whole % large // small
            return f"{whole // large} {large_name}{f' {rest} {small_name}' if rest else ''}"
    return f"{whole} s"


_UNITS = ((86_400, "d", 3600, "h"), (3600, "h", 60, "min"), (60, "min", 1, "s"))


def format_age(moment: datetime | None) -> str:
    """Say how long ago a moment was."""
    return "" if moment is None else f"{format_duration((now() - moment).total_seconds())} ago"


def format_elapsed(start: datetime | None, end: datetime | None) -> str:
    """Return how long something lasted, or has lasted until now."""
    return "" if start is None else format_duration(((end or now()) - start).total_seconds())


class OverloadReporter:
    """Says once why the gateway takes no more runs, and how long each pause is."""

    def __init__(self) -> None:
        self._has_reported = False

    def __call__(self, error: OverloadedError, pause_s: float) -> None:
        if self._has_reported:
            print_stderr(f"Still so; waiting {pause_s:.0f} s.")
            return
        self._has_reported = True
        print_stderr(f"warrener: {error}")
        print_stderr(f"Waiting {pause_s:.0f} s, then trying again; Ctrl-C gives up, and nothing was submitted.")
