"""Converts the final status of a job into the task's output, or into a failure with a cause.

If a job has several steps, one of them determines the outcome:

    `before` fails                  cause `before`; the main command is skipped, and so is `after` without `always`
    `before` exits with skip_exit   success; nothing else runs
    the main command fails          the main command's cause, whatever `after` does
    `after` fails                   cause `after`
    `after` has `sets_result`           its exit code replaces the main command's as that of the attempt
"""

from __future__ import annotations

import json
import signal
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple, NoReturn, cast

from pydantic import BaseModel, Field, ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_binary_size
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.runner.protocol import EXTERNAL_STOP_MESSAGE, LIMIT_STOP_REASON
from warrener.scheduling.retries import to_shell_exit_code
from warrener.sdk.job_protocol import JobAnswer
from warrener.sdk.redaction import SECRET_IN_RESULT_MESSAGE, SecretRedactor
from warrener.targets.base import DEFAULT_RESOURCES, JobFinished, JobLost, JobOutputReader, JobResources, JobStepResult
from warrener.targets.function_pools import IMPORT_TIMEOUT_S
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.building.job_builder import MISSING_ENVIRONMENT_MESSAGE

_OVERDUE_IMPORT_NOTE = (
    f"; that includes the import of its module, which calls share only if it takes at most {IMPORT_TIMEOUT_S:g} s"
)
_LOST_MESSAGES: Final = {
    "lease": "the job was killed because its lease expired, and no scheduler responded within WARRENER_MAX_SUSPENSION",
    "orphaned": "the job was stopped because no worker supervised it for longer than WARRENER_ORPHAN_AFTER",
    "purged": "the job was not started, because its host lost some of its inputs while it was queued, for example in a "
    "purge of the scratch file system; they are sent again for the next attempt",
    "engine": "the job's container or its engine was stopped from outside; check the engine's log on the job's host",
    # An earlier worker process stopped the job, but exited before it could clean up.
    "revoked": "the job was stopped because its lease was about to expire, "
    "or the attempt no longer belongs to this worker",
}


def get_job_output(
    status: JobFinished | JobLost,
    reader: JobOutputReader,
    stderr_tail: str,
    redactor: SecretRedactor,
    *,
    timeout_s: float | None,
    part: FailureCause | None = None,
    resources: JobResources = DEFAULT_RESOURCES,
    has_auto_memory: bool = False,
    is_import_overdue: bool = False,
) -> Json:
    """Return the output of a job that succeeded. This blocks while it reads the result file from the target.

    `part` is the failure cause to use if a step other than the main command determined the outcome.

    Raises:
        TaskFailedError: If the job did not succeed, or if its result file is invalid.
    """
    _check_target_failure(status)
    if isinstance(status, JobLost):
        status = JobFinished(-signal.SIGKILL, 0.0, error=status.reason)
    if status.stop_reason == "timeout":
        note = _OVERDUE_IMPORT_NOTE if is_import_overdue else ""
        _raise_failure(FailureCause.TIMEOUT, _describe_timeout(timeout_s) + note, status, stderr_tail)
    if status.stop_reason in _LOST_MESSAGES:
        _raise_failure(FailureCause.LOST, _LOST_MESSAGES[status.stop_reason], status, stderr_tail)
    if status.stop_reason == LIMIT_STOP_REASON:
        limit_cause = FailureCause.OOM if status.out_of_memory else FailureCause.REJECTED
        _raise_failure(limit_cause, status.error or "the job has reached a limit of its host", status, stderr_tail)
    if status.stop_reason is not None:
        _raise_failure(FailureCause.CANCELLED, f"the job was stopped: {status.stop_reason}", status, stderr_tail)
    if status.error is not None:
        # The scheduler repeats such a job, which is safe only if none of its commands has run.
        is_unstarted = all(step.exit_code == status.exit_code for step in status.parts)
        cause = FailureCause.ENV if is_unstarted and status.error.startswith(MISSING_ENVIRONMENT_MESSAGE) else part
        _raise_failure(cause or FailureCause.ERROR, status.error, status, stderr_tail)
    if status.exit_code != 0 and status.out_of_memory:
        _raise_failure(FailureCause.OOM, _describe_oom(resources, has_auto_memory=has_auto_memory), status, stderr_tail)
    if status.exit_code != 0:
        _raise_failure(part or FailureCause.EXIT, _describe_exit(status.exit_code), status, stderr_tail)
    output = _read_output(reader, status)
    if output != {"exit_code": 0} and redactor.is_in_result(output := redactor.withhold_result(output)):
        raise TaskFailedError(FailureCause.REJECTED, SECRET_IN_RESULT_MESSAGE)
    return output


def raise_function_error(status: JobFinished | JobLost, reader: JobOutputReader, redactor: SecretRedactor) -> None:
    """Raise `TaskFailedError` if a function job has recorded an exception. See `warrener.sdk.job_protocol`."""
    if isinstance(status, JobLost) or status.exit_code != 1 or status.stop_reason is not None or status.out_of_memory:
        return
    try:
        answer = _read_output(reader, status)
    except TaskFailedError:
        return
    if isinstance(answer, dict) and isinstance(answer.get("error"), str):
        error = build_function_error(cast("JobAnswer", answer))
        error.exception = _withhold_secrets(error.exception, redactor)
        raise error


def build_function_error(answer: JobAnswer) -> TaskFailedError:
    """Return the failure for the answer of a function that has raised an exception."""
    error = TaskFailedError(FailureCause.ERROR if answer.get("retry") else FailureCause.REJECTED, answer["error"])
    error.exception = answer.get("exception")
    return error


def _withhold_secrets(exception: Json, redactor: SecretRedactor) -> Json:
    """Return an encoded exception that may be stored. The job masks its secrets too, but it is not trusted."""
    if not isinstance(exception, dict) or not redactor.is_in_result(exception):
        return exception
    texts = {name: redactor.redact_message(str(exception.get(name))) for name in ("message", "traceback")}
    return {"classes": redactor.redact_json(exception.get("classes")), **texts}


def get_function_result(output: Json) -> Json:
    """Return the encoded result from the output of a function job that exited with code 0."""
    if not isinstance(output, dict) or "result" not in output:
        raise TaskFailedError(FailureCause.ERROR, "the function's process exited before the function had returned")
    return cast("JobAnswer", output)["result"]


class UsedFiles(BaseModel):
    """The paths that a function has used besides its inputs and outputs. See `FileWatcher.finish`."""

    read: list[str] = Field(default_factory=list)
    missed: list[str] = Field(default_factory=list)
    absent: list[str] = Field(default_factory=list)
    written: list[str] = Field(default_factory=list)
    unwatched: list[str] = Field(default_factory=list)
    own_variables: list[str] = Field(default_factory=list)
    """The variables for which it has not got its caller's value. See `warrener.sdk.caller.state`."""


def get_used_files(output: Json) -> UsedFiles:
    """Return the `UsedFiles` from the output of a function job."""
    with suppress(ValidationError):
        if isinstance(output, dict):
            return UsedFiles.model_validate(cast("JobAnswer", output).get("files"))
    return UsedFiles()


def _check_target_failure(status: JobFinished | JobLost) -> None:
    """Raise `TaskFailedError` if the target has lost the job or will never run it."""
    if isinstance(status, JobLost) and status.can_requeue:
        raise TaskFailedError(FailureCause.LOST, status.reason)
    if isinstance(status, JobFinished) and status.error == EXTERNAL_STOP_MESSAGE:
        raise TaskFailedError(FailureCause.LOST, EXTERNAL_STOP_MESSAGE)
    if isinstance(status, JobFinished) and status.stop_reason == "rejected":
        raise TaskFailedError(FailureCause.REJECTED, status.error or "the target will never run the job")


def _raise_failure(cause: FailureCause, summary: str, status: JobFinished, stderr_tail: str) -> NoReturn:
    message = f"{summary}\n{stderr_tail}" if stderr_tail else summary
    raise TaskFailedError(cause, message, exit_code=status.exit_code)


def _describe_timeout(timeout_s: float | None) -> str:
    if timeout_s is None:
        return "it ran longer than the target's default time limit; request more time with `timeout`"
    return f"it ran longer than its timeout of {timeout_s:g} s and was stopped"


def _describe_oom(resources: JobResources, *, has_auto_memory: bool) -> str:
    killed = "one of the job's processes was killed"
    if resources.memory_bytes is None:
        return f"the job ran out of memory, and {killed}; declare the memory that it needs in `resources`"
    remedy = "" if has_auto_memory else "; request more memory in `resources`"
    return f"the memory limit of {format_binary_size(resources.memory_bytes)} was exceeded, and {killed}{remedy}"


def _describe_exit(code: int) -> str:
    if code == 128 + signal.SIGPIPE:  # The writer dies silently, so the log does not explain this failure.
        return f"the command ended with exit code {code} (SIGPIPE); if `head` closes a pipe early, append `|| true`"
    with suppress(ValueError):  # A shell reports a program that signal N has killed as 128 + N.
        return f"the command ended with exit code {code} ({signal.Signals(code - 128).name})"
    if code > 0:
        return f"the command ended with exit code {code}"
    try:
        name = signal.Signals(-code).name
    except ValueError:
        name = f"signal {-code}"
    return f"the command was killed by {name}"


def _read_output(reader: JobOutputReader, status: JobFinished) -> Json:
    try:
        raw = reader.read_result(MAX_OUTPUT_BYTES + 1)
    except OSError as error:
        raise _build_output_error(f"cannot be read: {error.strerror}") from error
    if raw is None:
        return {"exit_code": status.exit_code}
    if len(raw) > MAX_OUTPUT_BYTES:
        raise _build_output_error(f"is larger than {MAX_OUTPUT_BYTES} bytes: write data to a file and stage it")
    try:
        output = json.loads(raw, parse_constant=_reject_json_constant)
        json.dumps(output, ensure_ascii=False).encode()  # A lone surrogate cannot be encoded as UTF-8.
    except json.JSONDecodeError as error:
        raise _build_output_error(f"is not JSON: {error.msg}, line {error.lineno}, column {error.colno}") from error
    except (ValueError, RecursionError) as error:
        raise _build_output_error(f"is not JSON that can be stored: {error}") from error
    return output


def _reject_json_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")


def _build_output_error(reason: str) -> TaskFailedError:
    return TaskFailedError(
        FailureCause.ERROR, f"the command succeeded, but its output (WARRENER_OUTPUT) {reason}", exit_code=0
    )


class DecidingJobStep(NamedTuple):
    """The result of the command (`before`, main or `after`) that determines whether a job succeeded.

    Attributes:
        status: The job's status according to that step.
        cause: The failure cause to use if the step failed, unless it counts as the main command.
        exit_summary: A description of how every step ended.
    """

    status: JobFinished
    cause: FailureCause | None = None
    exit_summary: str = ""


def select_deciding_step(status: JobFinished, spec: JobSpec) -> DecidingJobStep:
    """Decide which of a job's commands (`before`, main or `after`) determines its outcome, and return that result.

    A job that was stopped from outside, other than by its timeout, keeps its overall status.
    """
    steps = {step.part: step for step in status.parts}
    if not steps or status.stop_reason not in (None, "timeout") or status.error == EXTERNAL_STOP_MESSAGE:
        return DecidingJobStep(status)
    exit_summary = ", ".join(map(_format_step_exit, status.parts))
    before = steps.get("before")
    after = steps.get("after")
    after_spec = spec.after
    if "main" not in steps and before and spec.before and before.exit_code == spec.before.skip_exit:
        return DecidingJobStep(replace(status, exit_code=0), exit_summary=f"{exit_summary}: skipped")
    failed = status.exit_code != 0 or status.stop_reason is not None or status.error is not None
    if after is None or after_spec is None or (failed and not after_spec.sets_result):
        return DecidingJobStep(status, None if "main" in steps else FailureCause.BEFORE, exit_summary)
    if failed and after.exit_code == 0:
        exit_summary = f"{', '.join(map(_format_step_exit, status.parts[:-1]))}, masked by after"
    timeout_message = f"`after` ran longer than its timeout of {after_spec.timeout.total_seconds():g} s and was stopped"
    error = timeout_message if after.error == "timeout" else after.error
    counts_as_main = after.exit_code == 0 or (after_spec.sets_result and error is None)
    return DecidingJobStep(
        replace(status, exit_code=after.exit_code, stop_reason=None, error=error),
        None if counts_as_main else FailureCause.AFTER,
        exit_summary,
    )


def _format_step_exit(step: JobStepResult) -> str:
    if step.error is None:
        return f"{step.part} exit {to_shell_exit_code(step.exit_code)}"
    return f"{step.part} {'timed out' if step.error == 'timeout' else 'could not be started'}"
