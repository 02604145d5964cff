"""Runs the coroutines of a workflow function one at a time, in an order that follows from the history.

`warrener.sdk.workflow_function.driver` explains the design.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextvars import copy_context
from functools import partial

from warrener.sdk.futures import CancelledError
from warrener.sdk.workflow_function.calls import Call, WorkflowCoroutine


class CoroutineScheduler:
    """Passes control between the threads of coroutines. Only the one that has the baton runs.

    Args:
        step: Applies the next entry of the history, or else ends the turn.
        is_frozen: Returns whether no coroutine may go on before the next entry.
        locate_caller: Returns the line of the user's code that is executing.

    Attributes:
        main: The coroutine of the run's own function.
        current: The coroutine that has the baton.
        count: How many coroutines have started, and have not returned.
    """

    def __init__(
        self, step: Callable[[], None], is_frozen: Callable[[], bool], locate_caller: Callable[[], str]
    ) -> None:
        self._pid = os.getpid()
        self._step = step
        self._is_frozen = is_frozen
        self._locate_caller = locate_caller
        self.main = self.current = WorkflowCoroutine(None)
        self.main.thread = threading.current_thread()
        self._runnable = deque[WorkflowCoroutine]()
        self.count = 1

    def get_current(self) -> WorkflowCoroutine:
        """Return the current coroutine. Raise `RuntimeError` in a thread or a process that the user has started."""
        if self.current.thread is not threading.current_thread() or os.getpid() != self._pid:
            raise RuntimeError(
                "a workflow cannot make calls from its own threads or processes, because their order could not be "
                "replayed; use submit or map"
            )
        return self.current

    def start(self, coroutine: WorkflowCoroutine, execute: Callable[[], None]) -> None:
        """Queue a new coroutine. `execute` must call `mark_returned`, and must end with `pass_baton`."""
        coroutine.thread = threading.Thread(target=copy_context().run, args=(execute,), daemon=True)
        self.count += 1
        self.wake(coroutine)

    def mark_returned(self, coroutine: WorkflowCoroutine) -> None:
        """Never give the baton to a coroutine again."""
        coroutine.has_returned = True
        self.count -= 1

    def wake(self, coroutine: WorkflowCoroutine) -> None:
        """Queue a coroutine, so that it checks again what it is waiting for."""
        if not coroutine.is_queued:
            coroutine.is_queued = True
            self._runnable.append(coroutine)

    def block_on(self, me: WorkflowCoroutine, calls: Iterable[Call]) -> None:
        """Block until some calls have ended."""
        pending = {call for call in calls if call.end is None}

        def count_down(call: Call) -> None:
            pending.discard(call)
            me.missing_ends = len(pending)
            if not pending:
                self.wake(me)

        for call in pending:
            call.on_end.append(partial(count_down, call))
        me.missing_ends = len(pending)
        self.block(me, lambda: not pending)

    def block_until(
        self, me: WorkflowCoroutine, calls: Sequence[Call], timer: Call | None, is_done: Callable[[], bool]
    ) -> None:
        """Block until a condition on some calls holds, or a timer has ended."""
        wake = partial(self.wake, me)
        watched = [call for call in (*calls, timer) if call is not None and call.end is None]
        for call in watched:
            call.on_end.append(wake)
        try:
            self.block(me, lambda: is_done() or (timer is not None and timer.end is not None))
        finally:
            for call in (call for call in watched if wake in call.on_end):
                call.on_end.remove(wake)
        if timer is not None and timer.end is not None and timer.end["state"] == "invalid":
            raise ValueError(f"the timeout is invalid: {timer.end['message']}")

    def block(self, me: WorkflowCoroutine, is_done: Callable[[], bool]) -> None:
        """Let everything else run until a condition holds. If `me` is cancelled, raise that once its calls are over."""
        while not (me.is_interrupted or is_done()):
            me.location = self._locate_caller()
            me.polled = None
            if self.pass_baton() is not me:
                me.baton.acquire()
        me.missing_ends = 0
        if me.is_interrupted:
            me.is_interrupted = False
            self.block_on(me, [*me.outstanding])
            if me.loop is not None:
                me.loop.interrupt()
            raise CancelledError("the workflow was cancelled")

    def pass_baton(self) -> WorkflowCoroutine:
        """Apply entries until a coroutine can go on, and let it."""
        while self._is_frozen() or not self._runnable or self._runnable[0].has_returned:
            if self._is_frozen() or not self._runnable:
                self._step()
            else:
                self._runnable.popleft()
        previous = self.current
        following = self._runnable.popleft()
        self.current = following
        following.is_queued = False
        assert following.thread is not None
        if following.thread.ident is None:
            following.thread.start()
        elif following is not previous:
            following.baton.release()
        return following
