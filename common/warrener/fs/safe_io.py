"""Files in folders that others can change: a name may lead to a FIFO, a link, a device or a file without end.

A job runs as the user of its worker, so it can put any of these in place of a file that the worker expects. Here a
file is opened from the descriptor of its folder, through no link, without waiting, and only if it is a regular file.
It is read to a bound, and written under a name that nobody can foresee before it takes its own.

Reading a user's file or stream, which may be of any size or have no end.

Descriptors that belong to this process alone, and not to its forks.

A lock by flock(2) lasts until its last descriptor is closed, and a fork has them all. So a process that a user's
function left behind with `multiprocessing` would keep the lock of an ended program, and its successor would wait for
ever.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, BinaryIO

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_APPEND_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def open_directory_fd(directory: Path | str, *, parent_fd: int | None = None) -> int:
    """Return the descriptor of a folder; raises OSError for a link and for anything else."""
    return os.open(directory, _DIRECTORY_FLAGS, dir_fd=parent_fd)


@contextlib.contextmanager
def open_directory(directory: Path | str, *, parent_fd: int | None = None) -> Iterator[int]:
    """Lend the descriptor of a folder; raises OSError as `open_folder` does."""
    descriptor = open_directory_fd(directory, parent_fd=parent_fd)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_filesystem(dir_fd: int) -> None:
    """Let the disk of a folder write all that waits for that: once for many files. Raises OSError."""
    if ctypes.CDLL(None, use_errno=True).syncfs(dir_fd) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def get_filesystem_time_s(directory: Path | int) -> float:
    """Return the present time by the clock that stamps the files in a folder, in seconds since 1970; raises OSError.

    The age of a file is counted from this: the clock of a file server need not be that of this host. It touches the
    folder, which a full disk allows as well. Where it may not, the folder's last change counts, so no age is too high.
    A path is followed through links: give the descriptor of a folder that a job could replace.
    """
    with contextlib.suppress(OSError):
        os.utime(directory)
    return os.stat(directory).st_ctime  # noqa: PTH116 - it may be a descriptor


def open_regular_file(path: Path | str, *, dir_fd: int | None = None) -> BinaryIO:
    """Open a regular file to read; raises OSError for a link and for anything else, without waiting for it."""
    descriptor = os.open(path, _READ_FLAGS, dir_fd=dir_fd)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.EINVAL, "it is not a file", str(path))
    return os.fdopen(descriptor, "rb")


def read_regular_file(path: Path | str, max_bytes: int, *, dir_fd: int | None = None) -> bytes:
    """Return the content of a regular file; raises OSError, also if it has more than `most` bytes."""
    with open_regular_file(path, dir_fd=dir_fd) as file:
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise OSError(errno.EFBIG, f"it has more than {max_bytes:,} bytes", str(path))
    return data


def open_for_append(name: str, *, dir_fd: int) -> int:
    """Return the descriptor of a file to append to; raises OSError for a link and for anything else."""
    descriptor = os.open(name, _APPEND_FLAGS, 0o600, dir_fd=dir_fd)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.EINVAL, "it is not a file", name)
    return descriptor


def write_atomically(dir_fd: int, name: str, data: bytes, *, mode: int = 0o600, sync: bool = False) -> None:
    """Let a file appear with its whole content, in place of any other with its name; raises OSError."""
    with open_atomic_writer(dir_fd, name, mode=mode) as file:
        file.write(data)
        if sync:
            file.flush()
            os.fsync(file.fileno())


@contextlib.contextmanager
def open_atomic_writer(dir_fd: int, name: str, *, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Lend a file that takes its name, as a whole, after the caller has written it without an error."""
    temp_name = f".{secrets.token_hex(8)}.warrener-new"  # short, however long the name is
    descriptor = os.open(temp_name, _WRITE_FLAGS, mode, dir_fd=dir_fd)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
        os.rename(temp_name, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temp_name, dir_fd=dir_fd)
        raise


MAX_INPUT_BYTES = 64 * 1024 * 1024
"""The default limit, which is the size of the largest workflow."""


def read_text_limited(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> str:
    """Read UTF-8 text from a file, a pipe or a device, and never more than one byte beyond a limit.

    Returns:
        The text without a byte order mark, and with line feeds as line endings.

    Raises:
        OSError: The source cannot be read, or is longer than `max_bytes`.
        UnicodeDecodeError: The source is not UTF-8.
    """
    return read_bytes(source, max_bytes).decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")


def read_bytes(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> bytes:
    """Read a file, a pipe or a device, and never more than one byte beyond a limit.

    Raises:
        OSError: The source cannot be read, or is longer than `max_bytes`.
    """
    if isinstance(source, Path):
        with source.open("rb") as file:
            return read_bytes(file, max_bytes)
    data = source.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise OSError(errno.EFBIG, f"it is longer than the limit of {max_bytes:,} bytes")
    return data


def read_lines_limited(stream: IO[bytes], max_line_bytes: int) -> Iterator[bytes]:
    """Yield the lines of a stream, with their line endings.

    Raises:
        OSError: The stream cannot be read, or a line is longer than `max_line_bytes`.
    """
    number = 0
    while line := stream.readline(max_line_bytes + 1):
        number += 1
        if len(line) > max_line_bytes:
            raise OSError(errno.EFBIG, f"line {number:,} is longer than the limit of {max_line_bytes:,} bytes")
        yield line


_close_on_fork_fds: set[int] = set()


@contextmanager
def close_on_fork(descriptor: int) -> Iterator[int]:
    """Close a descriptor at the end, and in every process that is forked until then."""
    _close_on_fork_fds.add(descriptor)
    try:
        yield descriptor
    finally:
        _close_on_fork_fds.discard(descriptor)
        os.close(descriptor)


def _close_inherited_fds() -> None:
    while _close_on_fork_fds:
        with suppress(OSError):
            os.close(_close_on_fork_fds.pop())


os.register_at_fork(after_in_child=_close_inherited_fds)
