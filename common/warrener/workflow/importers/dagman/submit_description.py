"""A submit description as commands, in the order of its lines.

Macros of submit descriptions: `$(name)`, `$(name:default)`.

Values that are known only when a job runs become marks, which `quoted` turns into what a shell puts there.

`if`, `elif`, `else` and `endif` of submit descriptions.

Arguments and environments of submit descriptions, in their old and their new syntax.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import Answer, Verdicts, braces_apart
from warrener.workflow.importers.dagman.models import first_word, joined

MAX_VALUE = 64 * 1024
"""How many characters a value may have with all its macros."""
_ROUNDS = 32

RETRY, JOB, RUN, RETURN, DAG_RETURN, STATUS, FAILED = map(chr, range(1, 8))
_AT_RUN_TIME = {
    RETRY: '"$((WARRENER_ATTEMPT - 1))"',
    JOB: '"$WARRENER_RUN.$WARRENER_TASK"',
    RUN: '"$WARRENER_RUN"',
    RETURN: '"$WARRENER_MAIN_EXIT"',
    DAG_RETURN: '"$DAG_RETURN"',
    STATUS: '"$DAG_STATUS"',
    FAILED: '"$DAG_FAILED_COUNT"',
}
BUILT_IN = {
    "retry": RETRY, "cluster": JOB, "clusterid": JOB, "dagmanjobid": RUN, "dag_status": STATUS, "failed_count": FAILED,
    "process": "0", "procid": "0", "node": "0", "step": "0", "dollar": "$",
}  # fmt: skip
"""The macros that are the same for every node, before its variables are set."""
_MARK = re.compile("([\x01-\x07])")
_INNERMOST = re.compile(r"(?<!\$)\$\(([^()$]*)\)")
_STRANGE = re.compile(r"\$\$\([^()]{0,40}\)?|\$[A-Za-z]{1,40}\([^()]{0,40}\)?")

LookUp = Callable[[str], str | None]
"""Returns the value of a macro, by its name in small letters; None if there is none."""


def expand(text: str, look_up: LookUp) -> str:
    """Put in the values of macros, from the inside out; raises ValueError if that does not end.

    Macros without a value are empty, as HTCondor has them.
    """
    for _ in range(_ROUNDS):
        if "$(" not in text:
            return text
        size = len(text)

        def value(found: re.Match[str]) -> str:
            nonlocal size
            name, _, default = found[1].partition(":")
            known = look_up(name.strip().lower())
            put = default if known is None else known
            size += len(put)
            if size > MAX_VALUE:
                raise ValueError(f"it has more than {MAX_VALUE // 1024} KiB with its macros")
            return put

        text, found = _INNERMOST.subn(value, text)
        if not found:
            return text
    raise ValueError("its macros name one another in a circle")


def with_previous_value(name: str, text: str, previous: str | None) -> str:
    """Replace the references of a macro to itself, as HTCondor does when the macro is defined.

    Args:
        name: The name of the macro, in lower case.
        text: Its new value. References to other macros stay, and are expanded when the value is used.
        previous: Its value before this definition, or None if it had none.

    Raises:
        ValueError: The value becomes too long.
    """
    size = len(text)

    def value(found: re.Match[str]) -> str:
        nonlocal size
        other, _, default = found[1].partition(":")
        if other.strip().lower() != name:
            return found[0]
        size += len(previous or "")
        if size > MAX_VALUE:
            raise ValueError(f"it has more than {MAX_VALUE // 1024} KiB with its macros")
        return default if previous is None else previous

    return _INNERMOST.sub(value, text)


def strange(text: str) -> str:
    """Return the first macro that only HTCondor can fill in; empty if there is none."""
    found = _STRANGE.search(text)
    return printable(found[0]) if found else ""


def is_known(text: str) -> bool:
    """Tell whether a text has no values that are known at run time only."""
    return not _MARK.search(text)


def quoted(text: str) -> str:
    """Write a text as one word of a shell's script."""
    parts = [_AT_RUN_TIME.get(part) or shlex.quote(part) for part in _MARK.split(text) if part]
    return braces_apart("".join(parts)) or "''"


WORDS = ("if", "elif", "else", "endif")
_BOOLEANS = {"true": True, "yes": True, "false": False, "no": False}


class Branches:
    """Tells which lines of a description count."""

    def __init__(self) -> None:
        self.counts = True
        """Whether the lines that follow count."""
        self._open: list[tuple[bool, bool]] = []
        """For each open `if`: whether it counts itself, and whether one of its branches did."""

    def take(self, word: str, condition: str, look_up: LookUp) -> None:
        """Take one of the WORDS; raises ValueError, and no line of the branch counts then."""
        if word == "if":
            self._open.append((self.counts, False))
        elif not self._open:
            raise ValueError(f"there is no if before this {word}")
        outer, taken = self._open.pop()
        if word == "endif":
            self.counts = outer
            return
        self._open.append((outer, taken))
        self.counts = False
        if outer and not taken and (word == "else" or _holds(condition, look_up)):
            self.counts = True
            self._open[-1] = (outer, True)


def _holds(condition: str, look_up: LookUp) -> bool:
    """Read `defined NAME`, a number or true and false, each perhaps after `!`; raises ValueError for anything else."""
    bare = condition.lstrip("! \t")
    is_negated = condition[: len(condition) - len(bare)].count("!") % 2 == 1
    word, _, name = bare.partition(" ")
    if word.lower() == "defined":
        return (look_up(name.strip().lower()) is not None) != is_negated
    value = expand(bare, look_up).strip().lower()
    try:
        return _BOOLEANS.get(value, False) != is_negated if value in _BOOLEANS else (float(value) != 0) != is_negated
    except ValueError:
        raise ValueError("only HTCondor can decide this, so the lines of this branch are left out") from None


_SILENT = "nothing in the work depends on it"
_ABOUT_HTCONDOR = {
    "log": "`warrener status` shows the states",
    "notification": "alerts tell of failures", "notify_user": "alerts tell of failures",
    "should_transfer_files": "the job works in the folder of the DAG, where its files are",
    "when_to_transfer_output": "the job works in the folder of the DAG, where its files are",
    "transfer_output_files": "the job works in the folder of the DAG, where its files are",
    "transfer_executable": "the job works in the folder of the DAG, where its files are",
    "batch_name": _SILENT, "job_batch_name": _SILENT, "description": _SILENT, "copy_to_spool": _SILENT,
    "stream_output": _SILENT, "stream_error": _SILENT, "priority": "PRIORITY of the DAG counts",
    "accounting_group": _SILENT, "accounting_group_user": _SILENT, "nice_user": _SILENT, "leave_in_queue": _SILENT,
}  # fmt: skip
_HELD = "no job is put on hold here: one that fails is tried again as RETRY says"
_LOST = {
    "transfer_input_files": (Answer.PARTLY, "the files stay in their places; the job works in the folder of the DAG"),
    "getenv": (Answer.PARTLY, "a job sees PATH, HOME, LANG and TMPDIR; write others into environment"),
    "requirements": (Answer.NO, "the job runs on any worker"),
    "rank": (Answer.NO, "no worker is preferred"),
    "concurrency_limits": (Answer.NO, "nothing bounds it"),
    "max_retries": (Answer.NO, "write RETRY into the DAG"),
    "container_image": (Answer.NO, "the job runs without a container"),
    "docker_image": (Answer.NO, "the job runs without a container"),
    "hold": (Answer.NO, _HELD), "on_exit_hold": (Answer.NO, _HELD), "periodic_hold": (Answer.NO, _HELD),
    "periodic_release": (Answer.LEFT_OUT, _HELD), "on_exit_remove": (Answer.NO, "the exit code alone decides"),
    "periodic_remove": (Answer.NO, "write timeout into the task"),
    "success_exit_code": (Answer.NO, "only the exit code 0 is a success"),
}  # fmt: skip
"""Commands of which something is lost, with what is left."""


@dataclass(slots=True)
class Description:
    """The commands of one job: its values by name in small letters, each with its line."""

    values: dict[str, tuple[Line, str]] = field(default_factory=dict)
    has_branches: bool = False
    """It says `if`, so it may be another one for each node."""

    def macro(self, name: str, before: LookUp) -> str | None:
        """Return the value of a macro after the lines read so far; `before` gives the values before the first line."""
        own = self.values.get(name)
        return with_previous_value(name, own[1], before(name)) if own else before(name)


def read_description(lines: Iterable[tuple[Line, str]], look_up: LookUp, verdicts: Verdicts) -> Description:
    """Read a description; says of each line what is lost. Commands after the first `queue` are for other jobs.

    `look_up` knows the variables that are there before its first line.
    """
    found, branches = Description(), Branches()
    queued = False

    for line, text in joined(iter(lines)):
        verdicts.take(line, text)
        word, rest = first_word(text)
        word = word.lower()
        if word in WORDS and not rest.startswith("="):
            found.has_branches = True
            try:
                branches.take(word, rest, lambda name: found.macro(name, look_up))
            except ValueError as fault:
                verdicts.judge(line, Answer.NO, str(fault))
        elif not branches.counts:
            continue
        elif word in ("include", "use") and not rest.startswith("="):
            verdicts.judge(line, Answer.NO, f"'{word}' of descriptions is not read")
        elif word == "queue":
            _queue(line, rest, verdicts, again=queued)
            queued = True
        elif queued:
            verdicts.judge(line, Answer.NO, "it is for another job than the first")
        else:
            _take(found, line, text, verdicts)
    return found


def _queue(line: Line, count: str, verdicts: Verdicts, *, again: bool) -> None:
    if again:
        verdicts.judge(line, Answer.NO, "a task runs the first job only")
    elif count not in ("", "1"):
        verdicts.judge(line, Answer.NO, f"one job runs, and not 'queue {printable(count)}'; make nodes of the others")


def _take(found: Description, line: Line, text: str, verdicts: Verdicts) -> None:
    name, equals, value = text.partition("=")
    name = name.strip().lower()
    if not equals or not name:
        verdicts.wrong(line, f"expected name = value, got '{printable(text)}'")
    elif name.startswith(("+", "my.")):
        verdicts.judge(line, Answer.LEFT_OUT, "it is an attribute for HTCondor")
    else:
        if name in _ABOUT_HTCONDOR:
            verdicts.judge(line, Answer.LEFT_OUT, _ABOUT_HTCONDOR[name])
        elif name in _LOST and value.strip().lower() not in ("", "false", "0"):
            verdicts.judge(line, *_LOST[name])
        try:  # a first definition keeps its references to itself: their value depends on the node
            if name in found.values:
                value = with_previous_value(name, value, found.values[name][1])
        except ValueError as fault:
            verdicts.wrong(line, f"{printable(name)}: {fault}")
        else:
            found.values[name] = (line, value.strip())


_PIECE = re.compile(r"'(?:[^']|'')*'|\s+|[^\s']+|'")


def arguments(text: str) -> list[str]:
    """Split the arguments of a job; raises ValueError.

    Text in double quotes is the new syntax, in which single quotes keep spaces together.
    """
    new = _in_quotes(text)
    return [word.replace('\\"', '"') for word in text.split()] if new is None else _new_words(new)


def environment(text: str) -> dict[str, str]:
    """Read `"A=1 B='two words'"` or `A=1;B=2`; raises ValueError."""
    new = _in_quotes(text)
    found = {}
    for pair in text.split(";") if new is None else _new_words(new):
        name, equals, value = pair.strip().partition("=")
        if equals and re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]{0,254}", name, re.ASCII):
            found[name] = value
        elif pair.strip():
            raise ValueError("expected NAME=VALUE for each variable")
    return found


def _in_quotes(text: str) -> str | None:
    """Return what stands between double quotes, where two mean one; None for the old syntax."""
    if len(text) < 2 or not (text.startswith('"') and text.endswith('"')):  # noqa: PLR2004 - two quotes
        return None
    return text[1:-1].replace('""', '"')


def _new_words(text: str) -> list[str]:
    words: list[list[str]] = []
    is_open = False
    for piece in _PIECE.findall(text):
        if piece.isspace():
            is_open = False
            continue
        if piece == "'":
            raise ValueError("a single quote is not closed")
        if not is_open:
            words.append([])
        words[-1].append(piece[1:-1].replace("''", "'") if piece.startswith("'") else piece)
        is_open = True
    return ["".join(parts) for parts in words]
