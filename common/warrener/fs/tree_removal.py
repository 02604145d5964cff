"""Measures and removes untrusted directory trees.

Such a tree may contain symlinks, mount points, millions of files, or arbitrarily deep nesting. All operations use
directory descriptors, so a path cannot be redirected. Symlinks are removed and never followed, and mount points are
left alone. Removal keeps only a few levels open at a time: deeper directories are first moved up.

Removal has two steps. `move_to_trash` atomically renames a directory within its parent. `empty_trash` then deletes its
content, and can be interrupted and resumed later.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from warrener.core.system.files import chmod_directory
from warrener.fs.safe_io import Descriptor, open_directory

TRASH_PREFIX: Final = ".trash-"
"""The name prefix of entries that have been moved to the trash."""
_MAX_DEPTH: Final = 100
"""The maximum depth that is measured. A job could nest directories deeply enough to exhaust file descriptors."""
_OWNER_RWX: Final = 0o700
_MAX_OPEN_LEVELS: Final = 4

FileCallback = Callable[[], None]
"""Called once for each file. It may block to throttle the work, or raise an exception to abort it."""


@dataclass(slots=True)
class DiskUsage:
    """The disk space that a directory tree uses, and the time of the latest change in it."""

    size_bytes: int = 0
    single_link_bytes: int = 0
    """The size of the files that have no other hard link."""
    files: int = 0
    changed_at_s: float = 0.0
    """The latest ctime. It comes from the file system's clock, and a process cannot backdate it."""

    def add(self, stats: os.stat_result) -> None:
        # Count only a share of a hard-linked file, because its other links keep it on disk.
        self.size_bytes += stats.st_blocks * 512 // max(1, stats.st_nlink)
        self.single_link_bytes += stats.st_blocks * 512 if stats.st_nlink == 1 else 0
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
            if not _try_unlink(parent_fd, name):
                _remove_directory((parent_fd,), name, on_file)
                failures += os.path.lexists(directory / name)
    return failures


def remove_entry(dir_fd: int, name: str) -> None:
    """Remove as much as possible of a file or a directory tree in an open directory, without following symlinks."""
    if not _try_unlink(dir_fd, name):
        _remove_directory((dir_fd,), name, lambda: None)


def remove_tree(path: str) -> None:
    """Move a directory to the trash and remove it, without listing its siblings. Raises `OSError` if it cannot move."""
    directory, _, name = path.rpartition("/")
    with suppress(FileNotFoundError), open_directory(directory) as parent_fd:
        trashed = generate_trash_name()
        os.rename(name, trashed, src_dir_fd=parent_fd, dst_dir_fd=parent_fd)
        _remove_directory((parent_fd,), trashed, lambda: None)


def remove_trees(paths: Iterable[str]) -> None:
    """Call `remove_tree` for each path. The first error is raised when all have been tried."""
    errors = []
    for path in paths:
        try:
            remove_tree(path)
        except OSError as error:
            errors.append(error)
    if errors:
        raise errors[0]


def _remove_directory(parents: tuple[int, ...], name: str, on_file: FileCallback) -> bool:
    """Remove as much as possible of a directory in the last of `parents`, and return whether anything changed."""
    changed = False
    with suppress(OSError):
        while not _remove_if_empty(parents[-1], name):
            with _open_for_removal(parents[-1], name) as dir_fd:
                if len(parents) > _MAX_OPEN_LEVELS:  # A later pass over the top directory removes it.
                    os.rename(name, secrets.token_hex(8), src_dir_fd=parents[-1], dst_dir_fd=parents[1])
                    break
                if not _remove_entries((*parents, dir_fd), on_file):
                    return changed
            changed = True
        return True
    return changed


def _remove_entries(parents: tuple[int, ...], on_file: FileCallback) -> bool:
    """Make one removal pass over the last of `parents`, and return whether it made progress."""
    changed = False
    with os.scandir(parents[-1]) as entries:
        for entry in entries:
            on_file()
            is_tree = entry.is_dir(follow_symlinks=False)
            changed |= (
                _remove_directory(parents, entry.name, on_file) if is_tree else _try_unlink(parents[-1], entry.name)
            )
    return changed


def _remove_if_empty(parent_fd: int, name: str) -> bool:
    """Return whether a directory was removed. For a mount point, empty or not, rmdir(2) raises `OSError` with EBUSY."""
    try:
        os.rmdir(name, dir_fd=parent_fd)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
            raise
        return False
    return True


def _try_unlink(dir_fd: int, name: str) -> bool:
    with suppress(OSError):  # Usually this means that the entry is a directory.
        os.unlink(name, dir_fd=dir_fd)
        return True
    return False


def _open_for_removal(parent_fd: int, name: str) -> Descriptor:
    """Give the owner full permissions on a directory, and open it. Raises `OSError` for a symlink."""
    if os.lstat(name, dir_fd=parent_fd).st_mode & _OWNER_RWX != _OWNER_RWX:
        with suppress(OSError):  # Another user owns the directory. Its current permissions may be sufficient.
            chmod_directory(name, _OWNER_RWX, parent_fd)
    return open_directory(name, parent_fd=parent_fd)
