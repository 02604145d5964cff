"""Measures and removes untrusted directory trees.

Such a tree may contain symlinks, mount points, millions of files, or arbitrarily deep nesting. All operations use
directory descriptors, so a path cannot be redirected. Symlinks are removed and never followed, and mount points are
left alone. Removal keeps only two levels open at a time: deeper directories are first moved up.

Removal has two steps. `move_to_trash` atomically renames a directory within its parent. `empty_trash` then deletes its
content, and can be interrupted and resumed later.
"""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from warrener.core import system
from warrener.fs.safe_io import open_directory

TRASH_PREFIX: Final = ".trash-"
"""The name prefix of entries that have been moved to the trash."""
_MAX_DEPTH: Final = 100
"""The maximum depth that is measured. A job could nest directories deeply enough to exhaust file descriptors."""
_PATH_HANDLE_FLAGS: Final = system.O_SEARCH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OWNER_RWX: Final = 0o700

FileCallback = Callable[[], None]
"""Called once for each file. It may block to throttle the work, or raise an exception to abort it."""


@dataclass(slots=True)
class DiskUsage:
    """The disk space that a directory tree uses, and the time of the latest change in it."""

    size_bytes: int = 0
    files: int = 0
    changed_at_s: float = 0.0
    """The latest ctime. It comes from the file system's clock, and a process cannot backdate it."""

    def add(self, stats: os.stat_result) -> None:
        # Count only a share of a hard-linked file, because its other links keep it on disk.
        self.size_bytes += stats.st_blocks * 512 // max(1, stats.st_nlink)
        self.files += 1
        self.changed_at_s = max(self.changed_at_s, stats.st_ctime)


def measure_disk_usage(directory: Path, name: str, usage: DiskUsage, on_file: FileCallback) -> None:
    """Add a file or a directory tree to `usage`. Missing and unreadable entries count as zero."""
    with suppress(OSError), open_directory(directory) as parent_fd:
        stats = os.stat(name, dir_fd=parent_fd, follow_symlinks=False)
        usage.add(stats)
        if stat.S_ISDIR(stats.st_mode):
            with open_directory(name, parent_fd=parent_fd) as child_fd:
                for child_stats in _walk_stats(child_fd, stats.st_dev, _MAX_DEPTH):
                    usage.add(child_stats)
                    on_file()


def _walk_stats(dir_fd: int, device: int, levels: int) -> Iterator[os.stat_result]:
    with suppress(OSError), os.scandir(dir_fd) as entries:
        for entry in entries:
            with suppress(OSError):  # The entry has vanished or is unreadable.
                stats = entry.stat(follow_symlinks=False)
                yield stats
                if stat.S_ISDIR(stats.st_mode) and stats.st_dev == device and levels:
                    with open_directory(entry.name, parent_fd=dir_fd) as child_fd:
                        yield from _walk_stats(child_fd, device, levels - 1)


def generate_trash_name() -> str:
    """Return a unique file name that marks a file or directory for deletion by `empty_trash`."""
    return f"{TRASH_PREFIX}{secrets.token_hex(8)}"


def move_to_trash(directory: Path, name: str) -> bool:
    """Atomically rename an entry so that `empty_trash` removes it, and return whether it existed.

    Raises:
        OSError: If the entry cannot be renamed.
    """
    with suppress(FileNotFoundError), open_directory(directory) as parent_fd:
        os.rename(name, generate_trash_name(), src_dir_fd=parent_fd, dst_dir_fd=parent_fd)
        return True
    return False


def empty_trash(directory: Path, on_file: FileCallback) -> int:
    """Remove the trashed entries of a directory, and return how many of them could not be removed."""
    failures = 0
    with suppress(FileNotFoundError), open_directory(directory) as parent_fd:
        # the argument is a descriptor
        for name in [name for name in os.listdir(parent_fd) if name.startswith(TRASH_PREFIX)]:  # noqa: PTH208
            failures += not _remove_tree(parent_fd, name, on_file)
    return failures


def _remove_tree(parent_fd: int, name: str, on_file: FileCallback) -> bool:
    """Remove a file or a directory tree, and return whether that succeeded."""
    if _try_unlink(parent_fd, name):
        return True
    with suppress(OSError):
        with _open_for_removal(parent_fd, name) as top_fd:
            while _remove_entries(top_fd, on_file):
                pass
        os.rmdir(name, dir_fd=parent_fd)
        return True
    return False


def _remove_entries(top_fd: int, on_file: FileCallback) -> bool:
    """Make one removal pass over a directory, and return whether it made progress."""
    changed = False
    with os.scandir(top_fd) as entries:
        for entry in entries:
            on_file()
            changed |= _try_unlink(top_fd, entry.name) or _flatten_directory(top_fd, entry.name, on_file)
    return changed


def _flatten_directory(top_fd: int, name: str, on_file: FileCallback) -> bool:
    """Remove one subdirectory of `top_fd`, and return whether anything changed.

    Its files are deleted. Its own subdirectories are moved up into `top_fd`, where a later pass removes them.
    """
    changed = False
    with suppress(OSError):
        with _open_for_removal(top_fd, name) as dir_fd:
            while _move_entries_out(dir_fd, top_fd, on_file):
                changed = True
        os.rmdir(name, dir_fd=top_fd)
        return True
    return changed


def _move_entries_out(dir_fd: int, top_fd: int, on_file: FileCallback) -> bool:
    """Delete a directory's files and move its subdirectories to `top_fd`, and return whether anything changed."""
    changed = False
    with os.scandir(dir_fd) as entries:
        for entry in entries:
            on_file()
            changed |= _try_unlink(dir_fd, entry.name) or _move_to_top(dir_fd, entry.name, top_fd)
    return changed


def _move_to_top(dir_fd: int, name: str, top_fd: int) -> bool:
    with suppress(OSError):
        with _open_for_removal(dir_fd, name):  # Moving a directory requires write permission on it.
            os.rename(name, secrets.token_hex(8), src_dir_fd=dir_fd, dst_dir_fd=top_fd)
        return True
    return False


def _try_unlink(dir_fd: int, name: str) -> bool:
    with suppress(OSError):  # Usually this means that the entry is a directory.
        os.unlink(name, dir_fd=dir_fd)
        return True
    return False


@contextmanager
def _open_for_removal(parent_fd: int, name: str) -> Iterator[int]:
    """Give the owner full permissions on a directory, and yield its descriptor.

    Raises:
        OSError: If the entry is a symlink or a mount point.
    """
    handle = os.open(name, _PATH_HANDLE_FLAGS, dir_fd=parent_fd)
    try:
        if system.get_mount_id(handle) != system.get_mount_id(parent_fd):
            raise OSError(f"{name} is a mount point")
        if os.fstat(handle).st_mode & _OWNER_RWX != _OWNER_RWX:
            with suppress(OSError):  # Another user owns the directory. Its current permissions may be sufficient.
                system.chmod_open_file(handle, _OWNER_RWX)
        with open_directory(".", parent_fd=handle) as dir_fd:
            yield dir_fd
    finally:
        os.close(handle)
