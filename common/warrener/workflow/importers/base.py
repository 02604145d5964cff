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

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.posix import POSIX_SHEBANG
from warrener.core.validation import Problem, printable, sentences
from warrener.fs.confined import Line


class Answer(StrEnum):
    """Whether a line was carried over, from the best answer to the worst."""

    YES = "yes"
    LEFT_OUT = "left out"  # nothing in the run's work depends on it
    PARTLY = "partly"
    NO = "no"


_ORDER = {answer: n for n, answer in enumerate(Answer)}
_MOST_REASONS = 3
MAX_LINES = 2_000_000
"""How many statements an import reads, in all files together."""
_MAX_PROBLEMS = 5_000
"""After so many problems an import ends; only the first ones are shown anyway."""


@dataclass(slots=True)
class LineVerdict:
    """The answer for one line, with its reasons."""

    line: Line
    text: str
    answer: Answer = Answer.YES
    reasons: list[str] = field(default_factory=list)

    @property
    def says(self) -> str:
        """The beginning of the line, for people."""
        return printable(" ".join(self.text[:200].split()))

    def __str__(self) -> str:
        why = f": {'; '.join(self.reasons)}" if self.reasons else ""
        return f"{self.line}: {self.answer}: {self.says}{why}"


class Verdicts:
    """Collects the verdicts and the problems of one import. A line of which nobody complains is carried over."""

    def __init__(self) -> None:
        self._lines: dict[Line, LineVerdict] = {}
        self._problems: list[Problem] = []

    def __iter__(self) -> Iterator[LineVerdict]:
        """Go through the verdicts by line, and file by file in the order in which these were read."""
        files = {line.file: n for n, line in enumerate(reversed(self._lines))}
        return iter(sorted(self._lines.values(), key=lambda one: (-files[one.line.file], one.line.number)))

    def take(self, line: Line, text: str) -> None:
        """Note a line; it is carried over unless `judge` says otherwise.

        Raises InvalidWorkflow if there are too many.
        """
        if line not in self._lines:
            if len(self._lines) >= MAX_LINES:
                raise InvalidWorkflow([f"{line}: an import has at most {MAX_LINES:,} lines in all its files"])
            self._lines[line] = LineVerdict(line, text)

    def judge(self, line: Line, answer: Answer, reason: str) -> None:
        """Say what is lost of a line. The worst answer stands; a line that serves many tasks says each reason once."""
        verdict = self._lines.setdefault(line, LineVerdict(line, ""))
        if _ORDER[answer] > _ORDER[verdict.answer]:
            verdict.answer = answer
        if reason not in verdict.reasons and len(verdict.reasons) < _MOST_REASONS:
            verdict.reasons.append(reason)

    def wrong(self, line: Line, says: str, word: str = "", known: Iterable[object] = ()) -> None:
        """Note a problem. `word` may be a misspelling of one of the `known` words."""
        self._problems.append(Problem((str(line),), says, word, known))
        if len(self._problems) >= _MAX_PROBLEMS:
            self.check()

    @property
    def found_problems(self) -> bool:
        """Tell whether something is wrong."""
        return bool(self._problems)

    def check(self) -> None:
        """Raise InvalidWorkflow with all problems, if there are any."""
        if self._problems:
            raise InvalidWorkflow(sentences(self._problems, lambda path: str(path[0])))


@dataclass(frozen=True, slots=True)
class Imported:
    """A translated workflow of another system, with what became of its lines."""

    definition: dict[str, Json]
    verdicts: Verdicts
    counts: dict[str, int]
    """How much there is of what, for people."""
    bundle: tuple[dict[str, Json], ...] = ()
    """All definitions, if the file is a set of them; `definition` is the first."""


_LONGEST_NAME = 120


def workflow_name(name: str, otherwise: str) -> str:
    """Return a valid name of a workflow that is as near as possible; `otherwise` if nothing of it is left."""
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")[:64].strip("-") or otherwise


def free_name(wanted: str, taken: Container[str], sign: str = "-") -> str:
    """Return a name that is not taken: the wanted one, or one with a number after the sign."""
    numbered = (f"{wanted[:56].strip('-')}{sign}{number}" for number in count(2))
    return next(name for name in chain([wanted], numbered) if name not in taken)


def task_names(ids: Iterable[str]) -> dict[str, str]:
    """Turn the ids into different names of tasks; a valid id stays as it is."""
    wanted = {one: re.sub(r"[^A-Za-z0-9_-]+", "-", one)[:_LONGEST_NAME].strip("-_") or "task" for one in ids}
    taken = {name for one, name in wanted.items() if one == name}
    last: dict[str, int] = {}
    names: dict[str, str] = {}
    for one, name in wanted.items():
        free, number = name, last.get(name, 1)
        while one != name and free in taken:
            number += 1
            free = f"{name}-{number}"
        last[name] = number
        taken.add(free)
        names[one] = free
    return names


NOTHING: dict[str, Json] = {"argv": ["true"]}
"""The job of a task without work."""


def stand_in(says: str) -> dict[str, Json]:
    """Return a job that fails, and says why: it stands for one that could not be carried over."""
    return {"shell": f"{POSIX_SHEBANG}echo {shell_word(says)} >&2\nexit 1\n"}


def shell_word(text: str) -> str:
    """Write a text as one word of a shell's script."""
    return braces_apart(shlex.quote(text))


def braces_apart(script: str) -> str:
    """Keep quoted braces apart that would begin a template, or a statement of one."""
    return re.sub(r"\{(?=[{%])", "{''", script)
