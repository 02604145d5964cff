"""Reads and changes the files of a project's directory, in the same way on this machine and on the host."""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
import shutil
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from warrener.client.in_place.comparison import ABSENT, NOT_A_FILE
from warrener.config.state_directory import STATE_DIR_NAME
from warrener.files.delivery import add_backup_suffix, create_private_subdirectory, new_backup_name
from warrener.files.digests import get_stamp, read_chunks
from warrener.files.manifest import is_inner_path
from warrener.files.patterns import iter_parents, match_source_paths
from warrener.fs.locks import lock_if_supported, try_lock
from warrener.fs.permissions import restrict_mode
from warrener.fs.safe_io import open_directory, open_regular_fd, write_atomically
from warrener.packaging.source_trees import OWN_FILES
from warrener.packaging.uploads import get_digest_cache

TEMPORARY_SUFFIX = ".warrener-new"
OWN_NAMES = (".git", ".hg", ".snakemake", ".pixi", *OWN_FILES)
"""The names that belong to one side, and are never transferred."""
ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")
"""A directory with one of these is a virtual environment, which is never transferred either."""
_IDENTITY_FILE = "in-place.id"
_TEMPORARY_PATTERN = f".{'[0-9a-f]' * 16}{TEMPORARY_SUFFIX}"


class FileState(NamedTuple):
    """What is at a path. The `version` of a file consists of its digest, and of whether it is executable."""

    version: str
    size_bytes: int = 0
    mtime_ns: int = 0
    mode: int = 0


class WriteRequest(NamedTuple):
    """Says where a received file goes. `old` is the version that it may replace."""

    path: str
    old: str
    needs_backup: bool
    mode: int
    mtime_ns: int


def _format_version(digest: str, mode: int) -> str:
    return f"{digest}+x" if mode & stat.S_IXUSR else digest


def is_transferable(path: str) -> bool:
    """Return whether a path stays inside the project, and has no part that belongs to one side."""
    return is_inner_path(path) and {*OWN_NAMES}.isdisjoint(path.lower().split("/"))


class ProjectTree:
    """One side's files. All methods block on disk I/O, and raise `OSError`.

    Args:
        root: The project's directory, which has a state directory.
        is_confined: Whether the paths come from another machine, so that no link may lead them out of the directory.
            On the host, a link may well lead to a larger file system.
    """

    def __init__(self, root: Path, *, is_confined: bool) -> None:
        self.root = root.resolve()
        self._is_confined = is_confined
        self._digests = get_digest_cache()
        self._backups = self.root / STATE_DIR_NAME / new_backup_name()
        self._cleaned_directories = set[Path]()

    def get_identity(self) -> str:
        """Return a text that is different once the directory has been deleted and created again."""
        path = self.root / STATE_DIR_NAME / _IDENTITY_FILE
        if not path.exists():
            with open_directory(path.parent.resolve()) as dir_fd:
                write_atomically(dir_fd, path.name, secrets.token_hex(16).encode(), sync=True)
        return path.read_text()

    def get_backup_directory(self) -> str:
        """Return where this instance puts the files that have to go."""
        return str(self._backups)

    def get_time_ns(self) -> int:
        """Return a time of the file system's own clock that is not before any of its earlier writes."""
        state = self.root / STATE_DIR_NAME
        os.utime(state)
        if state.stat().st_mtime_ns % 10**9 == 0:  # It has whole seconds, and an earlier write may be in this one.
            time.sleep(1)
            os.utime(state)
        return state.stat().st_mtime_ns

    def check_path(self, name: str) -> Path:
        """Return the absolute form of a path, if a transfer may write there."""
        path = self.root / name
        if not is_transferable(name):
            raise OSError(errno.EACCES, "it is not among the files of the project", name[:200])
        if self._is_confined:
            parent = Path(os.path.realpath(path.parent))
            if not parent.is_relative_to(self.root):
                raise OSError(errno.EACCES, "a symbolic link leads it out of the project", name)
            real = str((parent / path.name).relative_to(self.root))
            if not is_transferable(real) or any(_is_environment(self.root / one) for one in iter_parents(real)):
                raise OSError(errno.EACCES, "it is not among the files of the project", name)
        return path

    def inspect(self, names: Iterable[str]) -> dict[str, FileState]:
        """Return the states of those of some paths that exist. A link to a file counts as that file."""
        states = {name: self._inspect(self.root / name) for name in names}
        return {name: state for name, state in states.items() if state.version != ABSENT}

    def list_absent(self, names: Iterable[str]) -> list[str]:
        """Return those of some paths that do not exist. This reads no file."""
        return [name for name in names if not os.path.lexists(self.root / name)]

    def list_files(self, names: Iterable[str]) -> list[str]:
        """Return the files that are at or below some paths."""
        found = set[str]()
        pending = [(name, frozenset[str]()) for name in names]
        while pending:
            name, ancestors = pending.pop()
            path = self.root / name
            if not is_transferable(name) or name.endswith(TEMPORARY_SUFFIX):
                continue
            if path.is_file():
                found.add(name)
            elif path.is_dir() and not _is_environment(path) and (real := os.path.realpath(path)) not in ancestors:
                pending += ((f"{name}/{child.name}", ancestors | {real}) for child in path.iterdir())
        return sorted(found)

    def match(self, patterns: Iterable[str]) -> list[str]:
        """Return the paths that match some patterns."""
        return [
            name for pattern in filter(is_transferable, patterns) for name in match_source_paths(self.root, pattern)
        ]

    def read(self, name: str) -> Iterator[bytes]:
        """Yield the content of a file, and raise an error at its end if it has changed meanwhile."""
        with open_regular_fd(os.path.realpath(self.root / name)) as descriptor:
            before = os.fstat(descriptor)
            yield from read_chunks(descriptor)
            if get_stamp(os.fstat(descriptor)) != get_stamp(before):
                raise OSError(errno.EBUSY, "it has changed while it was read", name)

    def write(self, request: WriteRequest, parts: Iterable[bytes]) -> str:
        """Put a file in its place once it is complete, and return its version."""
        path = self.check_path(request.path)
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.parent not in self._cleaned_directories:
            self._cleaned_directories.add(path.parent)
            _remove_partial_files(path.parent)
        new = path.with_name(f".{secrets.token_hex(8)}{TEMPORARY_SUFFIX}")
        digest = hashlib.sha256()
        try:
            with open(new, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                lock_if_supported(file.fileno())
                for part in parts:
                    digest.update(part)
                    file.write(part)
                file.flush()
                os.fchmod(file.fileno(), restrict_mode(request.mode & 0o777) | stat.S_IRUSR)
                os.utime(file.fileno(), ns=(request.mtime_ns, request.mtime_ns))
                os.fsync(file.fileno())
                if self._check_version(request.path, request.old) and request.needs_backup:
                    self._back_up(request.path)
                with self._digests.keep_digest(file.fileno(), digest.hexdigest()):
                    new.replace(path)
        finally:
            new.unlink(missing_ok=True)
        return _format_version(digest.hexdigest(), request.mode)

    def remove(self, files: Iterable[tuple[str, str, bool]]) -> None:
        """Remove files, given each one's path, its version, and whether it needs a backup. Empty directories go too."""
        for name, version, needs_backup in files:
            path = self.check_path(name)
            if self._check_version(name, version):
                if needs_backup:
                    self._back_up(name)
                else:
                    path.unlink()
                with suppress(OSError):
                    for parent in iter_parents(name):
                        (self.root / parent).rmdir()

    def _check_version(self, name: str, expected: str) -> bool:
        """Return whether a path exists. Raise an error if it has changed since the comparison."""
        version = self._inspect(self.root / name).version
        if version not in (ABSENT, expected):
            raise OSError(errno.EBUSY, "it has changed during the transfer, and was left as it is", name)
        return version != ABSENT

    def _back_up(self, name: str) -> None:
        create_private_subdirectory(self.root / STATE_DIR_NAME, "backups")
        backup = self._backups / name
        while os.path.lexists(backup):
            backup = backup.with_name(f"{backup.name}~")
        backup.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(self.root / name, backup)
        with open_directory(backup.parent.resolve()) as dir_fd:
            add_backup_suffix(backup.name, dir_fd)

    def _inspect(self, path: Path) -> FileState:
        if not os.path.lexists(path):
            return FileState(ABSENT)
        if not path.is_file():
            return FileState(NOT_A_FILE)
        with open_regular_fd(os.path.realpath(path) if path.is_symlink() else path) as descriptor:
            stats = os.fstat(descriptor)
            version = _format_version(self._digests.get_digest(descriptor), stats.st_mode)
        return FileState(version, stats.st_size, stats.st_mtime_ns, stats.st_mode & 0o777)


def _remove_partial_files(directory: Path) -> None:
    """Delete what killed transfers have left. A transfer that is still going on holds a lock on its file."""
    for path in directory.glob(_TEMPORARY_PATTERN):
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)  # NFS locks only a writable file.
            try:
                if try_lock(descriptor):
                    path.unlink()
            finally:
                os.close(descriptor)


def _is_environment(directory: Path) -> bool:
    return any(os.path.lexists(directory / marker) for marker in ENVIRONMENT_MARKERS)
