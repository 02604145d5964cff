"""Event loops for the coroutine functions of users, each in a thread of its own.

No function can stop the worker's loop.

All calls share one loop, and with it all that belongs to a loop, such as the session of a client. One asyncio task runs
the calls one after another. As soon as a call waits, another task goes on with the rest. When a function blocks the
loop, the waiting calls move to another one. Begun calls are given up after half a minute.

A context of its own for a coroutine that shares its task with others: its ContextVars do not reach them.
"""

from __future__ import annotations

import asyncio
import threading
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from time import perf_counter
from typing import Any, TypeVar

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.scheduling.credit import MAX_BATCH_SIZE
from warrener.worker.executor import Assignment
from warrener.worker.functions.log_capture import current_assignment, flush_captured_output

T = TypeVar("T")


class StepTracker:
    """The task whose step an event loop runs now."""

    __slots__ = ("current",)

    def __init__(self) -> None:
        self.current: Assignment | None = None


@types.coroutine
def run_in_own_context(
    coroutine: Coroutine[Any, Any, T], assignment: Assignment, step_tracker: StepTracker
) -> Generator[Any, Any, T]:
    """Run the coroutine of an attempt to its end in a copy of this context; `steps` tells when it is at work."""
    run = copy_context().run
    run(current_assignment.set, assignment)
    try:
        step_tracker.current = assignment
        waits_for = run(coroutine.send, None)
        while True:
            step_tracker.current = None
            try:
                value = yield waits_for
            except BaseException as error:  # noqa: BLE001 - it is the coroutine's
                step_tracker.current = assignment
                waits_for = run(coroutine.throw, error)
            else:
                step_tracker.current = assignment
                waits_for = run(coroutine.send, value)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        step_tracker.current = None


PROBE_INTERVAL_S = 1.0
"""How often each loop is asked whether it still turns."""

BLOCKED_AFTER_PROBES = 3
"""After this many looks without an answer a loop is blocked. Looks are counted, because a host that sleeps is no fault
of a function."""

ABANDON_AFTER_PROBES = 30
"""After this many looks without an answer, the calls that wait on a blocked loop are lost. The same number of looks
after a stop, a call that goes on is ended for the worker."""

_MAX_RESULTS_PER_ITERATION = MAX_BATCH_SIZE
"""How many ends the worker takes in one turn of its loop: the calls of one message can go back in one.

They are reported together, a scheduler takes that report in one round, and an urgent task waits for the round."""

_CLOSE_TIMEOUT_S = 1.0

log = structlog.get_logger("warrener.worker")

CoroutineFactory = Callable[[], Coroutine[Any, Any, Any]]
CompletionCallback = Callable[[Any, BaseException | None], None]
"""Takes the output of a call, or its error."""


class EventLoopPool:
    """Runs coroutine functions for the event loop that it is used on.

    `blocks` hears of each attempt that blocks its loop.
    """

    def __init__(self, on_blocked: Callable[[Assignment], None]) -> None:
        self._on_blocked = on_blocked
        self._loops: list[_LoopThread] = []
        self._probe_scheduled = False

    def submit(self, assignment: Assignment, start: CoroutineFactory, on_complete: CompletionCallback) -> CoroutineCall:
        """Run the coroutine that `start` makes, and call `ended` once."""
        call = CoroutineCall(assignment, start, on_complete)
        self._get_responsive_loop().submit(call)
        if not self._probe_scheduled:
            self._schedule_probe()
        return call

    async def run(self, assignment: Assignment, start: CoroutineFactory) -> Any:
        """Run the coroutine that `start` makes, and return what it returns."""
        done = asyncio.Event()
        found: list[Any] = []

        def on_done(*outcome: Any) -> None:
            found.extend(outcome)
            done.set()

        call = self.submit(assignment, start, on_done)
        try:
            await done.wait()
        except asyncio.CancelledError:
            call.cancel()
            await done.wait()
        output, error = found
        if error is not None:
            raise error
        return output

    def close(self) -> None:
        """End the loops, with all that functions have left on them."""
        for loop in self._loops:
            loop.close()
        self._loops.clear()

    def _get_responsive_loop(self) -> _LoopThread:
        for loop in self._loops:
            if not loop.is_blocked:
                return loop
        loop = _LoopThread()
        self._loops.append(loop)
        return loop

    def _schedule_probe(self) -> None:
        self._probe_scheduled = True
        asyncio.get_running_loop().call_later(PROBE_INTERVAL_S, self._probe_loops)

    def _probe_loops(self) -> None:
        self._probe_scheduled = False
        for loop in list(self._loops):
            loop.probe()
            if loop.is_blocked:
                self._handle_blocked_loop(loop)
            for call in [candidate for candidate in loop.calls if candidate.is_stopped]:
                call.probes_since_stop += 1
                if call.probes_since_stop >= ABANDON_AFTER_PROBES:
                    call.abandon()
        if any(loop.calls for loop in self._loops):
            self._schedule_probe()

    def _handle_blocked_loop(self, loop: _LoopThread) -> None:
        """Help the calls that wait for a blocked loop."""
        blocker = loop.step_tracker.current
        if blocker is not None and loop.missed_probes == BLOCKED_AFTER_PROBES:
            self._on_blocked(blocker)
        if loop.missed_probes == ABANDON_AFTER_PROBES:
            log.warning("an event loop stays blocked: the calls that wait on it are given up", calls=len(loop.calls))
        for call in loop.take_unstarted():
            self._get_responsive_loop().submit(call)
        for call in list(loop.calls):
            if call.is_stopped:
                call.abandon()
            elif loop.missed_probes >= ABANDON_AFTER_PROBES and call.assignment is not blocker:
                call.fail_as_lost(blocker)


class CoroutineCall:
    """A call on its way to the loop of users and back.

    `cancel` stops it. If that is impossible, `lingering_thread` of its assignment tells when it has ended.
    """

    __slots__ = (
        "_on_complete",
        "assignment",
        "error",
        "is_stopped",
        "loop",
        "output",
        "probes_since_stop",
        "start",
        "task",
    )

    def __init__(self, assignment: Assignment, start: CoroutineFactory, on_complete: CompletionCallback) -> None:
        self.assignment = assignment
        self.start = start
        self.loop: _LoopThread | None = None
        self.task: asyncio.Task[None] | None = None
        """The task that runs it, once it has begun."""
        self.is_stopped = False
        self.probes_since_stop = 0
        """How many looks have passed since it was stopped."""
        self.output: Any = None
        self.error: BaseException | None = None
        self._on_complete: CompletionCallback | None = on_complete

    def cancel(self) -> None:
        self.is_stopped = True  # the call may not have begun, and move to another loop
        if self.loop is not None:
            self.loop.interrupt(self)

    def complete(self) -> None:
        """Tell the end of the call, unless the worker has given it up already."""
        runs_on = self.assignment.lingering_thread
        if self._on_complete is not None:
            self._notify_complete(self.output, self.error)
        elif runs_on is not None and not runs_on.done():
            runs_on.set_result(None)

    def abandon(self) -> None:
        """End the call for the worker. It cannot be stopped, because it blocks its loop or swallows cancellations."""
        if self._on_complete is not None:
            self.assignment.lingering_thread = Future()
            self._notify_complete(None, asyncio.CancelledError())

    def fail_as_lost(self, blocker: Assignment | None) -> None:
        """End the call for the worker, and have it placed anew; its loop cancels it if it ever turns again."""
        if self._on_complete is not None:
            self.cancel()
            blocker_name = blocker.dispatch.body["function"] if blocker else "a task that a function left there"
            reason = f"the event loop on which it waited is blocked by {blocker_name}"
            self._notify_complete(None, TaskFailedError(FailureCause.LOST, reason))

    def _notify_complete(self, output: Any, error: BaseException | None) -> None:
        on_complete, self._on_complete = self._on_complete, None
        self.output = self.error = None
        if on_complete is not None:
            on_complete(output, error)


class _LoopThread:
    """An event loop in its thread. The methods above the line are for the worker's loop, those below for the thread."""

    def __init__(self) -> None:
        self._worker_loop = asyncio.get_running_loop()
        self.calls: set[CoroutineCall] = set()
        """The calls that were given to it and are not over."""
        self.step_tracker = StepTracker()
        self._has_answered = True
        self._probe_count = 0
        """The looks since the last question. The thread never writes it: it may answer in the middle of a look."""
        self._pending: deque[CoroutineCall] = deque()
        self._completed: deque[CoroutineCall] = deque()
        self._is_woken = self._is_delivering = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing = asyncio.Event()
        self._loop = type(self._worker_loop)()
        self._thread = threading.Thread(target=self._serve, name="warrener-coroutines", daemon=True)
        self._thread.start()

    @property
    def missed_probes(self) -> int:
        return 0 if self._has_answered else self._probe_count

    @property
    def is_blocked(self) -> bool:
        return self.missed_probes >= BLOCKED_AFTER_PROBES

    def submit(self, call: CoroutineCall) -> None:
        call.loop = self
        self.calls.add(call)
        self._pending.append(call)
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon_threadsafe(self._start_runner_task)

    def take_unstarted(self) -> list[CoroutineCall]:
        """Return the calls that have not begun, and forget them."""
        found: list[CoroutineCall] = []
        with suppress(IndexError):
            while True:
                found.append(self._pending.popleft())
        self.calls.difference_update(found)
        return found

    def interrupt(self, call: CoroutineCall) -> None:
        self._loop.call_soon_threadsafe(self._interrupt, call)

    def probe(self) -> None:
        """Ask the loop for a sign of life, and count the missing answers."""
        if self._has_answered:
            self._has_answered, self._probe_count = False, 0
            self._loop.call_soon_threadsafe(self._acknowledge_probe)
        self._probe_count += 1

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._closing.set)
        if not self.is_blocked:
            self._thread.join(_CLOSE_TIMEOUT_S)

    def _deliver_results(self) -> None:
        number = min(len(self._completed), _MAX_RESULTS_PER_ITERATION)
        flush_captured_output()
        for _ in range(number):
            call = self._completed.popleft()
            self.calls.discard(call)
            call.complete()
        self._is_delivering = False
        if self._completed:
            self._is_delivering = True
            self._worker_loop.call_soon(self._deliver_results)

    # ── in the thread ────────────────────────────────────────────────────────────────────────────────────────────

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._wait_closed())

    async def _wait_closed(self) -> None:
        await self._closing.wait()

    def _interrupt(self, call: CoroutineCall) -> None:
        if call.task is not None:
            call.task.cancel()

    def _acknowledge_probe(self) -> None:
        self._has_answered = True

    def _start_runner_task(self) -> None:
        self._is_woken = False
        if self._pending:
            task = self._loop.create_task(self._run_calls())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run_calls(self) -> None:
        """Run calls one after another; the next turn of the loop begins another task for the rest."""
        task = asyncio.current_task()
        assert task is not None
        while self._pending and not task.cancelling():
            try:
                call = self._pending.popleft()
            except IndexError:  # taken back
                return
            if not self._is_woken:
                self._is_woken = True
                self._loop.call_soon(self._start_runner_task)
            await self._run(call, task)

    async def _run(self, call: CoroutineCall, task: asyncio.Task[None]) -> None:
        started_s = perf_counter()
        try:
            if call.is_stopped:
                raise asyncio.CancelledError  # noqa: TRY301 - as if it had begun
            call.task = task
            call.output = await run_in_own_context(call.start(), call.assignment, self.step_tracker)
        except BaseException as error:  # noqa: BLE001 - whatever it is, it is the end of the call
            call.error = error
        call.assignment.duration_s = perf_counter() - started_s
        call.task = None
        self._completed.append(call)
        if not self._is_delivering:
            self._is_delivering = True
            with suppress(RuntimeError):  # the worker's loop is closed
                self._worker_loop.call_soon_threadsafe(self._deliver_results)
