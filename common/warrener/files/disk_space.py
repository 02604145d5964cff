"""Decides whether the copies of a job's inputs fit on the disk, before the first one is made.

One process is told about the directories of all jobs on a host, so it knows which of them will be removed.
This module also runs on the hosts of jobs.
"""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from warrener.core.errors import DiskFullError, FailureCause, TaskFailedError
from warrener.core.system.files import measure_disk
from warrener.files.directory_store import DirectoryStore, can_clone
from warrener.files.manifest import Entry
from warrener.formats.sizes import format_size
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.tree_removal import DiskUsage, measure_disk_usage

_BLOCK_BYTES = 512
_AMPLE_BYTES = 256 * 1024 * 1024

_lock = threading.Lock()
_held_bytes: dict[str, int] = {}
"""The size of the copies in each job's directory."""
_being_filled: set[str] = set()


def get_usable_bytes(directory: Path) -> int:
    """Return how much may still be written to an existing directory's disk, without using its reserve. This blocks."""
    _, free_bytes, reserve_bytes = measure_disk(directory)
    return max(0, free_bytes - reserve_bytes)


def check_reserve(directory: Path) -> None:
    """Raise `DiskFullError` if half of the reserve of a directory's disk is used up. This blocks."""
    with suppress(FileNotFoundError):
        _, free_bytes, reserve_bytes = measure_disk(directory)
        if free_bytes < reserve_bytes // 2:
            raise DiskFullError(
                f"{directory} has only {format_size(free_bytes)} free, and no job starts below "
                f"{format_size(reserve_bytes // 2)}"
            )


@contextmanager
def reserve_space(directory: str, files: Sequence[Entry], store: DirectoryStore) -> Iterator[None]:
    """Reserve the space for copying some files into a job's directory, which the block does. This blocks.

    Beside other jobs that take at least as much space, a job also waits for as much space again for its outputs.

    Raises:
        DiskFullError: If the copies will fit only when other jobs have ended.
        TaskFailedError: If they will not fit even then.
    """
    needed_bytes = sum(entry.size_bytes for entry in files)
    with _lock:
        others = [path for path in _held_bytes if os.path.dirname(path) == os.path.dirname(directory)]
        reserved_bytes = sum(_held_bytes[path] for path in others if path in _being_filled)
        free_bytes = shutil.disk_usage(directory).free - reserved_bytes
        if needed_bytes and 2 * needed_bytes > free_bytes:
            needed_bytes = _measure_copies(files, directory, store)
            held_bytes = _measure_directories(path for path in others if path != directory)
            free_bytes = max(free_bytes, shutil.disk_usage(directory).free - reserved_bytes)  # One may have ended.
            _check_space(directory, needed_bytes, free_bytes, held_bytes + reserved_bytes)
        _held_bytes[directory] = needed_bytes
        _being_filled.add(directory)
    try:
        yield
    finally:
        _being_filled.discard(directory)


@contextmanager
def require_ample_space(directory: str) -> Iterator[None]:
    """Take the place of `reserve_space` for small inputs, or raise `DiskFullError` if that might decide otherwise."""
    if shutil.disk_usage(directory).free < _AMPLE_BYTES:
        raise DiskFullError(f"{directory} is nearly full")
    yield


def hold_space(directory: str) -> None:
    """Record that another process fills a job's directory, which this one will remove."""
    with _lock:
        _held_bytes[directory] = 0


def release_space(directory: str) -> None:
    """Record that a job's directory has been removed."""
    with _lock:
        _held_bytes.pop(directory, None)


def _check_space(directory: str, needed_bytes: int, free_bytes: int, held_bytes: int) -> None:
    wanted_bytes = needed_bytes if held_bytes < needed_bytes else 2 * needed_bytes
    if not needed_bytes or wanted_bytes <= free_bytes:
        return
    problem = (
        f"the copies of the job's inputs take {format_size(needed_bytes)}, "
        f"but {os.path.dirname(directory)} has only {format_size(max(0, free_bytes))} free"
    )
    if needed_bytes <= free_bytes + held_bytes:
        raise DiskFullError(f"{problem} until other jobs have ended")
    raise TaskFailedError(
        FailureCause.REJECTED, f"{problem}; to copy nothing, set `input_mode: symlink` or `workdir: project`"
    )


def _measure_directories(paths: Iterable[str]) -> int:
    usage = DiskUsage()
    for path in map(Path, paths):
        measure_disk_usage(path.parent, path.name, usage, raise_if_cancelled)
    return usage.size_bytes


def _measure_copies(files: Sequence[Entry], directory: str, store: DirectoryStore) -> int:
    """Return the bytes that copies of some files would take. Clones and holes take none."""
    clones_by_device: dict[int, bool] = {}
    total_bytes = 0
    for entry in files:
        with suppress(OSError):  # Copying it reports that.
            path = entry.source or store.get_path(entry.key)
            stats = os.stat(path)
            if stats.st_size and stats.st_dev not in clones_by_device:
                clones_by_device[stats.st_dev] = can_clone(path, directory)
            if not clones_by_device.get(stats.st_dev):
                total_bytes += min(stats.st_size, stats.st_blocks * _BLOCK_BYTES)
    return total_bytes
