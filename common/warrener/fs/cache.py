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

from warrener.fs.safe_io import disk_time_s, entered

LOW: Final = 0.8
"""The low mark, as a share of the high one."""
_MOST_FILES: Final = 100_000
_ARRIVES_WITHIN_S: Final = 300.0


def counted(size_bytes: int, most_bytes: int) -> int:
    """Return the room that a file counts for. Small ones count more, as sites bound the number of files, too."""
    return max(size_bytes, most_bytes // _MOST_FILES)


def is_in_use(name: str, about: os.stat_result, now_s: float) -> bool:
    """Tell whether a file of a cache has to stay; `now_s` is the time of its disk."""
    is_arriving = name.startswith(".") and now_s - about.st_mtime < _ARRIVES_WITHIN_S
    return is_arriving or (about.st_nlink > 1 and stat.S_ISREG(about.st_mode))


def make_room(cache: Path, coming_bytes: int, most_bytes: int) -> int:
    """Remove files if so many more bytes would pass the high mark; return how many it has with them. Raises OSError."""
    with entered(cache) as folder:
        now_s, there = disk_time_s(folder), list(_listed(folder))
        taken_bytes = coming_bytes + sum(counted(about.st_size, most_bytes) for about, _ in there)
        low_bytes = most_bytes * (LOW if taken_bytes > most_bytes else 1)
        for about, name in sorted(there, key=lambda one: (one[0].st_ctime_ns, one[0].st_mtime_ns)):
            if taken_bytes <= low_bytes:
                break
            if not is_in_use(name, about, now_s):
                with suppress(OSError):
                    os.unlink(name, dir_fd=folder)
                    taken_bytes -= counted(about.st_size, most_bytes)
    return taken_bytes


def unused_bytes(cache: Path) -> int:
    """Return how many bytes a cache could give back."""
    with suppress(OSError), entered(cache) as folder:
        now_s = disk_time_s(folder)
        return sum(about.st_size for about, name in _listed(folder) if not is_in_use(name, about, now_s))
    return 0


def _listed(folder: int) -> Iterator[tuple[os.stat_result, str]]:
    for name in os.listdir(folder):
        with suppress(FileNotFoundError):  # it has just arrived, and has another name
            yield os.stat(name, dir_fd=folder, follow_symlinks=False), name
