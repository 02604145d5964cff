"""Archives of finished runs, stored as gzip-compressed JSON Lines with separate files per day and scheduler.

Each line is one database row, such as `{"table": "tasks", "run": …, "n": …, …}`. Files are append-only. Every `append`
adds a complete gzip member (RFC 1952), so `zcat` can read a whole file.

Each member has a checksum, so it is either intact or unusable. If a power or disk failure leaves a file with an
incomplete last member, the writer continues in a new file (`<day>.<writer>.2.jsonl.gz`).

A row can appear twice if the power failed after it was archived but before it was deleted from the database. The
later copy is the valid one.
"""

from __future__ import annotations

import fcntl
import gzip
import itertools
import json
import os
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from io import FileIO
from pathlib import Path

from cachetools import FIFOCache

from warrener.db.rows.retention import ArchiveRow
from warrener.fs.safe_io import fsync_path, get_filesystem_time_s

_SUFFIX = ".jsonl.gz"
_MAX_FILE_BYTES = 1 << 28
"""When a file reaches this size, the writer starts a new file."""
_MAX_TRACKED_FILES = 64
_COPY_CHUNK_BYTES = 1 << 20


class ArchiveWriter:
    """Writes one scheduler's files in an archive directory, and expires the files of all schedulers."""

    def __init__(self, directory: Path, writer: str) -> None:
        self._directory, self._writer = directory, writer
        # The size up to which each recently used file is known to be intact.
        self._intact_sizes: FIFOCache[Path, int] = FIFOCache(_MAX_TRACKED_FILES)

    def append(self, rows: Sequence[ArchiveRow]) -> None:
        """Append rows to the file for the day on which their run finished, and return when they are on disk.

        Raises:
            OSError: If a write fails. The partly written member is removed from its file.
        """
        by_day: dict[str, list[ArchiveRow]] = {}
        for row in rows:
            by_day.setdefault(row.finished_at.date().isoformat(), []).append(row)
        for day, day_rows in by_day.items():
            lines = "".join(
                json.dumps({"table": row.table, **row.fields}, ensure_ascii=False) + "\n" for row in day_rows
            )
            member = gzip.compress(lines.encode(errors="replace"))
            self._directory.mkdir(parents=True, exist_ok=True)
            next(path for path in self._iter_paths(day) if self._try_append(path, member))

    def delete_expired(self, now: datetime, retention: timedelta) -> list[Path]:
        """Delete the files that have not been modified for longer than `retention`, and return their paths.

        This includes the files of other writers, because a scheduler gets a new name with each new container.

        A file is named after the day on which its runs finished, but a run can be added much later. The file is then
        kept for the full retention period from that time.

        Raises:
            OSError: If a file cannot be deleted.
        """
        day = (now - retention).date().isoformat()
        old = [path for path in self._directory.glob(f"*{_SUFFIX}") if _parse_file_name(path)[0] < day]
        return [path for path in sorted(old) if self._delete_if_unmodified(path, retention)]

    def _delete_if_unmodified(self, path: Path, retention: timedelta) -> bool:
        # Another scheduler may be deleting the file too, or appending to it.
        with suppress(FileNotFoundError), path.open("r+b", buffering=0) as file, _lock_exclusively(file):
            if get_filesystem_time_s(self._directory) - path.stat().st_mtime > retention.total_seconds():
                path.unlink()
                return True
        return False

    def _iter_paths(self, day: str) -> Iterator[Path]:
        """Yield the path of the day's latest file, followed by the paths for new files."""
        existing = [_parse_file_name(path) for path in self._directory.glob(f"{day}.{self._writer}*{_SUFFIX}")]
        last = max((number for _, writer, number in existing if writer == self._writer), default=1)
        for number in itertools.count(last):
            yield self._directory / f"{day}.{self._writer}{f'.{number}' if number > 1 else ''}{_SUFFIX}"

    def _try_append(self, path: Path, member: bytes) -> bool:
        """Append a gzip member to an archive file and return `True`, unless the file is full, damaged or deleted."""
        with path.open("ab", buffering=0) as file, _lock_exclusively(file):
            size = file.seek(0, os.SEEK_END)
            has_expired = os.fstat(file.fileno()).st_nlink == 0
            if has_expired or size >= _MAX_FILE_BYTES or not self._is_intact(path, size):
                return False
            try:
                _write_all(file, member)
                os.fsync(file.fileno())
            except OSError:
                file.truncate(size)
                raise
        if not size:
            fsync_path(self._directory)
        self._intact_sizes[path] = size + len(member)
        return True

    def _is_intact(self, path: Path, size: int) -> bool:
        known = self._intact_sizes.get(path, 0)
        if known == size:
            return True
        with path.open("rb") as file:
            file.seek(known if known < size else 0)
            try:
                with gzip.open(file) as members:
                    while members.read(_COPY_CHUNK_BYTES):
                        pass
            except (gzip.BadGzipFile, EOFError, zlib.error):
                return False
            # Python accepts the zeros that a power failure can leave after the last member, but zcat stops there. A
            # member ends with the length of its content, which is never zero.
            file.seek(max(0, size - 4))
            return not size or any(file.read(4))


def copy_archive(source: Path, target: Path) -> None:
    """Copy an archive's files, each up to the end of its writer's last complete append.

    A file is skipped if the target already has a copy that is at least as long.

    Raises:
        OSError: If a file cannot be copied.
    """
    for path in sorted(source.glob(f"*{_SUFFIX}")):
        copy = target / path.name
        if path.is_file() and not (copy.exists() and copy.stat().st_size >= path.stat().st_size):
            target.mkdir(parents=True, exist_ok=True)
            with path.open("rb") as file:
                _wait_for_writer(file.fileno())
                size = path.stat().st_size
                temp_path = copy.with_name(f".{copy.name}.unfinished")
                with temp_path.open("wb") as temp_file:
                    while size and (chunk := file.read(min(size, _COPY_CHUNK_BYTES))):
                        size -= temp_file.write(chunk)
                    temp_file.flush()
                    os.fsync(temp_file.fileno())
                temp_path.replace(copy)


def _parse_file_name(path: Path) -> tuple[str, str, int]:
    """Return the day, writer and number from a file name."""
    day, _, rest = path.name.removesuffix(_SUFFIX).partition(".")
    writer, _, number = rest.partition(".")
    return day, writer, int(number) if number.isascii() and number.isdigit() else 1


def _write_all(file: FileIO, content: bytes) -> None:
    """Write all of the content to an unbuffered file, continuing after partial writes.

    The file is unbuffered because a buffer would repeat a failed write later.
    """
    remaining = memoryview(content)
    while remaining:
        remaining = remaining[file.write(remaining) or 0 :]


@contextmanager
def _lock_exclusively(file: FileIO) -> Iterator[None]:
    """Lock a file for writing.

    The lock is released explicitly, because processes forked by a user's function inherit the file descriptor.
    """
    with suppress(OSError):  # Some network file systems do not support locks.
        fcntl.flock(file, fcntl.LOCK_EX)
    try:
        yield
    finally:
        with suppress(OSError):
            fcntl.flock(file, fcntl.LOCK_UN)


def _wait_for_writer(handle: int) -> None:
    """Wait until no writer is appending a member to the file."""
    with suppress(OSError):
        fcntl.flock(handle, fcntl.LOCK_SH)
        fcntl.flock(handle, fcntl.LOCK_UN)
