"""The importer interface, and the code that importers share.

An `Importer` converts an `ImportRequest` to an `ImportResult`. Its `ImportReport` records whether each line of the
source files was translated, the reasons if it was not, and the errors in the files. The functions convert foreign names
to valid and unique Warrener names, build placeholder jobs, and quote shell arguments. See docs/reference/plugins.md.
"""

from __future__ import annotations

import os
import re
import shlex
from abc import ABC, abstractmethod
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import chain, count
from pathlib import Path
from typing import ClassVar

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import POSIX_SHEBANG
from warrener.core.validation_messages import ValidationProblem, format_name, format_problems
from warrener.fs.confined_reader import ConfinedFileReader, SourceLocation
from warrener.plugins import PluginGroup


class LineImportStatus(StrEnum):
    """How completely a source line was translated, ordered from best to worst."""

    SUPPORTED = "supported"
    IGNORED = "ignored"  # The line does not affect the work that the run performs.
    PARTIAL = "partial"
    UNSUPPORTED = "unsupported"


_STATUS_SEVERITY = {status: n for n, status in enumerate(LineImportStatus)}
_MAX_REASONS = 3
_MAX_PROBLEMS = 5_000
"""An import is aborted after this many problems. Only the first few are displayed anyway."""


@dataclass(slots=True)
class LineImportResult:
    """The import status of one source line, with the reasons for it."""

    line: SourceLocation
    text: str
    status: LineImportStatus = LineImportStatus.SUPPORTED
    reasons: list[str] = field(default_factory=list)

    @property
    def excerpt(self) -> str:
        """The beginning of the line, for display."""
        return format_name(" ".join(self.text[:200].split()))

    def __str__(self) -> str:
        reason = f": {'; '.join(self.reasons)}" if self.reasons else ""
        return f"{self.line}: {self.status}: {self.excerpt}{reason}"


class ImportBudget:
    """Keeps the time, memory and output of an import proportional to the size of its files.

    Includes, macros and settings for all nodes let a short file describe an enormous workflow. An importer therefore
    charges for all work that such constructs can repeat. The unit of cost is one character that is read or produced.
    """

    _INITIAL, _PER_INPUT_CHAR, _MAXIMUM = 30_000_000, 10_000, 1_000_000_000
    _STEP_COST = 100

    def __init__(self) -> None:
        self._cost = self._input_chars = 0
        self._seen: set[int] = set()

    def read(self, directory: ConfinedFileReader, name: str) -> str:
        """Read a file and charge for it. Only content that has not been read before raises the limit."""
        self.charge(steps=20 + name.count("/"))
        text = directory.read(name)
        if hash(text) not in self._seen:
            self._seen.add(hash(text))
            self._input_chars += len(text)
        self.charge(len(text), steps=sum(map(text.count, "\n \t\"'")))
        return text

    def charge(self, chars: int = 0, *, steps: int = 1) -> None:
        """Charge for characters, and for small steps such as handling one word or one edge.

        Raises:
            InvalidWorkflowError: If the budget is used up.
        """
        self._cost += chars + steps * self._STEP_COST
        if self._cost > min(self._INITIAL + self._PER_INPUT_CHAR * self._input_chars, self._MAXIMUM):
            message = (
                f"the imported files ({self._input_chars:,} characters) expand to too much work; reduce the repetition "
                "of included files, macros and dependencies, or import one copy and repeat it with for_each"
            )
            raise InvalidWorkflowError([message])


class ImportReport:
    """Collects the line statuses, problems and cost of one import. A line counts as supported by default."""

    def __init__(self) -> None:
        self.budget = ImportBudget()
        self._lines: dict[SourceLocation, LineImportResult] = {}
        self._problems: list[ValidationProblem] = []

    def __iter__(self) -> Iterator[LineImportResult]:
        """Iterate over the results file by file, in the order the files were read, and then by line number."""
        files = {line.file: n for n, line in enumerate(reversed(self._lines))}
        return iter(sorted(self._lines.values(), key=lambda result: (-files[result.line.file], result.line.number)))

    def add_line(self, line: SourceLocation, text: str) -> None:
        """Register a source line. It counts as supported unless `set_status` changes its status."""
        if line not in self._lines:
            self._lines[line] = LineImportResult(line, text)

    def set_status(self, line: SourceLocation, status: LineImportStatus, reason: str) -> None:
        """Record that a line was not fully translated, and why.

        The worst status wins. Each reason is recorded only once, even if the line applies to many tasks.
        """
        result = self._lines.setdefault(line, LineImportResult(line, ""))
        if _STATUS_SEVERITY[status] > _STATUS_SEVERITY[result.status]:
            result.status = status
        if reason not in result.reasons and len(result.reasons) < _MAX_REASONS:
            result.reasons.append(reason)

    def add_problem(
        self, line: SourceLocation, message: str, unknown_name: str = "", known_names: Iterable[object] = ()
    ) -> None:
        """Record an error. If `unknown_name` resembles one of `known_names`, the message suggests that name."""
        self._problems.append(ValidationProblem((str(line),), message, unknown_name, known_names))
        if len(self._problems) >= _MAX_PROBLEMS:
            self.raise_for_problems()

    @property
    def has_problems(self) -> bool:
        """Whether any problem has been recorded."""
        return bool(self._problems)

    def raise_for_problems(self) -> None:
        """Raise `InvalidWorkflowError` with all recorded problems, if there are any."""
        if self._problems:
            raise InvalidWorkflowError(format_problems(self._problems, lambda path: str(path[0])))


@dataclass(frozen=True, slots=True)
class ImportResult:
    """A workflow translated from another system, with the import report for its source lines."""

    definition: dict[str, Json]
    report: ImportReport
    counts: dict[str, int]
    """The number of imported elements of each type, for display."""
    note: str = ""
    """What the user needs in order to run the workflow. It is shown after the workflow is written to a file."""

    def format_counts(self) -> str:
        """Describe what was imported, such as `3 nodes, 1 retry`."""
        return format_counts(self.counts)


def format_counts(counts: Mapping[str, int]) -> str:
    """Format counts such as `{"nodes": 3, "retries": 1}` as `3 nodes, 1 retry`. The keys are regular plurals."""
    return ", ".join(
        f"1 {re.sub('ies$', 'y', plural).removesuffix('s')}" if number == 1 else f"{number} {plural}"
        for plural, number in counts.items()
    )


@dataclass(frozen=True, slots=True)
class ImportRequest:
    """The file to import, and the options of `warrener workflows import`.

    Attributes:
        file: The path of the file, as the user wrote it.
        name: The name for the workflow (`--name`). By default, the importer derives it from the file.
        directory: The root of all files that may be read (`--dir`). Use `open_directory` to read them.
        rescue: A file that lists the completed work, which the workflow should skip (`--rescue`).
        time_scale: The factor for recorded durations (`--time-scale`).
        real: Whether recorded tasks are replayed as jobs instead of function calls (`--real`).
    """

    file: str
    name: str | None = None
    directory: Path | None = None
    rescue: Path | None = None
    time_scale: float = 1.0
    real: bool = False

    def open_directory(self) -> ConfinedFileReader:
        """Return a file reader that is confined to `directory`, which defaults to the directory of the imported file.

        Imported files are untrusted, so an importer must read the files that they refer to in this way.
        """
        return ConfinedFileReader(self._root, display_path=str(self._root))

    def get_relative_path(self, path: str | Path) -> str:
        """Convert a path from the command line to a path relative to the root directory of the import."""
        return os.path.relpath(path, self._root)

    @property
    def _root(self) -> Path:
        return self.directory or Path(self.file).parent


class Importer(ABC):
    """The base class for importers, which convert the files of another system to workflows.

    The name of the entry point in the group `warrener.importers` is the value of `warrener workflows import --from`.
    """

    file_patterns: ClassVar[tuple[str, ...]] = ()
    """Glob patterns for the file names that select this importer without `--from`, such as `*.dag`."""
    options: ClassVar[tuple[str, ...]] = ()
    """The format-specific options that the importer supports. The command rejects the others.

    These are `--check`, which requires a report, `--rescue-of`, which requires `build_rescue_file`, and the options in
    `ImportRequest` other than `--name`.
    """

    @abstractmethod
    def convert(self, request: ImportRequest) -> ImportResult:
        """Convert a file. This must not write files, run the file's commands, or contact a gateway.

        A construct that cannot be converted is not an error. Record it with `ImportReport.set_status`, so that the
        user sees it and `--submit` refuses the workflow. The command validates the returned definition.

        Args:
            request: The file and the options.

        Returns:
            The workflow definition, with the report for the source lines.

        Raises:
            InvalidRequestError: If the file is unreadable or malformed. The message must name the file.
        """

    def build_rescue_file(self, request: ImportRequest, run: str) -> str:
        """Return a file with which the other system can continue where a run of the imported workflow ended.

        Args:
            request: The file and the options with which the workflow was imported.
            run: The ID of the run, or a unique prefix of it.

        Raises:
            InvalidRequestError: If the run does not belong to this file, or the format has no rescue files.
        """
        raise InvalidRequestError(f"{request.file}: this format has no rescue files, so {run} cannot be exported")


IMPORTERS = PluginGroup("warrener.importers", "importer", Importer)


_MAX_NAME_LENGTH = 120


def make_unique_name(preferred: str, taken: Container[str]) -> str:
    """Return `preferred` if it is not taken. Otherwise, append a hyphen and the first free number."""
    numbered = (f"{preferred[:56].strip('-')}-{number}" for number in count(2))
    return next(name for name in chain([preferred], numbered) if name not in taken)


def build_task_names(ids: Iterable[str]) -> dict[str, str]:
    """Map source IDs to valid and unique task names. An ID that is already a valid name is kept."""
    preferred = {
        source_id: re.sub(r"[^A-Za-z0-9_-]+", "-", source_id)[:_MAX_NAME_LENGTH].strip("-_") or "task"
        for source_id in ids
    }
    taken = {name for source_id, name in preferred.items() if source_id == name}
    last: dict[str, int] = {}
    names: dict[str, str] = {}
    for source_id, name in preferred.items():
        candidate, number = name, last.get(name, 1)
        while source_id != name and candidate in taken:
            number += 1
            candidate = f"{name}-{number}"
        last[name] = number
        taken.add(candidate)
        names[source_id] = candidate
    return names


NOOP_JOB: dict[str, Json] = {"argv": ["true"]}
"""The job for a task that has nothing to do."""


def build_failing_job(message: str) -> dict[str, Json]:
    """Return a job that prints `message` and fails. It replaces a job that could not be translated."""
    return {"shell": f"{POSIX_SHEBANG}echo {quote_shell_argument(message)} >&2\nexit 1\n"}


def quote_shell_argument(text: str) -> str:
    """Quote a string as a single argument in a shell script."""
    return escape_template_braces(shlex.quote(text))


def escape_template_braces(script: str) -> str:
    """Break up `{{` and `{%` in quoted shell text, so that they are not parsed as template syntax."""
    return re.sub(r"\{(?=[{%])", "{''", script)
