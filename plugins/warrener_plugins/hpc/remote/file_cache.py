"""Stores the files of jobs on a remote host, on behalf of a worker that does not share its file system.

    inputs/<sha256>               the cache; a file is transferred once, regardless of its name and of the run
    inputs/.<name>.part           a file that is being uploaded
    work/<attempt>/pins/<sha256>  a hard link that pins a cached file while the attempt exists
    work/<attempt>/lock           held while files are being copied
    work/<attempt>/files/         the job's working directory, with private copies of its inputs

Every copy is verified, because jobs on the host may have modified the cache. The worker has the original of every
cached file, so losing one only costs time. Files without such an original are in `remote_files.py`. A job gets a large
one of those as a clone or else as a hard link, and fails if that has been modified when it ends.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import threading
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Final

from warrener.core.sizes import format_binary_size
from warrener.fs.cache_eviction import evict_files, get_accounted_bytes, get_reclaimable_bytes
from warrener.fs.job_files import (
    JobFile,
    clone_file,
    collect_files,
    copy_if_identical,
    create_entry,
    hash_file,
    is_disk_full,
    open_parent,
    set_mode,
)
from warrener.fs.safe_io import open_directory, open_for_append, open_regular_file
from warrener.fs.shared_files import copy_out
from warrener.fs.tree_removal import empty_trash, move_to_trash
from warrener.targets.base import DiskFullError
from warrener_plugins.hpc.remote.remote_files import RemoteFileStorage, try_link, watch_input

DEFAULT_CACHE_BYTES: Final = 10 * 10**9
"""The maximum cache size, unless `WARRENER_INPUT_CACHE_SIZE` overrides it."""
_WRITE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class JobFileCache:
    """A cache of job input and output files on a remote host, keyed by SHA-256 digest, as one worker uses it.

    All methods block on disk I/O, and raise errors like `TargetFileStore`.
    """

    def __init__(self, cache: Path, worker: str, max_bytes: int) -> None:
        self._cache, self._worker, self._max_bytes = cache, worker, max_bytes
        self.remote_files = RemoteFileStorage(cache.parent)
        self._used_bytes = max_bytes
        """An estimate of the cache size, so that the directory is scanned only when it may be full."""
        self._reserved: dict[Path, int] = {}
        """The disk space reserved for each attempt whose files have not all arrived."""
        self._reserve_lock = threading.Lock()

    def fill_from_cache(self, directory: Path, files: Sequence[JobFile], shared: Container[str] = ()) -> list[str]:
        """Put cached and remote files into a directory, and return the digests of those that are missing or damaged.

        Remote files whose names are in `shared` are not copied.
        """
        with self._release_on_disk_full(directory), _lock_attempt_dir(directory.parent):
            if self._cache.with_name("attempts").joinpath(directory.parent.name).exists():
                # This is a stale request from before a disconnect. The job has already started in this directory.
                return []
            files = [
                file for file in files if not self._place_remote_file(directory, file, is_shared=file.name in shared)
            ]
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

    def _place_remote_file(self, directory: Path, file: JobFile, *, is_shared: bool) -> bool:
        return file.kind == "file" and any(
            (is_shared and _share(path, directory, file)) or copy_if_identical(path.parent, path.name, directory, file)
            for path in self.remote_files.iter_copies(file.sha256, file.size_bytes)
        )

    def get_received_bytes(self, directory: Path, sha256: str) -> int | None:
        """Return how many bytes of a file have arrived, or `None` if it is fully cached.

        A cached file is also pinned for the attempt that owns `directory`.
        """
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
        """Write a chunk of an incoming file at the offset `at`."""
        with self._release_on_disk_full(directory), self._open_cache_dir() as cache:
            opened = os.open(self._get_partial_name(sha256), _WRITE_FLAGS, 0o600, dir_fd=cache)
            try:
                with os.fdopen(opened, "wb") as part:
                    part.seek(at)
                    part.write(data)
            except OSError:
                # Otherwise two partial files could fill the disk and wait for each other forever.
                os.unlink(self._get_partial_name(sha256), dir_fd=cache)
                raise

    def finish(self, directory: Path, sha256: str) -> bool:
        """Add an uploaded file to the cache if its digest matches, or else delete it; return whether it is cached."""
        part = self._get_partial_name(sha256)
        # The request may be a retry of one that already succeeded.
        with suppress(FileNotFoundError), self._open_cache_dir() as cache:
            if hash_file(self._cache, JobFile(part, "file")).sha256 == sha256:
                self._pin(directory, part, sha256)
                os.rename(part, sha256, src_dir_fd=cache, dst_dir_fd=cache)
            else:
                os.unlink(part, dir_fd=cache)
        return os.path.lexists(self._cache / sha256)

    def cache_outputs(self, directory: Path, names: Sequence[str]) -> list[JobFile]:
        """Return the entries in a directory that match the names, and add the files to the cache for other jobs."""
        files = hash_outputs(directory, names)
        regular_files = [file for file in files if file.kind == "file"]
        # A file that cannot be cached is just uploaded again when it is needed.
        with suppress(OSError), self._open_cache_dir() as cache:
            self._account_incoming([file.size_bytes for file in regular_files])
            for file in regular_files:
                with suppress(FileExistsError):
                    os.link(directory / file.name, file.sha256, dst_dir_fd=cache, follow_symlinks=False)
        return files

    def release(self, attempt: Path) -> None:
        """Cancel the disk space reservation for an attempt's input files, for when their transfer is interrupted."""
        self._reserved.pop(attempt, None)

    def remove(self, attempt: Path) -> None:
        """Remove an attempt's private directory. The cached files that it used can then be evicted."""
        if attempt in self._reserved:
            with suppress(OSError), _lock_attempt_dir(attempt):
                pass
        self._reserved.pop(attempt, None)
        with suppress(OSError):  # The periodic site cleanup removes anything that is left.
            _discard(attempt)

    def _account_incoming(self, sizes: Sequence[int]) -> None:
        """Add incoming files to the size estimate, and evict files if the cache would exceed its maximum."""
        incoming_bytes = sum(get_accounted_bytes(size, self._max_bytes) for size in sizes)
        self._used_bytes += incoming_bytes
        if sizes and self._used_bytes > self._max_bytes:
            with self._open_cache_dir():
                self._used_bytes = evict_files(self._cache, incoming_bytes, self._max_bytes)

    def _reserve_space(self, attempt: Path, incoming_bytes: int) -> None:
        """Reserve disk space for an attempt.

        Raises:
            DiskFullError: If there is not enough free space right now.
            OSError: If the files are larger than the whole disk.
        """
        disk, incoming_text = shutil.disk_usage(self._cache.parent), format_binary_size(incoming_bytes)
        if 0 < disk.total < incoming_bytes:  # Some file systems report a size of 0.
            raise OSError(
                f"the files and their copies need {incoming_text}, "
                f"but the disk's total size is {format_binary_size(disk.total)}; "
                "choose a directory on a larger file system in the target's URL"
            )
        with self._reserve_lock:
            free_bytes = disk.free - (0 if attempt in self._reserved else sum(self._reserved.copy().values()))
            if disk.total and incoming_bytes and free_bytes < incoming_bytes:
                if free_bytes + get_reclaimable_bytes(self._cache) < incoming_bytes:
                    raise DiskFullError(
                        f"{format_binary_size(max(0, free_bytes))} free at the target, {incoming_text} needed"
                    )
                evict_files(self._cache, 0, 0)
            self._reserved[attempt] = incoming_bytes

    def _pin(self, directory: Path, name: str, sha256: str) -> None:
        """Protect a cached file from eviction while the attempt exists, if the file system supports hard links."""
        with suppress(OSError), open_parent(directory.parent, f"pins/{sha256}", create=True) as pins:
            with suppress(FileNotFoundError):
                if not os.path.samestat(os.lstat(sha256, dir_fd=pins), (self._cache / name).lstat()):
                    os.unlink(sha256, dir_fd=pins)  # The pinned file was damaged and has been uploaded again.
            os.link(self._cache / name, sha256, dst_dir_fd=pins, follow_symlinks=False)

    def _get_partial_name(self, sha256: str) -> str:
        """Return the temporary name of an incoming file. It is unique per worker and stable across restarts."""
        return f".{hashlib.sha256(f'{self._worker} {sha256}'.encode()).hexdigest()[:16]}.part"

    @contextmanager
    def _open_cache_dir(self) -> Iterator[int]:
        self._cache.mkdir(mode=0o700, exist_ok=True)
        with open_directory(self._cache) as cache:
            yield cache

    @contextmanager
    def _release_on_disk_full(self, directory: Path) -> Iterator[None]:
        """Remove the attempt's directory if the disk turns out to be full, because a waiting job must hold no space."""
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
            raise DiskFullError(f"cannot write to {self._cache.parent}: {error.strerror or error}") from error


def hash_outputs(directory: Path, names: Sequence[str]) -> list[JobFile]:
    """Return the entries in a job's directory that match its declared outputs, with their digests."""
    return [hash_file(directory, file) for file in collect_files(directory, names).values()]


def copy_run_files(directory: Path, run_dir: Path, names: Sequence[str]) -> dict[str, str]:
    """Call `copy_out` for a directory of an attempt, after any such call from before a disconnect has ended."""
    with _lock_attempt_dir(directory.parent):
        return copy_out(run_dir, names, directory)


def _share(source: Path, directory: Path, file: JobFile) -> bool:
    """Give a job a clone of a remote file or a hard link to it, and return whether that was possible."""
    with suppress(FileNotFoundError), open_regular_file(source) as opened:
        stats = os.fstat(opened.fileno())
        with open_parent(directory, file.name, create=True) as parent_fd, suppress(FileNotFoundError):
            os.unlink(PurePosixPath(file.name).name, dir_fd=parent_fd)
        if clone_file(opened.fileno(), directory, file.name):
            set_mode(directory, file)
            return True
        # The job may rename or delete its own link, so a second one is watched.
        pin = directory.with_name("pins") / str(stats.st_ino)
        pin.parent.mkdir(exist_ok=True)
        if stats.st_mode & 0o777 == file.mode and (try_link(source, pin) or pin.exists()):
            watch_input(directory.parent, file.name, pin, stats)
            return try_link(pin, directory / file.name)
    return False


def read_file_chunk(directory: Path, name: str, offset: int, max_bytes: int) -> bytes:
    """Read up to `max_bytes` of a file, starting at `offset`."""
    with (
        open_parent(directory, name) as parent_fd,
        open_regular_file(PurePosixPath(name).name, dir_fd=parent_fd) as file,
    ):
        file.seek(offset)
        return file.read(max_bytes)


@contextmanager
def _lock_attempt_dir(attempt: Path) -> Iterator[None]:
    """Lock an attempt's directory. This is needed because a copy continues after a disconnect or a cancellation."""
    with (
        open_parent(attempt, "lock", create=True) as directory,
        os.fdopen(open_for_append("lock", dir_fd=directory), "ab") as lock,
    ):
        with suppress(OSError):  # Some file systems do not support locks.
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _discard(path: Path) -> None:
    """Remove a file, or whatever a job has put at its path."""
    if move_to_trash(path.parent, path.name):
        empty_trash(path.parent, lambda: None)
