"""Gives the rows of a table the values of the merged cells that cover them.

A workbook stores such a value only in the top left cell. Merged cells of a title or of the header stay that way, so
that they do not change which row is the header.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

from warrener.formats.validation_messages import format_name
from warrener.workflows.tables.records import Record


class MergedCell(NamedTuple):
    """A merged cell that is not empty. Rows are counted from 1 and columns from 0, and all four ends are included."""

    top: int
    bottom: int
    left: int
    right: int
    text: str


class MergedCellFiller:
    """Completes the rows of a table, which must be passed to `fill` from top to bottom.

    Args:
        merged: The merged cells of the worksheet.
        header_line: The number of the header's row.
        columns: The names of the columns.
        needed: The names of those that the caller uses. A value must not span one of them and an earlier column.
    """

    def __init__(
        self, merged: Iterable[MergedCell], header_line: int, columns: Sequence[str], needed: Iterable[str]
    ) -> None:
        below = (cell for cell in merged if cell.top > header_line and 0 <= cell.left < len(columns))
        self._pending = sorted(below, key=attrgetter("top"), reverse=True)
        self._current: dict[int, MergedCell] = {}
        self._columns = columns
        names = {*needed}
        self._named = [n for n, column in enumerate(columns) if column]
        self._needed = [n for n in self._named if columns[n] in names]

    def fill(self, record: Record) -> Record:
        """Return a row with the values of its merged cells, or with a `problem` if one of them has two readings."""
        while self._pending and self._pending[-1].top <= record.line:
            cell = self._pending.pop()
            self._current[cell.left] = cell
        self._current = {left: cell for left, cell in self._current.items() if cell.bottom >= record.line}
        cells = [*record.cells]
        for cell in self._current.values():
            cells[cell.left] = cell.text
        filled = record._replace(cells=cells, has_hash=cells[0].startswith("#"))
        # A row without another value may be a heading, whichever columns are needed.
        positions = self._named if self._needed and filled.count_filled() == 1 else self._needed
        for cell in self._current.values():
            index = bisect_right(positions, cell.left)
            if index < len(positions) and positions[index] <= cell.right:
                return filled._replace(problem=self._describe_span(cell, positions[index]))
        return filled

    def _describe_span(self, cell: MergedCell, position: int) -> str:
        return (
            f"the merged cell '{format_name(cell.text)}' reaches into the column "
            f"'{format_name(self._columns[position])}', so it may be a value of several columns, of one, or a note; "
            "unmerge it and fill in the columns that it is for, or start a note with '# '"
        )
