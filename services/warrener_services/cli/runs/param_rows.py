"""Files of parameters, a row for each run: CSV, or lines of JSON. Read row by row, however long they are."""

from __future__ import annotations

import csv
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TextIO

from warrener.errors import InvalidWorkflow, Refused
from warrener.values.json_text import Json
from warrener.values.problems import meant, printable, show
from warrener.workflows.fields.params import TEXTS, Param
from warrener.workflows.reading.yaml import plain_value, read_yaml

MAX_LINE = 1024 * 1024
"""The longest line, in characters."""
_PLAIN = ("integer", "number", "boolean")


@dataclass(frozen=True, slots=True)
class ParamRow:
    """The parameters of a run, and the line on which they begin; with problems, it cannot be read."""

    line: int
    params: dict[str, Json]
    problems: list[str] = field(default_factory=list)


def read_rows(file: Path, specs: Mapping[str, Param]) -> Iterator[ParamRow]:
    """Yield the rows of a file; blank lines count for none.

    Raises Refused for a file that cannot be read, and InvalidWorkflow for one that cannot be read any further.
    """
    reader = {".csv": _csv_rows, ".jsonl": _json_rows, ".ndjson": _json_rows}.get(file.suffix.lower())
    if reader is None:
        raise Refused(f"--param-file {file}: name it .csv (a table) or .jsonl (a mapping on each line)")
    try:
        with file.open(encoding="utf-8-sig", newline="") as text:
            yield from reader(text, file, specs)
    except OSError as error:
        raise Refused(f"--param-file {file}: cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise Refused(f"--param-file {file}: it is no text in UTF-8") from error


def _lines(text: TextIO, file: Path) -> Iterator[str]:
    number = 0
    while line := text.readline(MAX_LINE + 1):
        number += 1
        if len(line) > MAX_LINE:
            raise InvalidWorkflow([f"{file}:{number}: the line is longer than {MAX_LINE:,} characters"])
        yield line.removeprefix("\ufeff")  # files that were joined have a byte order mark each


# ── lines of JSON ───────────────────────────────────────────────────────────────────────────────────────────────


def _json_rows(text: TextIO, file: Path, specs: Mapping[str, Param]) -> Iterator[ParamRow]:
    del specs  # the values have their types
    for number, line in enumerate(_lines(text, file), start=1):
        if not line.strip():
            continue
        try:
            value = json.loads(line)
        except (ValueError, RecursionError):
            yield ParamRow(number, {}, ['expected a mapping in JSON, as {"year": 2012}'])
            continue
        if isinstance(value, dict):
            yield ParamRow(number, value)
        else:
            yield ParamRow(number, {}, [f'expected a mapping, as {{"year": 2012}}, got {show(value)}'])


# ── tables ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _csv_rows(text: TextIO, file: Path, specs: Mapping[str, Param]) -> Iterator[ParamRow]:
    """Read a table whose first line names the parameters. An empty cell leaves its parameter out."""
    table = csv.reader(_lines(text, file), strict=True)
    names: list[str] = []
    line = 1
    while True:
        try:
            cells = next(table, None)
        except csv.Error as error:
            raise InvalidWorkflow([f"{file}:{line}: this row is no CSV ({error}); quotes may be missing"]) from None
        if cells is None:
            return
        if cells and not names:
            names = _heading(cells, f"{file}:{line}", specs)
        elif cells:
            yield _table_row(line, names, cells, specs)
        line = table.line_num + 1


def _heading(cells: list[str], place: str, specs: Mapping[str, Param]) -> list[str]:
    names = [cell.strip() for cell in cells]
    problems = [
        f"{place}: the first line names parameters, and the workflow has no {printable(name)!r}{meant(name, specs)}"
        for name in names
        if name not in specs
    ]
    problems += [f"{place}: {name} is there twice" for name in dict.fromkeys(names) if names.count(name) > 1]
    if problems:
        raise InvalidWorkflow(problems)
    return names


def _table_row(line: int, names: list[str], cells: list[str], specs: Mapping[str, Param]) -> ParamRow:
    if len(cells) != len(names):
        return ParamRow(line, {}, [f"it has {len(cells)} cells, and the first line has {len(names)}"])
    row = ParamRow(line, {})
    for name, cell in zip(names, cells, strict=True):
        if cell:
            try:
                row.params[name] = _value(specs[name], cell)
            except InvalidWorkflow:
                row.problems.append(f"params.{name}: {show(cell)} is no YAML value")
    return row


def _value(spec: Param, cell: str) -> Json:
    """Read a cell by the type of its parameter: text stays text."""
    if spec.type in TEXTS:
        return cell
    return plain_value(cell.strip()) if spec.type in _PLAIN else read_yaml(cell, "cell")[0]
