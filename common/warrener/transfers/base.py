"""A transfer brings files from their source to their destination, whole and checked, or not at all.

The promises of an implementation:

* The destination appears by an atomic rename, after fsync, after its checksum held; a partial file is never seen.
* Paths stay below their roots, links included; a path that leads out raises TaskFailed(REFUSED).
* It may hold connections, one for each host say, until it is closed.
* Any failure raises TaskFailed(STAGE) with a sentence that names the source, the destination and the reason (missing,
  checksum with both digests, disk full with the bytes missing, HTTP status, time-out).

Files have *places*: URLs, or paths below a run's folder. A place that ends with a slash is a folder.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import TaskFailedError

RETRY_DELAYS_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
"""How long a transfer waits before it goes on, cut after cut without anything in between."""


class TransferInterruptedError(TaskFailedError):
    """A host went away in the middle of a transfer, which can go on once it is back."""


@dataclass(frozen=True, slots=True)
class TransferredFile:
    """A file that arrived."""

    path: str
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class SourceFile:
    """An open file, and what is known of it.

    `name` is for people. `read` gives its bytes from one on; if it does not seek, only from the first, and once.
    `stored_bytes` is its room on its disk, which is less than its size if it has holes. `changed_s` is the time of its
    last change. `sha256` is what its content must have. `at`: its host and path, for a host that can copy it by itself.
    """

    name: str
    read: Callable[[int], AsyncIterator[bytes]]
    size_bytes: int | None = None
    stored_bytes: int | None = None
    mode: int = 0o666
    mtime_s: int | None = None
    sha256: str | None = None
    seekable: bool = True
    remote_location: tuple[tuple[str, int | None], str] | None = None

    @property
    def remote_mode(self) -> int:
        """Its permissions on another host, where no umask of ours keeps other accounts from writing it."""
        return self.mode & 0o755


TransferObserver = Callable[[SourceFile], SourceFile]
"""Stands between a source and its destination, to see the bytes that pass."""


def pass_through(source: SourceFile) -> SourceFile:
    """Let a source pass as it is."""
    return source


@dataclass(frozen=True, slots=True)
class ManifestEntry:
    """A file in a manifest: its path below the folder, and what its host says of it."""

    path: str
    size_bytes: int
    mtime_s: int
    sha256: str | None = None


@dataclass(frozen=True, slots=True)
class Manifest:
    """The files that a place names, before any of them travels. `folder` is the place that their paths begin at."""

    directory: str
    files: tuple[ManifestEntry, ...]


class FileReader(Protocol):
    """Files that can be read."""

    def open(self, location: str) -> AbstractAsyncContextManager[SourceFile]:
        """Lend an open file."""
        ...


@runtime_checkable
class FileWriter(Protocol):
    """Single files that can be written."""

    async def store(self, source: SourceFile, location: str) -> TransferredFile:
        """Bring an open file to a place."""
        ...


@runtime_checkable
class DirectoryStore(FileReader, Protocol):
    """Files and folders that can be read and written.

    A folder arrives under another name, which only its transfer knows, and is renamed once everything is there.
    `is_remote`: they travel over a network, so checksums of their own host are worth the asking.
    """

    is_remote: bool

    async def store(self, source: SourceFile, location: str, *, staged: bool = False) -> TransferredFile:
        """Bring an open file to a place.

        `hidden`: it belongs to a folder that nobody sees yet. So it is written in its place, and gets the time of its
        source when it is whole.
        """
        ...

    async def build_manifest(self, location: str) -> Manifest:
        """List the files of a folder, or those that fit the `*` of a place; raises TaskFailed for too many."""
        ...

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        """Return the SHA-256 of files of a folder; None for one that is missing, or if the host cannot tell."""
        ...

    async def has_directory(self, directory: str) -> bool:
        """Tell whether a folder is there."""
        ...

    async def get_free_bytes(self, directory: str) -> int | None:
        """Return how much can be written below a folder, which need not be there; None if its host does not tell."""
        ...

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        """Let a hidden folder take its name; `files` are all that belong to it, by their paths.

        If there is a folder of that name, they move into it one by one.
        """
        ...


class Transfer(AsyncCloseable, FileReader, Protocol):
    """The transfer of one or more schemes, such as `file`, `http`, `https`."""

    schemes: tuple[str, ...]

    async def fetch(
        self, source: str, destination: Path, *, sha256: str | None, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        """Bring a source to a local path below the run's folder."""
        ...

    async def deliver(
        self, source: Path, destination: str, *, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        """Bring a local file to a destination; raises TaskFailed(REFUSED) if the scheme cannot write."""
        ...
