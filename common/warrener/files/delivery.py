"""Copies files into a directory of the user without losing anything that the user has written there.

A record says what each path contained when Warrener last wrote it. A file that still has that content can be replaced
or removed. Any other file is first moved to a backup directory, and the caller tells the user about it.
"""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import shutil
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from warrener.files.base import MissingContentError
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically

STATE_DIR_NAME = ".warrener"


class Delivery:
    """The changes of one task to one directory. All methods block on disk I/O, and may raise `OSError`.

    Attributes:
        written: The identities of what Warrener may have left at each path, which `open_delivery` saves.
        backups: The new path of each file of the user that was in the way.
    """

    def __init__(self, directory: Path, state_dir: Path, store: DirectoryStore) -> None:
        self._directory, self._state_dir, self._store = directory, state_dir, store
        self._backup_dir = state_dir / "backups" / f"{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"
        self.written: dict[str, list[str]] = {}
        self.backups: dict[str, Path] = {}

    def load(self) -> None:
        with suppress(FileNotFoundError, ValueError):
            self.written = dict(json.loads((self._state_dir / "written").read_bytes()))

    def save(self) -> None:
        with open_directory(self._state_dir) as dir_fd:
            write_atomically(dir_fd, "written", json.dumps(self.written).encode())

    def place(self, entries: Iterable[Entry]) -> None:
        """Give each path its entry's content. One that already has it is left alone.

        Raises:
            MissingContentError: If the store lacks a content. No file has been replaced then.
        """
        copies: dict[Path, Entry] = {}
        try:
            for entry in entries:
                path = self._directory / entry.path
                (path if entry.kind == "directory" else path.parent).mkdir(parents=True, exist_ok=True)
                if entry.kind != "directory" and self._get_identity(entry.path) != entry.identity:
                    copies[copy := path.with_name(f".warrener-{secrets.token_hex(8)}")] = entry
                    self._create(entry, copy)
                    self.written[entry.path] = [*self.written.get(entry.path, ())[-1:], entry.identity]
            if copies:
                self.save()
            for copy, entry in copies.items():
                self._set_aside(entry.path)
                copy.replace(self._directory / entry.path)
        finally:
            for copy in copies:
                copy.unlink(missing_ok=True)

    def _create(self, entry: Entry, path: Path) -> None:
        if entry.kind == "link":
            path.symlink_to(entry.target)
            return
        try:
            self._store.check_out(entry, path, may_link=False)
        except FileNotFoundError:
            raise MissingContentError(entry.path, [entry.task]) from None

    def _set_aside(self, name: str) -> None:
        identity = self._get_identity(name)
        if identity is not None and identity not in self.written.get(name, ()):
            self.backups[name] = backup = self._backup_dir / name
            backup.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(self._directory / name, backup)

    def _get_identity(self, name: str) -> str | None:
        """Return the `Entry.identity` of what is at a path now, or None if nothing is."""
        path = self._directory / name
        try:
            mode = path.lstat().st_mode
        except FileNotFoundError:
            return None
        if stat.S_ISLNK(mode):
            return Entry(name, "link", target=str(path.readlink())).identity
        if not stat.S_ISREG(mode):
            return "other"
        with open_regular_file(path) as file:
            return Entry(name, "file", mode & 0o777, digest=self._store.digests.get_digest(file.fileno())).identity


@contextmanager
def open_delivery(directory: Path, store: DirectoryStore) -> Iterator[Delivery]:
    """Yield the delivery to a directory, while no other process delivers to it."""
    state_dir = directory / STATE_DIR_NAME / "delivered"
    state_dir.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(state_dir / "lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o666)
    try:
        with suppress(OSError):  # Some cluster file systems have no locks.
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        delivery = Delivery(directory, state_dir, store)
        delivery.load()
        yield delivery
    finally:
        os.close(descriptor)
