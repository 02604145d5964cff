"""Helpers for printing text, tables, JSON and times.

Control characters are removed from the output, so that text from a task cannot manipulate the terminal. Every
command imports this module, so it imports Rich only when it draws something.
"""

from __future__ import annotations

import json
import os
import sys
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import typer

from warrener.core.errors import InvalidRequestError, OverloadedError
from warrener.formats.control_characters import shorten_reason, strip_control_characters
from warrener.formats.durations import format_duration

if TYPE_CHECKING:
    from pydantic import BaseModel
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    JsonObject = BaseModel | Mapping[str, object]

_UNBOUNDED_WIDTH = 1_000_000
"""The width used for pipes and files, where lines are never wrapped or truncated."""
_MIN_WIDTH_FOR_NOTES = 110

STATE_STYLES = {
    "waiting": "dim",
    "ready": "cyan",
    "dispatched": "cyan",
    "running": "bold blue",
    "deferred": "blue",
    "unreachable": "yellow",
    "cancelling": "yellow",
    "succeeded": "green",
    "cached": "green",
    "queued": "cyan",
    "suspended": "yellow",
    "paused": "yellow",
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
    "disconnected": "red",
    "silent": "red",
    "healthy": "green",
    "unhealthy": "red",
    "gone": "dim",
    "alive": "green",
    "leaving": "yellow",
    "left": "dim",
}
STATE_SYMBOLS = {
    "waiting": "·", "ready": "○", "dispatched": "○", "running": "●", "deferred": "◐", "unreachable": "?",
    "cancelling": "…", "queued": "○", "suspended": "‖", "cached": "✓",
    "succeeded": "✓", "failed": "✗", "cancelled": "–", "expired": "✗", "skipped": "–", "upstream_failed": "✗",
}  # fmt: skip


def get_max_width(max_chars: int) -> int:
    """Return `max_chars` if the output width is limited, and otherwise an effectively unlimited width."""
    return max_chars if is_width_limited() else _UNBOUNDED_WIDTH


def format_one_line(text: str, max_chars: int = 160) -> str:
    """Collapse text into one line of at most `max_chars` characters, without control characters."""
    lines = (" ".join(line.split()) for line in strip_control_characters(text).splitlines())
    line = " · ".join(line for line in lines if line)
    return line if len(line) <= max_chars else f"{line[: max_chars - 1]}…"


def format_failure_line(text: str, max_chars: int = 160) -> str:
    """Collapse a failure message into one line, keeping its first line and as many of its last lines as fit."""
    line = format_one_line(text, len(text) + 1000)
    if len(line) <= max_chars:
        return line
    summary, *printed = line.split(" · ")
    tail: list[str] = []
    remaining = max_chars - len(summary) - len(" · … ")
    while printed and len(printed[-1]) + len(" · ") <= remaining:
        tail.insert(0, printed.pop())
        remaining -= len(tail[0]) + len(" · ")
    if tail:
        return f"{summary} · … {' · '.join(tail)}"
    return format_one_line(text, max_chars) if len(summary) < max_chars else shorten_reason(summary)


def is_width_limited() -> bool:
    """Return whether the output width is limited, which is the case on a terminal or if `COLUMNS` is set."""
    return sys.stdout.isatty() or os.environ.get("COLUMNS", "").isdecimal()


def is_wide_terminal() -> bool:
    """Return whether the terminal is wide enough for notes at the end of table rows."""
    return create_console().width >= _MIN_WIDTH_FOR_NOTES


def create_console() -> Console:
    """Create a console with the width of the terminal or `COLUMNS`, or otherwise with unlimited width."""
    from rich.console import Console

    width = None if is_width_limited() else _UNBOUNDED_WIDTH
    return Console(width=width, highlight=False, markup=False, emoji=False, soft_wrap=False)


def print_line(text: str = "") -> None:
    """Print a line to stdout."""
    print(strip_control_characters(text))  # noqa: T201 - printing is this module's purpose


def print_stderr(text: str) -> None:
    """Print a line to stderr. Use this for messages that are not part of a command's result."""
    print(strip_control_characters(text), file=sys.stderr)  # noqa: T201


def print_json(value: JsonObject | Sequence[JsonObject]) -> None:
    """Print an object as indented JSON, or a list as JSON with one item per line."""
    if isinstance(value, Sequence):
        print("[" + ",\n ".join(format_json(item) for item in value) + "]")  # noqa: T201
    else:
        print(format_json(value, indent=2))  # noqa: T201


def print_result(result: JsonObject | Sequence[JsonObject], message: str, *, as_json: bool) -> None:
    """Print `result` as JSON if `as_json` is set, and otherwise print `message`."""
    if as_json:
        print_json(result)
    else:
        print_line(message)


def print_list(
    items: Sequence[JsonObject],
    headings: Sequence[str],
    rows: Iterable[Sequence[str | Text]],
    *,
    right: Iterable[str] = (),
    empty: str,
    as_json: bool,
) -> None:
    """Print the result of a list command: `items` as JSON, or else their table, or `empty` if there are none."""
    if as_json:
        print_json(items)
    else:
        print_table(headings, rows, right=right, empty=empty)


def confirm(question: str, *, without_terminal: str) -> None:
    """Ask a question on stderr, and abort the command unless the user agrees.

    Raises:
        InvalidRequestError: With the message `without_terminal`, if there is no terminal to ask on.
    """
    if sys.stdin is None or not sys.stdin.isatty():
        raise InvalidRequestError(without_terminal)
    typer.confirm(question, abort=True, err=True)


def format_json(value: JsonObject, *, indent: int | None = None) -> str:
    """Serialize a value to JSON without truncating it, escaping any terminal control characters."""
    plain = value if isinstance(value, Mapping) else value.model_dump(mode="json")
    text = json.dumps(plain, ensure_ascii=False, indent=indent)
    return text if strip_control_characters(text) == text else json.dumps(plain, indent=indent)


def render_state(state: str, *, sign: bool = False) -> Text:
    """Render a state in its colour, optionally with its symbol."""
    from rich.text import Text

    label = state.replace("_", " ")
    return Text(f"{STATE_SYMBOLS.get(state, ' ')} {label}" if sign else label, style=STATE_STYLES.get(state, ""))


def format_block(text: str, max_lines: int = 70, max_chars: int = 400) -> str:
    """Format untrusted text whose layout matters, such as a table: indented, and without control characters."""
    lines = strip_control_characters(text).rstrip().split("\n")
    shown = [line if len(line) <= max_chars else f"{line[: max_chars - 1]}…" for line in lines[:max_lines]]
    return "\n".join(f"  {line}" for line in [*shown, *["…"] * (len(lines) > max_lines)])


def print_table(
    headings: Sequence[str], rows: Iterable[Sequence[str | Text]], *, right: Iterable[str] = (), empty: str = ""
) -> None:
    """Print a table, or the message `empty` if one is given and there are no rows.

    `right` lists the headings of the columns to right-align, such as numbers.
    """
    if (rows := [*rows]) or not empty:
        print_rendered_table(build_table(headings, rows, right=right))
    else:
        print_line(empty)


def print_rendered_table(table: Table) -> None:
    """Print a Rich table without trailing whitespace."""
    out = create_console()
    with out.capture() as drawn:
        out.print(table)
    for line in drawn.get().splitlines():
        print(line.rstrip())  # noqa: T201


def build_table(headings: Sequence[str], rows: Iterable[Sequence[str | Text]], *, right: Iterable[str] = ()) -> Table:
    """Build a Rich table. `right` lists the headings of the columns to right-align."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    numbers = set(right)
    for heading in headings:
        table.add_column(heading, justify="right" if heading in numbers else "left", overflow="fold")
    for row in rows:
        table.add_row(
            *(cell if isinstance(cell, Text) else Text(format_one_line(cell, get_max_width(160))) for cell in row)
        )
    return table


# Times and durations


def now() -> datetime:
    """Return the current time in UTC."""
    return datetime.now(UTC)


def format_age(moment: datetime | None) -> str:
    """Format how long ago a time was, such as `12 s ago`."""
    return "" if moment is None else f"{format_duration((now() - moment).total_seconds())} ago"


class OverloadRetryPrinter:
    """Reports submission retries while the gateway is overloaded: the reason once, and the delay each time."""

    def __init__(self) -> None:
        self._has_reported = False

    def __call__(self, error: OverloadedError, pause_s: float) -> None:
        if self._has_reported:
            print_stderr(f"Still not accepted; retrying in {pause_s:.0f} s.")
            return
        self._has_reported = True
        print_stderr(f"warrener: {error}")
        print_stderr(f"Retrying in {pause_s:.0f} s. Press Ctrl-C to give up; nothing was submitted.")


def print_error(error: Exception) -> None:
    """Print an expected error to stderr, as a list if it describes several problems."""
    first, *rest = str(error).splitlines() or [type(error).__name__]
    # Unless the error lists its problems, each line is one. An indented line continues the previous one.
    count = len(getattr(error, "problems", ())) or 1 + sum(bool(line[:1].strip()) for line in rest)
    count = 1 if hasattr(error, "choices") else count
    print_stderr(f"warrener: {first}" if count == 1 else f"warrener: {count} problems")
    for line in textwrap.dedent("\n".join(rest)).splitlines() if count == 1 else (first, *rest):
        print_stderr(f"  {line}")
