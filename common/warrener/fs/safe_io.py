"""File operations that are safe when a path may lead to a FIFO, a symlink, a device or an endless file.

A job runs as the same user as its worker, so it can put any of these in place of a file that the worker expects. Such
files are opened relative to a directory descriptor, without following symlinks and without blocking, and only if they
are regular files. Reads have a size limit. Writes go to a file with an unpredictable name, which is then renamed.

The module also has size-limited readers for files and streams that users supply.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from io import BufferedReader, BufferedWriter, FileIO
from pathlib import Path, PurePosixPath
from typing import IO, BinaryIO

from warrener.core.system.files import O_SEARCH
from warrener.formats.text import decode_text
from warrener.fs.permissions import create_directory

_MAX_PATH_PARTS = 1_000
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_APPEND_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


class Descriptor(int):
    """A file descriptor that `with` closes. It needs none of the system calls with which a file object starts."""

    __slots__ = ()

    def __enter__(self) -> int:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self)


def open_directory(directory: Path | str, *, parent_fd: int | None = None) -> Descriptor:
    """Open a directory. Raises `OSError` for a symlink or any other non-directory."""
    return Descriptor(os.open(directory, _DIRECTORY_FLAGS, dir_fd=parent_fd))


def split_relative_path(name: str) -> Sequence[str]:
    """Split a relative path into its components.

    Raises:
        OSError: If the path is invalid, is nested too deeply, or leads outside its base directory.
    """
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or not path.parts or "\0" in name:
        raise OSError(f"{name[:200]!r} is not a path inside its directory")
    if len(path.parts) > _MAX_PATH_PARTS:
        raise OSError(f"{name[:200]!r} is nested more than {_MAX_PATH_PARTS} directories deep")
    return path.parts


def open_parent(directory: Path, name: str, *, create: bool = False) -> Descriptor:
    """Open the parent directory of a relative path, optionally creating missing directories.

    Raises:
        OSError: If a directory on the path is a symlink or cannot be opened.
    """
    parts = split_relative_path(name)
    if create and not os.access(directory, os.F_OK):
        directory.mkdir(parents=True, exist_ok=True)
    current = open_directory(directory)
    for part in parts[:-1]:
        with current as dir_fd:
            if create:
                with suppress(FileExistsError):
                    create_directory(part, dir_fd)
            current = open_directory(part, parent_fd=dir_fd)
    return current


def get_filesystem_time_s(directory: Path | int) -> float:
    """Return the current Unix time according to the file system that contains a directory.

    Use this to compute the age of files, because a file server's clock may differ from this host's. The function
    touches the directory, which works even on a full disk. If touching is not permitted, it returns the time of the
    directory's last change, so ages are never overestimated.

    A path is resolved through symlinks. Pass a descriptor if a job could replace the directory.

    Raises:
        OSError: If the directory does not exist or is inaccessible.
    """
    with suppress(OSError):
        os.utime(directory)
    return os.stat(directory).st_ctime  # noqa: PTH116 - the argument may be a descriptor


def open_regular_fd(path: Path | str, *, dir_fd: int | None = None) -> Descriptor:
    """Open a regular file for reading. Raises `OSError`, without blocking, for a symlink or any other file type."""
    return _open_regular(path, _READ_FLAGS, dir_fd)


def _open_regular(path: Path | str, flags: int, dir_fd: int | None) -> Descriptor:
    descriptor = os.open(path, flags, 0o600, dir_fd=dir_fd)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.EINVAL, "it is not a file", str(path))
    return Descriptor(descriptor)


def open_regular_file(path: Path | str, *, dir_fd: int | None = None) -> BufferedReader:
    """Return the result of `open_regular_fd` as a file object."""
    return BufferedReader(FileIO(open_regular_fd(path, dir_fd=dir_fd)))


def open_resolved_fd(path: Path | str) -> Descriptor:
    """Open a regular file by an absolute path. Raises `OSError` if any part of the path is a symlink.

    This keeps a check of a resolved path valid even if someone replaces one of its directories.
    """
    *parts, name = os.fspath(path).split("/")
    flags = _DIRECTORY_FLAGS | O_SEARCH
    descriptors = list[int]()
    try:
        dir_fd = None
        for part in parts:
            dir_fd = os.open(part or ("." if descriptors else "/"), flags, dir_fd=dir_fd)
            descriptors.append(dir_fd)
        return open_regular_fd(name, dir_fd=dir_fd)
    except OSError as error:
        error.filename = os.fspath(path)  # It would name only one part.
        raise
    finally:
        for dir_fd in descriptors:
            os.close(dir_fd)


def open_resolved_file(path: Path) -> BufferedReader:
    """Return the result of `open_resolved_fd` as a file object."""
    return BufferedReader(FileIO(open_resolved_fd(path)))


def read_regular_file(path: Path | str, max_bytes: int, *, dir_fd: int | None = None) -> bytes:
    """Return the content of a regular file. Raises `OSError` if it is unreadable or larger than `max_bytes`."""
    with open_regular_file(path, dir_fd=dir_fd) as file:
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise OSError(errno.EFBIG, f"it has more than {max_bytes:,} bytes", str(path))
    return data


def open_for_append(name: Path | str, *, dir_fd: int | None = None) -> Descriptor:
    """Open or create a regular file for appending. Raises `OSError` for a symlink or any other file type."""
    return _open_regular(name, _APPEND_FLAGS, dir_fd)


def write_new_file(name: str, data: bytes, *, dir_fd: int | None = None, sync: bool = False) -> None:
    """Create a file that has no readers yet. Raises `OSError` on failure, or if anything already has its name."""
    with Descriptor(os.open(name, _WRITE_FLAGS, 0o600, dir_fd=dir_fd)) as descriptor:
        write_all(descriptor, data)
        if sync:
            os.fsync(descriptor)


def write_all(descriptor: int, data: bytes) -> None:
    """Write some data, continuing after short writes. Raises `OSError` on failure."""
    while data:
        data = data[os.write(descriptor, data) :]


def fsync_path(path: Path | str) -> None:
    """Flush a file, or a directory's entries, to disk if its file system supports that."""
    with Descriptor(os.open(path, os.O_RDONLY | os.O_CLOEXEC)) as descriptor:
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                raise


def write_atomically(dir_fd: int, name: str, data: bytes, *, mode: int = 0o600, sync: bool = False) -> None:
    """Atomically create or replace a file. Raises `OSError` on failure."""
    with open_atomic_writer(dir_fd, name, mode=mode) as file:
        file.write(data)
        if sync:
            file.flush()
            os.fsync(file.fileno())


@contextmanager
def open_atomic_writer(dir_fd: int, name: str, *, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Yield a temporary file, and atomically rename it to `name` if the block exits without an error."""
    temp_name = f".{secrets.token_hex(8)}.warrener-new"  # Not derived from `name`, which may already be very long.
    descriptor = os.open(temp_name, _WRITE_FLAGS, mode, dir_fd=dir_fd)
    try:
        with BufferedWriter(FileIO(descriptor, "w")) as file:
            yield file
        os.rename(temp_name, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    except BaseException:
        with suppress(OSError):
            os.unlink(temp_name, dir_fd=dir_fd)
        raise


MAX_INPUT_BYTES = 64 * 1024 * 1024
"""The default read limit, which equals the maximum size of a workflow."""


def read_text_limited(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> str:
    """Read text from a file, a pipe or a device, reading at most one byte beyond the limit.

    Returns:
        The text without a byte order mark, and with line feeds as line endings.

    Raises:
        OSError: If the source cannot be read or is longer than `max_bytes`, or if `decode_text` refuses it.
    """
    return decode_text(read_bytes(source, max_bytes)).replace("\r\n", "\n").replace("\r", "\n")


def read_bytes(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> bytes:
    """Read a file, a pipe or a device, reading at most one byte beyond the limit.

    Raises:
        OSError: If the source cannot be read or is longer than `max_bytes`.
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


def keep_unreadable(path: Path | str, dir_fd: int | None = None) -> None:
    """Give a record that cannot be read a second name, so that it outlives its replacement. Errors are ignored."""
    with suppress(OSError):
        name = f"{path}.unreadable-{os.lstat(path, dir_fd=dir_fd).st_ino}"
        os.link(path, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd, follow_symlinks=False)
