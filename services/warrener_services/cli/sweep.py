"""Implement `warrener submit --param-file`, which submits one run per row of a CSV or JSON Lines file.

The file is read twice, so that all rows are validated before the first run is submitted. Neither pass keeps the rows in
memory, so the file can be of any length. Each run's idempotency key is derived from the workflow and the parameters.
Repeating the command therefore finds the existing runs, and continues an interrupted submission.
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
from warrener.client.gateway_address import get_default_owner
from warrener.client.sync_client import Run
from warrener.client.workflow_files import LoadedWorkflow
from warrener.core.cpu_limit import get_thread_cpu_s
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, WarrenerError
from warrener.core.json_utils import Json, dump_json
from warrener.core.validation_messages import describe_value, format_name, suggest_name
from warrener.messages.base import split_into_batches
from warrener.packaging.uploads import Upload
from warrener.workflows.loader import parse_plain_scalar, parse_yaml
from warrener.workflows.param_layers import build_layer, merge_params
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.params import STRING_PARAM_TYPES, ParamSpec, find_param
from warrener_services.cli.formatting.terminal import OverloadRetryPrinter, format_json, print_line, print_stderr
from warrener_services.cli.options import open_client

MAX_LINE_CHARS = 1024 * 1024
"""The maximum length of a line."""
_SCALAR_TYPES = ("integer", "number", "boolean")


@dataclass(frozen=True, slots=True)
class SweepFileEntry:
    """The parameters of one run and the line on which they start. `problems` lists the errors in reading the row."""

    line: int
    params: dict[str, Json]
    problems: list[str] = field(default_factory=list)


def read_param_rows(file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[SweepFileEntry]:
    """Yield the rows of a parameter file, skipping blank lines.

    Raises:
        InvalidRequestError: If the file cannot be opened or decoded.
        InvalidWorkflowError: If a format error makes it impossible to read any further.
    """
    reader = {".csv": _read_csv_rows, ".jsonl": _read_json_rows, ".ndjson": _read_json_rows}.get(file.suffix.lower())
    if reader is None:
        raise InvalidRequestError(f"--param-file {file}: the file name must end in .csv or .jsonl")
    try:
        with file.open(encoding="utf-8-sig", newline="") as text:
            yield from reader(text, file, specs)
    except OSError as error:
        raise InvalidRequestError(f"--param-file {file}: cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise InvalidRequestError(f"--param-file {file}: it is not valid UTF-8") from error


def _read_lines(text: TextIO, file: Path) -> Iterator[str]:
    number = 0
    while line := text.readline(MAX_LINE_CHARS + 1):
        number += 1
        if len(line) > MAX_LINE_CHARS:
            raise InvalidWorkflowError([f"{file}:{number}: the line is longer than {MAX_LINE_CHARS:,} characters"])
        yield line.removeprefix("\ufeff")  # In concatenated files, each part may start with a byte order mark.


# JSON Lines


def _read_json_rows(text: TextIO, file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[SweepFileEntry]:
    del specs  # JSON values are already typed.
    for number, line in enumerate(_read_lines(text, file), start=1):
        if not line.strip():
            continue
        try:
            value = json.loads(line)
        except (ValueError, RecursionError):
            yield SweepFileEntry(number, {}, ['expected a JSON object, such as {"year": 2012}'])
            continue
        if isinstance(value, dict):
            yield SweepFileEntry(number, value)
        else:
            yield SweepFileEntry(
                number, {}, [f'expected a JSON object, such as {{"year": 2012}}, got {describe_value(value)}']
            )


# CSV


def _read_csv_rows(text: TextIO, file: Path, specs: Mapping[str, ParamSpec]) -> Iterator[SweepFileEntry]:
    """Read a CSV file whose header row names the parameters. An empty cell omits its parameter."""
    table = csv.reader(_read_lines(text, file), strict=True)
    names: list[str] = []
    line = 1
    while True:
        try:
            cells = next(table, None)
        except csv.Error as error:
            raise InvalidWorkflowError(
                [f"{file}:{line}: this row is not valid CSV ({error}); quotes may be missing"]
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
        f"{location}: the header must list parameters, "
        f"but the workflow has no {format_name(name)!r}{suggest_name(name, specs)}"
        for name in names
        if name.partition(".")[0] not in specs
    ]
    problems += [
        f"{location}: the column {name} appears twice" for name in dict.fromkeys(names) if names.count(name) > 1
    ]
    if problems:
        raise InvalidWorkflowError(problems)
    return names


def _parse_csv_row(line: int, names: list[str], cells: list[str], specs: Mapping[str, ParamSpec]) -> SweepFileEntry:
    if len(cells) != len(names):
        return SweepFileEntry(line, {}, [f"the row has {len(cells)} cells, but the header has {len(names)}"])
    row = SweepFileEntry(line, {})
    for name, cell in zip(names, cells, strict=True):
        if cell:
            try:
                value = _parse_cell(find_param(specs, name) or ParamSpec(), cell)
                row.params.update(merge_params(row.params, build_layer(name, value)))
            except InvalidWorkflowError:
                row.problems.append(f"params.{name}: {describe_value(cell)} is not a valid YAML value")
    return row


def _parse_cell(spec: ParamSpec, cell: str) -> Json:
    """Parse a cell according to its parameter's type. Strings are kept as they are."""
    if spec.type in STRING_PARAM_TYPES:
        return cell
    return parse_plain_scalar(cell.strip()) if spec.type in _SCALAR_TYPES else parse_yaml(cell, "cell")[0]


_MAX_BATCH_CHARS = 256 * 1024
"""The maximum total length of the parameters of all runs in one request."""
_MAX_BATCH_PLANNING_S = 1.0
"""The CPU time that the gateway may need to plan the runs of one request, as measured while validating the rows."""
_PROGRESS_INTERVAL_S = 5.0


@dataclass(frozen=True, slots=True)
class ParameterSweep:
    """A set of runs of one workflow that differ in their parameters.

    `run` holds the values that all runs share. Its key is the prefix of each run's key.
    """

    definition: WorkflowDefinition
    file: Path
    run: RunRequest
    owner: str | None = None
    package: Upload | None = None
    configuration: tuple[Json, ...] = ()

    def submit(self, *, as_json: bool = False) -> None:
        """Validate all rows, then submit their runs.

        Raises:
            InvalidRequestError: If any row is invalid. In that case, nothing is submitted.
        """
        started_s = get_thread_cpu_s()
        rows = self._validate_rows()
        row_s = max(get_thread_cpu_s() - started_s, 1e-6) / rows
        batch_size = max(1, min(MAX_PAGE_SIZE, int(_MAX_BATCH_PLANNING_S / row_s)))
        summary = _SweepSummary(as_json=as_json)
        progress = _SweepProgressPrinter(f"submitted {{:,}} of {rows:,} rows")
        try:
            with open_client(self.definition.directory, submits=True, on_busy=OverloadRetryPrinter()) as client:
                definition = client.upload_workflow(
                    LoadedWorkflow(self.definition, self.package, Path.cwd(), {}, configuration=self.configuration),
                    (row.params for row in self._read_rows()),
                    project=self.run.project,
                    on_progress=print_stderr,
                )
                for batch in self._build_batches(batch_size):
                    summary.add(client.submit_many(definition, batch, owner=self.owner))
                    progress.report(summary.runs)
        except (WarrenerError, KeyboardInterrupt):
            print_stderr(f"{summary.runs:,} of {rows:,} rows were submitted; repeat the command to submit the rest.")
            raise
        summary.finish()

    def _validate_rows(self) -> int:
        """Validate all rows, and return their number."""
        rows = invalid = 0
        progress = _SweepProgressPrinter("checked {:,} rows")
        for row in self._read_rows():
            rows += 1
            if problems := row.problems or self._validate_params(row.params):
                invalid += 1
                for problem in problems:
                    print_stderr(f"{self.file}:{row.line}: {problem}")
            progress.report(rows)
        if invalid:
            raise InvalidRequestError(
                f"{invalid:,} of {rows:,} rows of {self.file} are invalid, so nothing was submitted"
            )
        if not rows:
            raise InvalidRequestError(f"{self.file} has no rows, so there is nothing to submit")
        return rows

    def _read_rows(self) -> Iterator[SweepFileEntry]:
        """Yield each row merged with the shared parameters. The row's own values take precedence."""
        for row in read_param_rows(self.file, self.definition.params):
            yield replace(row, params=merge_params(self.run.params, row.params))

    def _validate_params(self, params: Mapping[str, Json]) -> list[str]:
        facts = RunAttributes("0" * 16, self.owner or get_default_owner(), self.run.logical_time, self.run.priority)
        try:
            self.definition.plan(params, run=facts)
        except InvalidWorkflowError as error:
            return list(error.problems)
        return []

    def _build_batches(self, batch_size: int) -> Iterator[list[RunRequest]]:
        runs = (
            self.run.model_copy(update={"params": row.params, "key": self._build_run_key(row.params)})
            for row in self._read_rows()
        )
        return split_into_batches(
            runs, lambda run: len(dump_json(run.params)), max_items=batch_size, max_size=_MAX_BATCH_CHARS
        )

    def _build_run_key(self, params: Mapping[str, Json]) -> str:
        """Derive a run's idempotency key from its workflow, parameters and logical time.

        Identical rows therefore give only one run.
        """
        moment: datetime | None = self.run.logical_time
        text = json.dumps([self.definition.digest, params, moment and moment.isoformat()], sort_keys=True)
        return f"{self.run.key or 'row'}-{hashlib.blake2b(text.encode(), digest_size=10).hexdigest()}"


class _SweepProgressPrinter:
    """Prints the progress of a long operation at regular intervals."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S

    def report(self, number: int) -> None:
        if time.monotonic() >= self._next_s:
            print_stderr(self._text.format(number))
            self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S


@dataclass(slots=True)
class _SweepSummary:
    """Reports the submitted runs, either as final counts or as a JSON list that is streamed while it grows."""

    as_json: bool
    runs: int = 0
    new: int = 0

    def add(self, runs: list[Run]) -> None:
        for run in runs:
            if self.as_json:
                text = format_json({"id": run.id, "key": run.key, "new": run.new, "note": run.note})
                sys.stdout.write((",\n " if self.runs else "[") + text)
            self.runs += 1
            self.new += run.new

    def finish(self) -> None:
        if self.as_json:
            sys.stdout.write("]\n")
            return
        known = self.runs - self.new
        before = f" and {known:,} already submitted (use a new --key to run them all again)" if known else ""
        print_line(f"{_format_count(self.runs, 'row')}: {_format_count(self.new, 'new run')}{before}.")


def _format_count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
