"""Row types for the queries across runs: what has failed, what is running, and how long tasks take."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from warrener.core.errors import FailureCause
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.control_characters import strip_control_characters
from warrener.formats.end_user_messages import ASK_FOR_HELP, remove_developer_advice
from warrener.formats.redaction import redact_secrets
from warrener.model.alerts import MAX_LINE_LENGTH, to_single_line
from warrener.model.ids import RunId
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.scheduling.scheduling_key import SchedulingKey

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
NO_RUN_END = _EPOCH
"""A time before the end of every run."""
_MAX_USER_ERROR_LENGTH = 2_000
"""An application's user cannot read the log, so one line must have room for all mistakes of an upload."""
_INPUT_CAUSES = frozenset(
    {FailureCause.EXIT, FailureCause.ERROR, FailureCause.TEMPLATE, FailureCause.BEFORE, FailureCause.AFTER}
)
"""The causes with which an application's own code, or Warrener's checks of a sheet, reject a user's input."""
_USER_TEXTS: dict[str, str] = {
    FailureCause.OOM: f"it needed more memory than it may use; try less data, or {ASK_FOR_HELP}",
    FailureCause.TIMEOUT: f"it took longer than it may; try less data, or {ASK_FOR_HELP}",
}
_SERVER_FAULT = f"the server could not run this, which is not your mistake; try again later, or {ASK_FOR_HELP}"
_SILENT_FAILURE = f"it has failed without saying why; check your input, or {ASK_FOR_HELP}"
_ITEM_KEY_PATTERN = re.compile(r"(?<=\w)\[([^\]]{1,200})\]")
_FIELD_PATTERN = re.compile(r"\Atask '[^']*', [^ :]+: ")
"""Matches where in its definition a template has failed, as in `task 'fit', when: `."""
_FILTER_PATTERN = re.compile(r"\Athe filter '\w+' needs ")
_EXCEPTION_PATTERN = re.compile(r"(?:\w+\.)*[A-Z]\w*: ")
_MICROSECOND = timedelta(microseconds=1)
_CURSOR_PATTERN = re.compile(r"([uf])([0-9]{1,17})-([0-9a-z]{16})(?:-([0-9]{1,17}))?")


class RunEndPosition(NamedTuple):
    """The position of a run in the order of end times, in which unfinished runs come last.

    Attributes:
        is_unfinished: Whether the run has not ended.
        at: When the run ended or, if it is unfinished, when it was accepted.
        run: The ID of the run.
        as_of: For an unfinished run, the latest end of any run when the first page was read. A run that ends later
            keeps its position on the following pages, so that it is listed exactly once.
    """

    is_unfinished: bool
    at: datetime
    run: RunId
    as_of: datetime = NO_RUN_END

    def format(self) -> str:
        """Return the position as a pagination cursor, which stays valid if its run is deleted."""
        at_us, as_of_us = ((moment - _EPOCH) // _MICROSECOND for moment in (self.at, self.as_of))
        return f"u{at_us}-{self.run}-{as_of_us}" if self.is_unfinished else f"f{at_us}-{self.run}"

    @classmethod
    def parse(cls, cursor: str) -> RunEndPosition | None:
        """Parse the result of `format`. Return `None` for any other text."""
        if (found := _CURSOR_PATTERN.fullmatch(cursor)) is None:
            return None
        at, as_of = (_EPOCH + int(text or 0) * _MICROSECOND for text in (found[2], found[4]))
        return cls(found[1] == "u", at, RunId(found[3]), as_of)


class RunCandidate(NamedTuple):
    """A run that a bounded query may examine, and the number of its tasks."""

    position: RunEndPosition
    tasks: int


@dataclass(frozen=True, slots=True)
class RunProgressCounts:
    """The numbers of a run's tasks that have succeeded, exist, have failed, are running and were handled."""

    succeeded: int = 0
    total: int = 0
    failed: int = 0
    running: int = 0
    handled: int = 0

    def __add__(self, other: RunProgressCounts) -> RunProgressCounts:
        return RunProgressCounts(
            self.succeeded + other.succeeded,
            self.total + other.total,
            self.failed + other.failed,
            self.running + other.running,
            self.handled + other.handled,
        )


@dataclass(frozen=True, slots=True)
class RunFailure:
    """The first failure that made a run fail.

    Attributes:
        task: The name of the task or map item. It is empty if the run could not be planned.
        cause: A `FailureCause`, or the state of a task without one.
        message: The task's complete message, which is untrusted text.
    """

    task: str
    cause: str
    message: str

    @property
    def error(self) -> str:
        """The error in one line."""
        return summarize_error(self.cause, self.message)

    @property
    def may_be_input_mistake(self) -> bool:
        """Whether the input of an application's user can explain the failure, as opposed to the installation."""
        is_result_missing = self.task == PUBLISH_TASK_NAME and self.message.startswith("the result ")
        return self.cause in _INPUT_CAUSES or is_result_missing

    def describe_for_user(self) -> str:
        """Return the task and the error in one line for an application's user, without secrets or internal names."""
        task = self.task.removesuffix("[]")  # This helper lists the items of the map that the author has named.
        shown = "" if task == PUBLISH_TASK_NAME else _format_items(to_single_line(task, MAX_LINE_LENGTH))
        return ": ".join(filter(None, (shown, self._explain_to_user()))).replace(f"{LAUNCH_FILES_DIR}/", "")

    def _explain_to_user(self) -> str:
        if not (self.may_be_input_mistake or self.cause == FailureCause.STAGE):
            return _USER_TEXTS.get(self.cause, _SERVER_FAULT)
        message = _FIELD_PATTERN.sub("", redact_secrets(strip_control_characters(self.message)))
        message = _FILTER_PATTERN.sub("expected ", message)
        if self.cause == FailureCause.EXIT:
            return _get_last_printed_line(message, _MAX_USER_ERROR_LENGTH) or _SILENT_FAILURE
        if self.task == PUBLISH_TASK_NAME:  # Its message names the tasks that were skipped.
            message = _format_items(message)
        error = summarize_error(self.cause, message, _MAX_USER_ERROR_LENGTH)
        return error if _EXCEPTION_PATTERN.match(error) else remove_developer_advice(error)


def _format_items(text: str) -> str:
    """Write `fit[oslo]` as `fit (oslo)`. A number is left out, because it may be an index that the user never gave."""
    return _ITEM_KEY_PATTERN.sub(lambda key: "" if key[1].isdecimal() else f" ({key[1]})", text)


def _get_last_printed_line(message: str, max_length: int) -> str:
    printed = message.strip().partition("\n")[2]
    return to_single_line(printed.rpartition("\n")[2].rpartition("\r")[2], max_length)


def summarize_error(cause: str, message: str, max_length: int = MAX_LINE_LENGTH) -> str:
    """Return an error in one line. An exit code says little, so the command's last line of stderr is added to it."""
    summary = to_single_line(message.strip().partition("\n")[0], max_length) or cause
    last = _get_last_printed_line(message, max_length)
    if cause != FailureCause.EXIT or not last:
        return summary
    return f"{last} ({summary.removeprefix('the command ended with ')})"


class FailedAttempt(NamedTuple):
    """An attempt of any run that failed or was lost on a worker. The middle of a long `message` is left out."""

    run: RunId
    workflow: str
    task: str
    worker: str
    at: datetime
    cause: str | None
    message: str | None


class RecentRun(NamedTuple):
    """The few columns of a run that the history of its workflow needs."""

    id: RunId
    state: str
    accepted_at: datetime
    finished_at: datetime | None
    tasks: int
    digest: str
    project: str


class HiddenTaskCount(NamedTuple):
    """The number of the ready or in-flight tasks with one scheduling key, in a project that the caller may not see."""

    project: str
    key: SchedulingKey
    in_flight: bool
    number: int


class ReadyTaskCount(NamedTuple):
    """The number of the ready tasks with one scheduling key in one shard, and when the oldest became ready."""

    shard: int
    key: SchedulingKey
    number: int
    oldest_ready_at: datetime | None


class TimedTask(NamedTuple):
    """A task of any run, with the time for which it has been in its state, or ran if it has finished."""

    run: RunId
    workflow: str
    name: str
    state: str
    attempt: int
    worker: str | None
    since: datetime | None
    finished_at: datetime | None


class FinishedTaskTimes(NamedTuple):
    """The outcome of a task that has succeeded or failed. The durations are `None` if it never started."""

    workflow: str
    name: str
    has_failed: bool
    is_cached: bool
    run_time_s: float | None
    queue_time_s: float | None
