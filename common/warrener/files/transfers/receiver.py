"""Receives a file under a temporary name, resumes it after an interruption, verifies it, and renames it into place.

This is the same for all protocols. A source only states its `version`, and reads that version from any offset.

Beside the partial file lies a *record*. Its first line identifies the source. After each chunk, a *checkpoint* is
appended: the number of bytes so far, and their SHA-256 digest. Both files are named after the task and the destination,
so the task's next attempt finds them, on any worker of the site. It continues only if the source is still the same.

Neither file is synced while it grows, so a crash or a power failure can leave anything in them. The next attempt has to
hash the partial file anyway, and keeps exactly the part that a checkpoint confirms.

An attempt that has lost its lease may still write a last chunk while its successor runs. No lock prevents that, because
a frozen worker would never release it. Instead, a partial file never shrinks and only ever holds one version, so such
a write repeats the same bytes at the same offset. Starting again creates a new file, and an attempt renames or deletes
only the file that it has open.

This module also builds the error messages for failed transfers.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import secrets
import stat
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import BinaryIO, Final, TypeVar

import structlog
from pydantic import BaseModel, ValidationError

from warrener.core.backoff import Backoff
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.files import try_reflink
from warrener.files.transfers.base import (
    MAX_RECONNECT_DELAY_S,
    CannotResumeError,
    ResumePoint,
    TransferInterruptedError,
    TransferOwner,
    TransferredFile,
    TransferSourceFile,
)
from warrener.files.transfers.confined_paths import ConfinedPath, open_parent_dir
from warrener.formats.sizes import format_binary_size
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.permissions import apply_permissions
from warrener.fs.safe_io import open_for_append, open_regular_file
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.fs.tree_removal import remove_entry

log = structlog.get_logger(__name__)

T = TypeVar("T")

CHUNK_BYTES: Final = 4 * 1024 * 1024
_MAX_RESTARTS: Final = 3
_HOLE_BYTES: Final = 64 * 1024
_ZERO_BLOCK: Final = bytes(_HOLE_BYTES)
_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_OPEN_FLAGS: Final = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_MAX_LINE_BYTES: Final = 4096
_CHECKPOINT_PATTERN: Final = re.compile(rb"(\d{1,18}) ([0-9a-f]{64})\n?")


class _SourceIdentity(BaseModel, defer_build=True):
    """The first line of a record."""

    version: str
    size_bytes: int | None
    sha256: str | None

    def matches(self, source: TransferSourceFile) -> bool:
        # An HTTP server may state the size only when it is asked for a range.
        has_same_size = self.size_bytes in (None, source.size_bytes)
        return has_same_size and (self.version, self.sha256) == (source.version, source.sha256)


class IncomingFile:
    """A file that is being written under a temporary name below a root.

    The methods block, so call them in a thread. They raise plain `OSError`, which `receive_file` converts to a
    user-facing error. A `staged` file is inside a staging directory, which is synced as a whole later.

    Attributes:
        size_bytes: How many bytes are known to be right, and thus the offset at which to continue.
        is_resumed: Whether the partial file comes from an earlier attempt.
    """

    def __init__(self, source: TransferSourceFile, destination: ConfinedPath, *, staged: bool) -> None:
        self._source = source
        self._destination = destination
        self._is_staged = staged
        self._is_sparse = source.stored_bytes is not None and source.stored_bytes < (source.size_bytes or 0)
        self._is_resumable = source.owner is not None and source.seekable and bool(source.version or source.sha256)
        owner = source.owner or TransferOwner(secrets.token_hex(8))
        self._name = owner.get_partial_name("content", destination.name)
        self._record_name = _get_record_name(destination, owner)
        self._record: int | None = None
        self._digest = hashlib.sha256()
        self.size_bytes = 0
        with ExitStack() as stack, open_parent_dir(destination, create=True) as directory:
            self._dir_fd = os.dup(directory)
            stack.callback(os.close, self._dir_fd)
            existing_file = self._open_existing_file() if self._is_resumable else None
            self.is_resumed = existing_file is not None
            self._file = self._create_file() if existing_file is None else existing_file
            stack.callback(os.close, self._file)
            self._existing_bytes = os.fstat(self._file).st_size
            self._max_bytes = self._existing_bytes + self._get_free_bytes() // 2 if source.size_bytes is None else None
            self._descriptors = stack.pop_all()

    def _open_existing_file(self) -> int | None:
        """Open the partial file that an earlier attempt has left, if it is from the same source."""
        with suppress(OSError, ValidationError), open_regular_file(self._record_name, dir_fd=self._dir_fd) as record:
            if _read_identity(record).matches(self._source):
                file = os.open(self._name, _OPEN_FLAGS, dir_fd=self._dir_fd)
                if stat.S_ISREG(os.fstat(file).st_mode):
                    return file
                os.close(file)
        return None

    def _create_file(self) -> int:
        self._unlink(self._record_name, self._name)
        file = os.open(self._name, _OPEN_FLAGS | os.O_CREAT | os.O_EXCL, self._source.mode, dir_fd=self._dir_fd)
        apply_permissions(file, self._source.mode, self._dir_fd)
        return file

    def prepare(self) -> None:
        """Take over what an earlier attempt has received, or clone a local source, and check that the rest fits."""
        source = self._source
        if self.is_resumed:
            self._verify_existing_bytes()
        elif source.descriptor is not None and try_reflink(source.descriptor, self._file):
            self._hash_until(os.fstat(self._file).st_size)
            self._is_resumable = False
            return
        needed_bytes = source.stored_bytes if self._is_sparse else source.size_bytes
        if needed_bytes is not None and needed_bytes - os.fstat(self._file).st_blocks * 512 > self._get_free_bytes():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if self._is_resumable:
            self._record = self._descriptors.enter_context(open_for_append(self._record_name, dir_fd=self._dir_fd))
            if not self.is_resumed:
                identity = _SourceIdentity(version=source.version, size_bytes=source.size_bytes, sha256=source.sha256)
                os.write(self._record, identity.model_dump_json().encode())

    def _verify_existing_bytes(self) -> None:
        """Advance to the last checkpoint that the content of the partial file confirms."""
        with open_regular_file(self._record_name, dir_fd=self._dir_fd) as record:
            for size_bytes, sha256 in _iter_checkpoints(record):
                confirmed_bytes = self.size_bytes
                if size_bytes <= confirmed_bytes:  # An attempt had to fetch this part again.
                    continue
                confirmed_digest = self._digest.copy()
                self._hash_until(size_bytes)
                if self.sha256 != sha256:
                    self.size_bytes = confirmed_bytes
                    self._digest = confirmed_digest
                    return

    def _hash_until(self, end: int) -> None:
        while self.size_bytes < end:
            raise_if_cancelled()
            chunk = os.pread(self._file, min(CHUNK_BYTES, end - self.size_bytes), self.size_bytes)
            if not chunk:
                return
            self._digest.update(chunk)
            self.size_bytes += len(chunk)

    def write(self, chunk: bytes) -> None:
        """Append a chunk.

        A source of unknown size could be endless, so it may use at most half of the space that was free at the start.
        """
        if self._max_bytes is not None and self.size_bytes + len(chunk) > self._max_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        step_bytes = _HOLE_BYTES if self._is_sparse else max(1, len(chunk))
        for start in range(0, len(chunk), step_bytes):
            self._store(chunk[start : start + step_bytes], self.size_bytes + start)
        self._digest.update(chunk)
        self.size_bytes += len(chunk)
        if self._record is not None:
            # The line break comes first, because a crash may have left the previous line incomplete.
            os.write(self._record, f"\n{self.size_bytes} {self.sha256}".encode())

    def _store(self, block: bytes, offset: int) -> None:
        if self._is_sparse and offset >= self._existing_bytes and block == _ZERO_BLOCK[: len(block)]:
            return
        rest = memoryview(block)
        while rest:
            rest = rest[os.pwrite(self._file, rest, offset + len(block) - len(rest)) :]

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def sync(self) -> None:
        """Give the complete file its final size, and flush it to disk if that is needed."""
        source = self._source
        os.ftruncate(self._file, self.size_bytes)  # The file may end with a hole.
        # A later attempt takes a staged file on trust if it has no checksum of the source to compare it with.
        if not self._is_staged or (source.sha256 is None and source.descriptor is None):
            os.fsync(self._file)
        if self._is_staged:
            mtime_s = source.mtime_s or 0
            os.utime(self._file, (mtime_s, mtime_s))

    def commit(self) -> None:
        """Move the file into place."""
        if not self._has_its_name():
            raise OSError("its partial file was deleted, or another attempt has taken it over")
        self._unlink(self._record_name)
        os.rename(self._name, self._destination.name, src_dir_fd=self._dir_fd, dst_dir_fd=self._dir_fd)
        if not self._is_staged:
            os.fsync(self._dir_fd)

    def discard(self) -> None:
        """Make `close` delete the partial file, because it is useless or the disk is full."""
        self._is_resumable = False

    def close(self) -> None:
        """Close the descriptors, and delete the file unless it is in place or can be resumed."""
        with self._descriptors:
            if not self._is_resumable and self._has_its_name():
                self._unlink(self._record_name, self._name)

    def _has_its_name(self) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.lstat(self._name, dir_fd=self._dir_fd), os.fstat(self._file))
        return False

    def _unlink(self, *names: str) -> None:
        for name in names:
            with suppress(FileNotFoundError):
                os.unlink(name, dir_fd=self._dir_fd)

    def _get_free_bytes(self) -> int:
        disk_stats = os.fstatvfs(self._dir_fd)
        return disk_stats.f_bavail * disk_stats.f_frsize


def _get_record_name(destination: ConfinedPath, owner: TransferOwner) -> str:
    return owner.get_partial_name("record", destination.name)


def _read_identity(record: BinaryIO) -> _SourceIdentity:
    return _SourceIdentity.model_validate_json(record.readline(_MAX_LINE_BYTES))


def _iter_checkpoints(record: BinaryIO) -> Iterator[tuple[int, str]]:
    for line in iter(partial(record.readline, _MAX_LINE_BYTES), b""):
        raise_if_cancelled()
        match = _CHECKPOINT_PATTERN.fullmatch(line)
        if match is not None:
            yield int(match[1]), match[2].decode()


def find_resume_point(destination: ConfinedPath, owner: TransferOwner) -> ResumePoint | None:
    """Return the last checkpoint of a task's partial file, if it has one, without verifying it. This blocks."""
    with (
        suppress(OSError, ValidationError),
        open_parent_dir(destination) as directory,
        open_regular_file(_get_record_name(destination, owner), dir_fd=directory) as record,
    ):
        identity = _read_identity(record)
        size_bytes = max((size_bytes for size_bytes, _ in _iter_checkpoints(record)), default=0)
        return ResumePoint(size_bytes, identity.version)
    return None


def remove_partial_files(sibling: ConfinedPath, owner: TransferOwner) -> None:
    """Remove a task's partial files and staging directories from the directory of a path. This blocks."""
    with suppress(OSError, TaskFailedError), open_parent_dir(sibling) as directory:
        for name in filter(owner.owns, os.listdir(directory)):  # noqa: PTH208 - the argument is a descriptor
            remove_entry(directory, name)


async def receive_file(
    source: TransferSourceFile, destination: ConfinedPath, *, staged: bool = False
) -> TransferredFile:
    """Write a source to its destination, so that it arrives complete and verified or not at all.

    If this fails or is cancelled, the partial file of a source with an `owner` is kept for the task's next attempt, as
    long as it can be resumed. Set `staged` if the destination is inside a staging directory.

    Raises:
        TaskFailedError: If the transfer fails.
    """
    create = partial(IncomingFile, source, destination, staged=staged)
    written_bytes = 0
    try:
        while True:
            async with acquire_in_thread(create, IncomingFile.close) as incoming:
                try:
                    if await _complete(source, incoming, destination):
                        return TransferredFile(str(destination), incoming.size_bytes, incoming.sha256)
                finally:
                    written_bytes = incoming.size_bytes
    except OSError as error:
        raise build_transfer_error(error, source.name, destination, source.size_bytes, written_bytes) from error


async def _complete(source: TransferSourceFile, incoming: IncomingFile, destination: ConfinedPath) -> bool:
    """Receive the rest of a file and move it into place. Return False if the part that was kept has proved wrong."""
    try:
        await run_in_thread(incoming.prepare)
        async for chunk in source.read(incoming.size_bytes):
            await run_in_thread(incoming.write, chunk)
        try:
            verify_transfer(source, destination, incoming.size_bytes, incoming.sha256)
        except TaskFailedError:
            incoming.discard()
            if incoming.is_resumed:
                return False
            raise
        await run_in_thread(incoming.sync)
        if source.owner is not None:
            await source.owner.wait_for_lease()
        await run_in_thread(incoming.commit)
    except CannotResumeError:
        incoming.discard()
        raise
    except OSError as error:
        if error.errno in _DISK_FULL_ERRNOS:
            incoming.discard()
        raise
    return True


async def restart_if_needed(copy: Callable[[], Awaitable[T]]) -> T:
    """Open and copy a source. Start again if it changes meanwhile, or is interrupted and cannot be resumed.

    Raises:
        CannotResumeError: If that keeps happening.
    """
    for _ in range(_MAX_RESTARTS):
        try:
            return await copy()
        except CannotResumeError as error:
            log.info("starting a transfer again", reason=str(error))
    return await copy()


def wait_out_outages(source: TransferSourceFile) -> TransferSourceFile:
    """Wrap a source so that reading it waits while its host is unreachable, or its owner's lease is expired.

    A source that is not seekable could not continue after a pause, so it waits for the lease only at its end.
    """
    owner = source.owner
    assert owner is not None

    async def read(start: int) -> AsyncIterator[bytes]:
        offset = start
        backoff = None
        while True:
            try:
                async for chunk in source.read(offset):
                    if backoff is not None:
                        backoff = None
                        owner.report_wait("")
                    if source.seekable:
                        await owner.wait_for_lease()
                    offset += len(chunk)
                    yield chunk
                break
            except TransferInterruptedError as error:
                if not source.seekable:
                    raise
                owner.report_wait(f"waiting for the source: {error}")
                backoff = backoff or Backoff(initial_s=0.1, max_s=MAX_RECONNECT_DELAY_S)
                await backoff.wait()
        await owner.wait_for_lease()

    return replace(source, read=read)


def verify_transfer(source: TransferSourceFile, to: object, size_bytes: int, sha256: str) -> None:
    """Raise `TaskFailedError` if a size or checksum differs from the one that the source announced."""
    if source.size_bytes is not None and size_bytes != source.size_bytes:
        raise TaskFailedError(
            FailureCause.STAGE,
            f"cannot stage {source.name} to {to}: received {size_bytes} bytes instead of the "
            f"{source.size_bytes} announced; the source was truncated or modified during the transfer",
        )
    if source.sha256 is not None and sha256 != source.sha256:
        raise TaskFailedError(
            FailureCause.STAGE,
            f"cannot stage {source.name} to {to}: its sha256 is {sha256}, but {source.sha256} was expected; the source"
            " is corrupt or has changed",
        )


def build_transfer_error(
    error: OSError, source: str, destination: ConfinedPath | None, size_bytes: int | None = None, written_bytes: int = 0
) -> TaskFailedError:
    """Convert an `OSError` from a transfer to a user-facing error."""
    prefix = f"cannot stage {source}{f' to {destination}' if destination else ''}: "
    if error.errno in _DISK_FULL_ERRNOS and destination is not None:
        return TaskFailedError(
            FailureCause.STAGE, prefix + _describe_disk_full(error, destination, size_bytes, written_bytes)
        )
    reasons: dict[int | None, str] = {
        errno.ENOENT: "there is no such file",
        errno.EISDIR: "it is a directory; to stage a whole directory, end both locations with /",
        errno.ENOTDIR: "a part of the path is a file, not a directory",
        errno.EACCES: "permission denied for the worker's user",
        errno.ENAMETOOLONG: "the name is too long",
        errno.EROFS: "the file system is read-only",
    }
    reason = reasons.get(error.errno, error.strerror or str(error))
    at = f" ({error.filename})" if error.filename else ""
    return TaskFailedError(FailureCause.STAGE, f"{prefix}{reason}{at}")


def _describe_disk_full(error: OSError, destination: ConfinedPath, size_bytes: int | None, written_bytes: int) -> str:
    problem = "the quota is used up" if error.errno == errno.EDQUOT else "the disk is full"
    if size_bytes is None:
        needed = f"writing failed after {written_bytes} bytes, and the source's total size is unknown"
    else:
        try:
            disk_stats = os.statvfs(destination.path.parent)
            free_bytes = disk_stats.f_bavail * disk_stats.f_frsize
            needed = f"{size_bytes} bytes are needed, {free_bytes} are free"
        except OSError:
            needed = f"{size_bytes} bytes are needed"
    return f"{problem}: {needed}; free up space in {destination.path.parent}, then retry"


def build_no_space_error(source: str, to: str, free_bytes: int, required_bytes: int) -> TaskFailedError:
    """Return the error for a transfer that is not started because the destination has too little space."""
    free = format_binary_size(free_bytes)
    required = format_binary_size(required_bytes)
    return TaskFailedError(
        FailureCause.STAGE,
        f"cannot stage {source} to {to}: {free} free at the destination, {required} needed; free up space",
    )
