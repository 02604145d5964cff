"""Removing folders whose content others chose: links, mounts, millions of files, folders within folders without end.

Everything is done from descriptors of folders, so no name can lead elsewhere. A link is removed, never followed, and a
mount is left alone. However deep a folder is, two levels are open at a time: deeper folders are first moved up.

A folder that goes is first renamed within the folder above it (`set_aside`), in one step. `empty_aside` then removes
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

from warrener.fs.safe_io import entered

ASIDE: Final = ".gone-"
"""The beginning of names that were set aside."""
_DEEPEST: Final = 100
"""The greatest depth that is measured; jobs can nest folders deeper than descriptors last."""
_HANDLE: Final = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OWN: Final = 0o700

Step = Callable[[], None]
"""Called before each file; it may wait, and an exception ends the work."""


@dataclass(slots=True)
class Measured:
    """The size of a folder on the disk, and the last change of anything in it."""

    size_bytes: int = 0
    files: int = 0
    changed_s: float = 0.0
    """By the clock of the disk, which no program can set back."""

    def add(self, seen: os.stat_result) -> None:
        self.size_bytes += seen.st_blocks * 512 // max(1, seen.st_nlink)  # a file of several names stays for the others
        self.files += 1
        self.changed_s = max(self.changed_s, seen.st_ctime)


def measure(folder: Path, name: str, into: Measured, step: Step) -> None:
    """Add the size of a file or folder; unreadable or missing ones count as zero."""
    with suppress(OSError), entered(folder) as above:
        seen = os.stat(name, dir_fd=above, follow_symlinks=False)
        into.add(seen)
        if stat.S_ISDIR(seen.st_mode):
            with entered(name, below=above) as inside:
                for one in _below(inside, seen.st_dev, _DEEPEST):
                    into.add(one)
                    step()


def _below(folder: int, device: int, levels: int) -> Iterator[os.stat_result]:
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            with suppress(OSError):  # it vanished, or is unreadable
                seen = entry.stat(follow_symlinks=False)
                yield seen
                if stat.S_ISDIR(seen.st_mode) and seen.st_dev == device and levels:
                    with entered(entry.name, below=folder) as inside:
                        yield from _below(inside, device, levels - 1)


def set_aside(folder: Path, name: str) -> bool:
    """Let a name vanish from a folder in one step; return whether it was there. Raises OSError if it cannot go."""
    with suppress(FileNotFoundError), entered(folder) as above:
        os.rename(name, f"{ASIDE}{secrets.token_hex(8)}", src_dir_fd=above, dst_dir_fd=above)
        return True
    return False


def empty_aside(folder: Path, step: Step) -> int:
    """Remove everything that was set aside in a folder; return how much of it cannot be removed."""
    left = 0
    with suppress(FileNotFoundError), entered(folder) as above:
        for name in [name for name in os.listdir(above) if name.startswith(ASIDE)]:  # noqa: PTH208 - a descriptor
            left += not _removed(above, name, step)
    return left


def _removed(above: int, name: str, step: Step) -> bool:
    """Remove a file or a whole folder; return whether it is gone."""
    if _unlinked(above, name):
        return True
    with suppress(OSError):
        with _opened(above, name) as top:
            while _thinned(top, step):
                pass
        os.rmdir(name, dir_fd=above)
        return True
    return False


def _thinned(top: int, step: Step) -> bool:
    """Remove as much of a folder as possible, in one pass; return whether anything changed."""
    changed = False
    with os.scandir(top) as entries:
        for entry in entries:
            step()
            changed |= _unlinked(top, entry.name) or _dissolved(top, entry.name, step)
    return changed


def _dissolved(top: int, name: str, step: Step) -> bool:
    """Remove a folder's files, move its folders up, and remove it; return whether anything changed."""
    changed = False
    with suppress(OSError):
        with _opened(top, name) as folder:
            while _moved_out(folder, top, step):
                changed = True
        os.rmdir(name, dir_fd=top)
        return True
    return changed


def _moved_out(folder: int, top: int, step: Step) -> bool:
    """Take everything out of a folder, in one pass; return whether anything was taken."""
    changed = False
    with os.scandir(folder) as entries:
        for entry in entries:
            step()
            changed |= _unlinked(folder, entry.name) or _moved_up(folder, entry.name, top)
    return changed


def _moved_up(folder: int, name: str, top: int) -> bool:
    with suppress(OSError):
        with _opened(folder, name):  # a folder that its user may not write to cannot be moved
            os.rename(name, secrets.token_hex(8), src_dir_fd=folder, dst_dir_fd=top)
        return True
    return False


def _unlinked(folder: int, name: str) -> bool:
    with suppress(OSError):  # a folder, above all
        os.unlink(name, dir_fd=folder)
        return True
    return False


@contextmanager
def _opened(above: int, name: str) -> Iterator[int]:
    """Lend the descriptor of a folder, with all rights for its user; raises OSError for a link and for a mount."""
    handle = os.open(name, _HANDLE, dir_fd=above)
    try:
        if _mount(handle) != _mount(above):
            raise OSError(f"{name} is another file system's")
        if os.fstat(handle).st_mode & _OWN != _OWN:
            with suppress(OSError):  # another user made it; perhaps its rights are enough
                os.chmod(f"/proc/self/fd/{handle}", _OWN)  # noqa: PTH101 - by the descriptor, so through no link
        with entered(".", below=handle) as folder:
            yield folder
    finally:
        os.close(handle)


def _mount(descriptor: int) -> str:
    """Return the id of the mount that a folder is reached by: a part of the same disk may be mounted as well.

    Raises OSError on a system that does not tell.
    """
    lines = Path(f"/proc/self/fdinfo/{descriptor}").read_text(encoding="utf-8").splitlines()
    for line in lines:
        if line.startswith("mnt_id:"):
            return line
    raise OSError("the system does not tell which folders are mounts")
