"""Finds the separator, the worksheet and the header of a table.

Each separator or worksheet gives a *layout*, whose header is found by the first of these rules that applies:

1. In a file with sections, such as Illumina's, it is the first row of the section with the data.
2. It is the row that has most of the columns that the caller needs, unless that row is data below another header.
3. It is the first row that is neither a comment nor a title.

The best layout has most of the needed columns, and then the most rows that fit its header.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice, pairwise, takewhile
from typing import Final

from warrener.formats.validation_messages import format_name
from warrener.workflows.tables.merged_cells import MergedCell
from warrener.workflows.tables.records import Record, TableError, iter_records
from warrener.workflows.tables.workbooks import is_workbook, parse_worksheets

MAX_ROWS_ABOVE_HEADER: Final = 1_000
"""How many rows are searched for the header. Comments do not count."""
MAX_COMMENT_LINES: Final = 100_000
SEPARATORS: Final = "\t;,"
"""In the order of preference: a comma is the most likely to be a part of a cell."""
_DATA_SECTIONS: Final = ("[data]", "[bclconvert_data]")
_HASH_HEADERS: Final = ("#chrom", "#sampleid", "#sample id", "#otu id", "#otuid")
"""The first columns of VCF and of QIIME's tables."""
_SEPARATOR_LINE_PATTERN: Final = re.compile(r'"?sep=([^\w\r\n"])"?[\t;,]*+[\r\n]', re.IGNORECASE)
_COMMENT_PATTERN: Final = re.compile(r'[\r\n][ \t\xa0\ufeff"]*+#')
_NUMBER_PATTERN: Final = re.compile(r"[-+]?(?:\d++[.,]?+\d*+|\.\d++)(?:[eE][-+]?\d++)?")


@dataclass(frozen=True)
class Layout:
    """One way to read a file.

    Attributes:
        read: Returns all records of the file or the worksheet.
        separator: The separator, which is empty for a worksheet.
        header: The record with the names of the columns.
        score: How many of the needed columns it has.
        below: The first records after it.
        has_sections: Whether the table ends at the next section.
        is_certain: False if the header might also be a comment or a title, and no needed column confirms it.
        problem: Why the table cannot be read in this way.
        worksheet: The title of the worksheet, if the workbook has others that are not empty.
        merged: The merged cells of the worksheet.
    """

    read: Callable[[], Iterator[Record]]
    separator: str
    header: Record
    score: int
    below: Sequence[Record] = ()
    has_sections: bool = False
    is_certain: bool = True
    problem: str = ""
    worksheet: str = ""
    merged: Sequence[MergedCell] = ()


def fold_name(name: str) -> str:
    """Return the form in which the names of columns are compared if none matches exactly."""
    return name.lstrip("#").strip().casefold()


def is_number(cell: str) -> bool:
    """Return whether a cell looks like a number."""
    return _NUMBER_PATTERN.fullmatch(cell) is not None


def is_section(record: Record) -> bool:
    """Return whether a record starts a section, as `[Data]` does."""
    return record.cells[0][:1] == "[" and record.cells[0][-1] == "]" and record.count_filled() == 1


def find_layout(name: str, text: str, needed: Collection[str], *, takes_first_worksheet: bool = False) -> Layout:
    """Return the best layout of a table. Raise `TableError` if it has no header, or several worksheets fit."""
    folded = {*map(fold_name, needed)} - {""}
    if is_workbook(name):
        layout = _choose_worksheet(name, text, folded, takes_first=takes_first_worksheet)
    else:
        layout = _choose_separator(name, text, folded)
    if layout is None:
        raise TableError(f"{name}:1: the table is empty, or has only comments; its first line must name the columns")
    if layout.problem:
        raise TableError(f"{name}:{layout.header.line}: {layout.problem}")
    return layout


def _choose_worksheet(name: str, text: str, needed: set[str], *, takes_first: bool) -> Layout | None:
    sheets = parse_worksheets(name, text)
    layouts = [
        replace(layout, worksheet=sheet.title if sheets[1:] else "", merged=sheet.merged)
        for sheet in sheets
        if (layout := _find_header(sheet.iter_records, "", needed))
    ]
    score = max((layout.score for layout in layouts), default=0)
    best = [layout for layout in layouts if layout.score == score]
    if best[1:] and not takes_first:
        titles = " and ".join(f"'{format_name(layout.worksheet)}'" for layout in best[:5])
        raise TableError(f"{name}: the table could be in the worksheets {titles}; hide or delete all but one of them")
    return best[0] if best else None


def _choose_separator(name: str, text: str, needed: set[str]) -> Layout | None:
    if any(islice(_COMMENT_PATTERN.finditer(text), MAX_COMMENT_LINES, None)):
        raise TableError(f"{name}: more than {MAX_COMMENT_LINES:,} lines start with #; remove them")
    if declared := _SEPARATOR_LINE_PATTERN.match(text):
        return _find_header(partial(_iter_after_declaration, text, declared[1]), declared[1], needed)
    default = "," if name.lower().endswith(".csv") else "\t"
    layouts = []
    for separator in (one for one in f"{SEPARATORS}|" if one == default or one in text):
        layout = _find_header(partial(iter_records, text, separator), separator, needed)
        if layout and (separator == default or _is_evidence_of_separator(layout)):
            layouts.append(layout)
    return max(layouts, key=_rank, default=None)


def _iter_after_declaration(text: str, separator: str) -> Iterator[Record]:
    """Yield the records of a file that starts with Excel's `sep=;`, which counts as a comment."""
    records = iter_records(text, separator)
    yield next(records)._replace(cells=["#"], has_hash=True)
    yield from records


def _is_evidence_of_separator(layout: Layout) -> bool:
    """Return whether a layout justifies a separator that the file's name does not suggest."""
    if len(layout.header.cells) == 1:
        return False
    if layout.score or layout.separator == "|":
        return layout.score > 0
    # What looks like a title may be the header of a single column whose cells have commas.
    first = next(record for record in layout.read() if not record.is_remark())
    return layout.separator != "," or len(first.cells) > 1 or first.has_hash or layout.has_sections


def _rank(layout: Layout) -> tuple[float, ...]:
    width = len(layout.header.cells)
    lengths = [len(record.cells) for record in layout.below if not record.has_hash] or [width]
    fitting = sum(1 < length <= width + (layout.separator == "\t") for length in lengths)
    has_columns = layout.header.count_filled() > 1 and not layout.header.problem
    full = lengths.count(width)
    return layout.score, fitting / len(lengths), has_columns, full / len(lengths), -layout.header.line, width > 1


def _score(record: Record, needed: set[str]) -> int:
    return len(needed.intersection(map(fold_name, record.cells))) if needed else 0


def _find_header(read: Callable[[], Iterator[Record]], separator: str, needed: set[str]) -> Layout | None:
    candidates = (
        record for record in read() if not (record.is_remark() or (record.has_hash and record.cells[0][:2] == "##"))
    )
    head = [*islice(candidates, MAX_ROWS_ABOVE_HEADER + 1)]
    if not head:
        return None
    if _has_sections(head, needed) and (layout := _find_data_section(read, separator, needed)):
        return layout
    position = _find_needed_columns(head, needed)
    is_certain = True
    if position is None:
        position, is_certain = _skip_comments_and_titles(head)
    return Layout(
        read, separator, head[position], _score(head[position], needed), head[position + 1 :], is_certain=is_certain
    )


def _has_sections(head: Sequence[Record], needed: set[str]) -> bool:
    above = [*takewhile(lambda record: not is_section(record), head)]
    if any(is_section(record) and record.cells[0].lower().endswith("data]") for record in head):
        return not any(_score(record, needed) for record in above if not record.has_hash)
    return all(record.has_hash and not _score(record, needed) for record in above)


def _find_data_section(read: Callable[[], Iterator[Record]], separator: str, needed: set[str]) -> Layout | None:
    sections = []
    for section, header in pairwise(record for record in read() if not record.has_hash):
        if is_section(section) and not is_section(header):
            title = section.cells[0]
            rank = (_score(header, needed), title.lower() in _DATA_SECTIONS, title.lower().endswith("data]"))
            sections.append((rank, title, header))
    if not sections:
        return None
    best, title, header = max(sections, key=lambda section: section[0])
    layout = Layout(read, separator, header, best[0], has_sections=True)
    for other in (other for rank, other, first in sections if rank == best and first is not header):
        titles = f"{format_name(title)} or {format_name(other)}"
        return replace(layout, problem=f"the table could be in the section {titles}; delete one of them")
    return layout


def _find_needed_columns(head: Sequence[Record], needed: set[str]) -> int | None:
    """Return the position of the record that has most of the needed columns, and can be a header."""
    ranks: dict[int, tuple[int, bool, bool]] = {}
    widest = widest_in_block = 0
    for n, record in enumerate(head):
        if n and record.line > head[n - 1].line + 1:
            widest_in_block = 0
        width = record.count_filled() + (not record.cells[0])
        score = _score(record, needed)
        # One cell of a row may happen to be the name of a column, as `sample` is in a column `type`.
        is_apart = width > widest_in_block and score == len(needed) and not any(map(is_number, record.cells))
        if score > 1 or (score and (width > widest or is_apart)):
            is_title = record.count_filled() == 1 and any(other.count_filled() > 1 for other in head[n + 1 : n + 2])
            first = record.cells[0]
            may_be_comment = record.has_hash and (" " in first or fold_name(first) in needed)
            ranks[n] = (score, not may_be_comment, not is_title)
        if not record.has_hash:
            widest = max(widest, width)
            widest_in_block = max(widest_in_block, width)
    return max(ranks, key=ranks.__getitem__, default=None)


def _skip_comments_and_titles(head: Sequence[Record]) -> tuple[int, bool]:
    """Return the position of the header by the shapes of the records, and whether there is no other reading."""
    first = next((n for n, record in enumerate(head) if not record.has_hash), len(head))
    if first == len(head):
        return next((n for n, record in enumerate(head) if record.count_filled() > 1), 0), len(head) == 1
    row = head[first]
    for n, record in enumerate(head[:first]):
        if record.cells[0].casefold() in _HASH_HEADERS and len(record.cells) > 1:
            return n, True
    full = [
        n
        for n, record in enumerate(head[:first])
        if len(record.cells) == len(row.cells) and record.count_filled() >= min(2, len(row.cells))
    ]
    if full:
        is_data = all if head[full[0]].cells[0].startswith("# ") else any
        return full[0], len(full) == 1 and is_data(map(is_number, row.cells))
    for n, record in enumerate(head[first:], first):
        if record.count_filled() > 1 and not record.has_hash:
            is_named = not any(map(is_number, record.cells))
            return (n, True) if is_named and any(_is_title(one, record) for one in head[first:n]) else (first, True)
    return first, True


def _is_title(record: Record, header: Record) -> bool:
    """Return whether a record with one filled cell is a title. In two columns, a word may be the name of one."""
    return " " in record.cells[0] or (len(record.cells) > 1 and len(header.cells) > 2)  # noqa: PLR2004
