"""The operations on files that differ between operating systems."""

from __future__ import annotations

import _thread
import fcntl
import os
import sys

from warrener.core.system.base import IS_PORTABLE, LIBC, check_c_result, list_numbered_entries

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"


O_SEARCH: int = os.O_RDONLY if IS_PORTABLE else os.O_PATH
"""The flag that opens a directory only to refer to it. On Linux, that needs no permission to read it."""
_IN_OPEN = 0x20
_FICLONE = 0x40049409


def measure_disk(directory: str | bytes | os.PathLike[str]) -> tuple[int, int, int]:
    """Return the size of a directory's disk, its free space, and the reserve that must stay free, in bytes.

    The reserve is for the database and the broker, which may share the disk. It is a twentieth, and at most 2 GiB.
    """
    disk = os.statvfs(directory)
    size_bytes = disk.f_blocks * disk.f_frsize
    return size_bytes, disk.f_bavail * disk.f_frsize, min(size_bytes // 20, 2 * 1024**3)


def get_new_file_group(directory: os.stat_result, process_group: int) -> int:
    """Return the group of a file that a process creates in a directory. On macOS, it is always the directory's."""
    is_inherited = sys.platform == "darwin" or directory.st_mode & 0o2000
    return directory.st_gid if is_inherited else process_group


def close_descriptors(first: int) -> None:
    """Close all file descriptors from a number on."""
    # macOS, and a Python that was built without `close_range`, try each number in the range.
    os.closerange(first, max(list_numbered_entries("/dev/fd"), default=os.sysconf("SC_OPEN_MAX")) + 1)


def read_extended_attribute(path: os.PathLike[str], name: str) -> bytes:
    """Return an extended attribute of a file, or nothing if it is unavailable."""
    try:
        return b"" if IS_PORTABLE else os.getxattr(path, name)
    except OSError:
        return b""


def flush_c_streams() -> None:
    """Write what compiled libraries have buffered, which `os._exit` would discard."""
    LIBC.fflush(None)


def open_input_pipe(data: bytes) -> int:
    """Return a descriptor from which another process can read some data, which never touches a disk.

    A thread writes what does not fit into the pipe, until the reader has either read it or closed the pipe.
    """
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    if rest := data[os.write(writing, data) :]:
        _thread.start_new_thread(_write_and_close, (writing, rest))
    else:
        os.close(writing)
    return reading


def _write_and_close(pipe: int, data: bytes) -> None:
    os.set_blocking(pipe, True)
    try:
        with open(pipe, "wb") as file:
            file.write(data)
    except BrokenPipeError:
        pass


def open_unnamed_file(directory: str) -> int:
    """Create a file that `link_open_file` can name later. Raises `OSError` if the file system does not support that."""
    return os.open(directory, getattr(os, "O_TMPFILE", os.O_DIRECTORY) | os.O_WRONLY | os.O_CLOEXEC, 0o600)


def link_open_file(file: int, name: str, dir_fd: int) -> None:
    """Create a hard link to an open file. Raises `OSError` on failure."""
    os.link(f"/proc/self/fd/{file}", name, dst_dir_fd=dir_fd, follow_symlinks=True)


def chmod_directory(name: str, mode: int, dir_fd: int) -> None:
    """Set the permissions of a directory, without following a symbolic link. Raises `OSError` on failure."""
    if IS_PORTABLE:
        os.chmod(name, mode, dir_fd=dir_fd, follow_symlinks=False)  # Old C libraries for Linux cannot do this.
        return
    handle = os.open(name, O_SEARCH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=dir_fd)
    try:
        os.chmod(f"/proc/self/fd/{handle}", mode)
    finally:
        os.close(handle)


def allocate_space(file: int, size_bytes: int) -> None:
    """Make an empty, open file occupy disk space. Raises `OSError` on failure."""
    if IS_PORTABLE:
        with open(file, "wb", closefd=False) as stream:
            stream.write(bytes(size_bytes))
        return
    os.posix_fallocate(file, 0, size_bytes)


def sync_data(file: int) -> None:
    """Flush the content of an open file to disk, but not necessarily its times. Raises `OSError` on failure."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)  # `fsync` leaves the data in the drive's cache.
        except OSError:  # Not every file system supports it.
            os.fsync(file)
    elif IS_PORTABLE:
        os.fsync(file)
    else:
        os.fdatasync(file)


def sync_filesystem(dir_fd: int) -> None:
    """Flush the whole file system that contains a directory, instead of syncing many files one by one.

    Raises:
        OSError: If syncfs(2) fails.
    """
    if sys.platform != "darwin":
        check_c_result(LIBC.syncfs(dir_fd))
    elif LIBC.fsync_volume_np(dir_fd, 3) != 0:  # SYNC_VOLUME_FULLSYNC and SYNC_VOLUME_WAIT in <unistd.h>.
        os.sync()
        sync_data(dir_fd)


def try_reflink(source: int, target: int) -> bool:
    """Make an open file share the blocks of another until either is modified, and return whether that is supported."""
    if IS_PORTABLE:
        return False
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


def try_copy_range(source: int, target: int, offset: int, size_bytes: int) -> int:
    """Let the kernel copy a part of an open file to the same offset of another. Return how much, or 0 if it cannot."""
    if IS_PORTABLE:
        return 0
    os.lseek(target, offset, os.SEEK_SET)
    try:
        return os.sendfile(target, source, offset, size_bytes)
    except OSError:
        return 0


def watch_opening(paths: list[bytes]) -> int | None:
    """Return a descriptor that becomes readable when any process opens one of some files, if that can be observed."""
    if IS_PORTABLE:
        return None
    events: int = LIBC.inotify_init1(os.O_CLOEXEC)
    return events if max(LIBC.inotify_add_watch(events, path, _IN_OPEN) for path in paths) >= 0 else None
