"""Turns the files that a `for_each` names into rows: it joins tables, and splits lists into their lines."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from pydantic_core import from_json

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_name
from warrener.workflows.templates.filters import TemplateError


class TableRow(NamedTuple):
    """The cells of a row by column, and the file and line of each table that it comes from, as `samples.csv:3`."""

    cells: dict[str, Json]
    origin: str


class ItemTable(NamedTuple):
    """A table whose rows can be iterated once. Iterating raises `TemplateError` at an invalid row.

    Attributes:
        name: The name of its first file.
        origin: The file and line of each header.
        columns: The columns that have names.
        rows: The rows.
        labels: The columns on which it is not joined.
    """

    name: str
    origin: str
    columns: Sequence[str]
    rows: Iterator[TableRow]
    labels: Collection[str] = ()


def read_item_table(name: str, text: str, needed: Collection[str], on_note: Callable[[str], object]) -> ItemTable:
    """Parse a table. After its last row, `on_note` is told what was skipped, if anything.

    Raises:
        TemplateError: If the header is missing, invalid or ambiguous.
    """
    from warrener.workflows.tables.reader import ROW_NAME_COLUMN, parse_table
    from warrener.workflows.tables.records import TableError

    try:
        table = parse_table(name, text, needed)
    except TableError as error:
        raise TemplateError(str(error)) from error
    positions = {column: n for n, column in enumerate(table.columns) if column}
    # Row names are often mere numbers. Unless the task uses them, they neither name items nor join tables.
    labels = [ROW_NAME_COLUMN] if table.has_row_names and ROW_NAME_COLUMN not in needed else []
    for label in labels:
        positions[label] = positions.pop(label)

    def iter_rows() -> Iterator[TableRow]:
        try:
            for line, cells in table.iter_rows():
                yield TableRow({column: cells[n] for column, n in positions.items()}, f"{name}:{line}")
        except TableError as error:
            raise TemplateError(str(error)) from error
        if skipped := table.describe_skipped():
            on_note(f"{name}: {skipped}")

    return ItemTable(name, f"{name}:{table.line}", [*positions], iter_rows(), labels)


def join_tables(left: ItemTable, right: ItemTable) -> ItemTable:
    """Return the natural join of two tables in the order of the first, or all combinations if they share no column.

    A row of the first table without a partner is an error, because a misspelled sample would otherwise vanish.
    """
    labels = {*left.labels, *right.labels}
    shared = {*right.columns} - labels
    common = [column for column in left.columns if column in shared]
    spellings = {column.lower(): column for column in left.columns if column not in shared and column not in labels}
    for column in (column for column in right.columns if column.lower() in spellings and column not in labels):
        other = f"'{format_name(spellings[column.lower()])}' of {left.name}"
        raise TemplateError(
            f"{right.origin}: the column '{format_name(column)}' differs from {other} only in case; rename one"
        )

    def iter_rows() -> Iterator[TableRow]:
        partners: defaultdict[tuple[str, ...], list[TableRow]] = defaultdict(list)
        for row in right.rows:
            partners[tuple(row.cells[column] for column in common)].append(row)
        for row in left.rows:
            found = partners[tuple(row.cells[column] for column in common)]
            if common and not found:
                values = format_values((column, row.cells[column]) for column in common)
                raise TemplateError(f"{row.origin}: no row of {right.name} has {values}; add one, or remove this row")
            yield from (TableRow(row.cells | other.cells, f"{row.origin}, {other.origin}") for other in found)

    columns = sorted(dict.fromkeys((*left.columns, *right.columns)), key=labels.__contains__)
    return ItemTable(left.name, f"{left.origin}, {right.origin}", columns, iter_rows(), labels)


def format_values(values: Iterable[tuple[str, Json]]) -> str:
    """Return some variables with their values for an error message, as in `sample 'A' and lane '1'`."""
    return " and ".join(f"{name} {str(value)[:100]!r}" for name, value in values)


def iter_lines(name: str, text: str, *, is_json: bool) -> Iterator[Json]:
    """Yield the lines of a file that are not blank. Raise `TemplateError` if one is not the expected JSON."""
    from warrener.workflows.tables.workbooks import is_workbook

    if is_workbook(name):
        raise TemplateError(f"{name} is a workbook, and has no lines; write for_each: {{table: {name}}}")
    for number, line in enumerate(re.split(r"\r\n?|\n", text), 1):
        if not line.strip():
            continue
        try:
            value = from_json(line) if is_json else line
            json.dumps(value if is_json else None, allow_nan=False)
        except ValueError as error:
            raise TemplateError(f"{name}:{number}: the line is not JSON; write one value on each line") from error
        yield value
