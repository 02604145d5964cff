"""Implement `warrener submit --param-file`, which submits one run per row of a table or a JSON Lines file.

All rows are validated before the first run is submitted. Only the file's text stays in memory, and is parsed again for
each pass. Each run's idempotency key is derived from the workflow and the parameters. Repeating the command therefore
finds the existing runs, and continues an interrupted submission.
"""

from __future__ import annotations

import hashlib
import json
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import RunRequest
from warrener.client.gateway_address import get_default_owner
from warrener.client.sync_client import Run
from warrener.client.workflow_files import LoadedWorkflow
from warrener.core.cpu_limit import get_thread_cpu_s
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, WarrenerError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import describe_value, format_name, suggest_name
from warrener.fs.safe_io import read_bytes
from warrener.messages.base import split_into_batches
from warrener.packaging.uploads import Upload
from warrener.workflows.param_layers import merge_params
from warrener.workflows.param_values import ValueReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.params import ParamSpec, flatten_params
from warrener.workflows.tables.reader import Table, decode_table, parse_table
from warrener.workflows.tables.records import TableError
from warrener.workflows.tables.workbooks import WORKBOOK_SUFFIXES
from warrener_services.cli.formatting.terminal import OverloadRetryPrinter, format_json, print_line, print_stderr
from warrener_services.cli.options import open_client

MAX_PARAM_FILE_BYTES = 256 * 1024 * 1024
"""The maximum size of the file."""
_TABLE_SUFFIXES = (".csv", ".tsv", ".txt", *WORKBOOK_SUFFIXES)
_JSON_LINES_SUFFIXES = (".jsonl", ".ndjson")


@dataclass(frozen=True, slots=True)
class SweepFileEntry:
    """The parameters of one run and the line on which they start. `problems` lists the errors in reading the row."""

    line: int
    params: dict[str, Json]
    problems: list[str] = field(default_factory=list)


def read_param_file(file: Path) -> str:
    """Return the text for `iter_param_rows`. Raise `InvalidRequestError` if the file cannot be read or decoded."""
    if file.suffix.lower() not in (*_TABLE_SUFFIXES, *_JSON_LINES_SUFFIXES):
        raise InvalidRequestError(f"--param-file {file}: the file name must end in .csv, .tsv, .xlsx or .jsonl")
    try:
        return decode_table(str(file), read_bytes(file, MAX_PARAM_FILE_BYTES))
    except OSError as error:
        raise InvalidRequestError(f"--param-file {file}: cannot be read: {error.strerror}") from error
    except TableError as error:
        raise InvalidRequestError(f"--param-file {error}") from error


def iter_param_rows(
    file: Path, text: str, specs: Mapping[str, ParamSpec], on_note: Callable[[str], object] = str
) -> Iterator[SweepFileEntry]:
    """Yield the rows of a parameter file. After the last one, `on_note` is told what was skipped, if anything.

    Raises:
        InvalidWorkflowError: If a format error makes it impossible to read any further.
    """
    if file.suffix.lower() in _JSON_LINES_SUFFIXES:
        yield from _iter_json_rows(text)
        return
    try:
        table = parse_table(str(file), text, {*specs, *flatten_params(specs)})
        _check_header(table, specs)
        yield from _iter_table_rows(table, ValueReader(specs))
    except TableError as error:
        raise InvalidWorkflowError([str(error)]) from None
    if skipped := table.describe_skipped():
        on_note(f"{file}: {skipped}")


def _iter_json_rows(text: str) -> Iterator[SweepFileEntry]:
    # In concatenated files, each part may start with a byte order mark.
    for number, line in enumerate(re.finditer(r"\ufeff?([^\r\n]*)(?:\r\n?|\n|\Z)", text), start=1):
        if not line[1].strip():
            continue
        try:
            value = json.loads(line[1])
        except (ValueError, RecursionError):
            yield SweepFileEntry(number, {}, ['expected a JSON object, such as {"year": 2012}'])
            continue
        if isinstance(value, dict):
            yield SweepFileEntry(number, value)
        else:
            yield SweepFileEntry(
                number, {}, [f'expected a JSON object, such as {{"year": 2012}}, got {describe_value(value)}']
            )


def _check_header(table: Table, specs: Mapping[str, ParamSpec]) -> None:
    location = f"{table.name}:{table.line}"
    problems = [
        f"{location}: the first column has no name; name it after a parameter, or remove it"
        if table.has_row_names and not n
        else f"{location}: the header must list parameters, "
        f"but the workflow has no {format_name(name)!r}{suggest_name(name, specs)}"
        for n, name in enumerate(table.columns)
        if name and name.partition(".")[0] not in specs
    ]
    if problems:
        raise InvalidWorkflowError(problems)


def _iter_table_rows(table: Table, reader: ValueReader) -> Iterator[SweepFileEntry]:
    """Yield the rows of a table whose header names the parameters. An empty cell omits its parameter."""
    for line, cells in table.iter_rows():
        row = SweepFileEntry(line, {})
        for number, (name, cell) in enumerate(zip(table.columns, cells, strict=True), start=1):
            if cell and not name:
                row.problems.append(f"column {number} has no name; name it after a parameter, or remove it")
            elif cell:
                try:
                    row.params.update(merge_params(row.params, reader.read_text(name, cell, f"params.{name}")))
                except InvalidWorkflowError as error:
                    row.problems.extend(error.problems)
        yield row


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

    def submit(self, *, choose: Sequence[str] = (), as_json: bool = False) -> None:
        """Validate all rows, then submit their runs.

        Raises:
            InvalidRequestError: If any row is invalid. In that case, nothing is submitted.
        """
        text = read_param_file(self.file)
        started_s = get_thread_cpu_s()
        rows = self._validate_rows(text)
        row_s = max(get_thread_cpu_s() - started_s, 1e-6) / rows
        batch_size = max(1, min(MAX_PAGE_SIZE, int(_MAX_BATCH_PLANNING_S / row_s)))
        summary = _SweepSummary(as_json=as_json)
        progress = _SweepProgressPrinter(f"submitted {{:,}} of {rows:,} rows")
        try:
            with open_client(self.definition.directory, submits=True, on_busy=OverloadRetryPrinter()) as client:
                definition = client.upload_workflow(
                    LoadedWorkflow(
                        self.definition,
                        self.package,
                        Path.cwd(),
                        {},
                        configuration=self.configuration,
                        project=Path(self.definition.directory or "."),
                    ),
                    (row.params for row in self._read_rows(text)),
                    project=self.run.project,
                    on_progress=print_stderr,
                    choose=choose,
                )
                for batch in self._build_batches(text, batch_size):
                    summary.add(client.submit_many(definition, batch, owner=self.owner))
                    progress.report(summary.runs)
        except (WarrenerError, KeyboardInterrupt):
            print_stderr(f"{summary.runs:,} of {rows:,} rows were submitted; repeat the command to submit the rest.")
            raise
        summary.finish()

    def _validate_rows(self, text: str) -> int:
        """Validate all rows, and return their number."""
        rows = invalid = 0
        progress = _SweepProgressPrinter("checked {:,} rows")
        for row in self._read_rows(text, lambda note: print_stderr(f"note: {note}")):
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

    def _read_rows(self, text: str, on_note: Callable[[str], object] = str) -> Iterator[SweepFileEntry]:
        """Yield each row merged with the shared parameters. The row's own values take precedence."""
        for row in iter_param_rows(self.file, text, self.definition.params, on_note):
            yield replace(row, params=merge_params(self.run.params, row.params))

    def _validate_params(self, params: Mapping[str, Json]) -> list[str]:
        facts = RunAttributes("0" * 16, self.owner or get_default_owner(), self.run.logical_time, self.run.priority)
        try:
            self.definition.plan(ValueReader(self.definition.params).read_json(params), run=facts)
        except InvalidWorkflowError as error:
            return list(error.problems)
        return []

    def _build_batches(self, text: str, batch_size: int) -> Iterator[list[RunRequest]]:
        runs = (
            self.run.model_copy(update={"params": row.params, "key": self._build_run_key(row.params)})
            for row in self._read_rows(text)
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
