"""Kinds of cache that `cachetools` does not provide directly. Use its classes for all others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from operator import itemgetter
from threading import Lock
from typing import Generic, TypeVar

from cachetools import LRUCache

T = TypeVar("T")


class TextCache(Generic[T]):
    """A thread-safe LRU cache whose keys are texts, and which is bounded by their total length."""

    def __init__(self, capacity_chars: int) -> None:
        """Create an empty cache. The values need many times as much memory as the `capacity_chars` of their keys."""
        self._entries = LRUCache[str, tuple[int, T]](capacity_chars, getsizeof=itemgetter(0))
        self._lock = Lock()
        self._latest: tuple[str, T] | None = None
        """The latest hit. Most callers ask for the same text many times in a row."""

    def get(self, text: str) -> T | None:
        """Return the value for a text, or None if it is not cached."""
        if (latest := self._latest) is not None and latest[0] is text:
            return latest[1]
        with self._lock:
            entry = self._entries.get(text)
            self._latest = None if entry is None else (text, entry[1])
        return None if entry is None else entry[1]

    def put(self, text: str, value: T, *, min_chars: int = 0) -> None:
        """Cache a value unless it exceeds the capacity. It counts as the length of `text`, or at least `min_chars`."""
        with self._lock, suppress(ValueError):
            self._latest = None
            self._entries[text] = max(len(text), min_chars), value

    def clear(self) -> None:
        """Remove all values."""
        with self._lock:
            self._latest = None
            self._entries.clear()


def cache_by_text(compute: Callable[[str], T], *, capacity_chars: int) -> Callable[[str], T]:
    """Wrap a function in a `TextCache`. Neither its exceptions nor a result of None are cached."""
    cache = TextCache[T](capacity_chars)

    def get_result(text: str) -> T:
        if (result := cache.get(text)) is None:
            result = compute(text)
            cache.put(text, result)
        return result

    return get_result


class LatestResultCache(Generic[T]):
    """Remembers the latest argument and result for each name. It is thread-safe.

    It suits records that are read more often than they change. An LRU cache would fill up with their old versions.
    """

    def __init__(self, capacity: int) -> None:
        """Create an empty cache for at most `capacity` names."""
        self._latest = LRUCache[str, tuple[object, T]](capacity)
        self._lock = Lock()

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
