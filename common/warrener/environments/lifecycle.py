"""Complete environments: one builder at a time, a list of files, and a mark that appears last.

A venv holds its own path (in the first lines of its scripts, and in files that packages write while they are built), so
it cannot be built elsewhere and renamed into place; `uv venv --relocatable` covers the scripts, but neither packages
nor pip. So it is built in its final place. After all files are on disk, the atomic rename of a file `.complete`, which
holds the digest, makes it an environment. A folder without this mark is rubble, and the holder of the lock removes it.
The list `.files` tells later whether a cleaner of old files, or a job, has damaged the environment.

The lock is flock(2) on a file beside the folder. Each build opens the file anew, so the lock also excludes builds of
the same process, and the system releases it however a process dies. Builders inherit the descriptor. So if a worker is
killed and its builder lives on, the lock is held until the builder ends, and no old builder writes into a new build.

The uses of an environment: each run that uses it has a mark beside it, and a cleaning spares marked environments.

A user marks the use first, and then checks whether the environment is complete. A cleaner takes the mark of
completeness away first, and then checks the uses again. So one of the two always sees the other.
"""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

from warrener.core.ids import RunId
from warrener.fs.safe_io import close_on_fork, open_directory, open_for_append, read_regular_file, write_atomically

_COMPLETE_MARKER = ".complete"
_DAMAGED_MARKER = f"{_COMPLETE_MARKER}.spoilt"
_FILE_LIST = ".files"
_BYTECODE_DIR = "__pycache__"  # Python rewrites these files as it likes
_MAX_MARKER_BYTES = 1 << 10
_MAX_FILE_LIST_BYTES = 1 << 26  # some 700,000 files
_SHARED_MODE = 0o666
_LOCK_POLL_INTERVAL_S = 0.1
_FULL_CHECK_INTERVAL_S = 60.0
"""How long the times of an environment's folders prove that it is whole, after a complete check."""


def is_complete(directory: Path, digest: str) -> bool:
    """Tell whether the folder is the environment of this digest, with a Python that runs."""
    try:
        marked = read_regular_file(directory / _COMPLETE_MARKER, _MAX_MARKER_BYTES).decode("ascii").strip() == digest
    except (OSError, UnicodeDecodeError):
        return False
    # The link of a venv breaks when the host's Python is removed.
    return marked and os.access(directory / "bin" / "python", os.X_OK)


def is_published(directory: Path) -> bool:
    """Tell whether the folder has been an environment, of any digest."""
    return os.path.lexists(directory / _COMPLETE_MARKER) or is_damaged(directory)


def mark_damaged(directory: Path) -> None:
    """Note that an environment is damaged, so that no new run uses it; runs that use it are left alone."""
    with suppress(FileNotFoundError):
        (directory / _COMPLETE_MARKER).rename(directory / _DAMAGED_MARKER)


def is_damaged(directory: Path) -> bool:
    """Tell whether an environment is known to be damaged."""
    return os.path.lexists(directory / _DAMAGED_MARKER)


class IntegrityChecker:
    """Checks whether complete environments still have their files."""

    def __init__(self) -> None:
        self._verified: dict[Path, tuple[float, dict[str, int]]] = {}

    def find_damage(self, directory: Path) -> str:
        """Name a missing or changed file; empty if there is none.

        Blocks.

        A look at every file of a large environment takes a tenth of a second. For a minute after it the times of the
        folders are enough: they change with each removed file.
        """
        at_s, directories = self._verified.get(directory, (-_FULL_CHECK_INTERVAL_S, {}))
        if time.monotonic() - at_s < _FULL_CHECK_INTERVAL_S and all(
            _get_mtime_ns(path) == ns for path, ns in directories.items()
        ):
            return ""
        directories = {current_dir: _get_mtime_ns(current_dir) for current_dir, _, _ in _walk(directory)}
        damage = _compare_with_file_list(directory)
        if damage:
            self._verified.pop(directory, None)
        else:
            self._verified[directory] = (time.monotonic(), directories)
        return damage


def _get_mtime_ns(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 - hundreds of folders at each use
    except OSError:
        return 0


def _compare_with_file_list(directory: Path) -> str:
    """Compare with the list. Added files are no damage; without a readable list, no damage is known."""
    try:
        listed = read_regular_file(directory / _FILE_LIST, _MAX_FILE_LIST_BYTES).split(b"\0")[:-1]
    except OSError:
        return ""
    existing = set(_iter_file_entries(directory))
    lost = next((entry for entry in listed if entry not in existing), None)
    if lost is None:
        return ""
    path = os.fsdecode(lost.split(b" ", 1)[1])
    return f"{path} {'has changed' if os.path.lexists(directory / path) else 'is missing'}"


def _iter_file_entries(directory: Path) -> Iterator[bytes]:
    """Spell every file as its size in bytes and its path."""
    for current_dir, _, names in _walk(directory):
        for name in names:
            if not (current_dir == str(directory) and name.startswith((_COMPLETE_MARKER, _FILE_LIST))):
                path = os.path.join(current_dir, name)  # noqa: PTH118 - tens of thousands of files
                try:
                    size_bytes = os.lstat(path).st_size
                except FileNotFoundError:  # a file of a job, which is gone again
                    continue
                yield b"%d %s" % (size_bytes, os.fsencode(os.path.relpath(path, directory)))


def _walk(directory: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    for current_dir, directories, names in os.walk(directory):
        if _BYTECODE_DIR in directories:
            directories.remove(_BYTECODE_DIR)
        yield current_dir, directories, names


def publish(directory: Path, digest: str) -> None:
    """Mark a folder as complete, durably. Blocks until everything in it is on disk."""
    with open_directory(directory) as dir_fd:
        write_atomically(
            dir_fd, _FILE_LIST, b"".join(entry + b"\0" for entry in _iter_file_entries(directory)), mode=_SHARED_MODE
        )
        if ctypes.CDLL(None, use_errno=True).syncfs(dir_fd) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(directory))
        write_atomically(dir_fd, _COMPLETE_MARKER, f"{digest}\n".encode("ascii"), mode=_SHARED_MODE, sync=True)
        os.fsync(dir_fd)


def unpublish(directory: Path) -> Callable[[], None]:
    """Take the mark away, so that no new run uses the environment; return a function that puts it back."""
    marker, withdrawn_marker = directory / _COMPLETE_MARKER, directory / f"{_COMPLETE_MARKER}.withdrawn"
    with suppress(FileNotFoundError, NotADirectoryError):
        marker.rename(withdrawn_marker)

    def restore() -> None:
        with suppress(FileNotFoundError, NotADirectoryError):
            withdrawn_marker.rename(marker)

    return restore


def remove_environment(directory: Path) -> None:
    """Remove a folder, its mark first; no error if it is not there."""
    with suppress(FileNotFoundError, NotADirectoryError):
        (directory / _COMPLETE_MARKER).unlink()
    if directory.is_dir() and not directory.is_symlink():
        shutil.rmtree(directory)
    else:
        directory.unlink(missing_ok=True)


@asynccontextmanager
async def hold_build_lock(directory: Path, *, on_wait: Callable[[], None]) -> AsyncIterator[int]:
    """Hold the folder's lock, and hand out its descriptor; `on_wait` is called once if another builder has it.

    Asks again and again instead of blocking, so that it can be cancelled.
    """
    with close_on_fork(_open_lock_file(directory)) as lock:
        try:
            if not _try_lock(lock):
                on_wait()
                while not _try_lock(lock):  # noqa: ASYNC110 - the other holder is another process
                    await asyncio.sleep(_LOCK_POLL_INTERVAL_S)
            yield lock
        finally:
            # Closing alone would not do: a daemon that a builder left behind may have inherited the descriptor.
            fcntl.flock(lock, fcntl.LOCK_UN)


@contextmanager
def try_build_lock(directory: Path) -> Iterator[bool]:
    """Hold the folder's lock if it is free; return whether it is held."""
    with close_on_fork(_open_lock_file(directory)) as lock:
        yield _try_lock(lock)


def _open_lock_file(directory: Path) -> int:
    return os.open(directory.with_name(f".{directory.name}.lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _SHARED_MODE)


def _try_lock(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


UNKNOWN_RUN = RunId("0" * 16)
"""Stands for the unknown runs of an environment whose marks are missing."""


def get_uses_dir(directory: Path) -> Path:
    """Return the folder of an environment's uses; uses are known since it was made."""
    return directory.with_name(f".{directory.name}.uses")


def record_use(directory: Path, run: RunId) -> None:
    """Note that a run uses an environment from now on; raises OSError."""
    uses = get_uses_dir(directory)
    uses.mkdir(parents=True, exist_ok=True)
    with open_directory(uses) as dir_fd:
        marker = open_for_append(run, dir_fd=dir_fd)
        try:
            os.utime(marker)
        finally:
            os.close(marker)


def list_uses(directory: Path) -> Mapping[str, float]:
    """Return the runs of an environment, each with the time of its last use."""
    found: dict[str, float] = {}
    with suppress(OSError), open_directory(get_uses_dir(directory)) as dir_fd, os.scandir(dir_fd) as markers:
        for marker in markers:
            with suppress(OSError):
                found[marker.name] = marker.stat(follow_symlinks=False).st_mtime
    return found


@contextmanager
def lock_if_unused(directory: Path, known: Mapping[str, float]) -> Iterator[bool]:
    """Tell whether an environment may go: it is not being built, and has no use besides the known ones.

    If so, it is incomplete, and is not built anew until the context is left.
    """
    with try_build_lock(directory) as locked:
        yield locked and _unpublish_if_unused(directory, known)


def _unpublish_if_unused(directory: Path, known: Mapping[str, float]) -> bool:
    restore = unpublish(directory)
    if list_uses(directory) == known:
        return True
    restore()
    return False
