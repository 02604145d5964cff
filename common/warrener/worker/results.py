"""Converts whatever an executor returned or raised into a result that is sanitized and limited in size."""

from __future__ import annotations

import errno
import json
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import dropwhile
from pathlib import Path

from pydantic_core import from_json

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import MissingContentError
from warrener.formats.field_types import MAX_INT32, sanitize_for_storage
from warrener.formats.json_utils import Json
from warrener.messages.files import MAX_MISSING_TASKS, InputDigests, TaskFiles
from warrener.messages.reports import AttemptOutcome, AttemptReport
from warrener.messages.usage_and_progress import (
    ProgressReport,
    ResourceUsage,
    TargetJobReport,
    estimate_status_bytes,
)
from warrener.model.ids import AttemptRef
from warrener.model.task_kinds import MAX_OUTPUT_BYTES

MAX_MESSAGE_CHARS = 16_000
_MAX_TRACEBACK_BYTES = 4096
_MAX_FRAMES = 200
_MAX_NESTED_ERRORS = 10
BASE_REPORT_BYTES = 400
_USAGE_BYTES = 1_200
_OWN_DIRS = (str(Path(__file__).parent), str(Path(__file__).parents[1] / "sdk"))
_HOST_FAULT_ERRNOS = frozenset(
    {
        errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.ENOMEM, errno.EMFILE, errno.ENFILE,
        errno.ESTALE,
    }
)  # fmt: skip
"""Errors that indicate a problem with the host rather than with the task."""


@dataclass(slots=True)
class AttemptResult:
    """The result of an attempt. `to_report` adds the attempt's identity and claim token."""

    outcome: AttemptOutcome
    cause: FailureCause | None = None
    message: str = ""
    output: Json = None
    exit_code: int | None = None
    seconds: float = 0.0
    blames_host: bool = False
    output_bytes: int = 0
    """An upper bound on the size of `output` as JSON."""
    usage: ResourceUsage | None = None
    progress: ProgressReport | None = None
    job: TargetJobReport | None = None
    files: TaskFiles | None = None
    inputs: InputDigests | None = None
    is_uncacheable: bool = False
    has_warning: bool = False
    partial_output_dir: str | None = None
    partial_output_host: str | None = None
    input_producer: int | None = None

    @property
    def size_bytes(self) -> int:
        """An upper bound on the size of the report as JSON, where a character may take six bytes."""
        chars = len(self.message) + len(self.partial_output_dir or "") + len(self.partial_output_host or "")
        size_bytes = BASE_REPORT_BYTES + self.output_bytes + 6 * chars
        if self.usage or self.progress or self.job:
            size_bytes += _USAGE_BYTES + estimate_status_bytes(self.progress, self.job)
        if self.files is not None:
            size_bytes += len(json.dumps(self.files))
        if self.inputs is not None:
            size_bytes += len(self.inputs.model_dump_json().encode())
        return size_bytes

    def to_report(self, ref: AttemptRef, token: str) -> AttemptReport:
        return AttemptReport(
            run=ref.run, n=ref.n, attempt=ref.attempt, token=token, outcome=self.outcome, cause=self.cause,
            message=self.message, output=self.output, exit_code=self.exit_code, seconds=self.seconds,
            blames_host=self.blames_host, is_uncacheable=self.is_uncacheable, has_warning=self.has_warning,
            partial_output_dir=self.partial_output_dir, partial_output_host=self.partial_output_host, job=self.job,
            files=self.files, inputs=self.inputs, usage=self.usage, progress=self.progress,
            input_producer=self.input_producer,
        )  # fmt: skip


class KnownInputsError(TaskFailedError):
    """A job was not started, because its `inputs` are among its `Dispatch.known_inputs`."""

    def __init__(self, inputs: InputDigests) -> None:
        super().__init__(FailureCause.REJECTED, "the cache has a result for its inputs")
        self.inputs = inputs


def build_success(output: Json, seconds: float, max_bytes: int = MAX_OUTPUT_BYTES) -> AttemptResult:
    """Return a successful result, or a failure if the output is too large or is not valid JSON."""
    if output is None or output is True or output is False:
        return AttemptResult(AttemptOutcome.SUCCEEDED, output=output, seconds=seconds)
    try:
        raw = json.dumps(output, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
        if len(raw) > max_bytes:
            return build_failure(FailureCause.REJECTED, _format_output_too_large(len(raw)), seconds)
        if duplicate_keys := _find_duplicate_json_keys(output):
            return build_failure(
                FailureCause.ERROR, f"the output has two keys that are identical in JSON: {duplicate_keys}", seconds
            )
        # Parse the output as the scheduler will, nested inside a message. This turns tuples into lists and rejects
        # nesting that is too deep.
        output = from_json(b"[[[[%b]]]]" % raw)[0][0][0][0]
    except (TypeError, ValueError, RecursionError) as error:
        message = f"the output is not JSON: {error}; return only strings, numbers, booleans, lists and dicts"
        return build_failure(FailureCause.ERROR, message, seconds)
    return AttemptResult(AttemptOutcome.SUCCEEDED, output=output, seconds=seconds, output_bytes=len(raw))


def _find_duplicate_json_keys(output: object) -> str:
    """Describe two keys that collide in JSON, such as 1 and "1", or return an empty string if there are none."""
    stack = [output]
    while stack:
        value = stack.pop()
        if isinstance(value, dict):
            if not all(type(key) is str for key in value):
                keys_by_text: dict[str, object] = {}
                for key in value:
                    text = key if isinstance(key, str) else json.dumps(key)
                    if text in keys_by_text:
                        return f"{keys_by_text[text]!r} and {key!r}"
                    keys_by_text[text] = key
            stack.extend(value.values())
        elif isinstance(value, (list, tuple)):
            stack.extend(value)
    return ""


def build_failure(cause: FailureCause, message: str, seconds: float, exit_code: int | None = None) -> AttemptResult:
    """Return a failed result. The user-facing message is sanitized and truncated."""
    text = sanitize_for_storage(message)[:MAX_MESSAGE_CHARS]
    if type(exit_code) is not int or abs(exit_code) > MAX_INT32:
        exit_code = None  # No operating system produces such an exit code.
    return AttemptResult(AttemptOutcome.FAILED, cause, text, None, exit_code, seconds)


def build_failure_from_error(error: BaseException, seconds: float) -> AttemptResult:
    """Return a failed result for an exception.

    A `TaskFailedError` provides its own cause. Any other exception gets the cause `ERROR` and a traceback.
    """
    try:
        if isinstance(error, TaskFailedError):
            result = build_failure(error.cause, str(error) or f"failed: {error.cause}", seconds, error.exit_code)
            if isinstance(error, MissingContentError):
                result.output = error.tasks[:MAX_MISSING_TASKS]
                result.output_bytes = 11 * len(result.output)
                return result
            if isinstance(error, KnownInputsError):
                result.inputs = error.inputs
            if error.exception is not None:
                result.output = error.exception
                result.output_bytes = MAX_OUTPUT_BYTES
            result.blames_host = error.blames_host
        else:
            result = build_failure(FailureCause.ERROR, format_exception(error), seconds)
        result.blames_host |= _is_host_fault(error)
    except BaseException:  # noqa: BLE001 - formatting a user's exception runs user code
        return build_failure(
            FailureCause.ERROR, f"the task raised {type(error).__name__}, which cannot be formatted", seconds
        )
    return result


def format_exception(error: BaseException) -> str:
    """Format an exception for the function's author, with its message, its causes and its traceback."""
    summary = _format_exception_only(error)
    if isinstance(error, SystemExit | KeyboardInterrupt):
        summary = f"the task tried to exit the process: {summary}"
    if isinstance(error, BaseExceptionGroup):
        summary = "\n".join(
            [summary, *(f"  - {_format_exception_only(nested)}" for nested in error.exceptions[:_MAX_NESTED_ERRORS])]
        )
    cause_text = "".join(f"\ncaused by {_format_exception_only(nested)}" for nested in _iter_causes(error))
    # A wrapper that Python itself creates has no frames, so try its causes too.
    frames = next(filter(None, map(_format_user_frames, [error, *_iter_causes(error)])), "")
    traceback_text = frames.encode("utf-8", "replace")[-_MAX_TRACEBACK_BYTES:].decode("utf-8", "ignore")
    text = f"{summary}{cause_text}"[: MAX_MESSAGE_CHARS // 2]
    return f"{text}\n{traceback_text}" if traceback_text else text


def format_traceback_for_log(message: str) -> str:
    """Return a message from `format_exception` in Python's usual order, or an empty string if it has no traceback."""
    summary, separator, frames = message.partition('\n  File "')
    return f"Traceback (most recent call last):{separator}{frames.rstrip()}\n{summary}\n" if separator else ""


def _format_exception_only(error: BaseException) -> str:
    return "".join(line[:MAX_MESSAGE_CHARS] for line in traceback.format_exception_only(error)).strip()


def _iter_causes(error: BaseException) -> Iterator[BaseException]:
    for _ in range(_MAX_NESTED_ERRORS):
        cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        if cause is None:
            return
        error = cause
        yield error


def _format_user_frames(error: BaseException) -> str:
    """Format an exception's traceback, omitting the worker's own frames before the user's function."""
    frames = traceback.extract_tb(error.__traceback__, limit=-_MAX_FRAMES)
    user_frames = dropwhile(lambda frame: frame.filename.startswith(_OWN_DIRS), frames)
    # Drop the column information, so that no ^^^^ lines are printed.
    bare = [(frame.filename, frame.lineno or 0, frame.name, frame.line) for frame in user_frames]
    return "".join(traceback.StackSummary.from_list(bare).format())


def _is_host_fault(error: BaseException) -> bool:
    """Return whether an error, or one of its causes, indicates a problem with the host."""
    current: BaseException | None = error
    for _ in range(10):
        if isinstance(current, OSError) and current.errno in _HOST_FAULT_ERRNOS:
            return True
        current = current.__cause__ if current is not None else None
    return False


def build_unstarted_report(ref: AttemptRef, token: str, reason: str) -> AttemptReport:
    """Return the report for an attempt that was granted but has not started, and so does not count."""
    message = f"the attempt was not started because {reason}"
    return AttemptReport(
        run=ref.run, n=ref.n, attempt=ref.attempt, token=token, outcome=AttemptOutcome.FAILED, cause=FailureCause.LOST,
        message=message, started=False,
    )  # fmt: skip


def build_cancellation(seconds: float, detail: str = "") -> AttemptResult:
    """Return the result of an attempt that was cancelled on request."""
    message = f"cancelled on request; {detail}" if detail else "stopped on request"
    return AttemptResult(AttemptOutcome.CANCELLED, FailureCause.CANCELLED, message, seconds=seconds)


def _format_output_too_large(size: int) -> str:
    return (
        f"the output has {size:,} bytes as JSON (maximum: {MAX_OUTPUT_BYTES:,}): write the data to a file, "
        "return its path, and stage it"
    )
