"""A least-recently-used cache that is bounded by the total length of its keys instead of their number."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

T = TypeVar("T")


class LruCache(Generic[T]):
    """A thread-safe cache of the results of `compute` for the most recently used strings."""

    def __init__(self, compute: Callable[[str], T], *, capacity_chars: int) -> None:
        """Create an empty cache.

        Args:
            compute: The function whose results are cached.
            capacity_chars: The maximum total length of the cached keys. The results need many times as much memory.
        """
        self._compute, self._free_chars = compute, capacity_chars
        self._entries: OrderedDict[str, T] = OrderedDict()
        self._lock = Lock()

    def __call__(self, text: str) -> T:
        """Return the result of `compute` for a string. Exceptions propagate and are not cached."""
        with self._lock:
            if text in self._entries:
                self._entries.move_to_end(text)
                return self._entries[text]
        result = self._compute(text)
        with self._lock:
            if text not in self._entries:
                self._entries[text] = result
                self._free_chars -= len(text)
            while self._free_chars < 0:
                old, _ = self._entries.popitem(last=False)
                self._free_chars += len(old)
        return result
