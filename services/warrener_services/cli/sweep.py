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

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import RunRequest
from warrener.client.address import get_default_owner
from warrener.client.sync_client import Client, Run
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, WarrenerError
from warrener.core.json_utils import Json, dump_json
from warrener.core.validation import describe_value, format_name, suggest_name
from warrener.workflow.loader import parse_plain_scalar, parse_yaml
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.plan import RunContext
from warrener.workflow.spec.params import STRING_PARAM_TYPES, ParamSpec
from warrener.workflow.templates.filters import EvaluationBudget
from warrener_services.cli.formatting.terminal import OverloadReporter, format_json, print_line, print_stderr

MAX_LINE_CHARS = 1024 * 1024
"""The longest line, in characters."""
_SCALAR_TYPES = ("integer", "number", "boolean")


@dataclass(frozen=True, slots=True)
class ParamRow:
    """The parameters of a run, and the line on which they begin; with problems, it cannot be read."""

    line: int
    params: dict[str, Json]
    problems: list[str] = field(default_factory=list)


def read_param_rows(file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[ParamRow]:
    """Yield the rows of a file; blank lines count for none.

    Raises Refused for a file that cannot be read, and InvalidWorkflow for one that cannot be read any further.
    """
    reader = {".csv": _read_csv_rows, ".jsonl": _read_json_rows, ".ndjson": _read_json_rows}.get(file.suffix.lower())
    if reader is None:
        raise InvalidRequestError(f"--param-file {file}: name it .csv (a table) or .jsonl (a mapping on each line)")
    try:
        with file.open(encoding="utf-8-sig", newline="") as text:
            yield from reader(text, file, specs)
    except OSError as error:
        raise InvalidRequestError(f"--param-file {file}: cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise InvalidRequestError(f"--param-file {file}: it is no text in UTF-8") from error


def _read_lines(text: TextIO, file: Path) -> Iterator[str]:
    number = 0
    while line := text.readline(MAX_LINE_CHARS + 1):
        number += 1
        if len(line) > MAX_LINE_CHARS:
            raise InvalidWorkflowError([f"{file}:{number}: the line is longer than {MAX_LINE_CHARS:,} characters"])
        yield line.removeprefix("\ufeff")  # files that were joined have a byte order mark each


# ── lines of JSON ───────────────────────────────────────────────────────────────────────────────────────────────


def _read_json_rows(text: TextIO, file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[ParamRow]:
    del specs  # the values have their types
    for number, line in enumerate(_read_lines(text, file), start=1):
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
            yield ParamRow(number, {}, [f'expected a mapping, as {{"year": 2012}}, got {describe_value(value)}'])


# ── tables ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _read_csv_rows(text: TextIO, file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[ParamRow]:
    """Read a table whose first line names the parameters. An empty cell leaves its parameter out."""
    table = csv.reader(_read_lines(text, file), strict=True)
    names: list[str] = []
    line = 1
    while True:
        try:
            cells = next(table, None)
        except csv.Error as error:
            raise InvalidWorkflowError(
                [f"{file}:{line}: this row is no CSV ({error}); quotes may be missing"]
            ) from None
        if cells is None:
            return
        if cells and not names:
            names = _parse_csv_header(cells, f"{file}:{line}", specs)
        elif cells:
            yield _parse_csv_row(line, names, cells, specs)
        line = table.line_num + 1


def _parse_csv_header(cells: list[str], location: str, specs: Mapping[str, ParamSpec]) -> list[str]:
    names = [cell.strip() for cell in cells]
    problems = [
        f"{location}: the first line names parameters, "
        f"and the workflow has no {format_name(name)!r}{suggest_name(name, specs)}"
        for name in names
        if name not in specs
    ]
    problems += [f"{location}: {name} is there twice" for name in dict.fromkeys(names) if names.count(name) > 1]
    if problems:
        raise InvalidWorkflowError(problems)
    return names


def _parse_csv_row(line: int, names: list[str], cells: list[str], specs: Mapping[str, ParamSpec]) -> ParamRow:
    if len(cells) != len(names):
        return ParamRow(line, {}, [f"it has {len(cells)} cells, and the first line has {len(names)}"])
    row = ParamRow(line, {})
    for name, cell in zip(names, cells, strict=True):
        if cell:
            try:
                row.params[name] = _parse_cell(specs[name], cell)
            except InvalidWorkflowError:
                row.problems.append(f"params.{name}: {describe_value(cell)} is no YAML value")
    return row


def _parse_cell(spec: ParamSpec, cell: str) -> Json:
    """Read a cell by the type of its parameter: text stays text."""
    if spec.type in STRING_PARAM_TYPES:
        return cell
    return parse_plain_scalar(cell.strip()) if spec.type in _SCALAR_TYPES else parse_yaml(cell, "cell")[0]


_MAX_BATCH_CHARS = 256 * 1024
"""The longest parameters of one request, all of its runs together."""
_MAX_BATCH_COST = 1_000_000_000
"""The most work of planning in one request: a third of what the gateway allows."""
_PROGRESS_INTERVAL_S = 5.0


@dataclass(frozen=True, slots=True)
class ParameterSweep:
    """Runs of one workflow that differ in their parameters. `run` has what they share; its key begins all of theirs."""

    definition: WorkflowDefinition
    file: Path
    run: RunRequest
    owner: str = field(default_factory=get_default_owner)

    def submit(self, *, json_wanted: bool = False) -> None:
        """Check every row, then submit their runs; raises Refused if a row is faulty, and nothing is submitted then."""
        rows, batch_size = self._validate_rows()
        summary = _SweepSummary(json_wanted=json_wanted)
        progress = _ProgressReporter(f"submitted {{:,}} of {rows:,} rows")
        try:
            with Client(on_busy=OverloadReporter()) as client:
                for batch in self._build_batches(batch_size):
                    summary.add(client.submit_many(self.definition.definition, batch, owner=self.owner))
                    progress.report(summary.runs)
        except (WarrenerError, KeyboardInterrupt):
            print_stderr(f"{summary.runs:,} of {rows:,} rows were submitted; the same command goes on with the others.")
            raise
        summary.finish()

    def _validate_rows(self) -> tuple[int, int]:
        """Return the number of rows, and how many of them one request may have."""
        rows = invalid = 0
        max_cost = 1
        progress = _ProgressReporter("checked {:,} rows")
        for row in self._read_rows():
            rows += 1
            budget = EvaluationBudget()
            if problems := row.problems or self._validate_params(row.params, budget):
                invalid += 1
                for problem in problems:
                    print_stderr(f"{self.file}:{row.line}: {problem}")
            max_cost = max(max_cost, budget.cost)
            progress.report(rows)
        if invalid:
            raise InvalidRequestError(
                f"{invalid:,} of {rows:,} rows of {self.file} are faulty, and nothing was submitted"
            )
        if not rows:
            raise InvalidRequestError(f"{self.file} has no rows, so there is nothing to submit")
        return rows, max(1, min(MAX_PAGE_SIZE, _MAX_BATCH_COST // max_cost))

    def _read_rows(self) -> Iterator[ParamRow]:
        """Yield the rows with the parameters that all runs share; those of a row win."""
        for row in read_param_rows(self.file, self.definition.params):
            yield replace(row, params={**self.run.params, **row.params})

    def _validate_params(self, params: Mapping[str, Json], budget: EvaluationBudget) -> list[str]:
        facts = RunContext("0" * 16, self.owner, self.run.logical_time, self.run.priority)
        try:
            self.definition.plan(params, run=facts, eval_budget=budget)
        except InvalidWorkflowError as error:
            return list(error.problems)
        return []

    def _build_batches(self, batch_size: int) -> Iterator[list[RunRequest]]:
        batch: list[RunRequest] = []
        characters = 0
        for row in self._read_rows():
            characters += len(dump_json(row.params))
            if batch and (len(batch) == batch_size or characters > _MAX_BATCH_CHARS):
                yield batch
                batch, characters = [], len(dump_json(row.params))
            batch.append(self.run.model_copy(update={"params": row.params, "key": self._build_run_key(row.params)}))
        if batch:
            yield batch

    def _build_run_key(self, params: Mapping[str, Json]) -> str:
        """Name a run by what makes it what it is. Equal rows are one run."""
        moment: datetime | None = self.run.logical_time
        text = json.dumps([self.definition.digest, params, moment and moment.isoformat()], sort_keys=True)
        return f"{self.run.key or 'row'}-{hashlib.blake2b(text.encode(), digest_size=10).hexdigest()}"


class _ProgressReporter:
    """Says now and then how far a long work has come."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S

    def report(self, number: int) -> None:
        if time.monotonic() >= self._next_s:
            print_stderr(self._text.format(number))
            self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S


@dataclass(slots=True)
class _SweepSummary:
    """The runs of the rows: in numbers, or as a list in JSON that is written while it grows."""

    json_wanted: bool
    runs: int = 0
    new: int = 0

    def add(self, runs: list[Run]) -> None:
        for run in runs:
            if self.json_wanted:
                text = format_json({"id": run.id, "key": run.key, "new": run.new, "note": run.note})
                sys.stdout.write((",\n " if self.runs else "[") + text)
            self.runs += 1
            self.new += run.new

    def finish(self) -> None:
        if self.json_wanted:
            sys.stdout.write("]\n")
            return
        known = self.runs - self.new
        before = f" and {known:,} known (--key NAME starts all anew)" if known else ""
        print_line(f"{_format_count(self.runs, 'row')}: {_format_count(self.new, 'new run')}{before}.")


def _format_count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
