"""HTML tables with which runs and tasks display in notebooks.

IPython calls an object's `_repr_html_` method. A notebook runs whatever script that HTML contains, and the names and
messages of tasks are untrusted, so all text is escaped here. Notebooks are shared, so URLs are redacted. A table has a
bounded size and no styles of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from typing import Any, Protocol, SupportsIndex, TypeVar

from warrener.formats.control_characters import strip_control_characters
from warrener.formats.redaction import redact_urls

MAX_ROWS = 50
MAX_CELL_CHARS = 200


class TableRow(Protocol):
    """An object that can be one row of a table."""

    def _get_cells(self) -> Mapping[str, object]:
        """Return the cells by column name. A cell that is `None` or an empty string stays empty."""


Row = TypeVar("Row", bound=TableRow)


class RowList(list[Row]):
    """An ordinary list that a notebook displays as a table. So does a slice of it."""

    def __getitem__(self, index: SupportsIndex | slice) -> Any:
        return RowList(super().__getitem__(index)) if isinstance(index, slice) else super().__getitem__(index)

    def _repr_html_(self) -> str:
        return render_rows(self)


def render_rows(rows: Sequence[TableRow], *, omitted: int = 0, has_more: bool = False) -> str:
    """Render the first rows as a table, without the columns that are empty in all of them.

    Args:
        rows: The rows, which all have the same columns.
        omitted: The number of further rows that were not fetched.
        has_more: Whether an unknown number of further rows can be fetched.
    """
    cell_rows = [row._get_cells() for row in rows[:MAX_ROWS]]  # noqa: SLF001 - it is hidden from users, not from here
    notes = [] if cell_rows else ["No rows."]
    if more := len(rows) - len(cell_rows) + omitted:
        notes.append(f"{more:,} more not shown.")
    if has_more:
        notes.append("More can be fetched.")
    footer = f"<p>{' '.join(notes)}</p>" if notes else ""
    if not cell_rows:
        return footer
    columns = [name for name in cell_rows[0] if any(_format_cell(cells[name]) for cells in cell_rows)]
    body = "".join(f"<tr>{_render_cells('td', (cells[name] for name in columns))}</tr>" for cells in cell_rows)
    return f"<table><thead><tr>{_render_cells('th', columns)}</tr></thead><tbody>{body}</tbody></table>{footer}"


def render_fields(fields: Mapping[str, object]) -> str:
    """Render the fields of one object as a table with a row for each field that is not empty."""
    rows = (
        f"<tr>{_render_cells('th', [name])}{_render_cells('td', [value])}</tr>"
        for name, value in fields.items()
        if _format_cell(value)
    )
    return f"<table><tbody>{''.join(rows)}</tbody></table>"


def format_counts(counts: Mapping[str, int]) -> str:
    """Format the numbers of tasks by state, such as `12 succeeded, 1 failed`."""
    return ", ".join(f"{count:,} {state.replace('_', ' ')}" for state, count in counts.items() if count)


def _render_cells(tag: str, values: Iterable[object]) -> str:
    # Without these classes, Jupyter would typeset the text between two dollar signs as a formula.
    start = f'<{tag} class="tex2jax_ignore mathjax_ignore">'
    texts = (escape(_format_cell(value)) for value in values)
    return "".join(f"{start if '$' in text else f'<{tag}>'}{text}</{tag}>" for text in texts)


def _format_cell(value: object) -> str:
    if isinstance(value, datetime):
        return f"{value.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
    text = "" if value is None else redact_urls(str(value))
    suffix = "…" if len(text) > MAX_CELL_CHARS else ""
    return " ".join(strip_control_characters(text[:MAX_CELL_CHARS]).split()) + suffix
