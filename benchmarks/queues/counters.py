"""Count the tasks that workers have finished, in memory that they share with the driver.

Each worker process has its own small memory-mapped file in one directory. Counting therefore takes less than a
microsecond, needs no connection, and costs the same for every library. A task counts as done only after its message has
been acknowledged. Times are in nanoseconds on the monotonic clock, which all processes on a machine share.
"""

from __future__ import annotations

import mmap
import os
import threading
import time
from pathlib import Path

_DONE, _LAST_DONE_NS, _LAST_START_NS = range(3)
_VALUE_COUNT = 3
_BYTES = 8 * _VALUE_COUNT


class CounterWriter:
    """The worker's side, which records when a task starts and when it has finished and been acknowledged."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._values: memoryview | None = None
        os.register_at_fork(after_in_child=self._forget)

    def record_start(self) -> None:
        values = self._values or self._open()
        values[_LAST_START_NS] = time.monotonic_ns()

    def record_done(self) -> None:
        values = self._values or self._open()
        with self._lock:
            values[_DONE] += 1
            values[_LAST_DONE_NS] = time.monotonic_ns()

    def _open(self) -> memoryview:
        with self._lock:
            if self._values is None:
                self._values = _map(self._directory / str(os.getpid()), create=True)
            return self._values

    def _forget(self) -> None:
        """Reset the state after a fork, so that the child process counts in its own file."""
        self._values = None
        self._lock = threading.Lock()


class CounterReader:
    """The driver's side, which aggregates the counters of all workers."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._values: dict[str, memoryview] = {}

    @property
    def done(self) -> int:
        return sum(values[_DONE] for values in self._all())

    @property
    def last_done_ns(self) -> int:
        return max((values[_LAST_DONE_NS] for values in self._all()), default=0)

    @property
    def last_start_ns(self) -> int:
        return max((values[_LAST_START_NS] for values in self._all()), default=0)

    def _all(self) -> list[memoryview]:
        # This runs 1,000 times per second, and `iterdir` is ten times slower.
        for name in os.listdir(self._directory):  # noqa: PTH208
            if name not in self._values and (self._directory / name).stat().st_size == _BYTES:
                self._values[name] = _map(self._directory / name, create=False)
        return list(self._values.values())


def _map(path: Path, *, create: bool) -> memoryview:
    with path.open("w+b" if create else "r+b") as file:
        if create:
            file.truncate(_BYTES)
        return memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("Q")
