"""Files below a root, and never outside it, whatever links a job plants meanwhile.

A path is walked from a descriptor of its root, one name at a time, each relative to the folder already held open and
with O_NOFOLLOW. `..` is refused before the walk, links during it, so no step can leave the root, and renaming folders
under the walk only moves the work along with them. openat2(RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS) promises the same in
one call, but is missing from the standard library, from containers with older seccomp filters, and cannot create the
folders on the way; the walk is one code for all of this.

The root itself is trusted: it comes from the settings, and may be a link.

The folders outside the site that `file:` URLs may name: WARRENER_STAGE_ROOTS.

A root may hold folders that stay closed: Warrener's state, its keys and its secrets. So `warrener up` can be started in
a home folder without opening the keys that lie below it.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_LINK_ERRORS = frozenset({errno.ELOOP, errno.ENOTDIR})


@dataclass(frozen=True, slots=True)
class ConfinedPath:
    """A file by its root and the names that lead to it from there."""

    root: Path
    names: tuple[str, ...]

    @property
    def name(self) -> str:
        return self.names[-1]

    @property
    def path(self) -> Path:
        return self.root.joinpath(*self.names)

    def __str__(self) -> str:
        return str(self.path)


def confine_path(root: Path, relative: str) -> ConfinedPath:
    """Name a file below a root; raises TaskFailed(REFUSED) for a path that leaves it or names no file."""
    if relative.startswith("/") or "\0" in relative:
        raise TaskFailedError(FailureCause.REFUSED, f"the path {relative!r} must be relative to {root}")
    names = tuple(name for name in relative.split("/") if name not in ("", "."))
    if ".." in names:
        raise TaskFailedError(
            FailureCause.REFUSED, f"the path {relative!r} may not contain '..': it must stay below {root}"
        )
    if not names or relative.endswith(("/", "/.")):
        raise TaskFailedError(FailureCause.REFUSED, f"the path {relative!r} names a folder: add the name of the file")
    return ConfinedPath(root, names)


def find_containing_root(roots: Sequence[Path], path: str) -> ConfinedPath | None:
    """Find the root that an absolute path lies below, by its spelling; None if there is none."""
    for root in roots:
        for spelling in (str(root.absolute()), str(root.resolve())):
            prefix = spelling.rstrip("/") + "/"
            if path.startswith(prefix):
                return confine_path(root, path[len(prefix) :].lstrip("/"))
    return None


@contextmanager
def open_parent_dir(file: ConfinedPath, *, create: bool = False) -> Iterator[int]:
    """Hold the folder of a file open, as a descriptor; `create` makes the folders on the way below the root.

    Raises OSError as the system does, and TaskFailed(REFUSED) at a link.
    """
    if create:
        file.root.mkdir(parents=True, exist_ok=True)
    directory = os.open(file.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for depth, name in enumerate(file.names[:-1], start=1):
            deeper = _open_child_dir(directory, name, file, depth, create=create)
            os.close(directory)
            directory = deeper
        yield directory
    finally:
        os.close(directory)


def open_source(file: ConfinedPath) -> int:
    """Open a regular file for reading; raises OSError, or TaskFailed(REFUSED) at a link or a device."""
    with open_parent_dir(file) as directory:
        try:
            # O_NONBLOCK: opening a pipe that nobody writes to would wait for ever.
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
    raise TaskFailedError(FailureCause.REFUSED, f"{file} is a pipe, a socket or a device, not a file")


def _open_child_dir(directory: int, name: str, file: ConfinedPath, depth: int, *, create: bool) -> int:
    if create:
        try:
            os.mkdir(name, dir_fd=directory)
        except FileExistsError:
            pass
        else:
            os.fsync(directory)
    try:
        return os.open(name, _DIRECTORY_FLAGS, dir_fd=directory)
    except OSError as error:
        _reject_symlink(error, directory, file, depth)
        raise


def _reject_symlink(error: OSError, directory: int, file: ConfinedPath, depth: int) -> None:
    """Raise TaskFailed if the walk stopped at a link at this depth."""
    if error.errno not in _LINK_ERRORS:
        return
    try:
        mode = os.stat(file.names[depth - 1], dir_fd=directory, follow_symlinks=False).st_mode
    except OSError:
        return
    if stat.S_ISLNK(mode):
        link = file.root.joinpath(*file.names[:depth])
        raise TaskFailedError(
            FailureCause.REFUSED, f"{link} is a symbolic link: staging follows none; name the file it leads to"
        ) from error


READ_ONLY_PREFIX = "ro:"
"""The prefix of a root that is only read."""


@dataclass(frozen=True, slots=True)
class StagingRoots:
    """The folders that staging may read and write; `closed` folders are neither, wherever they lie."""

    readable: tuple[Path, ...]
    writable: tuple[Path, ...]
    forbidden: tuple[Path, ...]

    @classmethod
    def from_settings(cls, roots: Sequence[Path], forbidden: Sequence[Path]) -> StagingRoots:
        """Read the setting; raises InvalidSettings for a root that would open everything, or a closed folder."""
        readable, writable = [], []
        for root in roots:
            path = Path(str(root).removeprefix(READ_ONLY_PREFIX) or "/")
            _validate_root(path.resolve(), forbidden)
            readable.append(path)
            if path == root:
                writable.append(path)
        return cls(tuple(readable), tuple(writable), tuple(directory.resolve() for directory in forbidden))

    def check(self, file: ConfinedPath) -> ConfinedPath:
        """Return a file of one of these roots; raises TaskFailed(REFUSED) when it lies in a closed folder."""
        resolved = file.root.resolve().joinpath(*file.names)
        if any(resolved.is_relative_to(directory) for directory in self.forbidden):
            raise TaskFailedError(
                FailureCause.REFUSED,
                f"{file} lies in a folder of Warrener itself, which staging neither reads nor writes",
            )
        return file


def require_directories(roots: Sequence[Path]) -> None:
    """Check the staging roots when a worker starts.

    Raises:
        InvalidSettings: One of them is not a directory.
    """
    for root in roots:
        if not (path := Path(str(root).removeprefix(READ_ONLY_PREFIX))).is_dir():
            raise InvalidSettingsError(
                f"WARRENER_STAGE_ROOTS names {path}, which is not a directory: create or mount it, or correct the path"
            )


def _validate_root(path: Path, forbidden: Sequence[Path]) -> None:
    if path == Path("/"):
        raise InvalidSettingsError(
            "WARRENER_STAGE_ROOTS names /, which would open every file: name the folders of the data"
        )
    for directory in forbidden:
        if path.is_relative_to(directory.resolve()):
            raise InvalidSettingsError(
                f"WARRENER_STAGE_ROOTS names {path}, which lies in {directory}: Warrener keeps its own files there."
                " Name a folder outside it"
            )
