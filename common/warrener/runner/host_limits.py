"""Finds out whether a job is using up the disk or the processes of a host that it shares with others.

Each runner judges only its own job, so this needs neither the worker nor the broker, and works among any number of
workers on one disk. The fork server imports this module, without the warrener package.

**Disk.** Nothing is stopped while the disk's reserve (see `measure_disk`) is free, and a job's files are not
even measured while twice the reserve is. Below the reserve, a job is stopped and its files are deleted

1. at once, if it has written more than half of what is left since the disk became low; or
2. after some seconds, if all that it has written is more than what is left. This finds a job that no longer writes,
   such as a suspended one. Smaller jobs wait longer, so they survive if stopping a larger one is enough.

The same rules apply when the job ends, so its outcome does not depend on whether a check has caught it.

**Processes.** The kernel limits the processes and threads of all jobs together, which leaves the worker able to start
its own. A job is stopped when it has a quarter of them.
"""

from __future__ import annotations

import math
import os
import stat
import time
from contextlib import suppress

from warrener.core.system.files import measure_disk
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.core.system.processes import count_threads, list_files_open_for_writing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

FASTEST_WRITE_BYTES_PER_S = 4 * 1024**3
MIN_DISK_INTERVAL_S = 0.05
MAX_DISK_INTERVAL_S = 2.0
PROCESS_INTERVAL_S = 0.5
PAUSES_PER_CHECK = 4  # A check of many files or processes is followed by a pause that is this many times as long.
MIN_WAIT_S = 5.0
WAIT_PER_HALVING_S = 0.5
SMALL_JOBS_PER_RESERVE = 64  # Deleting the files of a job that is this much smaller than the reserve would not help.
JOBS_PER_PROCESS_LIMIT = 4


class DiskLimit:
    """Applies the rules for the disk to the job in the current attempt directory.

    Args:
        directories: The job's own directories besides that one.
        list_processes: Returns the job's processes.
    """

    def __init__(self, directories: list[bytes], list_processes: Callable[[], list[int] | None]) -> None:
        self._directories = [*directories, b"out"]
        self._list_processes = list_processes
        started = os.stat("runner")  # Its time is that of the file system. All inputs are older.
        self._device = started.st_dev
        self._started_ns = started.st_ctime_ns
        self._started = time.monotonic()
        _, self._ample_bytes, reserve_bytes = measure_disk(".")
        self._ample_at = self._started  # When `_ample_bytes` were free, before the disk became low.
        self._baseline_bytes = 0 if self._ample_bytes < 2 * reserve_bytes else None
        self._suspected_at: float | None = None
        self.due_at = self._started + _get_disk_interval_s(self._ample_bytes)

    @property
    def is_suspected(self) -> bool:
        """Whether the job will be stopped unless the disk recovers."""
        return self._suspected_at is not None

    def check(self) -> str:
        """Return why the job must be stopped, or an empty string."""
        now = time.monotonic()
        size_bytes, free_bytes, reserve_bytes = measure_disk(".")
        self.due_at = now + _get_disk_interval_s(free_bytes)
        if free_bytes >= 2 * reserve_bytes:
            self._ample_bytes = free_bytes
            self._ample_at = now
            self._baseline_bytes = None
        elif self._baseline_bytes is None:
            self._baseline_bytes = self._measure_baseline(self._ample_bytes - free_bytes)
        if free_bytes >= reserve_bytes:
            self._suspected_at = None
            return ""

        own, outside = self._list_written()
        self.due_at += PAUSES_PER_CHECK * (time.monotonic() - now)
        own_bytes = _sum_sizes(own)
        written_bytes = own_bytes + _sum_sizes(outside)
        growth_bytes = written_bytes - (self._baseline_bytes or 0)
        small_bytes = reserve_bytes // SMALL_JOBS_PER_RESERVE
        must_stop = growth_bytes > max(free_bytes // 2, small_bytes)
        if own_bytes > max(free_bytes, small_bytes):
            self._suspected_at = self._suspected_at or now
            wait_s = MIN_WAIT_S + WAIT_PER_HALVING_S * math.log2(size_bytes / own_bytes)
            must_stop = must_stop or now >= self._suspected_at + wait_s
        else:
            self._suspected_at = None
        if not must_stop:
            return ""
        return (
            f"the job was filling its worker's disk: it had written {_format_megabytes(written_bytes)}, and only "
            f"{_format_megabytes(free_bytes)} were left, but {_format_megabytes(reserve_bytes)} must stay free. It was "
            "stopped, and the files in its own directories were deleted; make it write less, run `warrener clean`, "
            "or ask an administrator for a larger disk"
        )

    def delete_files(self) -> None:
        """Delete what the job has written in its own directories, and all but the start of its log."""
        for name, dir_fd, _ in self._iter_own_files():
            with suppress(OSError):
                os.unlink(name, dir_fd=dir_fd)

    def _measure_baseline(self, lost_bytes: int) -> int:
        """Return what the job had written before the disk became low, by losing some space since the last check.

        The files that have changed since then count as new if their size explains that loss. Otherwise the job has
        only appended to them.
        """
        own, outside = self._list_written()
        files = own + outside
        ample_ns = self._started_ns + (self._ample_at - self._started - MIN_DISK_INTERVAL_S) * 1e9
        recent_bytes = _sum_sizes([file for file in files if file.st_ctime_ns >= ample_ns])
        is_new = lost_bytes / 2 <= recent_bytes <= lost_bytes * 2
        return _sum_sizes(files) - (min(recent_bytes, lost_bytes) if is_new else 0)

    def _list_written(self) -> tuple[list[os.stat_result], list[os.stat_result]]:
        """Return the written files that stopping the job would free, and the others to which it is writing."""
        own = {file.st_ino: file for _, _, file in self._iter_own_files()}
        outside = {}
        for pid in self._list_processes() or ():
            for file in filter(self._is_written, list_files_open_for_writing(pid)):
                if file.st_nlink == 0:
                    own[file.st_ino] = file
                elif file.st_ino not in own:
                    outside[file.st_ino] = file
        return [*own.values()], [*outside.values()]

    def _iter_own_files(self) -> Iterator[tuple[bytes, int | None, os.stat_result]]:
        """Yield the name, the open directory and the status of each file that the job has written in its own places."""
        for name in os.listdir(b"."):
            if name.startswith(b"log.") and name != b"log.0":
                yield from self._iter_if_written(name, None)
        for directory in self._directories:
            with suppress(OSError, RecursionError):
                for _, _, names, dir_fd in os.fwalk(directory):
                    for name in names:
                        yield from self._iter_if_written(name, dir_fd)

    def _iter_if_written(self, name: bytes, dir_fd: int | None) -> Iterator[tuple[bytes, int | None, os.stat_result]]:
        with suppress(OSError):
            file = os.stat(name, dir_fd=dir_fd, follow_symlinks=False)
            if self._is_written(file):
                yield name, dir_fd, file

    def _is_written(self, file: os.stat_result) -> bool:
        # Within one tick of the clock, only the modification time distinguishes an output from the copy of an input.
        is_new = file.st_ctime_ns > self._started_ns or file.st_mtime_ns == self._started_ns
        return is_new and stat.S_ISREG(file.st_mode) and file.st_dev == self._device


class ProcessLimit:
    """Applies the rule for processes to a job, given the limit of all jobs and a function that lists its processes."""

    def __init__(self, max_total: int, list_processes: Callable[[], list[int] | None]) -> None:
        self.max_total = max_total
        self.max_own = max_total // JOBS_PER_PROCESS_LIMIT
        self._list_processes = list_processes
        self.due_at = time.monotonic() + PROCESS_INTERVAL_S

    def check(self) -> str:
        """Return why the job must be stopped, or an empty string."""
        cpu_s = time.process_time()
        pids = self._list_processes() or []
        # A fork bomb leaves this process little CPU time, so it does no more than necessary.
        count = len(pids) if len(pids) > self.max_own else sum(map(count_threads, pids))
        self.due_at = time.monotonic() + PROCESS_INTERVAL_S + PAUSES_PER_CHECK * (time.process_time() - cpu_s)
        if count <= self.max_own:
            return ""
        return (
            f"the job was stopped because it had more than {self.max_own:,} processes and threads, which is a quarter "
            "of what all jobs of its pool may have; start fewer at once, or ask an administrator to raise the pool's "
            "`limits.processes` (WARRENER_MAX_PROCESSES)"
        )


class HostLimits:
    """The limits of the job in the current directory, given its spec and a function that lists its processes."""

    def __init__(self, spec: dict[str, list[bytes]], list_processes: Callable[[], list[int] | None]) -> None:
        self.disk = DiskLimit(spec["own_dir"], list_processes)
        self.processes = None
        if "max_processes" in spec:
            self.processes = ProcessLimit(int(spec["max_processes"][0]), list_processes)

    def __iter__(self) -> Iterator[DiskLimit | ProcessLimit]:
        yield self.disk
        if self.processes is not None:
            yield self.processes

    def describe_memory_kill(self) -> str:
        """Return the error of a job that the kernel has killed because all jobs together had too much memory."""
        limit = _format_megabytes(get_memory_limit_bytes())
        return (
            f"the job was killed because the jobs of its pool had used up their {limit} of memory; make it use less, "
            "declare what it needs in `resources`, or ask an administrator to raise the pool's `limits.memory`"
        )


def _format_megabytes(size_bytes: int) -> str:
    return f"{size_bytes / 1e6:,.1f} MB"


def _sum_sizes(files: list[os.stat_result]) -> int:
    return 512 * sum(file.st_blocks for file in files)


def _get_disk_interval_s(free_bytes: int) -> float:
    """Return a time in which the fastest writer takes at most a quarter of the free space."""
    return min(MAX_DISK_INTERVAL_S, max(MIN_DISK_INTERVAL_S, free_bytes / 4 / FASTEST_WRITE_BYTES_PER_S))
