"""Threads for functions that block.

`ThreadPoolExecutor` will not do: its threads are joined at the end of the process, so a function that never returns
would keep a stopped worker alive for ever. A call that was stopped (timeout, cancel) keeps its thread, because Python
cannot end one; the worker keeps its slot taken as long (`Assignment.lingering_thread`), so there are never more threads than
slots.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

_Job = tuple[Future[Any], Callable[[], Any]]


class CallThreadPool(Executor):
    """At most `most` threads, started when needed, never waited for."""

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
                raise RuntimeError("these threads take no more calls")
            self._jobs.append((future, lambda: fn(*args, **kwargs)))
            try:
                self._start_thread_if_needed()
            except RuntimeError:  # the host has no thread left; the call must not run after it was reported as failed
                self._jobs.pop()
                raise
            self._changed.notify()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002 - the signature of Executor
        """Let idle threads end; busy ones end with their function, or with the process."""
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
            del job, future, function  # keep no object of the last call alive while waiting for the next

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
    except (StopIteration, GeneratorExit) as error:  # a future refuses StopIteration; GeneratorExit closes its waiters
        wrapped = RuntimeError(f"the function raised {type(error).__name__}")
        wrapped.__cause__ = error
        future.set_exception(wrapped)
    except BaseException as error:  # noqa: BLE001 - the waiter judges it
        future.set_exception(error)
    else:
        future.set_result(result)


async def run_in_thread(executor: Executor, fn: Callable[[], T], on_lingering: Callable[[Future[T]], None]) -> T:
    """Run a function in the executor; when cancelled, tell `lingering_thread` of the thread, which cannot be stopped."""
    future = executor.submit(fn)
    try:
        with suppress(TimeoutError):  # asyncio makes a new one of it, without the place where it was raised
            return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        if not future.cancel() and not future.done():
            on_lingering(future)
        raise
    return future.result()


class DedicatedLoopCall:
    """Runs one call of a coroutine function on an event loop of its own, in the thread that calls this object."""

    def __init__(self, call: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        self._call = call
        self._task: asyncio.Task[Any] | None = None
        self._cancelled = False

    def __call__(self) -> Any:
        with asyncio.Runner() as runner:
            return runner.run(self._run())

    async def _run(self) -> Any:
        self._task = asyncio.current_task()
        if self._cancelled:
            raise asyncio.CancelledError
        return await self._call()

    def cancel(self) -> None:
        """Cancel the call from another thread, if it awaits something."""
        self._cancelled = True
        if self._task is not None:
            with suppress(RuntimeError):  # its loop is closed: the call is over
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)
