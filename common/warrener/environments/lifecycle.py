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
from warrener.fs.safe_io import append_regular, entered, owned, read_regular, replace_regular

_MARK = ".complete"
_SPOILT = f"{_MARK}.spoilt"
_FILES = ".files"
_CACHES = "__pycache__"  # Python rewrites these files as it likes
_MARK_BYTES = 1 << 10
_FILES_BYTES = 1 << 26  # some 700,000 files
_SHARED = 0o666
_ASK_AGAIN_S = 0.1
_LOOK_EVERY_S = 60.0
"""How long the times of an environment's folders prove that it is whole, after a complete check."""


def is_complete(folder: Path, digest: str) -> bool:
    """Tell whether the folder is the environment of this digest, with a Python that runs."""
    try:
        marked = read_regular(folder / _MARK, _MARK_BYTES).decode("ascii").strip() == digest
    except (OSError, UnicodeDecodeError):
        return False
    # The link of a venv breaks when the host's Python is removed.
    return marked and os.access(folder / "bin" / "python", os.X_OK)


def is_published(folder: Path) -> bool:
    """Tell whether the folder has been an environment, of any digest."""
    return os.path.lexists(folder / _MARK) or is_spoilt(folder)


def spoil(folder: Path) -> None:
    """Note that an environment is damaged, so that no new run uses it; runs that use it are left alone."""
    with suppress(FileNotFoundError):
        (folder / _MARK).rename(folder / _SPOILT)


def is_spoilt(folder: Path) -> bool:
    """Tell whether an environment is known to be damaged."""
    return os.path.lexists(folder / _SPOILT)


class Inspector:
    """Checks whether complete environments still have their files."""

    def __init__(self) -> None:
        self._whole: dict[Path, tuple[float, dict[str, int]]] = {}

    def damage(self, folder: Path) -> str:
        """Name a missing or changed file; empty if there is none.

        Blocks.

        A look at every file of a large environment takes a tenth of a second. For a minute after it the times of the
        folders are enough: they change with each removed file.
        """
        at_s, folders = self._whole.get(folder, (-_LOOK_EVERY_S, {}))
        if time.monotonic() - at_s < _LOOK_EVERY_S and all(_time_of(path) == ns for path, ns in folders.items()):
            return ""
        folders = {place: _time_of(place) for place, _, _ in _walk(folder)}
        wrong = _damage(folder)
        if wrong:
            self._whole.pop(folder, None)
        else:
            self._whole[folder] = (time.monotonic(), folders)
        return wrong


def _time_of(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 - hundreds of folders at each use
    except OSError:
        return 0


def _damage(folder: Path) -> str:
    """Compare with the list. Added files are no damage; without a readable list, no damage is known."""
    try:
        listed = read_regular(folder / _FILES, _FILES_BYTES).split(b"\0")[:-1]
    except OSError:
        return ""
    there = set(_listed(folder))
    lost = next((entry for entry in listed if entry not in there), None)
    if lost is None:
        return ""
    path = os.fsdecode(lost.split(b" ", 1)[1])
    return f"{path} {'has changed' if os.path.lexists(folder / path) else 'is missing'}"


def _listed(folder: Path) -> Iterator[bytes]:
    """Spell every file as its size in bytes and its path."""
    for place, _, names in _walk(folder):
        for name in names:
            if not (place == str(folder) and name.startswith((_MARK, _FILES))):
                path = os.path.join(place, name)  # noqa: PTH118 - tens of thousands of files
                try:
                    size_bytes = os.lstat(path).st_size
                except FileNotFoundError:  # a file of a job, which is gone again
                    continue
                yield b"%d %s" % (size_bytes, os.fsencode(os.path.relpath(path, folder)))


def _walk(folder: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    for place, folders, names in os.walk(folder):
        if _CACHES in folders:
            folders.remove(_CACHES)
        yield place, folders, names


def publish(folder: Path, digest: str) -> None:
    """Mark a folder as complete, durably. Blocks until everything in it is on disk."""
    with entered(folder) as inside:
        replace_regular(inside, _FILES, b"".join(entry + b"\0" for entry in _listed(folder)), mode=_SHARED)
        if ctypes.CDLL(None, use_errno=True).syncfs(inside) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(folder))
        replace_regular(inside, _MARK, f"{digest}\n".encode("ascii"), mode=_SHARED, sync=True)
        os.fsync(inside)


def withdraw(folder: Path) -> Callable[[], None]:
    """Take the mark away, so that no new run uses the environment; return a function that puts it back."""
    mark, aside = folder / _MARK, folder / f"{_MARK}.withdrawn"
    with suppress(FileNotFoundError, NotADirectoryError):
        mark.rename(aside)

    def give_back() -> None:
        with suppress(FileNotFoundError, NotADirectoryError):
            aside.rename(mark)

    return give_back


def clear(folder: Path) -> None:
    """Remove a folder, its mark first; no error if it is not there."""
    with suppress(FileNotFoundError, NotADirectoryError):
        (folder / _MARK).unlink()
    if folder.is_dir() and not folder.is_symlink():
        shutil.rmtree(folder)
    else:
        folder.unlink(missing_ok=True)


@asynccontextmanager
async def only_builder(folder: Path, *, on_wait: Callable[[], None]) -> AsyncIterator[int]:
    """Hold the folder's lock, and hand out its descriptor; `on_wait` is called once if another builder has it.

    Asks again and again instead of blocking, so that it can be cancelled.
    """
    with owned(_opened(folder)) as lock:
        try:
            if not _locked(lock):
                on_wait()
                while not _locked(lock):  # noqa: ASYNC110 - the other holder is another process
                    await asyncio.sleep(_ASK_AGAIN_S)
            yield lock
        finally:
            # Closing alone would not do: a daemon that a builder left behind may have inherited the descriptor.
            fcntl.flock(lock, fcntl.LOCK_UN)


@contextmanager
def locked_now(folder: Path) -> Iterator[bool]:
    """Hold the folder's lock if it is free; return whether it is held."""
    with owned(_opened(folder)) as lock:
        yield _locked(lock)


def _opened(folder: Path) -> int:
    return os.open(folder.with_name(f".{folder.name}.lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _SHARED)


def _locked(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


UNMARKED = RunId("0" * 16)
"""Stands for the unknown runs of an environment whose marks are missing."""


def uses_folder(folder: Path) -> Path:
    """Return the folder of an environment's uses; uses are known since it was made."""
    return folder.with_name(f".{folder.name}.uses")


def mark_use(folder: Path, run: RunId) -> None:
    """Note that a run uses an environment from now on; raises OSError."""
    uses = uses_folder(folder)
    uses.mkdir(parents=True, exist_ok=True)
    with entered(uses) as inside:
        mark = append_regular(run, folder=inside)
        try:
            os.utime(mark)
        finally:
            os.close(mark)


def uses_of(folder: Path) -> Mapping[str, float]:
    """Return the runs of an environment, each with the time of its last use."""
    found: dict[str, float] = {}
    with suppress(OSError), entered(uses_folder(folder)) as inside, os.scandir(inside) as marks:
        for mark in marks:
            with suppress(OSError):
                found[mark.name] = mark.stat(follow_symlinks=False).st_mtime
    return found


@contextmanager
def unused(folder: Path, known: Mapping[str, float]) -> Iterator[bool]:
    """Tell whether an environment may go: it is not being built, and has no use besides the known ones.

    If so, it is incomplete, and is not built anew until the context is left.
    """
    with locked_now(folder) as alone:
        yield alone and _given_up(folder, known)


def _given_up(folder: Path, known: Mapping[str, float]) -> bool:
    give_back = withdraw(folder)
    if uses_of(folder) == known:
        return True
    give_back()
    return False
