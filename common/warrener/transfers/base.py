"""The interface of transfers. A transfer copies files so that they arrive complete and verified, or not at all.

Every implementation guarantees the following:

* The destination file is created by an atomic rename, after its checksum has been verified and it has been synced. A
  partial file is never visible.
* Paths stay below their roots, even through symlinks. A path that leads outside raises `TaskFailedError` with the cause
  `REJECTED`.
* A transfer may keep connections open, for example one per host, until it is closed.
* Any other failure raises `TaskFailedError` with the cause `STAGE`. The message names the source, the destination and
  the reason: a missing file, a checksum mismatch with both digests, a full disk with the space needed, an HTTP status,
  or a timeout.

A *location* is a URL or a path below the run directory. A location that ends with a slash is a directory.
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
"""The delays before resuming after consecutive interruptions with no progress between them."""


class TransferInterruptedError(TaskFailedError):
    """A host became unreachable during a transfer. The transfer can resume when the host is back."""


@dataclass(frozen=True, slots=True)
class TransferredFile:
    """A file that has been transferred."""

    path: str
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class SourceFile:
    """An open source file and its metadata.

    Attributes:
        name: The name to show in messages.
        read: Yields the content from a given offset. If the file is not `seekable`, it can be called only once, with
            the offset 0.
        size_bytes: The size, if it is known.
        stored_bytes: The space used on disk, which is less than the size for a sparse file.
        mode: The permission bits.
        mtime_s: The modification time, as a Unix time.
        sha256: The digest that the content must have.
        seekable: Whether reading can start at any offset.
        remote_location: The SSH host and the path of the file, for direct copies between hosts.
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
        """The permissions for a remote copy.

        They omit group and world write, because our umask does not apply there.
        """
        return self.mode & 0o755


TransferObserver = Callable[[SourceFile], SourceFile]
"""Wraps a source file in order to observe the bytes that are read from it."""


def pass_through(source: SourceFile) -> SourceFile:
    """Return the source unchanged. This is the default observer."""
    return source


@dataclass(frozen=True, slots=True)
class ManifestEntry:
    """A file in a manifest: its path relative to the directory, and the metadata that its host reports."""

    path: str
    size_bytes: int
    mtime_s: int
    sha256: str | None = None


@dataclass(frozen=True, slots=True)
class Manifest:
    """The files that a location matches, listed before any is transferred. Their paths are relative to `directory`."""

    directory: str
    files: tuple[ManifestEntry, ...]


class FileReader(Protocol):
    """Opens files for reading."""

    def open(self, location: str) -> AbstractAsyncContextManager[SourceFile]:
        """Return a context manager that opens the file at a location."""
        ...


@runtime_checkable
class FileWriter(Protocol):
    """Writes single files."""

    async def store(self, source: SourceFile, location: str) -> TransferredFile:
        """Write an open source file to a location."""
        ...


@runtime_checkable
class DirectoryStore(FileReader, Protocol):
    """Reads and writes files and whole directories.

    A directory is first written to a hidden staging directory, which is renamed once all files have arrived.

    Attributes:
        is_remote: Whether the files cross a network, which makes it worthwhile to request checksums from their host.
    """

    is_remote: bool

    async def store(self, source: SourceFile, location: str, *, staged: bool = False) -> TransferredFile:
        """Write an open source file to a location.

        Args:
            source: The file to copy.
            location: The destination.
            staged: Whether the destination is inside a staging directory. If so, the file is written directly under its
                final name, and gets the source's modification time once it is complete.
        """
        ...

    async def build_manifest(self, location: str) -> Manifest:
        """List the files in a directory, or those that match the wildcards of a location.

        Raises:
            TaskFailedError: If there are too many files.
        """
        ...

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        """Return the SHA-256 digest of each path in a directory, or `None` if it is missing or cannot be computed."""
        ...

    async def has_directory(self, directory: str) -> bool:
        """Return whether a directory exists."""
        ...

    async def get_free_bytes(self, directory: str) -> int | None:
        """Return the free space for a directory, which need not exist yet, or `None` if the host does not report it."""
        ...

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        """Rename a staging directory to its final name. If that directory exists, move the files into it one by one.

        Args:
            staging_dir: The location of the staging directory.
            directory: The final location.
            files: All files in the staging directory, with relative paths.
        """
        ...


class Transfer(AsyncCloseable, FileReader, Protocol):
    """Transfers files for one or more URL schemes, such as `file`, or `http` and `https`."""

    schemes: tuple[str, ...]

    async def fetch(
        self, source: str, destination: Path, *, sha256: str | None, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        """Copy a file from a URL into the run directory.

        Args:
            source: The URL of the file.
            destination: A local path below the run directory.
            sha256: The digest that the file must have, if it is known.
            observer: Wraps the source, for example to report progress.

        Raises:
            TaskFailedError: If the transfer fails or is not allowed.
        """
        ...

    async def deliver(
        self, source: Path, destination: str, *, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        """Copy a file from the run directory to a URL.

        Args:
            source: A local path below the run directory.
            destination: The URL to write to.
            observer: Wraps the source, for example to report progress.

        Raises:
            TaskFailedError: If the transfer fails. The cause is `REJECTED` if the scheme is read-only.
        """
        ...
