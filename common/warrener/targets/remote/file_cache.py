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

from warrener.core.sizes import format_binary_size
from warrener.fs.cache import evict_files, get_accounted_bytes, get_reclaimable_bytes
from warrener.fs.job_files import (
    JobFile,
    collect_files,
    copy_if_identical,
    create_entry,
    hash_file,
    is_disk_full,
    open_parent,
)
from warrener.fs.removal import empty_trash, move_to_trash
from warrener.fs.safe_io import open_directory, open_for_append, open_regular_file
from warrener.targets.base import DiskFullError

DEFAULT_CACHE_BYTES: Final = 10 * 10**9
"""The high mark of the cache, unless WARRENER_KEEP_INPUTS says another."""
_WRITE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class JobFileCache:
    """The cache in a folder, as one worker uses it. All methods wait for the disk, and raise as `Elsewhere` does."""

    def __init__(self, cache: Path, worker: str, max_bytes: int) -> None:
        self._cache, self._worker, self._max_bytes = cache, worker, max_bytes
        self._used_bytes = max_bytes
        """An estimate, so that the cache is listed only when it may be full."""
        self._reserved: dict[Path, int] = {}
        """The room of the attempts whose files are still to come."""
        self._reserve_lock = threading.Lock()

    def fill_from_cache(self, directory: Path, files: Sequence[JobFile]) -> list[str]:
        """Put files from the cache into a folder; return the digests of those that are missing, or damaged."""
        with self._release_on_disk_full(directory), _lock_attempt_dir(directory.parent):
            if self._cache.with_name("attempts").joinpath(directory.parent.name).exists():
                return []  # a question from before a cut: the job works here by now
            regular_files = [file for file in files if file.kind == "file"]
            sizes = {file.sha256: file.size_bytes for file in regular_files}
            received = {digest: self.get_received_bytes(directory, digest) for digest in sizes}
            incoming = {digest: max(0, sizes[digest] - at) for digest, at in received.items() if at is not None}
            self._account_incoming(list(incoming.values()))
            self._reserve_space(
                directory.parent, sum(incoming.values()) + sum(file.size_bytes for file in regular_files)
            )
            if incoming:
                return sorted(incoming)
            missing: set[str] = set()
            for file in files:
                if file.kind != "file":
                    create_entry(directory, file)
                elif file.sha256 not in missing and not copy_if_identical(self._cache, file.sha256, directory, file):
                    _discard(self._cache / file.sha256)
                    missing.add(file.sha256)
        if not missing:
            self._reserved.pop(directory.parent, None)
        return sorted(missing)

    def get_received_bytes(self, directory: Path, sha256: str) -> int | None:
        """Return how many bytes of a file have arrived; None if the cache has it, and now holds it for a folder."""
        self._pin(directory, sha256, sha256)
        if os.path.lexists(self._cache / sha256):
            return None
        try:
            with open_regular_file(self._cache / self._get_partial_name(sha256)) as part:
                return os.fstat(part.fileno()).st_size
        except OSError:
            _discard(self._cache / self._get_partial_name(sha256))
            return 0

    def write(self, directory: Path, sha256: str, at: int, data: bytes) -> None:
        """Write a piece of a file that is arriving."""
        with self._release_on_disk_full(directory), self._open_cache_dir() as cache:
            opened = os.open(self._get_partial_name(sha256), _WRITE_FLAGS, 0o600, dir_fd=cache)
            try:
                with os.fdopen(opened, "wb") as part:
                    part.seek(at)
                    part.write(data)
            except OSError:
                os.unlink(
                    self._get_partial_name(sha256), dir_fd=cache
                )  # two halves could fill the disk, and wait for each other
                raise

    def finish(self, directory: Path, sha256: str) -> bool:
        """Take a file that has arrived into the cache if it is whole, else remove it; return whether it is there."""
        part = self._get_partial_name(sha256)
        with suppress(FileNotFoundError), self._open_cache_dir() as cache:  # the question may be a repeated one
            if hash_file(self._cache, JobFile(part, "file")).sha256 == sha256:
                self._pin(directory, part, sha256)
                os.rename(part, sha256, src_dir_fd=cache, dst_dir_fd=cache)
            else:
                os.unlink(part, dir_fd=cache)
        return os.path.lexists(self._cache / sha256)

    def cache_outputs(self, directory: Path, names: Sequence[str]) -> list[JobFile]:
        """Describe what has these names in a folder, and keep it for other jobs."""
        files = [hash_file(directory, file) for file in collect_files(directory, names).values()]
        regular_files = [file for file in files if file.kind == "file"]
        with suppress(OSError), self._open_cache_dir() as cache:  # what is not kept travels once more
            self._account_incoming([file.size_bytes for file in regular_files])
            for file in regular_files:
                with suppress(FileExistsError):
                    os.link(directory / file.name, file.sha256, dst_dir_fd=cache, follow_symlinks=False)
        return files

    def release(self, attempt: Path) -> None:
        """Take back the room that was promised to an attempt, whose files do not come for now."""
        self._reserved.pop(attempt, None)

    def remove(self, attempt: Path) -> None:
        """Remove the own folder of an attempt, with its references."""
        if attempt in self._reserved:
            with suppress(OSError), _lock_attempt_dir(attempt):
                pass
        self._reserved.pop(attempt, None)
        with suppress(OSError):  # the site is cleaned now and then
            _discard(attempt)

    def _account_incoming(self, sizes: Sequence[int]) -> None:
        """Note that files of these sizes are to come, and keep the cache below its high mark."""
        incoming_bytes = sum(get_accounted_bytes(size, self._max_bytes) for size in sizes)
        self._used_bytes += incoming_bytes
        if sizes and self._used_bytes > self._max_bytes:
            with self._open_cache_dir():
                self._used_bytes = evict_files(self._cache, incoming_bytes, self._max_bytes)

    def _reserve_space(self, attempt: Path, incoming_bytes: int) -> None:
        """Promise an attempt room; raises NoRoom if there is none now, and another OSError if there never will be."""
        disk, incoming_text = shutil.disk_usage(self._cache.parent), format_binary_size(incoming_bytes)
        if 0 < disk.total < incoming_bytes:  # some file systems tell no size
            raise OSError(
                f"they need {incoming_text} with their copies, and the disk has {format_binary_size(disk.total)}"
            )
        with self._reserve_lock:
            free_bytes = disk.free - (0 if attempt in self._reserved else sum(self._reserved.copy().values()))
            if disk.total and incoming_bytes and free_bytes < incoming_bytes:
                if free_bytes + get_reclaimable_bytes(self._cache) < incoming_bytes:
                    raise DiskFullError(
                        f"{format_binary_size(max(0, free_bytes))} are free there, {incoming_text} are to come"
                    )
                evict_files(self._cache, 0, 0)
            self._reserved[attempt] = incoming_bytes

    def _pin(self, directory: Path, name: str, sha256: str) -> None:
        """Spare a file of the cache while a folder is there. Not every file system has hard links."""
        with suppress(OSError), open_parent(directory.parent, f"held/{sha256}", create=True) as held:
            with suppress(FileNotFoundError):
                if not os.path.samestat(os.lstat(sha256, dir_fd=held), (self._cache / name).lstat()):
                    os.unlink(sha256, dir_fd=held)  # it was damaged, and has come anew
            os.link(self._cache / name, sha256, dst_dir_fd=held, follow_symlinks=False)

    def _get_partial_name(self, sha256: str) -> str:
        """Return the name of a file while it arrives: the same for all lives of a worker, and for no other worker."""
        return f".{hashlib.sha256(f'{self._worker} {sha256}'.encode()).hexdigest()[:16]}.part"

    @contextmanager
    def _open_cache_dir(self) -> Iterator[int]:
        self._cache.mkdir(mode=0o700, exist_ok=True)
        with open_directory(self._cache) as cache:
            yield cache

    @contextmanager
    def _release_on_disk_full(self, directory: Path) -> Iterator[None]:
        """Remove a folder if there is no room: a job that waits must not hold any."""
        try:
            yield
        except DiskFullError:
            self.remove(directory.parent)
            raise
        except OSError as error:
            if not is_disk_full(error):
                raise
            with suppress(OSError):
                evict_files(self._cache, 0, 0)
            self.remove(directory.parent)
            raise DiskFullError("the disk or our quota is full there") from error


def read_file_chunk(directory: Path, name: str, at: int, max_bytes: int) -> bytes:
    """Read a piece of a file."""
    with (
        open_parent(directory, name) as parent_fd,
        open_regular_file(PurePosixPath(name).name, dir_fd=parent_fd) as file,
    ):
        file.seek(at)
        return file.read(max_bytes)


@contextmanager
def _lock_attempt_dir(attempt: Path) -> Iterator[None]:
    """Wait until nothing else changes the folder of an attempt: a copy goes on after a cut, and after a cancel."""
    with (
        open_parent(attempt, "lock", create=True) as directory,
        os.fdopen(open_for_append("lock", dir_fd=directory), "ab") as lock,
    ):
        with suppress(OSError):  # some file systems have no locks
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _discard(path: Path) -> None:
    """Remove a file, or whatever a job has put in its place."""
    if move_to_trash(path.parent, path.name):
        empty_trash(path.parent, lambda: None)
