"""The last texts that were read, with their results. The length of the texts bounds them, and not their number."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

T = TypeVar("T")


class LruCache(Generic[T]):
    """The results of `make` for the last texts; safe to use from several threads."""

    def __init__(self, compute: Callable[[str], T], *, capacity_chars: int) -> None:
        """`characters`: of all texts together; their results take many times as much memory."""
        self._compute, self._free_chars = compute, capacity_chars
        self._entries: OrderedDict[str, T] = OrderedDict()
        self._lock = Lock()

    def __call__(self, text: str) -> T:
        """Return the result for a text; an exception of `make` is raised each time."""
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
