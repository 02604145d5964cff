"""Blocking work in a thread that is waited for."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


async def run_in_thread(func: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run blocking work in a thread; when cancelled, leave only after the work has ended.

    So no caller closes a descriptor, or removes a file, under a thread that still uses it. Keep the work short. Use
    `held` for things that must be released again.
    """
    return await await_uninterruptibly(asyncio.ensure_future(asyncio.to_thread(func, *args, **kwargs)))


@asynccontextmanager
async def acquire_in_thread(acquire: Callable[[], T], release: Callable[[T], None]) -> AsyncIterator[T]:
    """Acquire a thing in a thread, and release it at the end; also when cancelled while it is being acquired."""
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


async def await_uninterruptibly(future: asyncio.Future[T]) -> T:
    """Wait for running work; when cancelled, however often, leave only after its end."""
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        while not future.done():
            with suppress(asyncio.CancelledError):  # the first one is raised again below
                await asyncio.wait([future])
        if not future.cancelled():
            future.exception()  # looked at, so that asyncio does not warn: the cancellation counts
        raise
