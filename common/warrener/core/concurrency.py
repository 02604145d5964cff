"""Helpers for asyncio: waiting with a timeout, reliable cancellation, and task groups.

A cancellation can get lost in two ways, after which the task keeps running and a caller that awaits it hangs:

* Before Python 3.12, `asyncio.wait_for` swallows a cancellation that arrives in the same event loop iteration as the
  result (https://github.com/python/cpython/issues/86296). The AMQP library uses that function.
* Before Python 3.13, if a task in an `asyncio.TaskGroup` fails while the enclosing task is being cancelled, the group
  raises only the failure. A loop that continues after errors would then run forever.

`cancel_and_wait` works around this in the task that cancels, and `raise_if_cancelled` in the task that is cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Generic, TypeVar

T = TypeVar("T")
R = TypeVar("R")

RECANCEL_INTERVAL_S = 7.0
"""How long to wait before cancelling a task again. It is long enough not to interrupt the task's cleanup."""


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until the event is set, and return whether that happened before the timeout. `None` means no timeout."""
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False


async def cancel_and_wait(*tasks: asyncio.Task[object], retry_interval_s: float = RECANCEL_INTERVAL_S) -> None:
    """Cancel the tasks repeatedly until all of them have finished."""
    while pending := [task for task in tasks if not task.done()]:
        for task in pending:
            task.cancel()
        await asyncio.wait(pending, timeout=retry_interval_s)


def count_cancellations() -> int:
    """Return the number of pending cancellation requests for the current task."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def raise_if_cancelled(before: int = 0) -> None:
    """Raise `CancelledError` if the current task has more than `before` pending cancellation requests."""
    if count_cancellations() > before:
        raise asyncio.CancelledError


@contextmanager
def unwrap_single_error() -> Iterator[None]:
    """Replace an exception group that has one member with that member, so that callers do not see a task group."""
    try:
        yield
    except BaseExceptionGroup as group:
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise


async def map_concurrently(function: Callable[[T], Awaitable[R]], items: Iterable[T], limit: int = 8) -> list[R]:
    """Return the results of up to `limit` concurrent calls, in order. The first error cancels the other calls."""
    pending = enumerate(items)
    results = dict[int, R]()

    async def work() -> None:
        for index, item in pending:
            results[index] = await function(item)

    tasks = [asyncio.create_task(work()) for _ in range(limit)]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_and_wait(*tasks)
    return [results[index] for index in range(len(results))]


class Batcher(Generic[T]):
    """Passes items to a function, one batch at a time. Those that arrive meanwhile form the next batch."""

    def __init__(self, handle: Callable[[list[T]], Awaitable[object]]) -> None:
        self._handle = handle
        self._lock = asyncio.Lock()
        self._next: tuple[list[T], asyncio.Task[None]] | None = None

    async def add(self, item: T) -> None:
        """Wait until an item has been handled, and raise the error of its batch. Cancelling does not stop that."""
        if self._next is None:
            items = list[T]()
            self._next = items, asyncio.create_task(self._run(items))
        items, task = self._next
        items.append(item)
        await asyncio.shield(task)

    async def _run(self, items: list[T]) -> None:
        async with self._lock:
            self._next = None
            await self._handle(items)


def get_loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's event loop factory if uvloop is installed, or `None` for asyncio's default loop."""
    try:
        import uvloop
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory
