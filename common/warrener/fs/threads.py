"""Runs blocking work in a thread, and waits for it to finish even when the caller is cancelled."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Generic, ParamSpec, TypeVar

from warrener.fs.cancellation import cancellation_check

P = ParamSpec("P")
T = TypeVar("T")


async def run_in_thread(func: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a blocking function in a thread. If the caller is cancelled, wait for the function before propagating that.

    This prevents the caller from closing a descriptor or removing a file that the thread is still using, so long work
    must call `raise_if_cancelled` regularly. Use `acquire_in_thread` for resources that must be released.
    """
    cancelled = list[bool]()
    context = copy_context()
    context.run(cancellation_check.set, partial(_raise_if, cancelled))
    future = asyncio.get_running_loop().run_in_executor(None, context.run, partial(func, *args, **kwargs))
    return await await_uninterruptibly(future, partial(cancelled.append, True))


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
