"""Kinds of cache that `cachetools` does not provide directly. Use its classes for all others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from operator import itemgetter
from threading import Lock
from typing import Generic, TypeVar

from cachetools import LRUCache, cached

T = TypeVar("T")


def cache_by_text(compute: Callable[[str], T], *, capacity_chars: int) -> Callable[[str], T]:
    """Wrap a function in a thread-safe LRU cache that is bounded by the total length of its keys.

    Args:
        compute: The function whose results are cached. Its exceptions propagate and are not cached.
        capacity_chars: The maximum total length of the cached keys. The results need many times as much memory.
    """

    @cached(LRUCache(capacity_chars, getsizeof=itemgetter(0)), key=str, lock=Lock())
    def get_size_and_result(text: str) -> tuple[int, T]:
        return len(text), compute(text)

    return lambda text: get_size_and_result(text)[1]


class LatestResultCache(Generic[T]):
    """Remembers the latest argument and result for each name. It is thread-safe.

    It suits records that are read more often than they change. An LRU cache would fill up with their old versions.
    """

    def __init__(self, capacity: int) -> None:
        """Create an empty cache for at most `capacity` names."""
        self._latest, self._lock = LRUCache[str, tuple[object, T]](capacity), Lock()

    def get(self, name: str, argument: object, compute: Callable[[], T]) -> T:
        """Return the result of `compute`, and call it only if `argument` differs from the latest one for `name`."""
        with self._lock:
            latest = self._latest.get(name)
        if latest is None or latest[0] != argument:
            latest = argument, compute()
            with self._lock:
                self._latest[name] = latest
        return latest[1]


class TtlCache(Generic[T]):
    """Caches the result of an expensive call for a short time. Only one caller at a time refreshes it."""

    def __init__(self, ttl_s: Callable[[T], float]) -> None:
        """Create an empty cache. `ttl_s` returns the number of seconds for which a given value stays valid."""
        self._ttl_s = ttl_s
        self._cached: tuple[float, T] | None = None
        self._lock = asyncio.Lock()

    async def __call__(self, load: Callable[[], Awaitable[T]]) -> T:
        """Return the cached value if it is still valid, and otherwise call `load` to refresh it."""
        clock = asyncio.get_running_loop().time
        async with self._lock:
            if self._cached is None or clock() >= self._cached[0]:
                value = await load()
                self._cached = clock() + self._ttl_s(value), value
            return self._cached[1]
