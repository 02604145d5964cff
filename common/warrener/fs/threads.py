"""Runs blocking work in a thread, and waits for it to finish even when the caller is cancelled."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import ParamSpec, TypeVar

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


def bind_to_loop(callback: Callable[P, None]) -> Callable[P, None]:
    """Return a function that any thread may call, and that runs `callback` on the current event loop.

    On the loop's own thread, it runs at once. The calls of another thread run in their order, and before a coroutine
    that awaits that thread's result continues.
    """
    loop = asyncio.get_running_loop()
    loop_thread = threading.get_ident()

    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        if threading.get_ident() == loop_thread:
            callback(*args, **kwargs)
            return
        with suppress(RuntimeError):  # The thread has outlived the loop.
            loop.call_soon_threadsafe(partial(callback, *args, **kwargs))

    return call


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
