"""Parses the files that a `for_each` can name: CSV and TSV tables, and lists with one item on each line."""

from __future__ import annotations

import csv
import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from io import StringIO
from typing import NamedTuple

from pydantic_core import from_json

from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.workflows.templates.filters import TemplateError


class TableRow(NamedTuple):
    """The cells of a row by column, and the file and line of each table that it comes from, as `samples.csv:3`."""

    cells: dict[str, str]
    origin: str


class Table(NamedTuple):
    """A table whose rows can be iterated once. Iterating raises `TemplateError` at an invalid row."""

    name: str
    columns: Sequence[str]
    rows: Iterator[TableRow]


def parse_table(name: str, text: str) -> Table:
    """Parse a table with a header, as in RFC 4180. Blank rows are skipped, and cells are never converted.

    The header decides whether the delimiter is a tab, a comma, or the semicolon that Excel uses in many countries.

    Raises:
        TemplateError: If the header is missing or has a name twice.
    """
    first_line = StringIO(text.lstrip("\r\n"), newline="").readline()
    delimiter = next(
        (one for one in "\t;," if one in re.sub(r'"[^"]*"', "", first_line)),
        "," if name.lower().endswith(".csv") else "\t",
    )
    records = _iter_records(name, text, delimiter)
    if (first := next(records, None)) is None:
        raise TemplateError(f"{name}:1: the table is empty; its first line must name the columns")
    header = [cell.strip() for cell in first[1]]
    columns = [*filter(None, header)]
    seen = set[str]()
    for column in columns:
        if column in seen:
            raise TemplateError(f"{first[0]}: two columns have the name '{format_name(column)}'; rename one")
        seen.add(column)

    def iter_rows() -> Iterator[TableRow]:
        for origin, cells in records:
            if cells[0].startswith("#"):
                raise TemplateError(f"{origin}: a table cannot have comments; delete the row, or skip it with `when`")
            if len(cells) != len(header):
                raise TemplateError(
                    f"{origin}: the header has {len(header)} cells, but this row has {len(cells)}; "
                    f"separate all cells with {delimiter!r}, even empty ones, and quote those that contain it"
                )
            yield TableRow({column: cell for column, cell in zip(header, cells, strict=True) if column}, origin)

    return Table(name, columns, iter_rows())


def _iter_records(name: str, text: str, delimiter: str) -> Iterator[tuple[str, list[str]]]:
    reader = csv.reader(StringIO(text, newline=""), delimiter=delimiter, strict=True)
    line = 1
    try:
        for cells in reader:
            if reader.line_num > line and delimiter == "\t" and any("\t" in cell for cell in cells):
                raise TemplateError(f"{name}:{line}: a quote makes one cell of the following rows; remove it")
            if any(map(str.strip, cells)):
                yield f"{name}:{line}", cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise TemplateError(f"{name}:{line}: the row cannot be parsed ({error}); check its quotes") from error


def join_tables(left: Table, right: Table) -> Table:
    """Return the natural join of two tables in the order of the first, or all combinations if they share no column.

    A row of the first table without a partner is an error, because a misspelled sample would otherwise vanish.
    """
    common = [column for column in left.columns if column in right.columns]
    spellings = {column.lower(): column for column in left.columns if column not in common}
    for column in (column for column in right.columns if column.lower() in spellings):
        other = f"'{format_name(spellings[column.lower()])}' of {left.name}"
        raise TemplateError(
            f"{right.name}:1: the column '{format_name(column)}' differs from {other} only in case; rename one"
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

    return Table(left.name, [*dict.fromkeys((*left.columns, *right.columns))], iter_rows())


def format_values(values: Iterable[tuple[str, Json]]) -> str:
    """Return some variables with their values for an error message, as in `sample 'A' and lane '1'`."""
    return " and ".join(f"{name} {str(value)[:100]!r}" for name, value in values)


def iter_lines(name: str, text: str, *, is_json: bool) -> Iterator[Json]:
    """Yield the lines of a file that are not blank. Raise `TemplateError` if one is not the expected JSON."""
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip():
            continue
        try:
            value = from_json(line) if is_json else line.removesuffix("\r")
            json.dumps(value if is_json else None, allow_nan=False)
        except ValueError as error:
            raise TemplateError(f"{name}:{number}: the line is not JSON; write one value on each line") from error
        yield value
