"""Splits the text of a table into records, as RFC 4180 does.

The `csv` module cannot say whether a cell was quoted, which decides whether it keeps its spaces and whether a `#` may
start a comment. It also cannot go on after a stray quote in a title or a comment.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_LINE_PATTERN: Final = re.compile(r"\ufeff*+([^\r\n]*+)(?:\r\n?|\n|\Z)")
"""A line. In concatenated files, each part may start with a byte order mark."""
_BACKSLASH_QUOTED_PATTERN: Final = re.compile(r'"((?:[^"\\]|\\"|\\(?!"))*)"')
"""A quoted cell of R's `write.table`, which puts a backslash before each quote in it."""
_UNCLOSED_QUOTE: Final = (
    "the row cannot be parsed, because a cell starts with a quote but does not end with one; "
    'close the quote, and write a quote inside a quoted cell as ""'
)


class TableError(Exception):
    """A table is invalid or ambiguous. The message starts with the file and the line, and says what to do."""


class Record(NamedTuple):
    """A line of a table, or several lines if a quoted cell has line breaks.

    Attributes:
        line: The number of its first line.
        cells: Its cells, of which at least one is not blank.
        has_hash: Whether it starts with a `#` that is not quoted.
        problem: What is wrong with its quotes. It matters only if the record turns out to be the header or a row.
    """

    line: int
    cells: list[str]
    has_hash: bool = False
    problem: str = ""

    def count_filled(self) -> int:
        """Return the number of cells that are not empty."""
        return len(self.cells) - self.cells.count("")

    def is_remark(self) -> bool:
        """Return whether this is a comment in a table of any width, which a spreadsheet may have padded and quoted."""
        first = self.cells[0]
        is_marked = self.has_hash or (len(self.cells) > 1 and first.startswith("# "))
        return is_marked and self.count_filled() == 1 and (" " in first or first.startswith("##") or first == "#")


def iter_records(text: str, separator: str) -> Iterator[Record]:
    """Yield the records that are not blank. Cells lose the spaces around them, except for those inside quotes."""
    space = r"[^\S\t\r\n]*+" if separator == "\t" else r"[^\S\r\n]*+"
    escaped = re.escape(separator)
    cell_pattern = re.compile(rf'(?:{space}"((?:[^"]++|"")*+)"{space}|([^{escaped}\r\n]*+))({escaped}|\r\n?|\n|\Z)')
    blank_pattern = re.compile(rf"(?:(?:[^\S\r\n]|{escaped})*+[\r\n])*+")
    position = doubtful_until = 0
    number = 1
    while position < len(text) and (line := _LINE_PATTERN.match(text, position)):
        cells = [cell.strip() for cell in line[1].split(separator)]
        record = Record(number, cells, cells[0].startswith("#"))
        position = line.end()
        number += 1
        if '"' in line[1]:
            # A quote in a comment must not swallow rows, and no text is searched for a closing quote again and again.
            limit = position if record.has_hash or line.start() < doubtful_until else len(text)
            cells, end, problem = _split_quoted(text, line.start(1), limit, cell_pattern, separator)
            if problem:
                record = record._replace(problem=problem)
                doubtful_until = max(doubtful_until, end)
            else:
                record = record._replace(cells=cells)
                number += _count_line_ends(text[position:end])
                position = end
        if any(map(str.strip, record.cells)):
            yield record
        elif blank := blank_pattern.match(text, position):  # Excel sometimes saves a million empty rows.
            number += _count_line_ends(blank[0])
            position = blank.end()


def _count_line_ends(text: str) -> int:
    return text.count("\n") + text.count("\r") - text.count("\r\n")


def _split_quoted(
    text: str, position: int, limit: int, cell_pattern: re.Pattern[str], separator: str
) -> tuple[list[str], int, str]:
    """Return the cells of the record at a position, its end, and the problem with its quotes if there is one."""
    cells = []
    while match := cell_pattern.match(text, position, limit):
        quoted, plain, ending = match.groups()
        position = match.end()
        if quoted is None:
            if plain.startswith('"') and separator != "\t":  # Most programs write TSV without any quoting.
                return [], position, _UNCLOSED_QUOTE
            escaped = _BACKSLASH_QUOTED_PATTERN.fullmatch(plain.strip())
            cells.append(escaped[1].replace('\\"', '"') if escaped else plain.strip())
        elif separator == "\t" and "\t" in quoted and ("\n" in quoted or "\r" in quoted):
            return [], position, "a quote makes one cell of the following rows; remove it"
        else:
            cells.append(quoted.replace('""', '"'))
        if ending != separator:
            break
    return cells, position, ""
