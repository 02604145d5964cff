"""Decides whether a generated project has done the same under Warrener as under plain Python."""

from __future__ import annotations

import itertools
import json
import re
import sqlite3
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any

from tests.reference.python.probe import Probe
from tests.reference.python.project_generator import Project

_STAMP_PATTERN = re.compile(r"\d{8}-\d{6}-\d{6}")
_IGNORED_PATTERN = re.compile(r"(^|/)(\.warrener/|__pycache__/|scratch-)|\.py$|\.db-journal$")
_EXPLANATION_PATTERN = re.compile(
    r".*(replay|execut\w+ again|top level|InvalidRequestError|InvalidWorkflowError|SerializationError).*",
    re.IGNORECASE,
)
"""The line of a failure with which Warrener refuses to go on. Any other failure is wrong."""
_CHANGED_ARGUMENT_PATTERN = re.compile(r"has changed (?:its argument|the variable) (\w+)")
_CLOCK_REFUSAL = "would give it another value"


class Verdict(StrEnum):
    """How a project compares with plain Python."""

    EQUAL = "equal"
    REFUSED = "refused"
    """The run has failed with an explanation, and what finished calls had written is intact."""
    OUTDATED = "outdated"
    """The function uses the original of a changed argument or variable. The run has named it, before any damage."""
    REPEATED = "repeated"
    """A linked run had to repeat a call whose files were gone. It also repeated later calls, as documented."""
    WRONG = "wrong"


@dataclass(frozen=True)
class Outcome:
    """A verdict, with a short reason by which outcomes are counted, and the details."""

    verdict: Verdict
    reason: str = ""
    details: str = ""


@dataclass
class Observation:
    """What one run, with its continuation, has done.

    Attributes:
        result: The workflow's result by tag, or None after a failure.
        error: The failure's message.
        files: The lines of each file, and the rows of each database.
    """

    result: dict[str, Any] | None
    error: str
    files: dict[str, list[str]]
    started: Counter[str]
    ended: set[str]
    function_executions: int
    requests: Counter[str]


@dataclass(frozen=True)
class Tolerance:
    """What may differ from one uninterrupted execution.

    Attributes:
        interrupted: The calls that may have been running at an interruption or have failed, and so may run twice.
        is_linked: Whether a linked run has continued the work.
        may_be_cached: Whether a cached call may be missing. Its result and its files must still be right.
    """

    interrupted: set[str] = field(default_factory=set)
    is_linked: bool = False
    may_be_cached: bool = False


def observe(directory: Path, probe: Probe, result: str | None, error: str) -> Observation:
    """Read a project's files, and make them and the result as JSON independent of the directory and the time."""
    paths = {str(path.relative_to(directory)): path for path in directory.rglob("*") if path.is_file()}
    paths = {name: path for name, path in paths.items() if not _IGNORED_PATTERN.search(name)}
    stamps = sorted(set(_STAMP_PATTERN.findall(" ".join([*paths, result or ""]))))

    def normalize(text: str) -> str:
        text = text.replace(str(directory), "PROJECT")
        return _STAMP_PATTERN.sub(lambda match: f"STAMP{stamps.index(match[0])}", text)

    files = {normalize(name): _read_lines(path) for name, path in sorted(paths.items())}
    value = None if result is None else json.loads(normalize(result))
    return Observation(value, error, files, probe.started, probe.ended, len(probe.function_pids), probe.requests)


def compare(project: Project, plain: Observation, found: Observation, tolerance: Tolerance) -> Outcome:
    """Compare a run under Warrener with the same run under plain Python."""
    assert plain.result is not None, plain.error
    if repeated_requests := found.requests - plain.requests:
        return Outcome(Verdict.WRONG, "repeated requests", str(sorted(repeated_requests)))
    if _CHANGED_ARGUMENT_PATTERN.search(found.error) or (project.outdated_argument and found.result is not None):
        return _judge_changed_argument(project, plain, found)
    if found.result is None:
        return _judge_failure(project, plain, found, tolerance)
    extra = set(found.started - plain.started)
    failed = plain.started.keys() - plain.ended if tolerance.is_linked else set()  # A linked run tries them again.
    excused = {tag for tag in extra & (tolerance.interrupted | failed) if found.started[tag] == 2}
    redone = {tag for tag in extra if tolerance.is_linked and get_step(tag) in project.redone_steps}
    following = {tag for tag in extra - excused - redone if any(get_step(tag) > get_step(one) for one in redone)}
    unexpected = extra - excused - redone - following
    ignored_steps = {get_step(tag) for tag in following}
    if tolerance.is_linked:
        ignored_steps |= project.volatile_steps

    problems = {}
    results = _describe_differences(_omit_steps(plain.result, ignored_steps), _omit_steps(found.result, ignored_steps))
    if results:
        problems["result"] = results
    is_disturbed = bool(tolerance.interrupted)
    files = _describe_differences(
        _arrange(plain.files, excused | following, has_repeated_function=is_disturbed),
        _arrange(found.files, excused | following, has_repeated_function=is_disturbed),
    )
    if files:
        problems["files"] = files
    if unexpected:
        problems["extra calls"] = str(sorted(unexpected))
    cached_steps = project.cached_steps if tolerance.may_be_cached else set()
    missing = [tag for tag in plain.started - found.started if get_step(tag) not in cached_steps]
    if missing:
        problems["missing calls"] = str(missing)
    if plain.requests - found.requests:
        problems["missing requests"] = str(sorted(plain.requests - found.requests))
    if found.function_executions != plain.function_executions and not (is_disturbed or project.sleeps):
        problems["replay without a cause"] = f"{found.function_executions} executions"
    if problems:
        details = "\n".join(f"{kind}: {text}" for kind, text in problems.items())
        return Outcome(Verdict.WRONG, ", ".join(problems), details)
    if following:
        reason = "calls after one whose files were gone"
        has_duplicates = any(_get_tag(line) in following for line in _list_duplicates(found.files))
        return Outcome(Verdict.REPEATED, reason + ", with duplicate lines" * has_duplicates, str(sorted(following)))
    return Outcome(Verdict.EQUAL)


def get_step(tag: str) -> int:
    """Return the number of the step to which a call belongs."""
    return int(re.split("[:/]", tag)[0].removeprefix("t"))


def get_parallel_group(tag: str) -> str:
    """Return a text that only calls which run in parallel have in common."""
    return tag.partition("/")[0] + "/" * ("/" in tag)


def _judge_changed_argument(project: Project, plain: Observation, found: Observation) -> Outcome:
    named = _CHANGED_ARGUMENT_PATTERN.search(found.error)
    if named is None:
        return Outcome(Verdict.WRONG, "used an outdated original", found.error or str(found.result))
    if any(set(lines) - set(plain.files.get(name, ())) for name, lines in found.files.items()):
        return Outcome(Verdict.WRONG, "refused after damage", f"wrote {found.files}\n{found.error}")
    if named[1] == project.outdated_argument:
        return Outcome(Verdict.OUTDATED, details=found.error)
    if project.reads_unchanged_part:
        return Outcome(Verdict.REFUSED, "read an unchanged part of a changed argument", found.error)
    return Outcome(Verdict.WRONG, "refused although the original is not used", found.error)


def _judge_failure(project: Project, plain: Observation, found: Observation, tolerance: Tolerance) -> Outcome:
    if _CLOCK_REFUSAL in found.error and not (project.keeps_reading and tolerance.interrupted):
        return Outcome(Verdict.WRONG, "refused although no reading of the clock was lost", found.error)
    explanation = _EXPLANATION_PATTERN.search(found.error)
    if explanation is None:
        return Outcome(Verdict.WRONG, f"failure: {_generalize(found.error)}", found.error)
    lost = [
        f"{name}: {line}"
        for name, lines in plain.files.items()
        for line in lines
        if _get_tag(line) in found.ended and line not in found.files.get(name, ())
    ]
    if lost:
        return Outcome(Verdict.WRONG, "refused after damage", f"lost {lost}\n{found.error}")
    return Outcome(Verdict.REFUSED, _generalize(explanation[0]), found.error)


def _generalize(message: str) -> str:
    """Return the beginning of a message without its paths, quotations and numbers."""
    message = (
        re.sub(r"^.*?(Task \S+|workflow function) failed: ", "", message, flags=re.DOTALL).strip().partition("\n")[0]
    )
    message = re.sub(r"\S*/\S*|(?<!\w)'[^']*'|\S*\d\S*", "…", message)
    return " ".join(message.split())[:140]


def _get_tag(line: str) -> str:
    return line.partition(" ")[0]


def _read_lines(path: Path) -> list[str]:
    if path.suffix != ".db":
        return path.read_text(errors="replace").splitlines()
    try:
        with closing(sqlite3.connect(path, timeout=60)) as connection:
            return [row[0] for row in connection.execute("select line from lines order by rowid")]
    except sqlite3.DatabaseError as error:
        return [f"unreadable: {error}"]


def _list_duplicates(files: dict[str, list[str]]) -> list[str]:
    return [line for lines in files.values() for line, count in Counter(lines).items() if count > 1]


def _arrange(files: dict[str, list[str]], repeated: set[str], *, has_repeated_function: bool) -> dict[str, list[str]]:
    """Drop the second lines of calls that may be repeated, and sort the adjacent lines of parallel calls."""
    arranged = {}
    for name, lines in files.items():
        is_repeated_log = has_repeated_function and name.endswith(".log")  # Only the function writes these.
        kept: list[str] = []
        for line in lines:
            if line not in kept or not (is_repeated_log or _get_tag(line) in repeated):
                kept.append(line)
        groups = itertools.groupby(kept, lambda line: get_parallel_group(_get_tag(line)))
        arranged[name] = [line for key, group in groups for line in (sorted(group) if "/" in key else group)]
    return arranged


def _omit_steps(result: dict[str, Any], steps: set[int]) -> dict[str, Any]:
    return {tag: value for tag, value in result.items() if get_step(tag) not in steps}


def _describe_differences(expected: dict[str, Any], found: dict[str, Any]) -> str:
    return "; ".join(
        f"{key} is {found.get(key, 'missing')} instead of {expected.get(key, 'missing')}"
        for key in sorted(expected.keys() | found.keys())
        if expected.get(key, "missing") != found.get(key, "missing")
    )
