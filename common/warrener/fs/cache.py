"""Folders that keep copies of files by their SHA-256, between two water marks.

Beyond the high mark, the files go whose last use is the longest ago, down to the low mark. A hard link to a file is a
reference, which spares it. So is a name that begins with a dot, for minutes after its last change: it is arriving.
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
"""The low mark, as a share of the high one."""
_MAX_FILES: Final = 100_000
_PARTIAL_FILE_GRACE_S: Final = 300.0


def get_accounted_bytes(size_bytes: int, max_bytes: int) -> int:
    """Return the room that a file counts for. Small ones count more, as sites bound the number of files, too."""
    return max(size_bytes, max_bytes // _MAX_FILES)


def is_in_use(name: str, stats: os.stat_result, now_s: float) -> bool:
    """Tell whether a file of a cache has to stay; `now_s` is the time of its disk."""
    is_partial = name.startswith(".") and now_s - stats.st_mtime < _PARTIAL_FILE_GRACE_S
    return is_partial or (stats.st_nlink > 1 and stat.S_ISREG(stats.st_mode))


def evict_files(cache_dir: Path, incoming_bytes: int, max_bytes: int) -> int:
    """Remove files if so many more bytes would pass the high mark; return how many it has with them. Raises OSError."""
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
    """Return how many bytes a cache could give back."""
    with suppress(OSError), open_directory(cache) as dir_fd:
        now_s = get_filesystem_time_s(dir_fd)
        return sum(stats.st_size for stats, name in _list_entries(dir_fd) if not is_in_use(name, stats, now_s))
    return 0


def _list_entries(dir_fd: int) -> Iterator[tuple[os.stat_result, str]]:
    for name in os.listdir(dir_fd):
        with suppress(FileNotFoundError):  # it has just arrived, and has another name
            yield os.stat(name, dir_fd=dir_fd, follow_symlinks=False), name
