"""`warrener submit --param-file`: a run for each row of a file.

The file is read twice: all of its rows are checked before the first run is submitted. Neither pass keeps rows, so a
file may have any length. The key of a run follows from the workflow and its parameters, so that a repeated command
finds its runs again, and goes on where an interrupted one ended.

Files of parameters, a row for each run: CSV, or lines of JSON. Read row by row, however long they are.
"""

from __future__ import annotations

import csv
import hashlib
import json
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import TextIO

from warrener.api.base import LIMIT
from warrener.api.runs import RunAsked
from warrener.client.address import default_owner
from warrener.client.sync_client import Client, Run
from warrener.core.errors import InvalidWorkflow, Refused, WarrenerError
from warrener.core.json_utils import Json, compact
from warrener.core.validation import meant, printable, show
from warrener.workflow.loader import plain_value, read_yaml
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import RunFacts
from warrener.workflow.spec.params import TEXTS, Param
from warrener.workflow.templates.filters import Effort
from warrener_services.cli.formatting.terminal import Busy, as_json, say, say_aside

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


_MOST_CHARACTERS = 256 * 1024
"""The longest parameters of one request, all of its runs together."""
_MOST_WORK = 1_000_000_000
"""The most work of planning in one request: a third of what the gateway allows."""
_TELL_EVERY_S = 5.0


@dataclass(frozen=True, slots=True)
class Sweep:
    """Runs of one workflow that differ in their parameters. `run` has what they share; its key begins all of theirs."""

    definition: Definition
    file: Path
    run: RunAsked
    owner: str = field(default_factory=default_owner)

    def submit(self, *, json_wanted: bool = False) -> None:
        """Check every row, then submit their runs; raises Refused if a row is faulty, and nothing is submitted then."""
        rows, at_once = self._check()
        told = _Told(json_wanted=json_wanted)
        progress = _Progress(f"submitted {{:,}} of {rows:,} rows")
        try:
            with Client(on_busy=Busy()) as client:
                for batch in self._batches(at_once):
                    told.add(client.submit_many(self.definition.definition, batch, owner=self.owner))
                    progress.tell(told.runs)
        except (WarrenerError, KeyboardInterrupt):
            say_aside(f"{told.runs:,} of {rows:,} rows were submitted; the same command goes on with the others.")
            raise
        told.end()

    def _check(self) -> tuple[int, int]:
        """Return the number of rows, and how many of them one request may have."""
        rows = faulty = 0
        hardest = 1
        progress = _Progress("checked {:,} rows")
        for row in self._rows():
            rows += 1
            work = Effort()
            if problems := row.problems or self._problems(row.params, work):
                faulty += 1
                for problem in problems:
                    say_aside(f"{self.file}:{row.line}: {problem}")
            hardest = max(hardest, work.done)
            progress.tell(rows)
        if faulty:
            raise Refused(f"{faulty:,} of {rows:,} rows of {self.file} are faulty, and nothing was submitted")
        if not rows:
            raise Refused(f"{self.file} has no rows, so there is nothing to submit")
        return rows, max(1, min(LIMIT, _MOST_WORK // hardest))

    def _rows(self) -> Iterator[ParamRow]:
        """Yield the rows with the parameters that all runs share; those of a row win."""
        for row in read_rows(self.file, self.definition.params):
            yield replace(row, params={**self.run.params, **row.params})

    def _problems(self, params: Mapping[str, Json], work: Effort) -> list[str]:
        facts = RunFacts("0" * 16, self.owner, self.run.logical_time, self.run.priority)
        try:
            self.definition.plan(params, run=facts, work=work)
        except InvalidWorkflow as error:
            return list(error.problems)
        return []

    def _batches(self, at_once: int) -> Iterator[list[RunAsked]]:
        batch: list[RunAsked] = []
        characters = 0
        for row in self._rows():
            characters += len(compact(row.params))
            if batch and (len(batch) == at_once or characters > _MOST_CHARACTERS):
                yield batch
                batch, characters = [], len(compact(row.params))
            batch.append(self.run.model_copy(update={"params": row.params, "key": self._key(row.params)}))
        if batch:
            yield batch

    def _key(self, params: Mapping[str, Json]) -> str:
        """Name a run by what makes it what it is. Equal rows are one run."""
        moment: datetime | None = self.run.logical_time
        text = json.dumps([self.definition.digest, params, moment and moment.isoformat()], sort_keys=True)
        return f"{self.run.key or 'row'}-{hashlib.blake2b(text.encode(), digest_size=10).hexdigest()}"


class _Progress:
    """Says now and then how far a long work has come."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._next_s = time.monotonic() + _TELL_EVERY_S

    def tell(self, number: int) -> None:
        if time.monotonic() >= self._next_s:
            say_aside(self._text.format(number))
            self._next_s = time.monotonic() + _TELL_EVERY_S


@dataclass(slots=True)
class _Told:
    """The runs of the rows: in numbers, or as a list in JSON that is written while it grows."""

    json_wanted: bool
    runs: int = 0
    new: int = 0

    def add(self, runs: list[Run]) -> None:
        for run in runs:
            if self.json_wanted:
                shown = as_json({"id": run.id, "key": run.key, "new": run.new, "note": run.note})
                sys.stdout.write((",\n " if self.runs else "[") + shown)
            self.runs += 1
            self.new += run.new

    def end(self) -> None:
        if self.json_wanted:
            sys.stdout.write("]\n")
            return
        known = self.runs - self.new
        before = f" and {known:,} known (--key NAME starts all anew)" if known else ""
        say(f"{_number(self.runs, 'row')}: {_number(self.new, 'new run')}{before}.")


def _number(number: int, what: str) -> str:
    return f"{number:,} {what}{'' if number == 1 else 's'}"
