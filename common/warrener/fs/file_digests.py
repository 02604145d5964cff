"""Remembers the digests of large files on disk, so that no later run, worker or server process reads them again.

A digest is valid as long as the file's inode, size, modification time and change time stay the same. The device number
is left out, because it differs between the hosts of a site and between mounts.

A write leaves the timestamps unchanged if it falls into the same clock tick as the previous one. A file is therefore
read only once that tick has passed.
"""

from __future__ import annotations

import hashlib
import os
import time
from contextlib import suppress
from io import BufferedReader
from pathlib import Path

from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically

_MIN_REMEMBERED_BYTES = 64 * 1024
"""Smaller files are simply read again."""
_TICK_S, _COARSE_TICK_S = 0.02, 2.0
"""The resolution of timestamps on most file systems, and on those that store whole seconds."""
_MAX_RECORD_BYTES = 200
_MAX_IN_MEMORY = 100_000


class FileDigestStore:
    """The remembered digests of a site's files. All methods block on disk I/O.

    Args:
        directory: Where the digests are kept. If it cannot be written, files are just read more often.
        is_read_only: Whether to keep new digests only in memory.
    """

    def __init__(self, directory: Path, *, is_read_only: bool = False) -> None:
        self._directory, self._is_read_only = directory, is_read_only
        self._unsaved: dict[str, str] = {}

    def get_digest(self, file: BufferedReader) -> str:
        """Return the SHA-256 digest of an open file, which is read only if its digest is not known.

        Raises:
            OSError: If the file cannot be read.
        """
        stats = os.fstat(file.fileno())
        if stats.st_size >= _MIN_REMEMBERED_BYTES:
            if (known := self._load(stats)) is not None:
                return known
            wait_for_next_timestamp(stats)
        digest = hashlib.file_digest(file, "sha256").hexdigest()
        if _format_signature(os.fstat(file.fileno())) == _format_signature(stats):
            self.remember(stats, digest)
        return digest

    def remember(self, stats: os.stat_result, digest: str) -> None:
        """Record the digest that a file has while it has this status."""
        if stats.st_size < _MIN_REMEMBERED_BYTES:
            return
        if self._is_read_only:
            if len(self._unsaved) > _MAX_IN_MEMORY:
                self._unsaved.clear()
            self._unsaved[_format_signature(stats)] = digest
            return
        with suppress(OSError):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open_directory(self._directory) as dir_fd:
                write_atomically(dir_fd, _get_record_name(stats), f"{_format_signature(stats)}={digest}".encode())

    def _load(self, stats: os.stat_result) -> str | None:
        path, signature = self._directory / _get_record_name(stats), _format_signature(stats)
        with suppress(OSError):
            known, _, digest = read_regular_file(path, _MAX_RECORD_BYTES).decode(errors="replace").partition("=")
            if known == signature and len(digest) == hashlib.sha256().digest_size * 2:
                if not self._is_read_only:
                    os.utime(path)  # Site cleanup deletes the records that have not been used for a long time.
                return digest
        return self._unsaved.get(signature)


def wait_for_next_timestamp(stats: os.stat_result) -> None:
    """Block until a write to a file with this status would change its modification time."""
    tick_s = _TICK_S if stats.st_mtime_ns % 10**9 else _COARSE_TICK_S
    if abs(age_s := time.time() - stats.st_mtime) < tick_s:
        time.sleep(tick_s - age_s)


def _get_record_name(stats: os.stat_result) -> str:
    return f"{stats.st_ino}-{stats.st_size}"


def _format_signature(stats: os.stat_result) -> str:
    return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns} {stats.st_ctime_ns}"
