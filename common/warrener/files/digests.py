"""Remembers the digests of files on disk, so that no later run or process reads an unchanged file again.

A digest is valid as long as the file's inode, size, modification time and change time stay the same. No program can
set the change time, so this notices every write. The device number is left out, because it differs between the hosts
of a site. A write leaves the timestamps unchanged if it falls into the same clock tick as the previous one, so a file
is read only once that tick has passed.
"""

from __future__ import annotations

import hashlib
import os
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.safe_io import open_directory, open_regular_fd, open_resolved_fd, read_regular_file, write_atomically

MIN_REMEMBERED_BYTES = 64 * 1024
"""Smaller files get no record on disk."""
_MAX_SMALL_SOURCES = 50_000
_TICK_S = 0.02
_COARSE_TICK_S = 2.0
"""The resolution of timestamps on most file systems, and on those that store whole seconds."""
_MAX_RECORD_BYTES = 200
_FIRST_CHUNK_BYTES = 64 * 1024
_CHUNK_BYTES = 1024 * 1024

_locks: WeakValueDictionary[object, threading.RLock] = WeakValueDictionary()
_locks_guard = threading.Lock()
_small_sources: dict[str, tuple[int, str, str]] = {}
"""The device, the stamp and the digest of each small file that `examine_source` has read, by its real path."""


@contextmanager
def lock(name: object) -> Iterator[None]:
    """Keep the other threads of this process from doing the same expensive work at the same time."""
    with _locks_guard:
        held = _locks.setdefault(name, threading.RLock())
    while not held.acquire(timeout=0.1):
        raise_if_cancelled()
    try:
        yield
    finally:
        held.release()


def get_stamp(stats: os.stat_result) -> str:
    """Return a text that changes whenever a file is written, replaced, renamed or linked."""
    return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns} {stats.st_ctime_ns}"


def is_settled(stats: os.stat_result) -> bool:
    """Return whether the last change of a file is so long ago that another one would alter its stamp."""
    return time.time() - stats.st_ctime > _COARSE_TICK_S


def read_chunks(descriptor: int) -> Iterator[bytes]:
    """Yield the content of an open file from its start."""
    offset = 0  # Allocating a large buffer takes longer than reading a small file.
    while chunk := os.pread(descriptor, _CHUNK_BYTES if offset >= _FIRST_CHUNK_BYTES else _FIRST_CHUNK_BYTES, offset):
        offset += len(chunk)
        yield chunk
        raise_if_cancelled()


class DigestCache:
    """The remembered digests of a site's files. If `directory` cannot be written, files are just read more often.

    All methods block on disk I/O.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get_digest(self, descriptor: int, *, is_final: bool = False) -> str:
        """Return the SHA-256 digest of an open file, which is read only if its digest is not known.

        `is_final` says that no process can still write to the file. Raises `OSError`.
        """
        stats = os.fstat(descriptor)
        if stats.st_size < MIN_REMEMBERED_BYTES:
            return _compute_digest(descriptor)
        with lock(stats.st_ino):
            stats = os.fstat(descriptor)
            known = self.find(stats)
            if known is not None:
                return known
            if not is_final:
                _wait_for_next_timestamp(stats)
            digest = _compute_digest(descriptor)
            if get_stamp(os.fstat(descriptor)) == get_stamp(stats):
                self.remember(stats, digest)
        return digest

    def examine_source(self, real_path: str) -> tuple[os.stat_result, str]:
        """Return the status and the digest of a user's file, with the errors of `open_resolved_fd`.

        This process keeps the digests of small files in memory, because reading many takes longer than all else in
        an unchanged run. The file is opened nevertheless, which makes NFS ask the server for its status.
        """
        if (known := _small_sources.get(real_path)) is not None:
            with open_regular_fd(real_path) as file:
                stats = os.fstat(file)
            if known[:2] == (stats.st_dev, get_stamp(stats)):
                return stats, known[2]
        with open_resolved_fd(real_path) as file:
            before = os.fstat(file)
            is_cacheable = before.st_size < MIN_REMEMBERED_BYTES and is_settled(before)
            digest = self.get_digest(file)
            stats = os.fstat(file)
        if is_cacheable and get_stamp(stats) == get_stamp(before):
            if len(_small_sources) >= _MAX_SMALL_SOURCES:
                _small_sources.clear()
            _small_sources[real_path] = stats.st_dev, get_stamp(stats), digest
        return stats, digest

    def keep_digest(self, descriptor: int, digest: str = "") -> AbstractContextManager[None]:
        """Keep an open file's digest while the caller links, unlinks or renames it, which moves its change time."""
        is_small = os.fstat(descriptor).st_size < MIN_REMEMBERED_BYTES
        return nullcontext() if is_small else self._keep_digest(descriptor, digest)

    @contextmanager
    def _keep_digest(self, descriptor: int, digest: str) -> Iterator[None]:
        with lock(os.fstat(descriptor).st_ino):
            before = os.fstat(descriptor)
            known = digest or self.find(before)
            yield
            after = os.fstat(descriptor)
            if known is not None and (after.st_size, after.st_mtime_ns) == (before.st_size, before.st_mtime_ns):
                self.remember(after, known)

    def remember(self, stats: os.stat_result, digest: str) -> None:
        """Record the digest that a file has while it has this status."""
        if stats.st_size >= MIN_REMEMBERED_BYTES:
            with suppress(OSError):
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                with open_directory(self._directory) as dir_fd:
                    write_atomically(dir_fd, _get_record_name(stats), f"{get_stamp(stats)}={digest}".encode())

    def find(self, stats: os.stat_result) -> str | None:
        """Return the digest of a file with this status, if it is known."""
        if stats.st_size >= MIN_REMEMBERED_BYTES:
            path = f"{self._directory}/{_get_record_name(stats)}"
            with suppress(OSError):
                known, _, digest = read_regular_file(path, _MAX_RECORD_BYTES).decode(errors="replace").partition("=")
                if known == get_stamp(stats) and len(digest) == hashlib.sha256().digest_size * 2:
                    os.utime(path)  # Site cleanup deletes the records that have not been used for a long time.
                    return digest
        return None

    def remember_download(self, version: str, digest: str) -> None:
        """Record the digest of a remote file, given a text that identifies its location and its version."""
        with suppress(OSError):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open_directory(self._directory) as dir_fd:
                write_atomically(dir_fd, hashlib.sha256(version.encode()).hexdigest(), digest.encode())

    def find_download(self, version: str) -> str | None:
        """Return the digest that `remember_download` has recorded, if any."""
        with suppress(OSError):
            path = self._directory / hashlib.sha256(version.encode()).hexdigest()
            os.utime(path)
            return read_regular_file(path, _MAX_RECORD_BYTES).decode(errors="replace")
        return None


def _compute_digest(descriptor: int) -> str:
    digest = hashlib.sha256()
    for chunk in read_chunks(descriptor):
        digest.update(chunk)
    return digest.hexdigest()


def _wait_for_next_timestamp(stats: os.stat_result) -> None:
    """Block until a write to a file with this status would change its timestamps."""
    tick_s = _TICK_S if stats.st_ctime_ns % 10**9 else _COARSE_TICK_S
    age_s = time.time() - stats.st_mtime
    if abs(age_s) < tick_s:
        time.sleep(tick_s - age_s)


def _get_record_name(stats: os.stat_result) -> str:
    return f"{stats.st_ino}-{stats.st_size}"
