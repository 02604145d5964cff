"""The plug-in interface for transfers. A transfer gives `stage` tasks access to the files of one URL scheme.

A transfer only opens and stores files. To copy a file, the `data_staging` service opens it with the transfer for its
source, and stores it with the transfer for its destination. The run's files are accessed through the same interface.
Subclass the class that matches what the scheme can do:

* `Transfer` reads single files.
* `WritableTransfer` also writes single files.
* `DirectoryCapableTransfer` also reads and writes whole directories.
* `ObjectStoreTransfer` is for buckets. Its URLs also work in `inputs`, in the globs of `for_each` and in `publish`.

All methods report failures by raising `TaskFailedError`, with a message that names the location and the reason. The
cause is `REJECTED` if the location is invalid or not allowed, and `STAGE` otherwise. Any user who can submit a workflow
can choose a URL, so a transfer must check that the operator allows access to it.

A *location* is a URL, or the relative path of a file of the run. A location that ends with a slash is a directory. See
docs/reference/plugins.md.
"""

from __future__ import annotations

import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, ClassVar, Final, Self
from urllib.parse import urlsplit

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import is_web_url
from warrener.formats.validation_messages import suggest_name
from warrener.plugins import PluginError, PluginGroup

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings
    from warrener.ssh.client import SshHost
    from warrener.ssh.connections import SshConnectionPool

RETRY_DELAYS_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
"""The delays before resuming after consecutive interruptions with no progress between them."""
MAX_RECONNECT_DELAY_S: Final = 15.0
MAX_CLOCK_SKEW_S: Final = 60
"""How far a modification time must lie in the past before it counts as old, although another clock has set it."""
PARTIAL_NAME_PATTERN: Final = re.compile(r"\.(?:[0-9a-f]{16}){1,2}\.part")
"""The names of unfinished files and staging directories, with or without the ID of their `TransferOwner`."""


class TransferInterruptedError(TaskFailedError):
    """A host became unreachable during a transfer. The transfer can resume when the host is back."""


class CannotResumeError(TaskFailedError):
    """A transfer cannot continue where it has stopped, so it must start again."""


class SourceChangedError(CannotResumeError):
    """A source no longer has the version with which it was opened."""

    def __init__(self, name: str) -> None:
        super().__init__(
            FailureCause.STAGE, f"cannot stage {name}: it has changed while it was read; retry when it is complete"
        )


async def _continue_at_once() -> None:
    """Do nothing, because the work has no lease that could expire."""


@dataclass(frozen=True, slots=True)
class TransferOwner:
    """The task to which the partial files of a transfer belong, so that each attempt finds those of the last one.

    Attributes:
        id: 16 hexadecimal digits, which are the same for all attempts of the task.
        wait_for_lease: Returns once the attempt may continue. Await it before a destination is replaced.
        report_wait: Receives the reason why the transfer waits, and an empty string when it continues.
    """

    id: str
    wait_for_lease: Callable[[], Awaitable[None]] = _continue_at_once
    report_wait: Callable[[str], None] = lambda _: None

    def get_partial_name(self, *identity: object) -> str:
        """Return a hidden file name that is the same for equal arguments, and does not reveal them."""
        digest = hashlib.sha256(ascii(identity).encode()).hexdigest()
        return f".{self.id}{digest[:16]}.part"

    def owns(self, name: str) -> bool:
        """Return whether a file name comes from `get_partial_name`."""
        return name.startswith(f".{self.id}") and PARTIAL_NAME_PATTERN.fullmatch(name) is not None


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """How many bytes of a source an earlier attempt has received, and the `version` that the source had then."""

    size_bytes: int
    version: str


@dataclass(frozen=True, slots=True)
class TransferredFile:
    """A file that has been transferred."""

    path: str
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class TransferSourceFile:
    """An open source file and its metadata.

    Attributes:
        name: The name to show in messages.
        read: Yields the content from a given offset. If the file is not `seekable`, it can be called only once, with
            the offset 0. It raises `SourceChangedError` rather than yield bytes of another `version`. After a
            `TransferInterruptedError`, it is called again with the offset that it has reached.
        size_bytes: The size, if it is known.
        stored_bytes: The space used on disk, which is less than the size for a sparse file.
        mode: The permission bits.
        mtime_s: The modification time, as a Unix time. For a file in a directory, it must match the manifest.
        sha256: The digest that the content must have.
        seekable: Whether reading can start at any offset.
        remote_location: The SSH host and the path of the file, for direct copies between hosts.
        descriptor: The open file, if it is on this host. It is cloned instead of read where that is possible.
        version: A text that changes whenever the content does, such as an ETag. It is written to disk, so it must
            contain no secret. An interrupted transfer is resumed only if its source has a version or a digest.
        owner: The task that copies the file, which the caller of `store` sets. Without one, no partial file is kept.
    """

    name: str
    read: Callable[[int], AsyncIterator[bytes]]
    size_bytes: int | None = None
    stored_bytes: int | None = None
    mode: int = 0o666
    mtime_s: int | None = None
    sha256: str | None = None
    seekable: bool = True
    remote_location: tuple[SshHost, str] | None = None
    descriptor: int | None = None
    version: str = ""
    owner: TransferOwner | None = None

    @property
    def remote_mode(self) -> int:
        """The permissions for a copy of the file on a remote host: the source's, without group and world write.

        These bits are removed here because the worker's umask does not apply on that host.
        """
        return self.mode & 0o755


TransferObserver = Callable[[TransferSourceFile], TransferSourceFile]
"""Wraps a source file in order to observe the bytes that are read from it."""


@dataclass(frozen=True, slots=True)
class DirectoryManifestEntry:
    """One file in the listing of a directory to transfer: its relative path, and the metadata that its host reports."""

    path: str
    size_bytes: int
    mtime_s: int
    sha256: str | None = None
    version: str = ""


@dataclass(frozen=True, slots=True)
class DirectoryManifest:
    """The files that a location matches, listed before any is transferred. Their paths are relative to `directory`."""

    directory: str
    files: tuple[DirectoryManifestEntry, ...]


@dataclass(frozen=True, slots=True)
class SensorFileStatus:
    """The state of a file or directory that a sensor is waiting for.

    Attributes:
        is_directory: Whether the location is a directory.
        size_bytes: The size of a file. For a directory, the sensor adds up the sizes in its manifest instead.
        version: Any text that changes when the content does, such as a modification time or an ETag.
    """

    is_directory: bool
    size_bytes: int
    version: str


@dataclass(frozen=True, slots=True)
class TransferContext:
    """The resources that a worker provides to its transfers.

    Attributes:
        settings: The worker's settings, which include the directories and hosts that staging may access.
        ssh: The worker's SSH connections. All transfers share them, and the worker closes them.
    """

    settings: SiteSettings
    ssh: SshConnectionPool


class Transfer(ABC):
    """Reads single files from the URLs of one scheme.

    A worker creates one instance when it first needs the scheme, and all of its tasks use that instance concurrently.
    Methods run in the worker's event loop, so they must not block. Every process that validates workflows imports the
    class, so import slow libraries inside the methods.
    """

    is_remote: ClassVar[bool] = True
    """Whether the files cross a network. Only such files are added to the site's input cache."""

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:  # noqa: ARG003 - used by subclasses
        """Create the transfer of a worker, without connecting yet. By default, the constructor gets no arguments.

        Raises:
            InvalidSettingsError: If the transfer is not configured correctly.
        """
        return cls()

    @classmethod  # noqa: B027 - optional
    def validate_url(cls, url: str) -> None:
        """Check the syntax of a URL while a workflow is validated. By default, every URL is accepted.

        This also runs on clients, gateways and schedulers, so it must not depend on settings or do any I/O.

        Raises:
            ValueError: If the URL is invalid. The message is shown to the user.
        """

    @abstractmethod
    def open(self, location: str) -> AbstractAsyncContextManager[TransferSourceFile]:
        """Return a context manager that opens a file for reading.

        Entering it must fail if the file is missing or access is denied, even if the content is never read. The caller
        verifies the size and the checksum of the content.
        """

    def reopen(self, location: str, point: ResumePoint) -> AbstractAsyncContextManager[TransferSourceFile]:  # noqa: ARG002
        """Like `open`, but for a file that will probably be read from the given point on.

        Override this only if opening a file already requests its content, as with HTTP.
        """
        return self.open(location)

    def for_destination(self, location: str) -> Self:  # noqa: ARG002
        """Return the transfer that opens a file which a stage task stores at a location.

        Override this only if a file's name affects its content, as with HTTP's `Content-Encoding`.
        """
        return self

    async def find_version(self, location: str) -> tuple[int | None, str] | None:  # noqa: ARG002
        """Return the `size_bytes` and the `version` that a file would have if it were opened, or None if unknown.

        Override this only if opening a file already requests its content, as with HTTP.
        """
        return None

    async def stat(self, location: str) -> SensorFileStatus | None:
        """Return the status of a file or directory for a `file` sensor, or `None` if it does not exist yet.

        By default, the scheme does not support sensors.

        Raises:
            TargetDownError: If the status cannot be determined at the moment. The sensor then checks again later.
        """
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"a file sensor cannot check {location.partition(':')[0]}: URLs; "
            "use a path or a file: URL, or an http sensor for web URLs",
        )

    async def close(self) -> None:  # noqa: B027 - optional
        """Close the transfer's own connections when the worker stops."""


class WritableTransfer(Transfer):
    """A transfer plug-in that can write single files as well as read them."""

    @abstractmethod
    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        """Write a file, creating its parent directories and replacing any existing file.

        The file must appear atomically, and only after it is durable and `verify_transfer` has accepted its size and
        checksum. If the call fails or is cancelled, an existing file must remain unchanged.
        """

    async def find_resume_point(self, location: str, owner: TransferOwner) -> ResumePoint | None:  # noqa: ARG002
        """Return where `store` will probably resume the file at a location, if that is known before it is opened."""
        return None

    def normalize_destination(self, location: str) -> str:
        """Return the canonical form of a destination, without a trailing slash.

        A task fails if two of its items have the same canonical destination. Override this method if several URLs can
        name the same file.
        """
        return location.rstrip("/")


class DirectoryCapableTransfer(WritableTransfer):
    """A transfer plug-in that can read and write whole directories as well as single files.

    A directory is first written to a hidden staging directory, which is committed once all files have arrived. A method
    may raise `TransferInterruptedError`, after which the directory transfer waits and resumes.
    """

    @abstractmethod
    async def build_manifest(self, location: str) -> DirectoryManifest:
        """List the files in a directory, or those that match the wildcards of a location.

        `warrener.files.transfers.directory_listing.list_matching_files` implements the wildcards and the limits.

        Raises:
            NoMatchError: If the location has wildcards, and no file matches them.
        """

    @abstractmethod
    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        """Return the SHA-256 digest of each path in a directory, or `None` if it is missing or cannot be computed."""

    @abstractmethod
    async def has_directory(self, directory: str) -> bool:
        """Return whether a destination directory exists."""

    @abstractmethod
    async def get_free_bytes(self, directory: str) -> int | None:
        """Return the free space for a directory, which need not exist yet, or `None` if the host does not report it."""

    @abstractmethod
    async def store_staged(self, source: TransferSourceFile, location: str) -> TransferredFile:
        """Write a file into a staging directory.

        Unlike `store`, this need not be atomic or durable. The file gets the source's modification time once it is
        complete, which tells a later attempt that it can skip the file.
        """

    @abstractmethod
    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        """Make a staging directory durable and rename it. If the destination exists, move the files into it instead.

        Args:
            staging_dir: The location of the staging directory. It does not exist if there are no files.
            directory: The final location.
            files: All files in the staging directory, with relative paths.
        """


class ObjectStoreTransfer(DirectoryCapableTransfer):
    """A transfer plug-in for buckets, whose URLs have the form `SCHEME://BUCKET/KEY` and are not percent-encoded.

    Objects cannot be renamed, so there is no staging directory: each file of a directory is stored atomically under its
    final name. Open and listed files must have a size, a modification time and a version. `compute_checksums` must
    return an empty string for an object that exists but has no known digest, so that `publish` can keep a backup of it.
    """

    @abstractmethod
    async def delete(self, urls: Sequence[str]) -> None:
        """Delete objects, if they exist."""

    @abstractmethod
    async def match(self, pattern: str) -> Sequence[str]:
        """Return the URLs of the files and directories that match a URL with `*`, without trailing slashes."""

    @abstractmethod
    async def list_files(self, pattern: str) -> Sequence[DirectoryManifestEntry]:
        """Return the files at and below a URL, which may contain `*`. Their paths are their URLs. There may be none."""

    @abstractmethod
    async def explain_missing_bucket(self, directory: str) -> str:
        """Return a message with advice if the bucket of a directory does not exist, or else an empty string."""

    async def get_free_bytes(self, directory: str) -> int | None:  # noqa: ARG002 - a bucket has no size
        return None

    async def store_staged(self, source: TransferSourceFile, location: str) -> TransferredFile:
        return await self.store(source, location)

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        """Do nothing, because the files have their final names already."""


TRANSFERS: Final = PluginGroup[Transfer]("warrener.transfers", "transfer", Transfer)
"""The installed transfers, by URL scheme."""


def is_object_url(url: str) -> bool:
    """Return whether an installed `ObjectStoreTransfer` handles a URL."""
    return _is_object_scheme(url.partition(":")[0])


@lru_cache(maxsize=100)
def _is_object_scheme(scheme: str) -> bool:
    try:
        return issubclass(TRANSFERS.load(scheme), ObjectStoreTransfer)
    except PluginError:
        return False


def validate_input_url(url: str) -> None:
    """Raise `ValueError` unless a URL can be an input of a job."""
    if not is_web_url(url):
        validate_object_url(url)
        return
    parts = urlsplit(url)
    if "@" in parts.netloc:
        raise ValueError("the URL must not contain a user name or password, because workflows are stored and displayed")
    if not parts.hostname or not url.isprintable() or "*" in url or url.endswith("/"):
        raise ValueError(
            f"expected the URL of one file, as in https://host/a.csv, got {url.partition('?')[0][:80]!r}; a web server "
            "cannot list its files, so name each of them, for example in a table"
        )


def validate_object_url(url: str) -> None:
    """Raise `ValueError` unless a URL is in an object store, and can thus be listed and written."""
    if not is_object_url(url):
        scheme = url.partition(":")[0][:40]
        raise ValueError(f"expected a path or an s3:// URL; use a stage task for {scheme}: URLs")
    load_transfer_class(url).validate_url(url)


def load_transfer_class(url: str) -> type[Transfer]:
    """Return the class of the transfer for a URL. Raises `ValueError`, for use in validators, if there is none."""
    scheme = url.partition(":")[0]
    try:
        return TRANSFERS.load(scheme)
    except PluginError as error:
        installed = TRANSFERS.list_names()
        if scheme in installed:
            raise ValueError(str(error)) from error
    if scheme in ("ssh", "rsync"):
        hint = "; use sftp:, which the same servers support"
    else:
        hint = (
            suggest_name(scheme, installed) or "; install a transfer plug-in for this scheme, and restart the services"
        )
    raise ValueError(f"staging supports {', '.join(f'{name}:' for name in installed)}, not {scheme[:40]}:{hint}")
