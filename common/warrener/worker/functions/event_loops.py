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

from warrener.core.errors import Cause, TaskFailed
from warrener.scheduling.credit import MAX_BUNDLE
from warrener.worker.executor import Assignment
from warrener.worker.functions.log_capture import hear_out, printing

T = TypeVar("T")


class Steps:
    """The task whose step an event loop runs now."""

    __slots__ = ("now",)

    def __init__(self) -> None:
        self.now: Assignment | None = None


@types.coroutine
def in_own_context(what: Coroutine[Any, Any, T], assignment: Assignment, steps: Steps) -> Generator[Any, Any, T]:
    """Run the coroutine of an attempt to its end in a copy of this context; `steps` tells when it is at work."""
    run = copy_context().run
    run(printing.set, assignment)
    try:
        steps.now = assignment
        waits_for = run(what.send, None)
        while True:
            steps.now = None
            try:
                value = yield waits_for
            except BaseException as error:  # noqa: BLE001 - it is the coroutine's
                steps.now = assignment
                waits_for = run(what.throw, error)
            else:
                steps.now = assignment
                waits_for = run(what.send, value)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        steps.now = None


LOOK_S = 1.0
"""How often each loop is asked whether it still turns."""

BLOCKED = 3
"""After this many looks without an answer a loop is blocked. Looks are counted, because a host that sleeps is no fault
of a function."""

GIVEN_UP = 30
"""After this many looks without an answer, the calls that wait on a blocked loop are lost. The same number of looks
after a stop, a call that goes on is ended for the worker."""

_A_TURN = MAX_BUNDLE
"""How many ends the worker takes in one turn of its loop: the calls of one message can go back in one.

They are reported together, a scheduler takes that report in one round, and an urgent task waits for the round."""

_CLOSE_S = 1.0

log = structlog.get_logger("warrener.worker")

Start = Callable[[], Coroutine[Any, Any, Any]]
Ended = Callable[[Any, BaseException | None], None]
"""Takes the output of a call, or its error."""


class CallLoops:
    """Runs coroutine functions for the event loop that it is used on.

    `blocks` hears of each attempt that blocks its loop.
    """

    def __init__(self, blocks: Callable[[Assignment], None]) -> None:
        self._blocks = blocks
        self._loops: list[_Loop] = []
        self._looking = False

    def begin(self, assignment: Assignment, start: Start, ended: Ended) -> Call:
        """Run the coroutine that `start` makes, and call `ended` once."""
        call = Call(assignment, start, ended)
        self._turning().give(call)
        if not self._looking:
            self._look_later()
        return call

    async def run(self, assignment: Assignment, start: Start) -> Any:
        """Run the coroutine that `start` makes, and return what it returns."""
        over = asyncio.Event()
        found: list[Any] = []

        def end(*outcome: Any) -> None:
            found.extend(outcome)
            over.set()

        call = self.begin(assignment, start, end)
        try:
            await over.wait()
        except asyncio.CancelledError:
            call.cancel()
            await over.wait()
        output, error = found
        if error is not None:
            raise error
        return output

    def close(self) -> None:
        """End the loops, with all that functions have left on them."""
        for loop in self._loops:
            loop.close()
        self._loops.clear()

    def _turning(self) -> _Loop:
        for loop in self._loops:
            if not loop.is_blocked:
                return loop
        loop = _Loop()
        self._loops.append(loop)
        return loop

    def _look_later(self) -> None:
        self._looking = True
        asyncio.get_running_loop().call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._looking = False
        for loop in list(self._loops):
            loop.look()
            if loop.is_blocked:
                self._relieve(loop)
            for call in [one for one in loop.calls if one.is_stopped]:
                call.unheeded += 1
                if call.unheeded >= GIVEN_UP:
                    call.run_on()
        if any(loop.calls for loop in self._loops):
            self._look_later()

    def _relieve(self, loop: _Loop) -> None:
        """Help the calls that wait for a blocked loop."""
        blocker = loop.steps.now
        if blocker is not None and loop.unanswered == BLOCKED:
            self._blocks(blocker)
        if loop.unanswered == GIVEN_UP:
            log.warning("an event loop stays blocked: the calls that wait on it are given up", calls=len(loop.calls))
        for call in loop.take_back():
            self._turning().give(call)
        for call in list(loop.calls):
            if call.is_stopped:
                call.run_on()
            elif loop.unanswered >= GIVEN_UP and call.assignment is not blocker:
                call.lose(blocker)


class Call:
    """A call on its way to the loop of users and back.

    `cancel` stops it. If that is impossible, `runs_on` of its assignment tells when it has ended.
    """

    __slots__ = ("_ended", "assignment", "error", "is_stopped", "loop", "output", "start", "task", "unheeded")

    def __init__(self, assignment: Assignment, start: Start, ended: Ended) -> None:
        self.assignment = assignment
        self.start = start
        self.loop: _Loop | None = None
        self.task: asyncio.Task[None] | None = None
        """The task that runs it, once it has begun."""
        self.is_stopped = False
        self.unheeded = 0
        """How many looks have passed since it was stopped."""
        self.output: Any = None
        self.error: BaseException | None = None
        self._ended: Ended | None = ended

    def cancel(self) -> None:
        self.is_stopped = True  # the call may not have begun, and move to another loop
        if self.loop is not None:
            self.loop.interrupt(self)

    def end(self) -> None:
        """Tell the end of the call, unless the worker has given it up already."""
        runs_on = self.assignment.runs_on
        if self._ended is not None:
            self._tell(self.output, self.error)
        elif runs_on is not None and not runs_on.done():
            runs_on.set_result(None)

    def run_on(self) -> None:
        """End the call for the worker. It cannot be stopped, because it blocks its loop or swallows cancellations."""
        if self._ended is not None:
            self.assignment.runs_on = Future()
            self._tell(None, asyncio.CancelledError())

    def lose(self, blocker: Assignment | None) -> None:
        """End the call for the worker, and have it placed anew; its loop cancels it if it ever turns again."""
        if self._ended is not None:
            self.cancel()
            who = blocker.order.body["function"] if blocker else "a task that a function left there"
            why = f"the event loop on which it waited is blocked by {who}"
            self._tell(None, TaskFailed(Cause.LOST, why))

    def _tell(self, output: Any, error: BaseException | None) -> None:
        ended, self._ended = self._ended, None
        self.output = self.error = None
        if ended is not None:
            ended(output, error)


class _Loop:
    """An event loop in its thread. The methods above the line are for the worker's loop, those below for the thread."""

    def __init__(self) -> None:
        self._home = asyncio.get_running_loop()
        self.calls: set[Call] = set()
        """The calls that were given to it and are not over."""
        self.steps = Steps()
        self._has_answered = True
        self._looks = 0
        """The looks since the last question. The thread never writes it: it may answer in the middle of a look."""
        self._given: deque[Call] = deque()
        self._ended: deque[Call] = deque()
        self._is_woken = self._is_telling = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing = asyncio.Event()
        self._loop = type(self._home)()
        self._thread = threading.Thread(target=self._serve, name="warrener-coroutines", daemon=True)
        self._thread.start()

    @property
    def unanswered(self) -> int:
        return 0 if self._has_answered else self._looks

    @property
    def is_blocked(self) -> bool:
        return self.unanswered >= BLOCKED

    def give(self, call: Call) -> None:
        call.loop = self
        self.calls.add(call)
        self._given.append(call)
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon_threadsafe(self._begin)

    def take_back(self) -> list[Call]:
        """Return the calls that have not begun, and forget them."""
        found: list[Call] = []
        with suppress(IndexError):
            while True:
                found.append(self._given.popleft())
        self.calls.difference_update(found)
        return found

    def interrupt(self, call: Call) -> None:
        self._loop.call_soon_threadsafe(self._interrupt, call)

    def look(self) -> None:
        """Ask the loop for a sign of life, and count the missing answers."""
        if self._has_answered:
            self._has_answered, self._looks = False, 0
            self._loop.call_soon_threadsafe(self._answer)
        self._looks += 1

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._closing.set)
        if not self.is_blocked:
            self._thread.join(_CLOSE_S)

    def _hand_over(self) -> None:
        number = min(len(self._ended), _A_TURN)
        hear_out()
        for _ in range(number):
            call = self._ended.popleft()
            self.calls.discard(call)
            call.end()
        self._is_telling = False
        if self._ended:
            self._is_telling = True
            self._home.call_soon(self._hand_over)

    # ── in the thread ────────────────────────────────────────────────────────────────────────────────────────────

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._closed())

    async def _closed(self) -> None:
        await self._closing.wait()

    def _interrupt(self, call: Call) -> None:
        if call.task is not None:
            call.task.cancel()

    def _answer(self) -> None:
        self._has_answered = True

    def _begin(self) -> None:
        self._is_woken = False
        if self._given:
            task = self._loop.create_task(self._run_calls())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run_calls(self) -> None:
        """Run calls one after another; the next turn of the loop begins another task for the rest."""
        task = asyncio.current_task()
        assert task is not None
        while self._given and not task.cancelling():
            try:
                call = self._given.popleft()
            except IndexError:  # taken back
                return
            if not self._is_woken:
                self._is_woken = True
                self._loop.call_soon(self._begin)
            await self._run(call, task)

    async def _run(self, call: Call, task: asyncio.Task[None]) -> None:
        began_s = perf_counter()
        try:
            if call.is_stopped:
                raise asyncio.CancelledError  # noqa: TRY301 - as if it had begun
            call.task = task
            call.output = await in_own_context(call.start(), call.assignment, self.steps)
        except BaseException as error:  # noqa: BLE001 - whatever it is, it is the end of the call
            call.error = error
        call.assignment.took_s = perf_counter() - began_s
        call.task = None
        self._ended.append(call)
        if not self._is_telling:
            self._is_telling = True
            with suppress(RuntimeError):  # the worker's loop is closed
                self._home.call_soon_threadsafe(self._hand_over)
