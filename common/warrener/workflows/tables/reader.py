"""Reads a table as people save it: as CSV, TSV or a workbook, with comments, titles, spaces and short rows.

Reading has two steps, because a worker reads the file of a map and a scheduler builds its items: `decode_table` turns
bytes into text, and `parse_table` turns that into rows. Cells are never converted. Nothing but blank rows is left out
without a note, and a line with two readings is an error.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import islice, pairwise, takewhile
from typing import Final, NamedTuple

from warrener.formats.text import decode_text
from warrener.formats.validation_messages import format_name
from warrener.workflows.tables.layout import SEPARATORS, Layout, find_layout, fold_name, is_number, is_section
from warrener.workflows.tables.merged_cells import MergedCellFiller
from warrener.workflows.tables.records import Record, TableError
from warrener.workflows.tables.workbooks import convert_workbook, is_workbook

ROW_NAME_COLUMN: Final = "row_name"
"""The name of a first column that has none, as R and pandas write it."""
MAX_COLUMNS: Final = 100_000
MAX_OMITTED_CELLS: Final = 20_000_000
"""How many empty cells the short rows of a table may leave out in total."""
_MAX_LISTED_RANGES: Final = 20
_ARCHIVE_SIGNATURES: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")


class Row(NamedTuple):
    """The number of a row's first line, and a cell for each column."""

    line: int
    cells: list[str]


def decode_table(name: str, data: bytes) -> str:
    """Return the text of a file for `parse_table`. Raise `TableError` if it is neither text nor a workbook."""
    if is_workbook(name):
        return convert_workbook(name, data)
    try:
        return decode_text(data)
    except OSError as error:
        if data.startswith(b"\x1f\x8b"):
            raise TableError(f"{name}: it is compressed; unpack it with gunzip") from error
        is_archive = data.startswith(_ARCHIVE_SIGNATURES)
        reason = "it is not text; save a workbook as .xlsx or as CSV, with that file name ending"
        raise TableError(f"{name}: {reason if is_archive else error.strerror}") from error


def parse_table(name: str, text: str, needed: Collection[str] = (), *, is_preview: bool = False) -> Table:
    """Find the header of a table.

    Args:
        name: The file's name, whose ending tells workbooks from text.
        text: The result of `decode_table`.
        needed: The columns that the caller would use. They identify the header, and a column that differs from one only
            in case or by a leading `#` gets its name. The table need not have them all.
        is_preview: Whether the table is only shown. Then it is the first worksheet, columns may have the same name,
            and full rows that start with `#` and cells with errors are kept.

    Raises:
        TableError: If the header is missing, invalid or ambiguous.
    """
    return Table(name, find_layout(name, text, needed, takes_first_worksheet=is_preview), needed, is_preview=is_preview)


class Table:
    """A table whose header is known.

    Attributes:
        name: The name of its file.
        line: The line of its header.
        columns: The names of its columns. Those that have none are empty strings.
        has_row_names: Whether the first column has values but no name.
        is_certain: False if there is some doubt that the header names these columns.
        unnamed_columns: The positions of the other columns with values but no name, among the rows read so far.
    """

    def __init__(self, name: str, layout: Layout, needed: Collection[str], *, is_preview: bool) -> None:
        self.name = name
        self.line = layout.header.line
        self.unnamed_columns: set[int] = set()
        self._layout = layout
        self._is_preview = is_preview
        self._skipped: list[list[int]] = []
        self._check_quotes(layout.header)
        self.columns = [cell.strip() for cell in layout.header.cells]
        self._width = len(self.columns)
        if self._width > MAX_COLUMNS:
            raise self._build_error(self.line, f"the table has more than {MAX_COLUMNS:,} columns; remove some")
        self._is_shifted = self._lacks_name_for_row_names()
        if self._is_shifted:
            self.columns.insert(0, "")
        self._named_width = max((n for n, column in enumerate(self.columns, 1) if column), default=1)
        self.has_row_names = not self.columns[0] and any(record.cells[0] for record in self._iter_data())
        self.is_certain = layout.is_certain and not (self._is_shifted and self._may_have_title())
        if not is_preview:
            self._match_columns(needed)
        self._needed = needed or self.columns

    def iter_rows(self) -> Iterator[Row]:
        """Yield the rows. Raise `TableError` at one that is invalid or ambiguous."""
        self._skipped.clear()
        width = len(self.columns)
        unnamed = [n for n, column in enumerate(self.columns) if not column and n]
        has_ended = was_skipped = False
        omitted = 0
        filler = MergedCellFiller(self._layout.merged, self.line, self.columns, self._needed)
        for record in self._layout.read():
            is_below = record.line > self.line
            has_ended = has_ended or (is_below and self._layout.has_sections and is_section(record))
            if record.line != self.line and (not is_below or has_ended or self._is_no_row(record)):
                if not was_skipped:
                    self._skipped.append([record.line, record.line])
                self._skipped[-1][1] = record.line
                was_skipped = True
                continue
            was_skipped = False
            if is_below:
                row = filler.fill(record) if self._layout.merged else record
                self._check_row(row)
                if (omitted := omitted + width - len(row.cells)) > MAX_OMITTED_CELLS:
                    raise self._build_error(
                        record.line, f"the rows lack more than {MAX_OMITTED_CELLS:,} cells; remove columns"
                    )
                cells = row.cells[:width] + [""] * (width - len(row.cells))
                self.unnamed_columns.update(n for n in unnamed if cells[n])
                yield Row(record.line, cells)

    def describe_skipped(self) -> str:
        """Return what `iter_rows` has left out, as in `skipped lines 1-3 and 9`, or else an empty string."""
        parts = []
        if self._skipped:
            ranges = [f"{first}" if first == last else f"{first}-{last}" for first, last in self._skipped]
            parts.append(f"{'line' if ranges[0].isdigit() and not ranges[1:] else 'lines'} {_join(ranges)}")
        if self.unnamed_columns and not self._is_preview:
            numbers = [str(n + 1) for n in sorted(self.unnamed_columns)]
            parts.append(f"the unnamed {'columns' if numbers[1:] else 'column'} {_join(numbers)}")
        if self._layout.worksheet:
            parts.append(f"all worksheets but '{format_name(self._layout.worksheet)}'")
        notes = [f"skipped {', and '.join(parts)}"] if parts else []
        if self._is_shifted and not self._is_preview:
            notes.append("took the first cell of each row for its row name")
        return "; ".join(notes)

    def _build_error(self, line: int, message: str) -> TableError:
        return TableError(f"{self.name}:{line}: {message}")

    # ── The header ──────────────────────────────────────────────────────────────────────────────────────────

    def _iter_data(self) -> Iterator[Record]:
        records = (record for record in self._layout.read() if record.line > self.line and not record.has_hash)
        return takewhile(lambda record: not (self._layout.has_sections and is_section(record)), records)

    def _lacks_name_for_row_names(self) -> bool:
        """Return whether each row has one cell more than the header, and starts with a unique name, as in R."""
        if self._layout.separator != "\t":  # With commas, the extra cells may come from decimal commas.
            return False
        names = set[str]()
        filled = 0
        is_numbered = True
        for record in self._iter_data():
            if len(record.cells) != self._width + 1 or not record.cells[0] or record.cells[0] in names:
                return False
            names.add(record.cells[0])
            filled += bool(record.cells[-1])
            is_numbered = is_numbered and record.cells[0] == str(len(names))
        if filled == len(names) or bool(filled) == is_numbered:  # Without either, each row just ends with a tab.
            return filled > 0
        raise self._build_error(
            self.line,
            "each row has one cell more than the header, so either the first column has R's row names, or the last "
            "column has no name; add the missing name to the header",
        )

    def _may_have_title(self) -> bool:
        """Return whether the first row with a row name looks like the real header."""
        first, *rest = (any(map(is_number, record.cells)) for record in islice(self._iter_data(), 2))
        return not first and (self._width == 1 or any(rest))

    def _match_columns(self, needed: Collection[str]) -> None:
        if len(self.columns) == 1 and '" "' in self.columns[0]:
            message = 'the cells are separated by spaces; use tabs, commas or semicolons, as with sep = "\\t" in R'
            raise self._build_error(self.line, message)
        if self.has_row_names:
            if ROW_NAME_COLUMN in self.columns:
                raise self._build_error(
                    self.line, f"the first column has no name, and {ROW_NAME_COLUMN} is taken; name it"
                )
            self.columns[0] = ROW_NAME_COLUMN
        seen = set[str]()
        similar: defaultdict[str, list[int]] = defaultdict(list)
        for n, column in enumerate(self.columns):
            if column and column in seen:
                raise self._build_error(self.line, f"two columns have the name '{format_name(column)}'; rename one")
            seen.add(column)
            if column and column not in needed:
                similar[fold_name(column)].append(n)
        for name in sorted({*needed} - seen):
            positions = similar.pop(fold_name(name), [])
            if positions[1:]:
                both = " and ".join(f"'{format_name(self.columns[n])}'" for n in positions[:2])
                raise self._build_error(self.line, f"the columns {both} could both be {name}; give one that exact name")
            for n in positions:
                self.columns[n] = name

    # ── The rows ────────────────────────────────────────────────────────────────────────────────────────────

    def _is_no_row(self, record: Record) -> bool:
        header = self._layout.header  # Tables that were joined with `cat` repeat it.
        return (record.cells == header.cells and header.count_filled() > 1) or self._is_comment(record)

    def _is_comment(self, record: Record) -> bool:
        if record.is_remark():
            return not (self._is_preview and len(self.columns) == 1)
        is_directive = record.cells[0].startswith("#q2:")  # QIIME 2 declares the types of the columns in this way.
        return record.has_hash and (is_directive or not self._is_full(record))

    def _is_full(self, record: Record) -> bool:
        return len(record.cells) >= self._named_width and not any(record.cells[len(self.columns) :])

    def _check_quotes(self, record: Record) -> None:
        if record.problem and (self._layout.separator or not self._is_preview):
            raise self._build_error(record.line, record.problem)

    def _check_row(self, record: Record) -> None:
        self._check_quotes(record)
        cells = record.cells
        separator = self._layout.separator
        width = len(self.columns)
        if record.has_hash and not self._is_preview:
            keep = (
                f'write its first cell as "{format_name(cells[0])}", with the quotes'
                if separator
                else "put another column first"
            )
            raise self._build_error(
                record.line,
                f"the row starts with #, so it may be data or a comment; delete it, or, to keep it, {keep}",
            )
        if len(cells) > width:
            may_be_decimal = separator == "," and _has_split_number(cells)
            if may_be_decimal or any(map(str.strip, cells[width:])):
                advice = (
                    "if a number has a decimal comma, quote it or write a point; otherwise remove the extra cells"
                    if may_be_decimal
                    else f"name all columns, quote the cells that contain {separator!r}, and start a title with #; "
                    "in R, write it with row.names = FALSE"
                )
                counts = f"the header has {width} {'cells' if width > 1 else 'cell'}, but this row has {len(cells)}"
                raise self._build_error(record.line, f"{counts}; {advice}")
        if self._is_note(record):
            fill = (
                f"separate all its cells with {separator!r}, even empty ones" if separator else "fill in another cell"
            )
            raise self._build_error(
                record.line,
                f"the line has only the cell {cells[0][:100]!r}, so it may be a note or a row; "
                f"start a note with '# ', or, for a row, {fill}",
            )

    def _is_note(self, record: Record) -> bool:
        """Return whether a row with only its first cell may be a sentence or a rule, or have the wrong separators."""
        if self._layout.separator:
            is_alone = len(record.cells) == 1 and self._width > 1
        else:
            is_alone = record.count_filled() == 1 and self._layout.header.count_filled() > 1
        return is_alone and re.search(rf"[ {SEPARATORS}]|^\W++$", record.cells[0]) is not None


def _has_split_number(cells: Sequence[str]) -> bool:
    return any(left[-1:].isdigit() and right[:1].isdigit() and is_number(left) for left, right in pairwise(cells))


def _join(parts: Sequence[str]) -> str:
    if len(parts) > _MAX_LISTED_RANGES:
        parts = [*parts[:_MAX_LISTED_RANGES], f"{len(parts) - _MAX_LISTED_RANGES:,} more"]
    return " and ".join(filter(None, (", ".join(parts[:-1]), parts[-1])))
