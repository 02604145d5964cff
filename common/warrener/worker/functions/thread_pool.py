"""Runs blocking functions in daemon threads.

`ThreadPoolExecutor` is not suitable, because it joins its threads when the process exits. A function that never returns
would keep a stopped worker alive forever.

Python cannot kill a thread, so a call that times out or is cancelled keeps running. The worker keeps its slot occupied
until it ends (see `AssignedAttempt.lingering_thread`), so there are never more threads than slots.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

_Job = tuple[Future[Any], Callable[[], Any]]


class FunctionThreadPool(Executor):
    """An executor with up to `max_threads` threads, which are started on demand and never joined."""

    def __init__(self, max_threads: int) -> None:
        self._max_threads = max_threads
        self._jobs: deque[_Job] = deque()
        self._changed = threading.Condition()
        self._thread_count = 0
        self._idle_threads = 0
        self._closed = False

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        with self._changed:
            if self._closed:
                raise RuntimeError("the thread pool is closed")
            self._jobs.append((future, lambda: fn(*args, **kwargs)))
            try:
                self._start_thread_if_needed()
            # No thread can be started. Withdraw the call, so that it does not run after it has been reported as failed.
            except RuntimeError:
                self._jobs.pop()
                raise
            self._changed.notify()
        return future

    # required by the Executor interface
    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002
        """Stop the idle threads. A busy thread ends when its function returns or the process exits."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _start_thread_if_needed(self) -> None:
        if len(self._jobs) > self._idle_threads and self._thread_count < self._max_threads:
            threading.Thread(target=self._run_thread, name="warrener-call", daemon=True).start()
            self._thread_count += 1

    def _run_thread(self) -> None:
        while (job := self._take_next_job()) is not None:
            future, function = job
            if future.set_running_or_notify_cancel():
                _run(future, function)
            del job, future, function  # Do not keep the last call's objects alive while waiting for the next call.

    def _take_next_job(self) -> _Job | None:
        with self._changed:
            while not self._jobs:
                if self._closed:
                    return None
                self._idle_threads += 1
                self._changed.wait()
                self._idle_threads -= 1
            return self._jobs.popleft()


def _run(future: Future[Any], function: Callable[[], Any]) -> None:
    try:
        result = function()
    # asyncio futures reject StopIteration, and GeneratorExit would close the waiting coroutine.
    except (StopIteration, GeneratorExit) as error:
        wrapped = RuntimeError(f"the function raised {type(error).__name__}")
        wrapped.__cause__ = error
        future.set_exception(wrapped)
    except BaseException as error:  # noqa: BLE001 - the exception is passed to the caller
        future.set_exception(error)
    else:
        future.set_result(result)


async def run_in_thread(executor: Executor, fn: Callable[[], T], on_lingering: Callable[[Future[T]], None]) -> T:
    """Run a function in one of the executor's threads, and return its result.

    A running thread cannot be stopped. If the caller is cancelled while the function runs, the function's future is
    passed to `on_lingering`.
    """
    future = executor.submit(fn)
    try:
        # asyncio replaces a TimeoutError with a new one that lacks the traceback. The original is raised below.
        with suppress(TimeoutError):
            return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        if not future.cancel() and not future.done():
            on_lingering(future)
        raise
    return future.result()
