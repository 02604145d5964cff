"""Receives a file: writes it under a temporary name, verifies it, and renames it into place.

This module also builds the error messages for failed transfers.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import secrets
from contextlib import suppress
from typing import Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.sizes import format_binary_size
from warrener.core.system import try_reflink
from warrener.files.transfers.base import TransferredFile, TransferSourceFile
from warrener.files.transfers.confined_paths import ConfinedPath, open_parent_dir
from warrener.fs.threads import acquire_in_thread, run_in_thread

CHUNK_BYTES: Final = 4 * 1024 * 1024
MIN_RESUMABLE_BYTES: Final = 4 * CHUNK_BYTES
"""The minimum size at which a file with a known checksum is resumed after an interrupted transfer."""
_HOLE_BYTES: Final = 64 * 1024
_ZERO_BLOCK: Final = bytes(_HOLE_BYTES)
_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_WRITE_FLAGS: Final = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class IncomingFile:
    """A file that is being written under a temporary name below a root.

    The methods block, so call them in a thread. They raise plain `OSError`, which `receive_file` converts to a
    user-facing error.

    If the transfer of a large file with a known checksum is interrupted, the partial file is kept and the next transfer
    resumes it. A `staged` file is inside a staging directory, so it is written directly under its final name.
    """

    def __init__(self, source: TransferSourceFile, destination: ConfinedPath, *, staged: bool) -> None:
        self.destination = destination
        size_bytes, stored_bytes = source.size_bytes, source.stored_bytes
        self._is_sparse = size_bytes is not None and stored_bytes is not None and stored_bytes < size_bytes
        self.size_bytes = 0
        self._digest = hashlib.sha256()
        self._is_staged, self._mtime_s = staged, source.mtime_s
        self._is_resumable = source.seekable and source.sha256 is not None and (size_bytes or 0) >= MIN_RESUMABLE_BYTES
        self._is_finished = False
        with open_parent_dir(destination, create=True) as directory:
            self._dir_fd = os.dup(directory)
        try:
            self._name, self._file = self._open_partial(source)
            if not self._is_resumable:
                os.ftruncate(self._file, 0)
            is_clone = source.descriptor is not None and try_reflink(source.descriptor, self._file)
            if not is_clone:
                self._check_free_space(stored_bytes if self._is_sparse else size_bytes)
        except BaseException:
            os.close(self._dir_fd)
            raise
        self._max_bytes = self._get_free_bytes() // 2 if size_bytes is None else None

    def _open_partial(self, source: TransferSourceFile) -> tuple[str, int]:
        """Open the partial file that an earlier transfer left behind, or create a new one."""
        if self._is_staged:
            return self.destination.name, os.open(self.destination.name, _WRITE_FLAGS, source.mode, dir_fd=self._dir_fd)
        if self._is_resumable:
            # Another transfer may be writing the file, or a job may have put something at its path.
            with suppress(OSError):
                return self._open_resumable(source)
            self._is_resumable = False
        # A short name, so that it stays within the length limit however long the final name is.
        name = f".{secrets.token_hex(8)}.part"
        return name, os.open(name, _WRITE_FLAGS | os.O_EXCL, source.mode, dir_fd=self._dir_fd)

    def _open_resumable(self, source: TransferSourceFile) -> tuple[str, int]:
        identity = os.fsencode(f"{source.sha256} {self.destination.name}")
        name = f".{hashlib.sha256(identity).hexdigest()[:16]}.part"
        file = os.open(name, _WRITE_FLAGS, source.mode, dir_fd=self._dir_fd)
        try:
            os.ftruncate(file, os.fstat(file).st_size)  # This fails unless it is a regular file.
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException:
            os.close(file)
            raise
        return name, file

    def resume(self) -> int:
        """Hash the data that is there already, and return the offset at which to continue.

        That is the partial file of an interrupted transfer, or the whole file if it could be cloned.
        """
        while chunk := os.read(self._file, CHUNK_BYTES):
            self._digest.update(chunk)
            self.size_bytes += len(chunk)
        return self.size_bytes

    def restart(self) -> None:
        """Discard the data written so far, because it came from a different file."""
        os.ftruncate(self._file, 0)
        os.lseek(self._file, 0, os.SEEK_SET)
        self._digest, self.size_bytes = hashlib.sha256(), 0

    def write(self, chunk: bytes) -> int:
        """Append a chunk, and return the number of bytes written so far.

        A source of unknown size could be endless, so it may use at most half of the space that was free at the start.
        """
        if self._max_bytes is not None and self.size_bytes + len(chunk) > self._max_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        step_bytes = _HOLE_BYTES if self._is_sparse else max(1, len(chunk))
        for start in range(0, len(chunk), step_bytes):
            self._store(chunk[start : start + step_bytes])
        self._digest.update(chunk)
        self.size_bytes += len(chunk)
        return self.size_bytes

    def _store(self, block: bytes) -> None:
        if self._is_sparse and block == _ZERO_BLOCK[: len(block)]:
            os.lseek(self._file, len(block), os.SEEK_CUR)
            return
        rest = memoryview(block)
        while rest:
            rest = rest[os.write(self._file, rest) :]

    def finish(self) -> str:
        """Sync the file, move it into place, and return its digest."""
        if self._is_sparse:
            os.ftruncate(self._file, self.size_bytes)  # The file may end with a hole.
        if self._is_staged:  # The staging directory is synced as a whole later.
            mtime_s = self._mtime_s or 0
            os.utime(self._file, (mtime_s, mtime_s))
        else:
            os.fsync(self._file)
            os.rename(self._name, self.destination.name, src_dir_fd=self._dir_fd, dst_dir_fd=self._dir_fd)
            os.fsync(self._dir_fd)
        self._is_finished = True
        return self.sha256

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def verify(self, source: TransferSourceFile) -> None:
        """Raise `TaskFailedError` and discard the file if its size or checksum differs from the source's."""
        try:
            verify_transfer(source, self.destination, self.size_bytes, self.sha256)
        except TaskFailedError:
            self.discard()
            raise

    def discard(self) -> None:
        """Make `close` delete the partial file, because it is corrupt or the disk is full."""
        self._is_resumable = False

    def close(self) -> None:
        """Close the descriptors, and delete the file unless it is finished or can be resumed."""
        os.close(self._file)
        if not self._is_finished and not self._is_resumable:
            with suppress(FileNotFoundError):
                os.unlink(self._name, dir_fd=self._dir_fd)
        os.close(self._dir_fd)

    def _check_free_space(self, size_bytes: int | None) -> None:
        """Raise `OSError` if the rest of the file does not fit on the disk."""
        existing_bytes = os.fstat(self._file).st_blocks * 512
        if size_bytes is not None and size_bytes - existing_bytes > self._get_free_bytes():
            self._is_resumable = False
            os.close(self._file)
            os.unlink(self._name, dir_fd=self._dir_fd)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _get_free_bytes(self) -> int:
        disk_stats = os.fstatvfs(self._dir_fd)
        return disk_stats.f_bavail * disk_stats.f_frsize


async def receive_file(
    source: TransferSourceFile, destination: ConfinedPath, *, staged: bool = False
) -> TransferredFile:
    """Write a source to its destination, so that it arrives complete and verified or not at all.

    Set `staged` if the destination is inside a staging directory.

    Raises:
        TaskFailedError: If the transfer fails.
    """
    written_bytes = 0
    try:
        async with acquire_in_thread(
            lambda: IncomingFile(source, destination, staged=staged), IncomingFile.close
        ) as incoming:
            start = await run_in_thread(incoming.resume)
            try:
                await _copy_chunks(source, incoming, start)
                if start and source.sha256 not in (None, incoming.sha256):  # The data came from a different file.
                    await run_in_thread(incoming.restart)
                    await _copy_chunks(source, incoming, 0)
                incoming.verify(source)
                digest = await run_in_thread(incoming.finish)
            except OSError as error:
                if error.errno in _DISK_FULL_ERRNOS:
                    incoming.discard()
                raise
            finally:
                written_bytes = incoming.size_bytes
            return TransferredFile(str(destination), incoming.size_bytes, digest)
    except OSError as error:
        raise build_transfer_error(error, source.name, destination, source.size_bytes, written_bytes) from error


async def _copy_chunks(source: TransferSourceFile, incoming: IncomingFile, start: int) -> None:
    async for chunk in source.read(start):
        await run_in_thread(incoming.write, chunk)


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
    free, required = format_binary_size(free_bytes), format_binary_size(required_bytes)
    return TaskFailedError(
        FailureCause.STAGE,
        f"cannot stage {source} to {to}: {free} free at the destination, {required} needed; free up space",
    )
