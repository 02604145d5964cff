"""Confines staging to its root directories, even if a job creates symlinks while a transfer is running.

A path is opened one component at a time, starting from a descriptor of its root, with O_NOFOLLOW and relative to the
directory that is already open. `..` is rejected before the walk and symlinks during it, so no step can leave the root.
If a directory is renamed during the walk, the operation simply follows it. The root itself is trusted and may be a
symlink, because it comes from the settings.

openat2(RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS) gives the same guarantee in one call. It is not used, because the
standard library lacks it, older seccomp filters in containers block it, and it cannot create missing directories.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.files import O_SEARCH
from warrener.fs.permissions import create_directory
from warrener.fs.safe_io import open_directory

_LINK_ERRORS = frozenset({errno.ELOOP, errno.ENOTDIR})


@dataclass(frozen=True, slots=True)
class ConfinedPath:
    """A file or directory, given as a root directory and the path components below it."""

    root: Path
    names: tuple[str, ...]
    is_private: bool = False
    """Whether the directories that are created for it are only for this user."""

    @property
    def name(self) -> str:
        return self.names[-1]

    @property
    def path(self) -> Path:
        return self.root.joinpath(*self.names)

    def join(self, relative: str) -> ConfinedPath:
        """Return a file below this directory. Raises `TaskFailedError` in the same cases as `confine_path`."""
        return ConfinedPath(self.root, (*self.names, *confine_path(self.path, relative).names), self.is_private)

    def __str__(self) -> str:
        return str(self.path)


def confine_path(root: Path, relative: str) -> ConfinedPath:
    """Convert a path relative to a root to a `ConfinedPath`.

    Raises:
        TaskFailedError: If the path leaves the root or names a directory. The cause is `REJECTED`.
    """
    if relative.startswith("/") or "\0" in relative:
        raise TaskFailedError(FailureCause.REJECTED, f"the path {relative!r} must be relative to {root}")
    names = tuple(name for name in relative.split("/") if name not in ("", "."))
    if ".." in names:
        raise TaskFailedError(
            FailureCause.REJECTED, f"the path {relative!r} may not contain '..': it must stay below {root}"
        )
    if not names or relative.endswith(("/", "/.")):
        raise TaskFailedError(
            FailureCause.REJECTED, f"the path {relative!r} names a directory: add the name of the file"
        )
    return ConfinedPath(root, names)


def find_containing_root(roots: Sequence[Path], path: str) -> ConfinedPath | None:
    """Return an absolute path as a `ConfinedPath` below the first root that contains it, or `None` if none does.

    The comparison is textual: symlinks in `path` are not resolved.
    """
    for root in roots:
        for spelling in (str(root.absolute()), str(root.resolve())):
            prefix = spelling.rstrip("/") + "/"
            if path.startswith(prefix):
                return confine_path(root, path[len(prefix) :].lstrip("/"))
    return None


@contextmanager
def open_parent_dir(file: ConfinedPath, *, create: bool = False) -> Iterator[int]:
    """Yield a descriptor of a file's parent directory. With `create`, missing directories are created.

    Raises:
        OSError: If a system call fails.
        TaskFailedError: If the path contains a symlink. The cause is `REJECTED`.
    """
    if create:
        file.root.mkdir(parents=True, exist_ok=True)
    directory = os.open(file.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for depth, name in enumerate(file.names[:-1], start=1):
            child = _open_child_dir(directory, name, file, depth, create=create)
            os.close(directory)
            directory = child
        yield directory
    finally:
        os.close(directory)


def open_source(file: ConfinedPath) -> int:
    """Open a regular file for reading, and return its descriptor.

    Raises:
        OSError: If the file cannot be opened or is a directory.
        TaskFailedError: If the path contains a symlink or names a special file. The cause is `REJECTED`.
    """
    with open_parent_dir(file) as directory:
        try:
            # Without O_NONBLOCK, opening a FIFO that has no writer would block forever.
            descriptor = os.open(
                file.name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=directory
            )
        except OSError as error:
            _reject_symlink(error, directory, file, len(file.names))
            raise
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISREG(mode):
        return descriptor
    os.close(descriptor)
    if stat.S_ISDIR(mode):
        raise IsADirectoryError(errno.EISDIR, "it is a directory", str(file))
    raise TaskFailedError(FailureCause.REJECTED, f"{file} is a pipe, a socket or a device, not a file")


def _open_child_dir(directory: int, name: str, file: ConfinedPath, depth: int, *, create: bool) -> int:
    if create:
        try:
            if file.is_private:
                os.mkdir(name, 0o700, dir_fd=directory)
            else:
                create_directory(name, directory)
        except FileExistsError:
            pass
        else:
            os.fsync(directory)
    try:
        return open_directory(name, parent_fd=directory)
    except PermissionError:
        if depth == len(file.names) - 1:
            raise
        return os.open(name, O_SEARCH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)  # It is only passed through.
    except OSError as error:
        _reject_symlink(error, directory, file, depth)
        raise


def _reject_symlink(error: OSError, directory: int, file: ConfinedPath, depth: int) -> None:
    """Raise `TaskFailedError` if the error was caused by a symlink at this depth of the path."""
    if error.errno not in _LINK_ERRORS:
        return
    try:
        mode = os.stat(file.names[depth - 1], dir_fd=directory, follow_symlinks=False).st_mode
    except OSError:
        return
    if stat.S_ISLNK(mode):
        link = file.root.joinpath(*file.names[:depth])
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"{link} is a symbolic link, and staging does not follow links; use the path of its target",
        ) from error
