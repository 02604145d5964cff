"""Runs blocking functions in daemon threads.

`ThreadPoolExecutor` is not suitable, because it joins its threads when the process exits. A function that never returns
would keep a stopped worker alive forever.

Python cannot kill a thread, so a call that times out or is cancelled keeps running. The worker keeps its slot occupied
until it ends (see `AssignedAttempt.lingering_thread`), so there are never more threads than slots.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")

_Job = tuple[Future[Any], Callable[[], Any]]


class FunctionThreadPool:
    """A pool of up to `max_threads` threads, which are started on demand and never joined."""

    def __init__(self, max_threads: int) -> None:
        self._max_threads = max_threads
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._idle_threads = threading.Semaphore(0)
        self._thread_count = 0

    def submit(self, function: Callable[[], T]) -> Future[T]:
        """Queue a call. If it needs a thread that cannot be started, this raises `RuntimeError` and it never runs."""
        if not self._idle_threads.acquire(blocking=False) and self._thread_count < self._max_threads:
            threading.Thread(target=self._run_thread, name="warrener-call", daemon=True).start()
            self._thread_count += 1
        future: Future[T] = Future()
        self._jobs.put((future, function))
        return future

    def shutdown(self) -> None:
        """Stop the idle threads. A busy thread ends when its function returns or the process exits."""
        for _ in range(self._thread_count):
            self._jobs.put(None)

    def _run_thread(self) -> None:
        while (job := self._jobs.get()) is not None:
            future, function = job
            if future.set_running_or_notify_cancel():
                _run(future, function)
            del job, future, function  # Do not keep the last call's objects alive while waiting for the next call.
            self._idle_threads.release()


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


async def run_in_thread(pool: FunctionThreadPool, fn: Callable[[], T], on_lingering: Callable[[Future[T]], None]) -> T:
    """Run a function in one of the pool's threads, and return its result.

    A running thread cannot be stopped. If the caller is cancelled while the function runs, the function's future is
    passed to `on_lingering`.
    """
    future = pool.submit(fn)
    try:
        # asyncio replaces a TimeoutError with a new one that lacks the traceback. The original is raised below.
        with suppress(TimeoutError):
            return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        if not future.cancel() and not future.done():
            on_lingering(future)
        raise
    return future.result()
