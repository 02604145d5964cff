"""The files of jobs on the other host, for a worker that is far away.

    inputs/<sha256>               the cache: a file travels once, whatever runs need it, and whatever they call it
    inputs/.<name>.part           a file that is arriving
    work/<attempt>/held/<sha256>  a hard link, which keeps the file in the cache while the attempt is there
    work/<attempt>/lock           taken while files are copied
    work/<attempt>/files/         the job works here, on copies of its own

Each copy is checked, as jobs there may have changed the cache. The worker has every original, so the loss of a cached
file costs only time.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Final

from warrener.core.sizes import binary_size_text
from warrener.fs.cache import counted, make_room, unused_bytes
from warrener.fs.job_files import brought, described, found, is_full, make, parent
from warrener.fs.removal import empty_aside, set_aside
from warrener.fs.safe_io import append_regular, entered, open_regular
from warrener.targets.base import JobFile, NoRoom

CACHE_BYTES: Final = 10 * 10**9
"""The high mark of the cache, unless WARRENER_KEEP_INPUTS says another."""
_WRITE: Final = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class CachedFiles:
    """The cache in a folder, as one worker uses it. All methods wait for the disk, and raise as `Elsewhere` does."""

    def __init__(self, cache: Path, worker: str, most_bytes: int) -> None:
        self._cache, self._worker, self._most_bytes = cache, worker, most_bytes
        self._taken_bytes = most_bytes
        """An estimate, so that the cache is listed only when it may be full."""
        self._promised: dict[Path, int] = {}
        """The room of the attempts whose files are still to come."""
        self._promising = threading.Lock()

    def fill(self, folder: Path, files: Sequence[JobFile]) -> list[str]:
        """Put files from the cache into a folder; return the digests of those that are missing, or damaged."""
        with self._given_back_if_full(folder), _alone_in(folder.parent):
            if self._cache.with_name("attempts").joinpath(folder.parent.name).exists():
                return []  # a question from before a cut: the job works here by now
            plain = [file for file in files if file.kind == "file"]
            sizes = {file.sha256: file.size_bytes for file in plain}
            there = {digest: self.arrived(folder, digest) for digest in sizes}
            coming = {digest: max(0, sizes[digest] - at) for digest, at in there.items() if at is not None}
            self._count(list(coming.values()))
            self._ask_for_room(folder.parent, sum(coming.values()) + sum(file.size_bytes for file in plain))
            if coming:
                return sorted(coming)
            missing: set[str] = set()
            for file in files:
                if file.kind != "file":
                    make(folder, file)
                elif file.sha256 not in missing and not brought(self._cache, file.sha256, folder, file):
                    _discard(self._cache / file.sha256)
                    missing.add(file.sha256)
        if not missing:
            self._promised.pop(folder.parent, None)
        return sorted(missing)

    def arrived(self, folder: Path, sha256: str) -> int | None:
        """Return how many bytes of a file have arrived; None if the cache has it, and now holds it for a folder."""
        self._hold(folder, sha256, sha256)
        if os.path.lexists(self._cache / sha256):
            return None
        try:
            with open_regular(self._cache / self._part(sha256)) as part:
                return os.fstat(part.fileno()).st_size
        except OSError:
            _discard(self._cache / self._part(sha256))
            return 0

    def write(self, folder: Path, sha256: str, at: int, data: bytes) -> None:
        """Write a piece of a file that is arriving."""
        with self._given_back_if_full(folder), self._entered() as cache:
            opened = os.open(self._part(sha256), _WRITE, 0o600, dir_fd=cache)
            try:
                with os.fdopen(opened, "wb") as part:
                    part.seek(at)
                    part.write(data)
            except OSError:
                os.unlink(self._part(sha256), dir_fd=cache)  # two halves could fill the disk, and wait for each other
                raise

    def finish(self, folder: Path, sha256: str) -> bool:
        """Take a file that has arrived into the cache if it is whole, else remove it; return whether it is there."""
        part = self._part(sha256)
        with suppress(FileNotFoundError), self._entered() as cache:  # the question may be a repeated one
            if described(self._cache, JobFile(part, "file")).sha256 == sha256:
                self._hold(folder, part, sha256)
                os.rename(part, sha256, src_dir_fd=cache, dst_dir_fd=cache)
            else:
                os.unlink(part, dir_fd=cache)
        return os.path.lexists(self._cache / sha256)

    def keep(self, folder: Path, names: Sequence[str]) -> list[JobFile]:
        """Describe what has these names in a folder, and keep it for other jobs."""
        files = [described(folder, file) for file in found(folder, names).values()]
        plain = [file for file in files if file.kind == "file"]
        with suppress(OSError), self._entered() as cache:  # what is not kept travels once more
            self._count([file.size_bytes for file in plain])
            for file in plain:
                with suppress(FileExistsError):
                    os.link(folder / file.name, file.sha256, dst_dir_fd=cache, follow_symlinks=False)
        return files

    def release(self, attempt: Path) -> None:
        """Take back the room that was promised to an attempt, whose files do not come for now."""
        self._promised.pop(attempt, None)

    def remove(self, attempt: Path) -> None:
        """Remove the own folder of an attempt, with its references."""
        if attempt in self._promised:
            with suppress(OSError), _alone_in(attempt):
                pass
        self._promised.pop(attempt, None)
        with suppress(OSError):  # the site is cleaned now and then
            _discard(attempt)

    def _count(self, sizes: Sequence[int]) -> None:
        """Note that files of these sizes are to come, and keep the cache below its high mark."""
        coming_bytes = sum(counted(size, self._most_bytes) for size in sizes)
        self._taken_bytes += coming_bytes
        if sizes and self._taken_bytes > self._most_bytes:
            with self._entered():
                self._taken_bytes = make_room(self._cache, coming_bytes, self._most_bytes)

    def _ask_for_room(self, attempt: Path, coming_bytes: int) -> None:
        """Promise an attempt room; raises NoRoom if there is none now, and another OSError if there never will be."""
        disk, coming = shutil.disk_usage(self._cache.parent), binary_size_text(coming_bytes)
        if 0 < disk.total < coming_bytes:  # some file systems tell no size
            raise OSError(f"they need {coming} with their copies, and the disk has {binary_size_text(disk.total)}")
        with self._promising:
            free_bytes = disk.free - (0 if attempt in self._promised else sum(self._promised.copy().values()))
            if disk.total and coming_bytes and free_bytes < coming_bytes:
                if free_bytes + unused_bytes(self._cache) < coming_bytes:
                    raise NoRoom(f"{binary_size_text(max(0, free_bytes))} are free there, {coming} are to come")
                make_room(self._cache, 0, 0)
            self._promised[attempt] = coming_bytes

    def _hold(self, folder: Path, name: str, sha256: str) -> None:
        """Spare a file of the cache while a folder is there. Not every file system has hard links."""
        with suppress(OSError), parent(folder.parent, f"held/{sha256}", create=True) as held:
            with suppress(FileNotFoundError):
                if not os.path.samestat(os.lstat(sha256, dir_fd=held), (self._cache / name).lstat()):
                    os.unlink(sha256, dir_fd=held)  # it was damaged, and has come anew
            os.link(self._cache / name, sha256, dst_dir_fd=held, follow_symlinks=False)

    def _part(self, sha256: str) -> str:
        """Return the name of a file while it arrives: the same for all lives of a worker, and for no other worker."""
        return f".{hashlib.sha256(f'{self._worker} {sha256}'.encode()).hexdigest()[:16]}.part"

    @contextmanager
    def _entered(self) -> Iterator[int]:
        self._cache.mkdir(mode=0o700, exist_ok=True)
        with entered(self._cache) as cache:
            yield cache

    @contextmanager
    def _given_back_if_full(self, folder: Path) -> Iterator[None]:
        """Remove a folder if there is no room: a job that waits must not hold any."""
        try:
            yield
        except NoRoom:
            self.remove(folder.parent)
            raise
        except OSError as error:
            if not is_full(error):
                raise
            with suppress(OSError):
                make_room(self._cache, 0, 0)
            self.remove(folder.parent)
            raise NoRoom("the disk or our quota is full there") from error


def fetch(folder: Path, name: str, at: int, most: int) -> bytes:
    """Read a piece of a file."""
    with parent(folder, name) as above, open_regular(PurePosixPath(name).name, folder=above) as file:
        file.seek(at)
        return file.read(most)


@contextmanager
def _alone_in(attempt: Path) -> Iterator[None]:
    """Wait until nothing else changes the folder of an attempt: a copy goes on after a cut, and after a cancel."""
    with parent(attempt, "lock", create=True) as folder, os.fdopen(append_regular("lock", folder=folder), "ab") as lock:
        with suppress(OSError):  # some file systems have no locks
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _discard(path: Path) -> None:
    """Remove a file, or whatever a job has put in its place."""
    if set_aside(path.parent, path.name):
        empty_aside(path.parent, lambda: None)
