"""Removing folders whose content others chose: links, mounts, millions of files, folders within folders without end.

Everything is done from descriptors of folders, so no name can lead elsewhere. A link is removed, never followed, and a
mount is left alone. However deep a folder is, two levels are open at a time: deeper folders are first moved up.

A folder that goes is first renamed within the folder above it (`set_aside`), in one step. `empty_trash` then removes
what is in it, or goes on with that another time.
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

from warrener.fs.safe_io import open_directory

TRASH_PREFIX: Final = ".gone-"
"""The beginning of names that were set aside."""
_MAX_DEPTH: Final = 100
"""The greatest depth that is measured; jobs can nest folders deeper than descriptors last."""
_PATH_HANDLE_FLAGS: Final = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OWNER_RWX: Final = 0o700

FileCallback = Callable[[], None]
"""Called before each file; it may wait, and an exception ends the work."""


@dataclass(slots=True)
class DiskUsage:
    """The size of a folder on the disk, and the last change of anything in it."""

    size_bytes: int = 0
    files: int = 0
    changed_at_s: float = 0.0
    """By the clock of the disk, which no program can set back."""

    def add(self, stats: os.stat_result) -> None:
        self.size_bytes += (
            stats.st_blocks * 512 // max(1, stats.st_nlink)
        )  # a file of several names stays for the others
        self.files += 1
        self.changed_at_s = max(self.changed_at_s, stats.st_ctime)


def measure_disk_usage(directory: Path, name: str, usage: DiskUsage, on_file: FileCallback) -> None:
    """Add the size of a file or folder; unreadable or missing ones count as zero."""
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
            with suppress(OSError):  # it vanished, or is unreadable
                stats = entry.stat(follow_symlinks=False)
                yield stats
                if stat.S_ISDIR(stats.st_mode) and stats.st_dev == device and levels:
                    with open_directory(entry.name, parent_fd=dir_fd) as child_fd:
                        yield from _walk_stats(child_fd, device, levels - 1)


def move_to_trash(directory: Path, name: str) -> bool:
    """Let a name vanish from a folder in one step; return whether it was there. Raises OSError if it cannot go."""
    with suppress(FileNotFoundError), open_directory(directory) as parent_fd:
        os.rename(name, f"{TRASH_PREFIX}{secrets.token_hex(8)}", src_dir_fd=parent_fd, dst_dir_fd=parent_fd)
        return True
    return False


def empty_trash(directory: Path, on_file: FileCallback) -> int:
    """Remove everything that was set aside in a folder; return how much of it cannot be removed."""
    failures = 0
    with suppress(FileNotFoundError), open_directory(directory) as parent_fd:
        for name in [name for name in os.listdir(parent_fd) if name.startswith(TRASH_PREFIX)]:  # noqa: PTH208 - a descriptor
            failures += not _remove_tree(parent_fd, name, on_file)
    return failures


def _remove_tree(parent_fd: int, name: str, on_file: FileCallback) -> bool:
    """Remove a file or a whole folder; return whether it is gone."""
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
    """Remove as much of a folder as possible, in one pass; return whether anything changed."""
    changed = False
    with os.scandir(top_fd) as entries:
        for entry in entries:
            on_file()
            changed |= _try_unlink(top_fd, entry.name) or _flatten_directory(top_fd, entry.name, on_file)
    return changed


def _flatten_directory(top_fd: int, name: str, on_file: FileCallback) -> bool:
    """Remove a folder's files, move its folders up, and remove it; return whether anything changed."""
    changed = False
    with suppress(OSError):
        with _open_for_removal(top_fd, name) as dir_fd:
            while _move_entries_out(dir_fd, top_fd, on_file):
                changed = True
        os.rmdir(name, dir_fd=top_fd)
        return True
    return changed


def _move_entries_out(dir_fd: int, top_fd: int, on_file: FileCallback) -> bool:
    """Take everything out of a folder, in one pass; return whether anything was taken."""
    changed = False
    with os.scandir(dir_fd) as entries:
        for entry in entries:
            on_file()
            changed |= _try_unlink(dir_fd, entry.name) or _move_to_top(dir_fd, entry.name, top_fd)
    return changed


def _move_to_top(dir_fd: int, name: str, top_fd: int) -> bool:
    with suppress(OSError):
        with _open_for_removal(dir_fd, name):  # a folder that its user may not write to cannot be moved
            os.rename(name, secrets.token_hex(8), src_dir_fd=dir_fd, dst_dir_fd=top_fd)
        return True
    return False


def _try_unlink(dir_fd: int, name: str) -> bool:
    with suppress(OSError):  # a folder, above all
        os.unlink(name, dir_fd=dir_fd)
        return True
    return False


@contextmanager
def _open_for_removal(parent_fd: int, name: str) -> Iterator[int]:
    """Lend the descriptor of a folder, with all rights for its user; raises OSError for a link and for a mount."""
    handle = os.open(name, _PATH_HANDLE_FLAGS, dir_fd=parent_fd)
    try:
        if _get_mount_id(handle) != _get_mount_id(parent_fd):
            raise OSError(f"{name} is another file system's")
        if os.fstat(handle).st_mode & _OWNER_RWX != _OWNER_RWX:
            with suppress(OSError):  # another user made it; perhaps its rights are enough
                os.chmod(f"/proc/self/fd/{handle}", _OWNER_RWX)  # noqa: PTH101 - by the descriptor, so through no link
        with open_directory(".", parent_fd=handle) as dir_fd:
            yield dir_fd
    finally:
        os.close(handle)


def _get_mount_id(descriptor: int) -> str:
    """Return the id of the mount that a folder is reached by: a part of the same disk may be mounted as well.

    Raises OSError on a system that does not tell.
    """
    lines = Path(f"/proc/self/fdinfo/{descriptor}").read_text(encoding="utf-8").splitlines()
    for line in lines:
        if line.startswith("mnt_id:"):
            return line
    raise OSError("the system does not tell which folders are mounts")
