"""Gets the cells of an Excel workbook as text.

A worker sends a table to the scheduler as text, before anyone knows which worksheet is meant. So a workbook is first
converted to JSON with all of its visible worksheets.
"""

from __future__ import annotations

import json
import re
import warnings
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import date, datetime, time, timedelta
from functools import lru_cache
from io import BytesIO
from itertools import islice
from typing import Any, Final, NamedTuple

from warrener.formats.validation_messages import format_name
from warrener.workflows.tables.merged_cells import MergedCell
from warrener.workflows.tables.records import Record, TableError

WORKBOOK_SUFFIXES: Final = (".xlsx", ".xlsm")
MAX_UNPACKED_BYTES: Final = 128 * 1024 * 1024
"""The maximum size of the XML in a workbook, and the maximum number of characters in its cells."""
MAX_WORKBOOK_CELLS: Final = 5_000_000
"""The maximum number of cells in a workbook, including the empty ones above and to the left of others."""
_MERGE_PATTERN: Final = re.compile(
    rb"""<(?:\w++:)?mergeCell\s++ref\s*+=\s*+["']([A-Z]{1,3}\d{1,7}:[A-Z]{1,3}\d{1,7})["']""", re.IGNORECASE
)


class Worksheet(NamedTuple):
    """The rows of a worksheet that are not empty, by their numbers. `problems` has those with an unusable cell."""

    title: str
    rows: list[tuple[int, list[str]]]
    problems: list[tuple[int, str]]
    merged: Sequence[MergedCell] = ()

    def iter_records(self) -> Iterator[Record]:
        """Yield the rows, all with the same number of cells."""
        problems = dict(self.problems)
        width = max(len(cells) for _, cells in self.rows)
        for line, cells in self.rows:
            yield Record(line, cells + [""] * (width - len(cells)), cells[0].startswith("#"), problems.get(line, ""))


def is_workbook(name: str) -> bool:
    """Return whether a file name is that of a workbook."""
    return name.lower().endswith(WORKBOOK_SUFFIXES)


def parse_worksheets(name: str, text: str) -> list[Worksheet]:
    """Return the worksheets in the result of `convert_workbook`, which may come from a worker of another version."""
    from pydantic import TypeAdapter, ValidationError

    try:
        sheets = TypeAdapter(list[Worksheet]).validate_json(text)
    except ValidationError as error:
        raise TableError(f"{name}: the worker did not read it as a workbook; check that worker's version") from error
    return [sheet for sheet in sheets if sheet.rows and all(cells for _, cells in sheet.rows)]


@lru_cache(maxsize=2)  # A submission reads its tables several times, and this takes seconds for a large one.
def convert_workbook(name: str, data: bytes, max_rows: int | None = None, max_bytes: int = MAX_UNPACKED_BYTES) -> str:
    """Return the visible worksheets as JSON, each with up to `max_rows` rows.

    Raises:
        TableError: If the file is no workbook, or is too large.
    """
    warnings.filterwarnings("ignore", module="openpyxl")  # They are about features that would be lost on saving.
    try:
        with zipfile.ZipFile(BytesIO(data)) as archive:
            members = archive.infolist()
        if any(member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for member in members):
            raise NotImplementedError  # noqa: TRY301 - `zipfile` unpacks the other methods without a bound
        if sum(member.file_size for member in members) > max_bytes:
            raise _build_size_error(name, f"{max_bytes:,} bytes when it is unpacked")  # noqa: TRY301
        return json.dumps(_read_worksheets(name, data, max_rows, max_bytes), ensure_ascii=False, separators=(",", ":"))
    except TableError:
        raise
    except Exception as error:  # openpyxl passes on whatever a damaged file causes.
        raise TableError(
            f"{name}: it is not an Excel workbook, is damaged, or has a password; save it again as .xlsx or as CSV"
        ) from error


def _build_size_error(name: str, limit: str) -> TableError:
    return TableError(f"{name}: the workbook has more than {limit}; save the table as CSV")


def _read_worksheets(name: str, data: bytes, max_rows: int | None, max_chars: int) -> list[Worksheet]:
    sheets: dict[str, Worksheet] = {}
    cell_count = char_count = 0
    # openpyxl gives either the formulas or their results. The second pass starts only if there is a formula.
    results = enumerate(_iter_rows(data, max_rows, with_results=True))
    for position, (title, line, row) in enumerate(_iter_rows(data, max_rows, with_results=False)):
        sheet = sheets.setdefault(title, Worksheet(title, [], []))
        cell_count += len(row) or 1
        if cell_count > MAX_WORKBOOK_CELLS:
            raise _build_size_error(name, f"{MAX_WORKBOOK_CELLS:,} cells")
        values = row
        if any(cell.data_type == "f" for cell in row):
            values = next(found for n, (_, _, found) in results if n == position)
        cells = [_format_cell(cell) for cell in values]
        for column, (cell, value) in enumerate(zip(row, values, strict=True)):
            if value.data_type == "e":
                sheet.problems.append(
                    (line, f"the cell {cell.coordinate} has the error {format_name(cells[column])}; correct it")
                )
            elif cell.data_type == "f" and value.value is None and value.data_type != "str":
                cells[column] = cell.value if isinstance(cell.value, str) else "="
                advice = "open the workbook in a spreadsheet program, and save it"
                sheet.problems.append((line, f"the formula in {cell.coordinate} has no stored result; {advice}"))
        while cells and not cells[-1]:
            cells.pop()
        char_count += sum(map(len, cells))
        if char_count > max_chars:
            raise _build_size_error(name, f"{max_chars:,} characters")
        if cells:
            sheet.rows.append((line, cells))
    if (
        sum(len(one.rows) * max((len(row) for _, row in one.rows), default=0) for one in sheets.values())
        > MAX_WORKBOOK_CELLS
    ):
        raise _build_size_error(name, f"{MAX_WORKBOOK_CELLS:,} cells")
    ranges = dict(_iter_merged_ranges(data))
    found = [one._replace(merged=[*_iter_merged_cells(one, ranges.get(one.title, ()))]) for one in sheets.values()]
    char_count += sum(len(cell.text) * (cell.bottom - cell.top) for one in found for cell in one.merged)
    if char_count > max_chars:
        raise _build_size_error(name, f"{max_chars:,} characters")
    return found


def _iter_merged_ranges(data: bytes) -> Iterator[tuple[str, list[str]]]:
    """Yield the title of each worksheet, and its merged ranges such as `B2:B4`.

    openpyxl has these only when it loads a whole workbook, and then builds an object for every cell that they cover.
    """
    from openpyxl.reader.excel import ExcelReader

    reader = ExcelReader(BytesIO(data), read_only=True, keep_links=False)
    with reader.archive as archive:
        reader.read_manifest()
        reader.read_workbook()
        for sheet, relation in reader.parser.find_sheets():
            if sheet.state == "visible" and relation.target in reader.valid_files:
                yield sheet.name, [found.decode() for found in _MERGE_PATTERN.findall(archive.read(relation.target))]


def _iter_merged_cells(sheet: Worksheet, ranges: Sequence[str]) -> Iterator[MergedCell]:
    """Yield the merged cells that have a value, down to the last row of the worksheet."""
    from openpyxl.utils import range_boundaries

    rows = dict(sheet.rows) if ranges else {}
    seen = set[tuple[int, int]]()
    for text in ranges:
        bounds: Any = range_boundaries(text)
        left, top, right, bottom = bounds
        cells = rows.get(top, ())
        if left <= len(cells) and cells[left - 1] and top <= bottom and (top, left) not in seen:
            seen.add((top, left))
            yield MergedCell(top, min(bottom, sheet.rows[-1][0]), left - 1, right - 1, cells[left - 1])


def _iter_rows(data: bytes, max_rows: int | None, *, with_results: bool) -> Iterator[tuple[str, int, Any]]:
    """Yield the title of the worksheet, the number and the cells for each row of the visible worksheets."""
    from openpyxl import load_workbook

    with closing(load_workbook(BytesIO(data), read_only=True, data_only=with_results, keep_links=False)) as workbook:
        sheets: list[Any] = workbook.worksheets
        for sheet in (sheet for sheet in sheets if sheet.sheet_state == "visible"):
            sheet.reset_dimensions()  # Some programs store a wrong size, which would cut off cells.
            for line, row in enumerate(islice(sheet.iter_rows(), max_rows), 1):
                yield sheet.title, line, row


def _format_cell(cell: Any) -> str:
    """Return a cell's value as text. Its format matters only for leading zeros, and for whether a date has a time."""
    value = cell.value
    if value is None:
        return ""
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, int | float):
        return _format_number(value, cell.number_format)
    if isinstance(value, datetime | date | time | timedelta):
        return _format_time(value, cell.number_format)
    return str(value).replace("_x000D_", "\r").strip()


def _format_number(value: float, number_format: str) -> str:
    if not isinstance(value, int) and not (value.is_integer() and abs(value) < 2**53):
        return f"{value:.15g}"  # Excel has 15 digits, and so shows 0.1 + 0.2 as 0.3.
    return str(int(value)).zfill(len(number_format) if re.fullmatch("0+", number_format) else 0)


def _format_time(value: datetime | date | time | timedelta, number_format: str) -> str:
    if isinstance(value, timedelta):
        minutes, seconds = divmod(round(abs(value.total_seconds())), 60)
        return f"{'-' * (value.days < 0)}{minutes // 60}:{minutes % 60:02}:{seconds:02}"
    if isinstance(value, datetime) and value.time() == time() and "h:" not in number_format.lower():
        return value.date().isoformat()
    return value.isoformat()
