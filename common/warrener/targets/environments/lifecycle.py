"""Locking, completion markers, integrity checks and usage tracking for environment directories.

**Completion.** A venv contains its own path, both in the shebang lines of its scripts and in files that packages write
during installation. It therefore cannot be built elsewhere and renamed into place (`uv venv --relocatable` handles the
scripts, but not packages or pip). Instead it is built in its final location. Once all files are on disk, a `.complete`
file that contains the digest is renamed into place. A directory without this marker is left over from a failed build,
and the holder of the lock removes it. The file list `.files` shows later whether a job, or a tool that deletes old
files, has damaged the environment.

**Locking.** The build lock is an flock(2) on a file next to the directory. Each build opens the file separately, so the
lock also excludes other builds in the same process, and the kernel releases it no matter how a process dies. Installer
processes inherit the descriptor. If a worker is killed and its installer keeps running, the lock is held until the
installer exits, so an old installer never writes into a new build.

**Usage.** Each run that uses an environment has a marker file next to it, and cleanup skips environments with such
markers. A task first records its use and then checks that the environment is complete. Cleanup first removes the
completion marker and then checks the uses again. At least one of the two therefore sees the other.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from warrener.core.system.files import sync_filesystem
from warrener.fs.locks import close_on_fork, try_lock, unlock
from warrener.fs.safe_io import open_directory, open_for_append, read_regular_file, write_atomically
from warrener.model.ids import RunId

COMPLETE_MARKER = ".complete"
_DAMAGED_MARKER = f"{COMPLETE_MARKER}.damaged"
_FILE_LIST = ".files"
_BYTECODE_DIR = "__pycache__"  # Python may rewrite these files at any time.
_MAX_MARKER_BYTES = 1 << 10
_MAX_FILE_LIST_BYTES = 1 << 26  # Enough for about 700,000 files.
_SHARED_MODE = 0o666
_FULL_CHECK_INTERVAL_S = 60.0
"""For this long after a full check, unchanged directory modification times count as proof of integrity."""


def get_project_marker(project: str) -> str:
    """Return the name of the file that marks an environment as belonging to a project."""
    return f".project-{project}"


def get_sandbox_marker(directory: Path) -> Path:
    """Return the file that says that untrusted code has built an environment, and may have forged the markers in it."""
    return directory.with_name(f".{directory.name}.sandboxed")


def is_complete(directory: Path, digest: str) -> bool:
    """Return whether the directory is a complete environment with this digest."""
    try:
        return read_regular_file(directory / COMPLETE_MARKER, _MAX_MARKER_BYTES).decode("ascii").strip() == digest
    except (OSError, UnicodeDecodeError):
        return False


def mark_damaged(directory: Path) -> None:
    """Mark an environment as damaged so that no new run uses it. Runs that already use it are not affected."""
    with suppress(FileNotFoundError):
        (directory / COMPLETE_MARKER).rename(directory / _DAMAGED_MARKER)


def is_damaged(directory: Path) -> bool:
    """Return whether an environment has been marked as damaged."""
    return os.path.lexists(directory / _DAMAGED_MARKER)


class EnvironmentIntegrityChecker:
    """Detects missing or modified files in completed environments."""

    def __init__(self) -> None:
        self._verified: dict[Path, tuple[float, dict[str, int]]] = {}

    def find_corruption(self, directory: Path) -> str:
        """Return a description of a missing or modified file, or an empty string if there is none.

        This method blocks. Checking every file of a large environment takes about 0.1 s. For a minute after such a
        check, only the modification times of the directories are compared, because they change whenever a file is
        removed.
        """
        at_s, directories = self._verified.get(directory, (-_FULL_CHECK_INTERVAL_S, {}))
        if time.monotonic() - at_s < _FULL_CHECK_INTERVAL_S and all(
            _get_mtime_ns(path) == ns for path, ns in directories.items()
        ):
            return ""
        directories = {current_dir: _get_mtime_ns(current_dir) for current_dir, _, _ in _walk(directory)}
        corruption = _compare_with_file_list(directory)
        if corruption:
            self._verified.pop(directory, None)
        else:
            self._verified[directory] = (time.monotonic(), directories)
        return corruption


def _get_mtime_ns(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 - called for hundreds of directories on every use
    except OSError:
        return 0


def _compare_with_file_list(directory: Path) -> str:
    """Return a description of the first file that differs from the file list, or an empty string.

    Added files do not count as damage.
    """
    try:
        listed = read_regular_file(directory / _FILE_LIST, _MAX_FILE_LIST_BYTES).split(b"\0")[:-1]
    except OSError:
        return f"{_FILE_LIST} cannot be read"
    existing = set(_iter_file_entries(directory))
    lost = next((entry for entry in listed if entry not in existing), None)
    if lost is None:
        return ""
    path = os.fsdecode(lost.split(b" ", 1)[1])
    return f"{path} {'has changed' if os.path.lexists(directory / path) else 'is missing'}"


def _iter_file_entries(directory: Path) -> Iterator[bytes]:
    """Yield one entry per file, consisting of its size in bytes and its relative path."""
    for current_dir, _, names in _walk(directory):
        for name in names:
            if not (current_dir == str(directory) and name.startswith((COMPLETE_MARKER, _FILE_LIST))):
                path = os.path.join(current_dir, name)  # noqa: PTH118 - called for tens of thousands of files
                try:
                    size_bytes = os.lstat(path).st_size
                except FileNotFoundError:  # A job created this file and has just removed it.
                    continue
                yield b"%d %s" % (size_bytes, os.fsencode(os.path.relpath(path, directory)))


def _walk(directory: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    for current_dir, directories, names in os.walk(directory):
        if _BYTECODE_DIR in directories:
            directories.remove(_BYTECODE_DIR)
        yield current_dir, directories, names


def publish(directory: Path, digest: str) -> None:
    """Flush the environment to disk and durably mark it as complete. This function blocks."""
    with open_directory(directory) as dir_fd:
        write_atomically(
            dir_fd, _FILE_LIST, b"".join(entry + b"\0" for entry in _iter_file_entries(directory)), mode=_SHARED_MODE
        )
        sync_filesystem(dir_fd)
        write_atomically(dir_fd, COMPLETE_MARKER, f"{digest}\n".encode("ascii"), mode=_SHARED_MODE, sync=True)
        os.fsync(dir_fd)


def remove_environment(directory: Path) -> None:
    """Remove an environment directory if it exists, starting with its completion marker."""
    with suppress(FileNotFoundError, NotADirectoryError):
        (directory / COMPLETE_MARKER).unlink()
    if directory.is_dir() and not directory.is_symlink():
        shutil.rmtree(directory)
    else:
        directory.unlink(missing_ok=True)


@contextmanager
def try_build_lock(directory: Path) -> Iterator[int | None]:
    """Try to acquire the directory's build lock without waiting. Yield its descriptor, or `None` if it is held."""
    with close_on_fork(_open_lock_file(directory)) as lock:
        try:
            yield lock if try_lock(lock) else None
        finally:
            # Closing the descriptor is not enough, because a daemon started by the installer may have inherited it.
            unlock(lock)


def _open_lock_file(directory: Path) -> int:
    return os.open(directory.with_name(f".{directory.name}.lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _SHARED_MODE)


UNKNOWN_RUN = RunId("0" * 16)
"""A placeholder for the runs that may be using an environment whose usage markers are missing."""


def get_uses_dir(directory: Path) -> Path:
    """Return the directory that holds one marker file for each run that uses an environment.

    Runs that used the environment before this directory was created are not recorded.
    """
    return directory.with_name(f".{directory.name}.uses")


def record_use(directory: Path, run: RunId) -> None:
    """Record that a run is using an environment.

    Raises:
        OSError: If the marker cannot be written.
    """
    uses = get_uses_dir(directory)
    uses.mkdir(parents=True, exist_ok=True)
    with open_directory(uses) as dir_fd, open_for_append(run, dir_fd=dir_fd) as marker:
        os.utime(marker)


def list_uses(directory: Path) -> Mapping[str, float]:
    """Return the runs that use an environment, each with the Unix time of its last use."""
    found: dict[str, float] = {}
    with suppress(OSError), open_directory(get_uses_dir(directory)) as dir_fd, os.scandir(dir_fd) as markers:
        for marker in markers:
            with suppress(OSError):
                found[marker.name] = marker.stat(follow_symlinks=False).st_mtime
    return found


@contextmanager
def lock_if_unused(directory: Path, known: Mapping[str, float]) -> Iterator[bool]:
    """Lock an environment for removal, and yield whether it may be removed.

    It may be removed if it is not being built and the runs that use it still equal `known`. In that case it is marked
    as incomplete so that no task uses it, and it cannot be rebuilt until the context exits.
    """
    with try_build_lock(directory) as lock:
        yield lock is not None and _unpublish_if_unused(directory, known)


def _unpublish_if_unused(directory: Path, known: Mapping[str, float]) -> bool:
    marker = directory / COMPLETE_MARKER
    withdrawn_marker = directory / f"{COMPLETE_MARKER}.withdrawn"
    with suppress(FileNotFoundError, NotADirectoryError):
        marker.rename(withdrawn_marker)
    if list_uses(directory) == known:
        return True
    with suppress(FileNotFoundError, NotADirectoryError):
        withdrawn_marker.rename(marker)
    return False
