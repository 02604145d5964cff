"""Eviction for cache directories that store files under their SHA-256 digests.

When a cache exceeds its maximum size (the high watermark), the least recently used files are removed until it is down
to the low watermark. Two kinds of files are never evicted: files with another hard link, which are in use, and recently
modified files whose names start with a dot, which are still being written.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from warrener.fs.safe_io import get_filesystem_time_s, open_directory

LOW_WATERMARK: Final = 0.8
"""The low watermark, as a fraction of the maximum cache size."""
_MAX_FILES: Final = 100_000
_PARTIAL_FILE_GRACE_S: Final = 300.0


def get_accounted_bytes(size_bytes: int, max_bytes: int) -> int:
    """Return how many bytes a file counts towards the cache size.

    Small files count for more than their size, because sites also limit the number of files.
    """
    return max(size_bytes, max_bytes // _MAX_FILES)


def is_in_use(name: str, stats: os.stat_result, now_s: float) -> bool:
    """Return whether a cached file must not be evicted. `now_s` is the current time of the file system."""
    is_partial = name.startswith(".") and now_s - stats.st_mtime < _PARTIAL_FILE_GRACE_S
    return is_partial or (stats.st_nlink > 1 and stat.S_ISREG(stats.st_mode))


def evict_files(cache_dir: Path, incoming_bytes: int, max_bytes: int) -> int:
    """Evict files if adding `incoming_bytes` would exceed `max_bytes`.

    Returns:
        The size of the cache in bytes afterwards, including `incoming_bytes`.

    Raises:
        OSError: If the cache directory cannot be read.
    """
    with open_directory(cache_dir) as dir_fd:
        now_s, entries = get_filesystem_time_s(dir_fd), list(_list_entries(dir_fd))
        used_bytes = incoming_bytes + sum(get_accounted_bytes(stats.st_size, max_bytes) for stats, _ in entries)
        low_bytes = max_bytes * (LOW_WATERMARK if used_bytes > max_bytes else 1)
        for stats, name in sorted(entries, key=lambda entry: (entry[0].st_ctime_ns, entry[0].st_mtime_ns)):
            if used_bytes <= low_bytes:
                break
            if not is_in_use(name, stats, now_s):
                with suppress(OSError):
                    os.unlink(name, dir_fd=dir_fd)
                    used_bytes -= get_accounted_bytes(stats.st_size, max_bytes)
    return used_bytes


def get_reclaimable_bytes(cache: Path) -> int:
    """Return how many bytes could be freed by evicting every unused file from a cache."""
    with suppress(OSError), open_directory(cache) as dir_fd:
        now_s = get_filesystem_time_s(dir_fd)
        return sum(stats.st_size for stats, name in _list_entries(dir_fd) if not is_in_use(name, stats, now_s))
    return 0


def _list_entries(dir_fd: int) -> Iterator[tuple[os.stat_result, str]]:
    for name in os.listdir(dir_fd):
        with suppress(FileNotFoundError):  # A partial file has just been completed and renamed.
            yield os.stat(name, dir_fd=dir_fd, follow_symlinks=False), name
