"""Runs one attempt with its timeout, and converts its output or error into a result.

An attempt is interrupted by cancelling the asyncio task that runs it and then undoing the cancellation with
`Task.uncancel`, as `asyncio.timeout` does. The task then goes on to report the attempt.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Literal

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.host import get_uptime_s
from warrener.core.system.supervision import SHUTDOWN_EXIT_CODES, SHUTDOWN_WAIT_S
from warrener.formats.json_utils import Json
from warrener.fs.project_roots import current_project
from warrener.messages.dispatches import JobWork
from warrener.messages.reports import MAX_PARTIAL_OUTPUT_DIR_CHARS, AttemptOutcome
from warrener.messages.turns import MAX_TURN_BYTES
from warrener.model.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.targets.base import JobNotStartedError
from warrener.targets.job_limits import DEFAULT_AFTER_TIMEOUT_S
from warrener.worker import results
from warrener.worker.executor import AssignedAttempt, TaskExecutor
from warrener.worker.models import ActiveAttempt, to_progress_report

LINGERING_THREAD_NOTE = (
    "its result will be ignored; the thread cannot be stopped, so it keeps running and holds "
    "its slot until the function returns (use isolate=True to run the function in a process that can be stopped)"
)

_JOB_MARGIN_S = 60.0
_SHUTDOWN_POLL_S = 0.1


class AttemptRunner:
    """Runs attempts through an executor, enforces their timeouts, and sets their results."""

    def __init__(self, executor: TaskExecutor, is_stopping: Callable[[], bool] = lambda: True) -> None:
        """Create the runner. `is_stopping` returns whether a cancellation may be due to the worker shutting down."""
        self._executor = executor
        self._is_stopping = is_stopping
        self.outcomes = dict.fromkeys(AttemptOutcome, 0)
        """The number of attempts that have ended with each outcome, not counting work on files for other tasks."""

    async def execute(self, attempt: ActiveAttempt) -> None:
        """Run an attempt to its end and set `attempt.result`, which stays `None` if there is nothing to report.

        Raises:
            asyncio.CancelledError: Only if the worker is shutting down. The attempt is then unfinished.
        """
        task = attempt.task = asyncio.current_task()
        assert task is not None
        cancelling = task.cancelling()
        self._start_timer(attempt)
        try:
            reason = attempt.assignment.stop_reason
            # The executor must reattach to a running job before it can stop it.
            if reason is not None and attempt.recovered:
                asyncio.get_running_loop().call_soon(attempt.stop, reason)
            if reason is None or attempt.recovered:
                attempt.result = await self._execute_to_result(attempt)
            else:
                attempt.result = self._build_stopped_result(attempt)
        finally:
            attempt.task = None
            if attempt.timer is not None:
                attempt.timer.cancel()
            if attempt.interrupted and task.uncancel() > cancelling:
                raise asyncio.CancelledError
        self._finish(attempt)

    def _finish(self, attempt: ActiveAttempt) -> None:
        assignment = attempt.assignment
        result = attempt.result
        if result is not None:
            result.message = assignment.redact(result.message) if assignment.redact else result.message
            is_exception = result.cause is FailureCause.ERROR and attempt.dispatch.task_kind is TaskKind.CALL
            if is_exception and (text := results.format_traceback_for_log(result.message)):
                assignment.log("stderr", text)
            add_details(result, assignment)
            if assignment.dispatch.work is not JobWork.FILE_REQUEST:
                self.outcomes[result.outcome] += 1
        if attempt.flush_log is not None:
            attempt.flush_log()
        attempt.finished = True
        assignment.log = discard_log
        attempt.flush_log = None  # This ends a reference cycle, which would keep the dispatch in memory.

    async def _execute_to_result(self, attempt: ActiveAttempt) -> results.AttemptResult | None:
        current_project.set(attempt.dispatch.project)
        try:
            if attempt.dispatch.is_confined:
                from warrener.workflows.spec.confinement import check_dispatch

                check_dispatch(attempt.dispatch)
            try:
                output = await self._executor.execute(attempt.assignment)
            except TaskFailedError as failure:
                await self._raise_if_shutting_down(attempt.assignment, failure)
                raise
        except BaseException as error:
            # An error ends the attempt, not the worker. Only a discarded coroutine or a shutdown is re-raised.
            if isinstance(error, GeneratorExit) and not _is_current_task(attempt):
                raise
            if (
                isinstance(error, asyncio.CancelledError)
                and not attempt.interrupted
                and self._is_cancelled_by_shutdown(attempt)
            ):
                raise
            return self._build_result(attempt, None, error)
        return self._build_result(attempt, output, None)

    async def _raise_if_shutting_down(self, assignment: AssignedAttempt, failure: TaskFailedError) -> None:
        """Declare an attempt lost if its process has ended with a signal that reaches this worker a moment later.

        A job's runner decides this for the job, because it is on the job's host and outlives the worker.
        """
        was_signalled = assignment.was_signalled or failure.exit_code in SHUTDOWN_EXIT_CODES
        if not was_signalled or self._executor.kind is TaskKind.JOB:
            return
        for _ in range(round(SHUTDOWN_WAIT_S / _SHUTDOWN_POLL_S)):
            await asyncio.sleep(_SHUTDOWN_POLL_S)
            if self._is_stopping():
                raise TaskFailedError(FailureCause.LOST, "its process was stopped together with its worker")

    def _build_result(
        self, attempt: ActiveAttempt, output: Any, error: BaseException | None
    ) -> results.AttemptResult | None:
        """Convert the executor's output or error into a result."""
        if isinstance(error, JobNotStartedError) and not attempt.interrupted:
            attempt.is_returned = True
            return None
        if error is None and not _has_exceeded_timeout(attempt):
            try:
                # This also applies after a stop request, because the work finished before it could be killed.
                max_bytes = MAX_TURN_BYTES if attempt.dispatch.work is JobWork.TURN else MAX_OUTPUT_BYTES
                return results.build_success(output, _get_duration_s(attempt), max_bytes)
            except BaseException as output_error:  # noqa: BLE001 - serializing the output may run user code
                return results.build_failure_from_error(output_error, _get_duration_s(attempt))
        if error is None or (attempt.interrupted and not _is_own_exit(error)):
            return self._build_stopped_result(attempt)
        if isinstance(error, asyncio.CancelledError):
            return results.build_failure(
                FailureCause.ERROR, "the task cancelled itself (CancelledError)", _get_duration_s(attempt)
            )
        return results.build_failure_from_error(error, _get_duration_s(attempt))

    def _is_cancelled_by_shutdown(self, attempt: ActiveAttempt) -> bool:
        """Return whether the attempt's asyncio task was cancelled because the worker is shutting down."""
        return attempt.task is not None and attempt.task.cancelling() > 0 and self._is_stopping()

    def _build_stopped_result(self, attempt: ActiveAttempt) -> results.AttemptResult | None:
        if attempt.assignment.stop_reason == "revoked":
            return None
        has_lingering_thread = attempt.assignment.lingering_thread is not None
        if attempt.assignment.timed_out:
            suffix = f"; {LINGERING_THREAD_NOTE}" if has_lingering_thread else " and was stopped"
            message = f"it ran longer than its timeout of {attempt.dispatch.timeout_s:g} s{suffix}"
            return results.build_failure(FailureCause.TIMEOUT, message, _get_duration_s(attempt))
        return results.build_cancellation(
            _get_duration_s(attempt), LINGERING_THREAD_NOTE if has_lingering_thread else ""
        )

    def _start_timer(self, attempt: ActiveAttempt) -> None:
        limit_s = attempt.dispatch.timeout_s
        if limit_s is None:
            return
        if self._executor.kind is TaskKind.JOB and attempt.dispatch.work is not JobWork.TURN:
            # This timer is only a backstop. The job's runner enforces the exact timeout, from the job's actual start.
            limit_s += _JOB_MARGIN_S + _get_after_timeout_s(attempt.dispatch.body)
        attempt.timer = asyncio.get_running_loop().call_later(limit_s, self._on_timeout, attempt, limit_s)

    def _on_timeout(self, attempt: ActiveAttempt, limit_s: float) -> None:
        loop = asyncio.get_running_loop()
        remaining_s = attempt.assignment.timeout_start_s + limit_s - loop.time()
        if attempt.assignment.is_suspendable and (attempt.assignment.lease_until_s or 0.0) < get_uptime_s():
            remaining_s = limit_s
        if remaining_s > 0:
            attempt.timer = loop.call_later(min(remaining_s, limit_s), self._on_timeout, attempt, limit_s)
        elif attempt.assignment.stop_reason is None:
            attempt.assignment.timed_out = True
            attempt.stop("cancelled")


def _get_after_timeout_s(body: Mapping[str, Json]) -> float:
    """Return the timeout of a job's `after` command, or 0 if it has none."""
    after = body.get("after")
    return float(after.get("timeout", DEFAULT_AFTER_TIMEOUT_S)) if isinstance(after, dict) else 0.0


def add_details(result: results.AttemptResult, assignment: AssignedAttempt) -> None:
    """Add what an executor has recorded in its assignment to a result, and redact secrets from the message."""
    result.usage = assignment.usage
    result.job = assignment.job
    result.progress = to_progress_report(assignment.progress)
    result.is_uncacheable = assignment.is_uncacheable
    if result.outcome is AttemptOutcome.SUCCEEDED:
        result.files = assignment.files
        result.inputs = assignment.inputs
        result.has_warning = bool(assignment.warning)
        warning = assignment.warning and f"warning: {assignment.warning}"
        result.message = "; ".join(filter(None, (warning, assignment.exit_summary)))
    elif result.outcome is AttemptOutcome.FAILED:
        result.files = assignment.files if isinstance(result.output, dict) else None  # They belong to the exception.
        first, line_end, rest = result.message.partition("\n")
        notes = filter(None, (assignment.exit_summary, assignment.failure_note))
        result.message = "; ".join([first, *notes]) + line_end + rest
        result.input_producer = assignment.input_producer
        directory = assignment.partial_output_dir
        if directory is not None and len(str(directory)) <= MAX_PARTIAL_OUTPUT_DIR_CHARS:
            result.partial_output_dir = str(directory)
            result.partial_output_host = assignment.partial_output_host or None
    if assignment.redact is not None:
        result.message = assignment.redact(result.message)
    result.message = result.message[: results.MAX_MESSAGE_CHARS]


def _has_exceeded_timeout(attempt: ActiveAttempt) -> bool:
    """Return whether a call that returned a value actually ran longer than its timeout.

    A call may catch its cancellation and return a value late. Conversely, it may finish in time while the worker's loop
    is stalled, so that the timer fires before the loop sees the result.
    """
    took_s = attempt.assignment.duration_s
    timeout_s = attempt.dispatch.timeout_s
    return attempt.assignment.timed_out and took_s is not None and timeout_s is not None and took_s >= timeout_s


def _is_current_task(attempt: ActiveAttempt) -> bool:
    """Return whether the calling code is running in the attempt's own asyncio task.

    That is not the case when Python discards the task's coroutine together with its event loop.
    """
    try:
        return asyncio.current_task() is attempt.task
    except RuntimeError:
        return False


def _is_own_exit(error: BaseException) -> bool:
    """Return whether the error means that a command exited on its own before it could be stopped."""
    return isinstance(error, TaskFailedError) and error.cause in (
        FailureCause.EXIT,
        FailureCause.OOM,
        FailureCause.BEFORE,
        FailureCause.AFTER,
    )


def _get_duration_s(attempt: ActiveAttempt) -> float:
    took_s = attempt.assignment.duration_s
    return max(0.0, asyncio.get_running_loop().time() - attempt.started_s) if took_s is None else took_s


def discard_log(stream: Literal["stdout", "stderr"], text: str, missing: int = 0) -> None:
    """Discard output that is written before an attempt starts or after it ends."""
