"""Verdicts: each line of another system's file was carried over, or why not; and the problems of the file.

Names of other systems become names that are valid here, without collisions.

Jobs that stand for others, and words for their shells.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import chain, count

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.posix import POSIX_SHEBANG
from warrener.core.validation import Problem, format_name, format_problems
from warrener.fs.confined import SourceLocation


class ImportStatus(StrEnum):
    """Whether a line was carried over, from the best answer to the worst."""

    SUPPORTED = "yes"
    IGNORED = "left out"  # nothing in the run's work depends on it
    PARTIAL = "partly"
    UNSUPPORTED = "no"


_STATUS_SEVERITY = {answer: n for n, answer in enumerate(ImportStatus)}
_MAX_REASONS = 3
MAX_IMPORT_LINES = 2_000_000
"""How many statements an import reads, in all files together."""
_MAX_PROBLEMS = 5_000
"""After so many problems an import ends; only the first ones are shown anyway."""


@dataclass(slots=True)
class LineResult:
    """The answer for one line, with its reasons."""

    line: SourceLocation
    text: str
    status: ImportStatus = ImportStatus.SUPPORTED
    reasons: list[str] = field(default_factory=list)

    @property
    def excerpt(self) -> str:
        """The beginning of the line, for people."""
        return format_name(" ".join(self.text[:200].split()))

    def __str__(self) -> str:
        reason = f": {'; '.join(self.reasons)}" if self.reasons else ""
        return f"{self.line}: {self.status}: {self.excerpt}{reason}"


class ImportReport:
    """Collects the verdicts and the problems of one import. A line of which nobody complains is carried over."""

    def __init__(self) -> None:
        self._lines: dict[SourceLocation, LineResult] = {}
        self._problems: list[Problem] = []

    def __iter__(self) -> Iterator[LineResult]:
        """Go through the verdicts by line, and file by file in the order in which these were read."""
        files = {line.file: n for n, line in enumerate(reversed(self._lines))}
        return iter(sorted(self._lines.values(), key=lambda result: (-files[result.line.file], result.line.number)))

    def add_line(self, line: SourceLocation, text: str) -> None:
        """Note a line; it is carried over unless `judge` says otherwise.

        Raises InvalidWorkflow if there are too many.
        """
        if line not in self._lines:
            if len(self._lines) >= MAX_IMPORT_LINES:
                raise InvalidWorkflowError(
                    [f"{line}: an import has at most {MAX_IMPORT_LINES:,} lines in all its files"]
                )
            self._lines[line] = LineResult(line, text)

    def set_status(self, line: SourceLocation, status: ImportStatus, reason: str) -> None:
        """Say what is lost of a line. The worst answer stands; a line that serves many tasks says each reason once."""
        result = self._lines.setdefault(line, LineResult(line, ""))
        if _STATUS_SEVERITY[status] > _STATUS_SEVERITY[result.status]:
            result.status = status
        if reason not in result.reasons and len(result.reasons) < _MAX_REASONS:
            result.reasons.append(reason)

    def add_problem(
        self, line: SourceLocation, message: str, unknown_name: str = "", known_names: Iterable[object] = ()
    ) -> None:
        """Note a problem. `word` may be a misspelling of one of the `known` words."""
        self._problems.append(Problem((str(line),), message, unknown_name, known_names))
        if len(self._problems) >= _MAX_PROBLEMS:
            self.raise_for_problems()

    @property
    def has_problems(self) -> bool:
        """Tell whether something is wrong."""
        return bool(self._problems)

    def raise_for_problems(self) -> None:
        """Raise InvalidWorkflow with all problems, if there are any."""
        if self._problems:
            raise InvalidWorkflowError(format_problems(self._problems, lambda path: str(path[0])))


@dataclass(frozen=True, slots=True)
class ImportResult:
    """A translated workflow of another system, with what became of its lines."""

    definition: dict[str, Json]
    report: ImportReport
    counts: dict[str, int]
    """How much there is of what, for people."""
    bundle: tuple[dict[str, Json], ...] = ()
    """All definitions, if the file is a set of them; `definition` is the first."""


_MAX_NAME_LENGTH = 120


def sanitize_workflow_name(name: str, fallback: str) -> str:
    """Return a valid name of a workflow that is as near as possible; `otherwise` if nothing of it is left."""
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")[:64].strip("-") or fallback


def make_unique_name(preferred: str, taken: Container[str], separator: str = "-") -> str:
    """Return a name that is not taken: the wanted one, or one with a number after the sign."""
    numbered = (f"{preferred[:56].strip('-')}{separator}{number}" for number in count(2))
    return next(name for name in chain([preferred], numbered) if name not in taken)


def build_task_names(ids: Iterable[str]) -> dict[str, str]:
    """Turn the ids into different names of tasks; a valid id stays as it is."""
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
"""The job of a task without work."""


def build_failing_job(message: str) -> dict[str, Json]:
    """Return a job that fails, and says why: it stands for one that could not be carried over."""
    return {"shell": f"{POSIX_SHEBANG}echo {quote_shell_argument(message)} >&2\nexit 1\n"}


def quote_shell_argument(text: str) -> str:
    """Write a text as one word of a shell's script."""
    return escape_template_braces(shlex.quote(text))


def escape_template_braces(script: str) -> str:
    """Keep quoted braces apart that would begin a template, or a statement of one."""
    return re.sub(r"\{(?=[{%])", "{''", script)
