"""Runs blocking work in a thread, and waits for it to finish even when the caller is cancelled."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Generic, ParamSpec, TypeVar

from warrener.fs.cancellation import cancellation_check

P = ParamSpec("P")
T = TypeVar("T")
_Call = tuple[Callable[[], Any], "asyncio.Future[Any]"]

_MAX_BATCH_S = 0.05


async def run_in_thread(func: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a blocking function in a thread. If the caller is cancelled, wait for the function before propagating that.

    This prevents the caller from closing a descriptor or removing a file that the thread is still using, so long work
    must call `raise_if_cancelled` regularly. Use `acquire_in_thread` for resources that must be released.
    """
    cancelled = list[bool]()
    context = copy_context()
    context.run(cancellation_check.set, partial(_raise_if, cancelled))
    call = partial(context.run, func, *args, **kwargs)
    batcher = current_batcher.get()
    future = asyncio.get_running_loop().run_in_executor(None, call) if batcher is None else batcher.submit(call)
    return await await_uninterruptibly(future, partial(cancelled.append, True))


class ThreadBatcher:
    """Makes the blocking calls of several asyncio tasks in one thread, if they arrive in the same pass of the loop.

    That saves hand-offs, and lets the tasks go on together. If the calls take longer than `_MAX_BATCH_S`, those that
    are done are delivered, and each of the others gets its own thread.
    """

    def __init__(self) -> None:
        self._waiting: deque[_Call] = deque()

    def submit(self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Return the future for a call's result. It must not be cancelled."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._start)
        future: asyncio.Future[T] = loop.create_future()
        self._waiting.append((call, future))
        return future

    def _start(self) -> None:
        calls, self._waiting = self._waiting, deque()
        done: deque[Callable[[], None]] = deque()

        def split() -> None:
            _deliver(done)
            with suppress(IndexError):
                while True:
                    _start_calls(deque([calls.popleft()]), deque())

        timer = asyncio.get_running_loop().call_later(_MAX_BATCH_S, split)
        _start_calls(calls, done).add_done_callback(lambda _: timer.cancel())


current_batcher = ContextVar[ThreadBatcher | None]("current_batcher", default=None)
"""Takes the calls of `run_in_thread` in the current asyncio task."""


def _start_calls(calls: deque[_Call], done: deque[Callable[[], None]]) -> asyncio.Future[None]:
    """Make calls in a thread until none is left. `done` gets a function for each, which delivers its result."""

    def work() -> None:
        while True:
            try:
                call, future = calls.popleft()
            except IndexError:
                return
            try:
                done.append(partial(future.set_result, call()))
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                done.append(partial(future.set_exception, error))

    working = asyncio.get_running_loop().run_in_executor(None, work)
    working.add_done_callback(lambda _: _deliver(done))
    return working


def _deliver(done: deque[Callable[[], None]]) -> None:
    while done:
        done.popleft()()


def _raise_if(cancelled: list[bool]) -> None:
    if cancelled:
        raise asyncio.CancelledError


class LoopCallback(Generic[P]):
    """A function that any thread may call, and that runs `callback` on the current event loop, in the order of calls.

    On the loop's own thread, it runs at once. To await a thread is not enough to have its calls run, because the
    result of a quick thread is returned without a pass of the loop. `flush` runs them.
    """

    def __init__(self, callback: Callable[P, None]) -> None:
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._pending: list[Callable[[], None]] = []

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> None:
        self._pending.append(partial(self._callback, *args, **kwargs))
        if threading.get_ident() == self._loop_thread:
            self.flush()
            return
        with suppress(RuntimeError):  # The thread has outlived the loop.
            self._loop.call_soon_threadsafe(self.flush)

    def flush(self) -> None:
        """Run the calls that other threads have made so far. Only the loop's thread may call this."""
        calls = self._pending[:]
        del self._pending[: len(calls)]
        for call in calls:
            call()


@asynccontextmanager
async def acquire_in_thread(acquire: Callable[[], T], release: Callable[[T], None]) -> AsyncIterator[T]:
    """Acquire a resource in a thread and release it on exit, even if the caller is cancelled while acquiring it."""
    future = asyncio.ensure_future(asyncio.to_thread(acquire))
    try:
        resource = await await_uninterruptibly(future)
    except asyncio.CancelledError:
        if not future.cancelled() and future.exception() is None:
            release(future.result())
        raise
    try:
        yield resource
    finally:
        release(resource)


async def await_uninterruptibly(future: asyncio.Future[T], on_cancel: Callable[[], None] = lambda: None) -> T:
    """Await a future, and delay any cancellation of the caller, even a repeated one, until the future is done."""
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        on_cancel()
        while not future.done():
            with suppress(asyncio.CancelledError):  # The first cancellation is re-raised below.
                await asyncio.wait([future])
        if not future.cancelled():
            # Retrieve the exception so that asyncio does not log it. The cancellation takes precedence.
            future.exception()
        raise
