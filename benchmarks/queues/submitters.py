"""Submit many tasks with several publisher confirms in flight, using either coroutines or threads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import repeat

import uvloop

Submit = Callable[[int], None]
"""Submits the given number of tasks, and returns when the broker has confirmed all of them."""


@contextmanager
def open_async_submitter(
    start: Callable[[], Awaitable[object]],
    send: Callable[[], Awaitable[object]],
    stop: Callable[[], Awaitable[object]],
    concurrency: int,
) -> Iterator[Submit]:
    """Yield a submitter that keeps up to `concurrency` confirms in flight, on uvloop as the fastest event loop."""

    async def some(remaining: Iterator[None]) -> None:
        for _ in remaining:
            await send()

    async def many(number: int) -> None:
        remaining = iter(repeat(None, number))
        async with asyncio.TaskGroup() as group:
            for _ in range(min(number, concurrency)):
                group.create_task(some(remaining))

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_call_async(start))
        try:
            yield lambda number: runner.run(_call_async(send) if number == 1 else many(number))
        finally:
            runner.run(_call_async(stop))


@contextmanager
def open_threaded_submitter(send: Callable[[], object], threads: int) -> Iterator[Submit]:
    """Yield a submitter for a synchronous library. It uses several threads, each waiting for its own confirms."""

    def some(number: int) -> None:
        for _ in range(number):
            send()

    with ThreadPoolExecutor(threads) as pool:

        def many(number: int) -> None:
            if number == 1:
                send()
                return
            shares = [number // threads + (turn < number % threads) for turn in range(threads)]
            list(pool.map(some, shares))

        yield many


async def _call_async(function: Callable[[], Awaitable[object]]) -> None:
    await function()
