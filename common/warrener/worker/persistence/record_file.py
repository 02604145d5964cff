"""An append-only file that stores a small mapping from keys to values.

Each change is one line, `<CRC-32> <key> <value>`, and an empty value deletes the key. Changes that are written together
share one sync (group commit). A reader skips lines with a wrong checksum, so a torn or corrupt record does not hide the
records after it.

The writer keeps the whole mapping in memory, and appends only to a file that is exactly as its own last successful
write left it. Otherwise it writes a new file, syncs it, and renames it over the old one. This one rule covers a torn
record from an earlier process, a partial append on a full disk, a failed sync (after which the kernel may have dropped
the data), and a job that has removed or replaced the file. The same rewrite compacts a file that has grown too large.
"""

from __future__ import annotations

import errno
import os
import threading
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import structlog

from warrener.core.system.files import sync_data
from warrener.fs.safe_io import (
    keep_unreadable,
    open_directory,
    open_for_append,
    open_regular_file,
    read_lines_limited,
    write_atomically,
)

MAX_RECORD_BYTES = 16 * 1024 * 1024
"""The maximum size of a record. The largest ones hold a report and the end of the attempt's log."""
COMPACTION_BYTES = 1024 * 1024
"""The file is compacted when it exceeds twice its size after the last compaction by this much."""
_TRANSIENT_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ESTALE)

log = structlog.get_logger("warrener.worker")


class RecordFile:
    """A mapping that survives crashes. The methods are thread-safe, and block on disk I/O."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._entries: dict[str, bytes] | None = None
        self._expected_file: tuple[int, int] | None = None
        """The inode and the size of the file after the last write, if that write succeeded."""
        self._compact_at_bytes = 0

    def read(self) -> dict[str, bytes]:
        """Return all entries. Raises `OSError` if the directory cannot be used."""
        with self._lock:
            return dict(self._load())

    def write(self, changes: Mapping[str, bytes], *, sync: bool) -> None:
        """Set or delete entries.

        Args:
            changes: The new value of each key, which is empty to delete the key. Keys must not contain whitespace, and
                values must not contain line feeds.
            sync: Whether the changes must survive a power failure, and not only a crash of the process.

        Raises:
            OSError: If the changes may not have been stored. The next successful write stores them too.
        """
        with self._lock:
            entries = self._load()
            _apply(entries, changes)
            expected, self._expected_file = self._expected_file, None
            if expected is None or expected != self._identify_file():
                self._rewrite(entries)
                return
            size_bytes = self._append(_encode(changes), sync=sync)
            self._expected_file = expected[0], size_bytes
            if size_bytes >= self._compact_at_bytes:
                self._compact(entries)

    def _load(self) -> dict[str, bytes]:
        if self._entries is None:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            for unfinished in self._path.parent.glob(".*.warrener-new"):
                with suppress(OSError):
                    unfinished.unlink()
            self._entries, is_complete = _read_entries(self._path)
            if not is_complete:  # The next write replaces the file, but an administrator may be able to recover it.
                keep_unreadable(self._path)
        return self._entries

    def _identify_file(self) -> tuple[int, int] | None:
        try:
            status = self._path.lstat()
        except FileNotFoundError:
            return None
        return status.st_ino, status.st_size

    def _append(self, data: bytes, *, sync: bool) -> int:
        """Append records, and return the new size of the file."""
        with open_for_append(self._path) as descriptor:
            while data:
                data = data[os.write(descriptor, data) :]
            if sync:
                sync_data(descriptor)
            return os.lseek(descriptor, 0, os.SEEK_END)

    def _compact(self, entries: Mapping[str, bytes]) -> None:
        try:
            self._rewrite(entries)
        except OSError as error:  # The old file is complete, and the disk may still have space for appends.
            self._compact_at_bytes += COMPACTION_BYTES
            log.warning("cannot compact the record file", file=str(self._path), error=str(error))

    def _rewrite(self, entries: Mapping[str, bytes]) -> None:
        data = _encode(entries)
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        if self._path.is_dir():  # A job has put a directory there.
            self._path.rename(self._path.with_suffix(f".{os.urandom(4).hex()}"))
        with open_directory(self._path.parent) as directory:
            write_atomically(directory, self._path.name, data, sync=True)
            os.fsync(directory)
        self._expected_file = self._identify_file()
        self._compact_at_bytes = 2 * len(data) + COMPACTION_BYTES


def _read_entries(path: Path) -> tuple[dict[str, bytes], bool]:
    """Return the intact entries of a record file, and whether those are all, apart from a torn last record.

    Raises:
        OSError: If the file may be intact but cannot be read now, for example for lack of file descriptors.
    """
    entries: dict[str, bytes] = {}
    damaged = 0
    is_complete = True
    try:
        with open_regular_file(path) as file:
            for line in read_lines_limited(file, MAX_RECORD_BYTES):
                checksum, _, record = line.partition(b" ")
                if record and checksum == _compute_checksum(record):
                    key, _, value = record[:-1].partition(b" ")
                    _apply(entries, {key.decode(errors="replace"): value})
                else:
                    damaged += 1
                    is_complete &= not line.endswith(b"\n")
    except FileNotFoundError:
        pass
    except OSError as error:
        if error.errno in _TRANSIENT_ERRORS:
            raise
        is_complete = False
        log.error("cannot read the rest of the record file", file=str(path), error=str(error))
    if damaged:
        log.warning("skipped incomplete or corrupt records", file=str(path), count=damaged)
    return entries, is_complete


def _apply(entries: dict[str, bytes], changes: Mapping[str, bytes]) -> None:
    for key, value in changes.items():
        if value:
            entries[key] = value
        else:
            entries.pop(key, None)


def _encode(changes: Mapping[str, bytes]) -> bytes:
    records = (b"%b %b\n" % (key.encode(), value) for key, value in changes.items())
    return b"".join(b"%b %b" % (_compute_checksum(record), record) for record in records)


def _compute_checksum(record: bytes) -> bytes:
    return b"%08x" % zlib.crc32(record)
