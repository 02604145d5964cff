"""Answers that hold for a moment: all callers within it get the same answer, and only one looks at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class Lately(Generic[T]):
    """The last answer to an expensive question."""

    def __init__(self, fresh_s: Callable[[T], float]) -> None:
        """`fresh_s` returns how many seconds an answer holds."""
        self._fresh_s = fresh_s
        self._known: tuple[float, T] | None = None
        self._looking = asyncio.Lock()

    async def __call__(self, look: Callable[[], Awaitable[T]]) -> T:
        """Return the last answer while it holds; otherwise look."""
        clock = asyncio.get_running_loop().time
        async with self._looking:
            if self._known is None or clock() >= self._known[0]:
                found = await look()
                self._known = clock() + self._fresh_s(found), found
            return self._known[1]
