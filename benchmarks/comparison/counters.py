"""The work that workers have done, counted in memory that they share with whoever measures.

Each worker process has a small file of its own in one folder, mapped into memory: to count costs less than a
microsecond, needs no connection, and is the same for every library. A task is counted as done when its message has been
acknowledged, not before. Clocks are monotonic nanoseconds: one clock for all processes of a machine.
"""

from __future__ import annotations

import mmap
import os
import threading
import time
from pathlib import Path

_DONE, _LAST_DONE_NS, _LAST_START_NS = range(3)
_WORDS = 3
_BYTES = 8 * _WORDS


class Tally:
    """The part of a worker: says when a task starts, and when it is finished and acknowledged."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._words: memoryview | None = None
        os.register_at_fork(after_in_child=self._forget)

    def started(self) -> None:
        words = self._words or self._open()
        words[_LAST_START_NS] = time.monotonic_ns()

    def done(self) -> None:
        words = self._words or self._open()
        with self._lock:
            words[_DONE] += 1
            words[_LAST_DONE_NS] = time.monotonic_ns()

    def _open(self) -> memoryview:
        with self._lock:
            if self._words is None:
                self._words = _map(self._folder / str(os.getpid()), create=True)
            return self._words

    def _forget(self) -> None:
        """Count in a file of its own from now on: this is a child."""
        self._words = None
        self._lock = threading.Lock()


class Counts:
    """The part of whoever measures: the sum over all workers."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._words: dict[str, memoryview] = {}

    @property
    def done(self) -> int:
        return sum(words[_DONE] for words in self._all())

    @property
    def last_done_ns(self) -> int:
        return max((words[_LAST_DONE_NS] for words in self._all()), default=0)

    @property
    def last_start_ns(self) -> int:
        return max((words[_LAST_START_NS] for words in self._all()), default=0)

    def _all(self) -> list[memoryview]:
        for name in os.listdir(self._folder):  # noqa: PTH208 - a tenth of the time of iterdir, a thousand times a second
            if name not in self._words and (self._folder / name).stat().st_size == _BYTES:
                self._words[name] = _map(self._folder / name, create=False)
        return list(self._words.values())


def _map(path: Path, *, create: bool) -> memoryview:
    with path.open("w+b" if create else "r+b") as file:
        if create:
            file.truncate(_BYTES)
        return memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("Q")
