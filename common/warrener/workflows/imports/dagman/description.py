"""A submit description as commands, in the order of its lines."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from warrener.files.folder import Line
from warrener.values.problems import printable
from warrener.workflows.imports.dagman.conditions import WORDS, Branches
from warrener.workflows.imports.dagman.macros import LookUp, with_previous_value
from warrener.workflows.imports.dagman.statements import first_word, joined
from warrener.workflows.imports.verdicts import Answer, Verdicts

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
