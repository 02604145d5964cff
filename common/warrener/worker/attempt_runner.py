"""Performing one attempt, from its start to its ending.

An attempt is interrupted by cancelling the task that performs it and taking the cancellation back (`Task.uncancel`), as
`asyncio.timeout` does: one task may perform many light calls, one after another.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Literal

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.fs.threads import in_thread
from warrener.fs.work_directory import remove_stale_outputs
from warrener.targets.base import AFTER_S
from warrener.worker import results
from warrener.worker.executor import Assignment, Light, Performer
from warrener.worker.models import Work, as_sent

RUNS_ON = (
    "its result no longer counts; the thread runs on, because nothing can stop it, and keeps its slot until the"
    " function returns (isolate=True gives a function a process that can be stopped)"
)

_JOB_MARGIN_S = 60.0


class Running:
    """Performs attempts under their timeouts, and makes an ending of each result or error."""

    def __init__(self, performer: Performer, is_ending: Callable[[], bool] = lambda: True) -> None:
        """`is_ending`: whether the worker stops, so that a cancellation may be meant for its task."""
        self._performer = performer
        self._light = performer if isinstance(performer, Light) else None
        self._is_ending = is_ending

    async def perform(self, work: Work) -> None:
        """Perform to the end and note the ending; None if there is nothing to report.

        Raises CancelledError only when the worker itself is stopping; then the work is not over.
        """
        task = work.task = asyncio.current_task()
        assert task is not None
        cancelling = task.cancelling()
        self._start_timer(work)
        try:
            reason = work.assignment.stop
            if reason is not None and work.recovered:  # a running job must be joined before it can be ended
                asyncio.get_running_loop().call_soon(work.stop, reason)
            if reason is None or work.recovered:
                work.ending = await self._outcome(work)
            else:
                work.ending = self._ending_of_stopped(work)
        finally:
            work.task = None
            _stop_timer(work)
            if work.interrupted and task.uncancel() > cancelling:
                raise asyncio.CancelledError
        if task.cancelling() > cancelling and not self._is_ending():
            await _take_back(task, cancelling)
        _close(work)

    def begin(self, work: Work, ended: Callable[[Work], None]) -> bool:
        """Perform without a task, if the performer can; `ended` hears once the ending is noted.

        If the worker is stopping, the work may not be over then.
        """
        if self._light is None:
            return False

        def end(output: Any, error: BaseException | None) -> None:
            work.task = None
            _stop_timer(work)
            if work.interrupted or not isinstance(error, asyncio.CancelledError) or not self._is_ending():
                work.ending = self._judged(work, output, error)
                _close(work)
            ended(work)

        work.task = self._light.begin(work.assignment, end)
        if work.task is None:
            return False
        self._start_timer(work)
        return True

    async def _outcome(self, work: Work) -> results.Ending | None:
        try:
            if work.order.stale_outputs and work.order.run_site is None:
                await in_thread(_remove_stale_outputs, work.assignment)
            output = await self._performer.perform(work.assignment)
        except BaseException as error:
            # Any exception is the attempt's end, not the worker's; but for a coroutine that is thrown away.
            if isinstance(error, GeneratorExit) and not _is_at_work(work):
                raise
            if isinstance(error, asyncio.CancelledError) and not work.interrupted and self._is_stopped(work):
                raise
            return self._judged(work, None, error)
        return self._judged(work, output, None)

    def _judged(self, work: Work, output: Any, error: BaseException | None) -> results.Ending | None:
        """Make an ending of the result or error."""
        if error is None and not _was_interrupted(work):
            try:
                return results.succeeded(output, _seconds(work))  # also after a stop: the work was done before the kill
            except BaseException as wrong:  # noqa: BLE001 - an output is somebody's own class, too
                return results.failed_by(wrong, _seconds(work))
        if error is None or (work.interrupted and not _ended_by_itself(error)):
            return self._ending_of_stopped(work)
        if isinstance(error, asyncio.CancelledError):
            return results.failed(Cause.ERROR, "the work cancelled itself (CancelledError)", _seconds(work))
        return results.failed_by(error, _seconds(work))

    def _is_stopped(self, work: Work) -> bool:
        """Tell whether the task was cancelled because the worker is stopping."""
        return isinstance(work.task, asyncio.Task) and work.task.cancelling() > 0 and self._is_ending()

    def _ending_of_stopped(self, work: Work) -> results.Ending | None:
        if work.assignment.stop == "not yours":
            return None
        runs_on = work.assignment.runs_on is not None
        if work.timed_out:
            end = f"; {RUNS_ON}" if runs_on else " and was stopped"
            sentence = f"it ran longer than its timeout of {work.order.timeout_s:g} s{end}"
            return results.failed(Cause.TIMEOUT, sentence, _seconds(work))
        return results.cancelled(_seconds(work), RUNS_ON if runs_on else "")

    def _start_timer(self, work: Work) -> None:
        limit_s = work.order.timeout_s
        if limit_s is None:
            return
        if self._performer.kind is Kind.JOB:
            # The runner keeps the exact time, from the job's own start.
            limit_s += _JOB_MARGIN_S + _after_s(work.order.body)
        work.timer = asyncio.get_running_loop().call_later(limit_s, self._time_out, work, limit_s)

    def _time_out(self, work: Work, limit_s: float) -> None:
        loop = asyncio.get_running_loop()
        left_s = work.assignment.runs_since_s + limit_s - loop.time()
        if left_s > 0:
            work.timer = loop.call_later(min(left_s, limit_s), self._time_out, work, limit_s)
        elif work.assignment.stop is None:
            work.timed_out = True
            work.stop("cancelled")


def _stop_timer(work: Work) -> None:
    if work.timer is not None:
        work.timer.cancel()


def _after_s(body: Mapping[str, Json]) -> float:
    """Return how long the command after the main one of a job may run; 0 without one."""
    after = body.get("after")
    return float(after.get("timeout", AFTER_S)) if isinstance(after, dict) else 0.0


def _close(work: Work) -> None:
    assignment = work.assignment
    if work.ending is not None:
        if assignment.exits:
            work.ending = results.with_exits(work.ending, assignment.exits)
        if assignment.used is not None or assignment.progress is not None:
            work.ending = results.measured(work.ending, assignment.used, as_sent(assignment.progress))
        if assignment.remark:
            work.ending = results.remarked(work.ending, assignment.remark)
        if assignment.redact is not None:
            work.ending = results.redacted(work.ending, assignment.redact)
    work.over = True
    work.assignment.log = unheard


def _was_interrupted(work: Work) -> bool:
    """Tell whether a call really ran longer than its time-out; it may catch its interruption, and return a value.

    A call may also end in time while the worker's loop stands still, and the timer rings before the loop learns of it.
    """
    took_s, timeout_s = work.assignment.took_s, work.order.timeout_s
    return work.timed_out and took_s is not None and timeout_s is not None and took_s >= timeout_s


def _is_at_work(work: Work) -> bool:
    """Tell whether the task runs now; one that is thrown away with its loop does not."""
    try:
        return asyncio.current_task() is work.task
    except RuntimeError:
        return False


async def _take_back(task: asyncio.Task[Any], cancelling: int) -> None:
    """Take back the cancellations of a function that has cancelled the task it shares with others."""
    while task.cancelling() > cancelling:
        task.uncancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)  # where it would arrive


def _ended_by_itself(error: BaseException) -> bool:
    """Tell whether a command ended with its own exit code before it could be stopped."""
    return isinstance(error, TaskFailed) and error.cause in (Cause.EXIT, Cause.OOM, Cause.BEFORE, Cause.AFTER)


def _seconds(work: Work) -> float:
    took_s = work.assignment.took_s
    return max(0.0, asyncio.get_running_loop().time() - work.began_s) if took_s is None else took_s


def unheard(stream: Literal["stdout", "stderr"], text: str, missing: int = 0) -> None:
    """Drop text that is printed before the start or after the end."""


def _remove_stale_outputs(assignment: Assignment) -> None:
    order, site = assignment.order, assignment.site
    remove_stale_outputs(site.work, order.run, site.run_folder(order.run, order.project), order.stale_outputs)
