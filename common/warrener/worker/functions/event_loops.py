"""Runs users' coroutine functions on an event loop in a separate thread, so that they cannot block the worker's loop.

All calls share that loop, and can therefore share loop-bound objects such as a client session. Each call has its own
asyncio task. Calls and results pass between the two loops in batches, because waking a thread is costly.


A function that blocks the loop delays all other calls, so it gets a warning.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from time import perf_counter
from typing import Any

import structlog

from warrener.scheduling.dispatch_credit import MAX_BATCH_SIZE
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.log_capture import current_assignment, flush_captured_output

PROBE_INTERVAL_S = 1.0
"""How often the loop is probed to see whether it is responsive."""

BLOCKED_AFTER_PROBES = 3
"""A loop counts as blocked after this many unanswered probes.

Probes are counted instead of seconds, so that a function is not blamed when the host is suspended.
"""

ABANDON_AFTER_PROBES = 30
"""A stopped call that is still running after this many probes is abandoned."""

_MAX_RESULTS_PER_ITERATION = MAX_BATCH_SIZE
"""The maximum number of results that the worker processes in one iteration of its loop.

It equals the batch size, so that the calls of one message can be reported in one message. It is not larger, because a
scheduler processes a report in one tick, and urgent tasks have to wait for that tick.
"""

_CLOSE_TIMEOUT_S = 1.0

log = structlog.get_logger("warrener.worker")

CoroutineFactory = Callable[[], Coroutine[Any, Any, Any]]


@dataclass(slots=True, eq=False)
class CoroutineCall:
    """One call of a coroutine function on the background loop.

    If the call cannot be stopped, the assignment's `lingering_thread` future completes when the call finally ends.
    """

    assignment: AssignedAttempt
    start: CoroutineFactory
    done: asyncio.Event = field(default_factory=asyncio.Event)
    """Set on the worker's loop when the call has ended or has been abandoned."""
    task: asyncio.Task[None] | None = None
    """The asyncio task that runs the call, once it has started."""
    is_stopped: bool = False
    probes_since_stop: int = 0
    """The number of probes since the call was cancelled."""
    output: Any = None
    error: BaseException | None = None

    def complete(self) -> None:
        """Deliver the call's result, unless the worker has already given up on it."""
        self.done.set()
        if self.assignment.lingering_thread is not None:
            self.assignment.lingering_thread.set_result(None)

    def abandon(self) -> None:
        """Report the call as cancelled although it is still running, because it blocks or ignores cancellation."""
        if not self.done.is_set():
            self.assignment.lingering_thread = Future()
            self.done.set()


class FunctionEventLoop:
    """Runs coroutine functions on a loop in its own thread, and delivers their results on the worker's loop.

    The methods above the separator run on the worker's loop, and those below it run in the thread.
    """

    _worker_loop: asyncio.AbstractEventLoop
    _loop: asyncio.AbstractEventLoop

    def __init__(self) -> None:
        self._calls: set[CoroutineCall] = set()
        """The calls that have been submitted and have not completed."""
        self._has_answered = True
        self._is_probing = False
        self._probe_count = 0
        """Probe intervals since the last ping. The thread never writes this, because it could answer in mid-probe."""
        self._pending: deque[CoroutineCall] = deque()
        self._completed: deque[CoroutineCall] = deque()
        self._is_woken = self._is_delivering = False
        self._closing = asyncio.Event()
        self._thread: threading.Thread | None = None

    def _submit(self, call: CoroutineCall) -> None:
        if self._thread is None:
            self._worker_loop = asyncio.get_running_loop()
            self._loop = type(self._worker_loop)()
            thread = threading.Thread(target=self._serve, name="warrener-coroutines", daemon=True)
            thread.start()
            self._thread = thread
        self._calls.add(call)
        self._pending.append(call)
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon_threadsafe(self._start_pending)
        if not self._is_probing:
            self._is_probing = True
            self._worker_loop.call_later(PROBE_INTERVAL_S, self._probe)

    async def run(self, assignment: AssignedAttempt, start: CoroutineFactory) -> Any:
        """Run the coroutine that `start` creates, and return its result."""
        call = CoroutineCall(assignment, start)
        self._submit(call)
        try:
            await call.done.wait()
        except asyncio.CancelledError:
            call.is_stopped = True  # The call may not have started yet.
            self._loop.call_soon_threadsafe(self._interrupt, call)
            await call.done.wait()
            if assignment.lingering_thread is not None:
                raise
        if call.error is not None:
            raise call.error
        return call.output

    def close(self) -> None:
        """Close the loop, and cancel any tasks that functions have left on it."""
        if self._thread is not None and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._closing.set)
            self._thread.join(_CLOSE_TIMEOUT_S)

    def _probe(self) -> None:
        """Warn of a function that blocks the loop, and give up on the cancelled calls that do not end."""
        if self._loop.is_closed():
            return
        if self._has_answered:
            self._has_answered = False
            self._probe_count = 0
            self._loop.call_soon_threadsafe(self._acknowledge_probe)
        self._probe_count += 1
        if self._probe_count == BLOCKED_AFTER_PROBES and (blocker := self._find_running()) is not None:
            blocker.warning = blocker.failure_note = (
                f"{blocker.dispatch.body['function']} blocks the event loop of all async functions of its worker; "
                "await its slow operations, make it a plain `def`, or set isolate=True"
            )
            log.warning("function blocks the event loop; set isolate=True", function=blocker.dispatch.body["function"])
        for call in [call for call in self._calls if call.is_stopped]:
            call.probes_since_stop += 1
            if self._probe_count >= BLOCKED_AFTER_PROBES or call.probes_since_stop >= ABANDON_AFTER_PROBES:
                call.abandon()
        self._is_probing = bool(self._calls)
        if self._is_probing:
            self._worker_loop.call_later(PROBE_INTERVAL_S, self._probe)

    def _find_running(self) -> AssignedAttempt | None:
        """Return the attempt whose coroutine the loop is executing right now."""
        task = asyncio.current_task(self._loop)
        return next((call.assignment for call in self._calls if task is not None and call.task is task), None)

    def _deliver_results(self) -> None:
        number = min(len(self._completed), _MAX_RESULTS_PER_ITERATION)
        flush_captured_output()
        for _ in range(number):
            call = self._completed.popleft()
            self._calls.discard(call)
            call.complete()
        self._is_delivering = False
        if self._completed:
            self._is_delivering = True
            self._worker_loop.call_soon(self._deliver_results)

    # ── Methods that run in the thread ──

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._closing.wait())

    def _interrupt(self, call: CoroutineCall) -> None:
        if call.task is not None:
            call.task.cancel()

    def _acknowledge_probe(self) -> None:
        self._has_answered = True

    def _start_pending(self) -> None:
        self._is_woken = False
        while self._pending:
            self._loop.create_task(self._run(self._pending.popleft()))

    async def _run(self, call: CoroutineCall) -> None:
        current_assignment.set(call.assignment)
        started_s = perf_counter()
        try:
            if call.is_stopped:
                raise asyncio.CancelledError  # noqa: TRY301 - handled like a cancellation after the start
            call.task = asyncio.current_task()
            call.output = await call.start()
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            call.error = error
        call.assignment.duration_s = perf_counter() - started_s
        call.task = None
        self._completed.append(call)
        if not self._is_delivering:
            self._is_delivering = True
            with suppress(RuntimeError):  # The worker's loop is closed.
                self._worker_loop.call_soon_threadsafe(self._deliver_results)
