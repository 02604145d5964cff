"""Read files of doses and responses, as people and spreadsheets save them.

Usage: python measurements.py MEASUREMENTS.csv...

As a program, it checks all the files, and fails with all their mistakes.
"""

import codecs
import csv
import re
import sys
import textwrap
from collections import defaultdict
from pathlib import Path

COLUMNS = ("dose", "response")
MIN_DOSES = 5
MAX_MAGNITUDE = 1e15  # Beyond this, the fit could overflow.
NUMBER = re.compile(r"[+-]?(\d+[.,]?\d*|[.,]\d+)(e[+-]?\d+)?", re.IGNORECASE)
MAYBE_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")

Points = list[tuple[float, float]]
Mistakes = list[tuple[int, str]]  # The line, or 0 for the whole file, and what is wrong.


def split_line(line: str, separator: str) -> list[str]:
    """Return the cells of a line. If a quote is not closed, the last cell ends with a line break."""
    cells = next(csv.reader([line + "\n"], delimiter=separator, skipinitialspace=True))
    return [cell.strip(" \t\N{NO-BREAK SPACE}").replace("\N{MINUS SIGN}", "-") for cell in cells]


def find_header(lines: list[str]) -> tuple[int, str, list[str]] | None:
    """Return the number of the line that names the columns, its separator and its names. Titles may come before it."""
    for number, line in enumerate(lines, start=1):
        for separator in ",;\t":
            names = split_line(line.lower(), separator)
            if all(names.count(column) == 1 for column in COLUMNS):
                return number, separator, names
    return None


def find_decimal_marks(cells: list[str], separator: str) -> set[str]:
    """Return the marks in the numbers that have only one reading, or else the mark that goes with the separator."""
    numbers = [text for text in cells if NUMBER.fullmatch(text) and not MAYBE_THOUSANDS.fullmatch(text)]
    return set("".join(numbers)) & {".", ","} or {",": {"."}, ";": {","}}.get(separator, set())


def parse_number(column: str, text: str, decimal_marks: set[str]) -> float:
    """Convert a cell. Only the file's decimal marks can tell whether 1,000 is one or a thousand."""
    if not text:
        raise ValueError(f"the {column} is missing")
    if not NUMBER.fullmatch(text):
        raise ValueError(f"the {column} must be a plain number, such as 1250.5")
    if MAYBE_THOUSANDS.fullmatch(text) and decimal_marks != {text[-4]}:
        raise ValueError(f"a {column} such as 1{text[-4]}250 has two readings, so write either 1250 or 1.2500")
    value = float(text.replace(",", "."))
    if abs(value) > MAX_MAGNITUDE:
        raise ValueError(f"the {column} is too large")
    if column == "dose" and value < 1 / MAX_MAGNITUDE:  # A response can be negative once a blank is subtracted.
        raise ValueError("the dose must be above 0, so leave out untreated controls")
    return value


def read_rows(path: Path, mistakes: Mistakes) -> tuple[dict[int, list[str]], str]:
    """Return the text of the dose and the response in each line, and the separator."""
    data = path.read_bytes()
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # Excel calls this "Unicode Text".
    # Numbers are the same in UTF-8 and in Windows' code pages, so a replaced letter in a note does no harm.
    lines = re.split(r"\r\n|\r|\n", data.decode("utf-16" if is_utf16 else "utf-8-sig", errors="replace"))
    if not (found := find_header(lines)):
        mistakes.append((0, "it must be a CSV file with one column named dose and one named response"))
        return {}, ""
    start, separator, names = found
    width = max(index for index, name in enumerate(names, start=1) if name)
    rows = {}
    for number, line in enumerate(lines[start:], start=start + 1):
        cells = split_line(line, separator)
        if not any(cells) or line.startswith("# "):
            continue
        if cells[-1].endswith("\n"):
            mistakes.append((number, "a quote is not closed, or a cell has a line break"))
        elif separator == "," and (any(cells[width:]) or len(cells) > len(names)):
            mistakes.append((number, "there are more cells than column names; if 1,25 is one number, write 1.25"))
        elif any(cells[width:]):
            mistakes.append((number, "there are more cells than column names"))
        else:
            row = dict(zip(names, cells, strict=False))
            rows[number] = [row.get(column, "") for column in COLUMNS]
    return rows, separator


def read_points(path: Path) -> tuple[Points, Mistakes]:
    """Return the doses and responses of a file, or else all its mistakes."""
    mistakes: Mistakes = []
    rows, separator = read_rows(path, mistakes)
    decimal_marks = find_decimal_marks([text for row in rows.values() for text in row], separator)
    values = {column: [] for column in COLUMNS}
    for number, row in rows.items():
        for column, text in zip(COLUMNS, row, strict=True):
            try:
                values[column].append(parse_number(column, text, decimal_marks))
            except ValueError as error:
                mistakes.append((number, str(error)))
    if mistakes:
        return [], sorted(mistakes)
    if not rows:
        return [], [(0, "there are no measurements below the column names")]
    if len(set(values["dose"])) < MIN_DOSES:
        return [], [(0, f"a curve needs at least {MIN_DOSES} different doses")]
    if len(set(values["response"])) == 1:
        return [], [(0, "all responses are the same")]
    return list(zip(values["dose"], values["response"], strict=True)), []


def read_files(*paths: str) -> list[Points]:
    """Return the points of each file, or exit with a message for the person who has uploaded them."""
    results = [read_points(Path(path)) for path in paths]
    places = defaultdict(list)
    for path, (_, mistakes) in dict(zip(paths, results, strict=True)).items():
        lines = defaultdict(list)
        for number, cause in mistakes:
            lines[cause].append(number)
        for cause, numbers in lines.items():
            places[cause].append(Path(path).name + format_lines(numbers))
    if places:
        # An application shows its user only the last line of standard error, and 2,000 characters of it.
        message = " ".join(f"In {' and '.join(files)}: {cause}." for cause, files in places.items())
        sys.exit(textwrap.shorten(message, 2000, placeholder=" … Correct these to see the other mistakes."))
    return [points for points, _ in results]


def format_lines(numbers: list[int]) -> str:
    """Format line numbers as in ` (lines 2-9, 12)`."""
    known = set(numbers)
    firsts = [number for number in numbers if number - 1 not in known]
    lasts = [number for number in numbers if number + 1 not in known]
    text = ", ".join(
        f"{first}-{last}" if first < last else f"{first}" for first, last in zip(firsts, lasts, strict=True)
    )
    return "" if numbers == [0] else f" (line {text})" if len(numbers) == 1 else f" (lines {text})"


if __name__ == "__main__":
    read_files(*sys.argv[1:])
