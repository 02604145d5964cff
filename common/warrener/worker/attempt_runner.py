"""Performing one attempt, from its start to its ending.

An attempt is interrupted by cancelling the task that performs it and taking the cancellation back (`Task.uncancel`), as
`asyncio.timeout` does: one task may perform many light calls, one after another.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Literal

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import remove_stale_outputs
from warrener.targets.base import DEFAULT_AFTER_TIMEOUT_S
from warrener.worker import results
from warrener.worker.executor import Assignment, LightweightExecutor, TaskExecutor
from warrener.worker.models import ActiveAttempt, to_progress_report

LINGERING_THREAD_REMARK = (
    "its result no longer counts; the thread runs on, because nothing can stop it, and keeps its slot until the"
    " function returns (isolate=True gives a function a process that can be stopped)"
)

_JOB_MARGIN_S = 60.0


class AttemptRunner:
    """Performs attempts under their timeouts, and makes an ending of each result or error."""

    def __init__(self, executor: TaskExecutor, is_stopping: Callable[[], bool] = lambda: True) -> None:
        """`is_stopping`: whether the worker stops, so that a cancellation may be meant for its task."""
        self._executor = executor
        self._lightweight_executor = executor if isinstance(executor, LightweightExecutor) else None
        self._is_stopping = is_stopping

    async def execute(self, attempt: ActiveAttempt) -> None:
        """Perform to the end and note the ending; None if there is nothing to report.

        Raises CancelledError only when the worker itself is stopping; then the work is not over.
        """
        task = attempt.task = asyncio.current_task()
        assert task is not None
        cancelling = task.cancelling()
        self._start_timer(attempt)
        try:
            reason = attempt.assignment.stop_reason
            if reason is not None and attempt.recovered:  # a running job must be joined before it can be ended
                asyncio.get_running_loop().call_soon(attempt.stop, reason)
            if reason is None or attempt.recovered:
                attempt.result = await self._execute_to_result(attempt)
            else:
                attempt.result = self._build_stopped_result(attempt)
        finally:
            attempt.task = None
            _stop_timer(attempt)
            if attempt.interrupted and task.uncancel() > cancelling:
                raise asyncio.CancelledError
        if task.cancelling() > cancelling and not self._is_stopping():
            await _undo_cancellations(task, cancelling)
        _finalize(attempt)

    def start_lightweight(self, attempt: ActiveAttempt, on_finished: Callable[[ActiveAttempt], None]) -> bool:
        """Perform without a task, if the performer can; `ended` hears once the ending is noted.

        If the worker is stopping, the work may not be over then.
        """
        if self._lightweight_executor is None:
            return False

        def on_complete(output: Any, error: BaseException | None) -> None:
            attempt.task = None
            _stop_timer(attempt)
            if attempt.interrupted or not isinstance(error, asyncio.CancelledError) or not self._is_stopping():
                attempt.result = self._build_result(attempt, output, error)
                _finalize(attempt)
            on_finished(attempt)

        attempt.task = self._lightweight_executor.start(attempt.assignment, on_complete)
        if attempt.task is None:
            return False
        self._start_timer(attempt)
        return True

    async def _execute_to_result(self, attempt: ActiveAttempt) -> results.AttemptResult | None:
        try:
            if attempt.dispatch.stale_outputs and attempt.dispatch.run_site is None:
                await run_in_thread(_remove_stale_outputs, attempt.assignment)
            output = await self._executor.execute(attempt.assignment)
        except BaseException as error:
            # Any exception is the attempt's end, not the worker's; but for a coroutine that is thrown away.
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

    def _build_result(
        self, attempt: ActiveAttempt, output: Any, error: BaseException | None
    ) -> results.AttemptResult | None:
        """Make an ending of the result or error."""
        if error is None and not _has_exceeded_timeout(attempt):
            try:
                return results.build_success(
                    output, _get_duration_s(attempt)
                )  # also after a stop: the work was done before the kill
            except BaseException as output_error:  # noqa: BLE001 - an output is somebody's own class, too
                return results.build_failure_from_error(output_error, _get_duration_s(attempt))
        if error is None or (attempt.interrupted and not _is_own_exit(error)):
            return self._build_stopped_result(attempt)
        if isinstance(error, asyncio.CancelledError):
            return results.build_failure(
                FailureCause.ERROR, "the work cancelled itself (CancelledError)", _get_duration_s(attempt)
            )
        return results.build_failure_from_error(error, _get_duration_s(attempt))

    def _is_cancelled_by_shutdown(self, attempt: ActiveAttempt) -> bool:
        """Tell whether the task was cancelled because the worker is stopping."""
        return isinstance(attempt.task, asyncio.Task) and attempt.task.cancelling() > 0 and self._is_stopping()

    def _build_stopped_result(self, attempt: ActiveAttempt) -> results.AttemptResult | None:
        if attempt.assignment.stop_reason == "not yours":
            return None
        has_lingering_thread = attempt.assignment.lingering_thread is not None
        if attempt.timed_out:
            suffix = f"; {LINGERING_THREAD_REMARK}" if has_lingering_thread else " and was stopped"
            message = f"it ran longer than its timeout of {attempt.dispatch.timeout_s:g} s{suffix}"
            return results.build_failure(FailureCause.TIMEOUT, message, _get_duration_s(attempt))
        return results.build_cancellation(
            _get_duration_s(attempt), LINGERING_THREAD_REMARK if has_lingering_thread else ""
        )

    def _start_timer(self, attempt: ActiveAttempt) -> None:
        limit_s = attempt.dispatch.timeout_s
        if limit_s is None:
            return
        if self._executor.kind is TaskKind.JOB:
            # The runner keeps the exact time, from the job's own start.
            limit_s += _JOB_MARGIN_S + _get_after_timeout_s(attempt.dispatch.body)
        attempt.timer = asyncio.get_running_loop().call_later(limit_s, self._on_timeout, attempt, limit_s)

    def _on_timeout(self, attempt: ActiveAttempt, limit_s: float) -> None:
        loop = asyncio.get_running_loop()
        remaining_s = attempt.assignment.timeout_start_s + limit_s - loop.time()
        if remaining_s > 0:
            attempt.timer = loop.call_later(min(remaining_s, limit_s), self._on_timeout, attempt, limit_s)
        elif attempt.assignment.stop_reason is None:
            attempt.timed_out = True
            attempt.stop("cancelled")


def _stop_timer(attempt: ActiveAttempt) -> None:
    if attempt.timer is not None:
        attempt.timer.cancel()


def _get_after_timeout_s(body: Mapping[str, Json]) -> float:
    """Return how long the command after the main one of a job may run; 0 without one."""
    after = body.get("after")
    return float(after.get("timeout", DEFAULT_AFTER_TIMEOUT_S)) if isinstance(after, dict) else 0.0


def _finalize(attempt: ActiveAttempt) -> None:
    assignment = attempt.assignment
    if attempt.result is not None:
        if assignment.exit_summary:
            attempt.result = results.add_exit_summary(attempt.result, assignment.exit_summary)
        if assignment.usage is not None or assignment.progress is not None:
            attempt.result = results.add_usage(
                attempt.result, assignment.usage, to_progress_report(assignment.progress)
            )
        if assignment.failure_note:
            attempt.result = results.add_remark(attempt.result, assignment.failure_note)
        if assignment.redact is not None:
            attempt.result = results.redact_result(attempt.result, assignment.redact)
    attempt.finished = True
    attempt.assignment.log = discard_log


def _has_exceeded_timeout(attempt: ActiveAttempt) -> bool:
    """Tell whether a call really ran longer than its time-out; it may catch its interruption, and return a value.

    A call may also end in time while the worker's loop stands still, and the timer rings before the loop learns of it.
    """
    took_s, timeout_s = attempt.assignment.duration_s, attempt.dispatch.timeout_s
    return attempt.timed_out and took_s is not None and timeout_s is not None and took_s >= timeout_s


def _is_current_task(attempt: ActiveAttempt) -> bool:
    """Tell whether the task runs now; one that is thrown away with its loop does not."""
    try:
        return asyncio.current_task() is attempt.task
    except RuntimeError:
        return False


async def _undo_cancellations(task: asyncio.Task[Any], cancelling: int) -> None:
    """Take back the cancellations of a function that has cancelled the task it shares with others."""
    while task.cancelling() > cancelling:
        task.uncancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)  # where it would arrive


def _is_own_exit(error: BaseException) -> bool:
    """Tell whether a command ended with its own exit code before it could be stopped."""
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
    """Drop text that is printed before the start or after the end."""


def _remove_stale_outputs(assignment: Assignment) -> None:
    dispatch, site = assignment.dispatch, assignment.site
    remove_stale_outputs(
        site.work_dir, dispatch.run, site.get_run_dir(dispatch.run, dispatch.project), dispatch.stale_outputs
    )
