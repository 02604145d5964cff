"""Combines concurrent calls into one, because a thread call or a remote request costs more than a small operation."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Generic, TypeVar

T = TypeVar("T")
_MAX_ITEMS: Final = 500


class CallBatcher(Generic[T]):
    """Passes the items of concurrent callers to one call of a function. A single item is passed on without delay.

    Args:
        handle: Processes items, and returns an error message or `None` for each of them.
        concurrency: How many calls of `handle` may be in progress.
    """

    def __init__(self, handle: Callable[[list[T]], Awaitable[Sequence[str | None]]], concurrency: int = 1) -> None:
        self._handle = handle
        self._semaphore = asyncio.Semaphore(concurrency)
        self._items: list[T] = []
        self._next: asyncio.Task[Sequence[str | None]] | None = None
        self._batches: set[asyncio.Task[Sequence[str | None]]] = set()

    async def run(self, item: T) -> None:
        """Wait until an item has been processed. Raises `OSError` if that has failed."""
        if self._next is None or len(self._items) >= _MAX_ITEMS:
            self._items = []
            self._next = asyncio.create_task(self._run_batch(self._items))
            self._batches.add(self._next)
            self._next.add_done_callback(self._batches.discard)
        index = len(self._items)
        self._items.append(item)
        if (error := (await asyncio.shield(self._next))[index]) is not None:
            raise OSError(error)

    def cancel(self) -> None:
        """Give up the items in progress. Cancelling their callers does not do that."""
        self._next = None
        for batch in self._batches:
            batch.cancel()

    async def _run_batch(self, items: list[T]) -> Sequence[str | None]:
        async with self._semaphore:
            if self._items is items:
                self._next = None
            return await self._handle(items)


async def run_in_one_thread(operations: Sequence[Callable[[], None]]) -> Sequence[str | None]:
    """Run file operations in order, as the function of a `CallBatcher`."""

    def get_error(operation: Callable[[], None]) -> str | None:
        try:
            operation()
        except OSError as error:
            return str(error)
        return None

    return await asyncio.to_thread(lambda: [get_error(operation) for operation in operations])
