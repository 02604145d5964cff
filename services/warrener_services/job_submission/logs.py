"""Whole logs of jobs, where the store has no room for them: a file each at the site, without secrets, for a time.

A file is a sequence of pieces: `o` or `e` for the stream, the length in four bytes, the text.

The log of a job, followed in its record while the job runs.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from typing import Final, Literal

from warrener.core.ids import AttemptRef
from warrener.fs.safe_io import get_filesystem_time_s, open_atomic_writer, open_directory, open_regular_file
from warrener.messages.reports import MAX_LOG_CHUNK_CHARS, FullLogChunk, FullLogPage
from warrener.targets.base import JobOutputReader
from warrener.worker.executor import Assignment
from warrener_services.job_submission.redaction import SecretRedactor, StreamRedactor

MAX_LOG_BYTES: Final = 128 * 1024 * 1024
"""The longest log, whatever its job does to the record."""
MAX_TOTAL_LOG_BYTES: Final = 2 * 1024 * 1024 * 1024
"""The most bytes of all logs at a site; beyond that the oldest go."""
_CHUNK_OVERHEAD_BYTES: Final = 50
"""The bytes of a piece besides its data: the host of a job could tell of empty ones without end."""
_PAGE_CHARS: Final = 64 * 1024
_STREAM_MARKERS: Final = {"stdout": b"o", "stderr": b"e"}
_STREAMS: Final[dict[bytes, Literal["stdout", "stderr"]]] = {b"o": "stdout", b"e": "stderr"}


class FullLogStore:
    """The logs of one site; every method waits for the disk."""

    def __init__(self, directory: Path, get_retention: Callable[[], timedelta]) -> None:
        """`keep` tells how long they are kept now."""
        self._directory, self._get_retention = directory, get_retention

    def save(self, ref: AttemptRef, reader: JobOutputReader, redactor: SecretRedactor) -> None:
        """Write a log, as far as its record goes by now; raises OSError."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(self._directory) as directory, open_atomic_writer(directory, ref.file_name) as file:
            for marker, text in _iter_redacted_text(reader, redactor):
                for start in range(0, len(text), MAX_LOG_CHUNK_CHARS):
                    data = text[start : start + MAX_LOG_CHUNK_CHARS].encode("utf-8", "replace")
                    file.write(marker + len(data).to_bytes(4, "big") + data)
        self._prune()

    def read_page(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        """Return the text from an offset on; None without such a log."""
        chunks: list[FullLogChunk] = []
        size = 0
        try:
            with (
                open_directory(self._directory) as directory,
                open_regular_file(ref.file_name, dir_fd=directory) as file,
            ):
                file.seek(start)
                while size < _PAGE_CHARS and (head := file.read(5)):
                    text = file.read(min(int.from_bytes(head[1:], "big"), 4 * MAX_LOG_CHUNK_CHARS)).decode(
                        "utf-8", "replace"
                    )
                    chunks.append(FullLogChunk(stream=_STREAMS[head[:1]], text=text[:MAX_LOG_CHUNK_CHARS]))
                    size += len(text) + 100
                end = file.tell()
                more = bool(file.read(1))
        except (OSError, KeyError):
            return None
        return FullLogPage(pieces=chunks, next=end if more else None)

    def _prune(self) -> None:
        """Drop old logs, and the oldest ones beyond the bound."""
        with contextlib.suppress(OSError), open_directory(self._directory) as directory:
            oldest_s = get_filesystem_time_s(directory) - self._get_retention().total_seconds()
            names = os.listdir(directory)  # noqa: PTH208 - it is a descriptor
            found = [(os.stat(name, dir_fd=directory, follow_symlinks=False), name) for name in names]
            size = 0
            for file_stat, name in sorted(found, key=lambda entry: entry[0].st_mtime, reverse=True):
                size += file_stat.st_size
                if size > MAX_TOTAL_LOG_BYTES or file_stat.st_mtime < oldest_s:
                    with contextlib.suppress(OSError):  # a folder that a job made here
                        os.unlink(name, dir_fd=directory)


def _iter_redacted_text(reader: JobOutputReader, redactor: SecretRedactor) -> Iterator[tuple[bytes, str]]:
    """Read a record from its beginning."""
    texts = {stream: StreamRedactor(redactor) for stream in _STREAM_MARKERS}
    remaining = MAX_LOG_BYTES
    while remaining > 0 and (chunks := reader.read(256 * 1024)):
        for stream, data, missing in chunks:
            remaining -= len(data) + _CHUNK_OVERHEAD_BYTES
            if missing:
                yield _STREAM_MARKERS[stream], f"\n[{missing:,} bytes are missing here]\n"
            if text := texts[stream].feed(data):
                yield _STREAM_MARKERS[stream], text
    for ended, rest in texts.items():
        if text := rest.feed(b"", final=True):
            yield _STREAM_MARKERS[ended], text


LIVE_LOG_BYTES: Final = 1024 * 1024
"""How much is followed while the job runs, and how much of the newest is read at its end: more than the worker
keeps."""
POLL_READ_BYTES: Final = 256 * 1024
STDERR_TAIL_CHARS: Final = 2048

LogText = tuple[Literal["stdout", "stderr"], str, int]


class JobLogFollower:
    """Hands a job's output on to the assignment's log, without secrets, and keeps the end of stderr.

    Read it in threads: the record lies on a disk that may hang, and the job may have damaged it.
    """

    def __init__(self, reader: JobOutputReader, assignment: Assignment, redactor: SecretRedactor) -> None:
        self._reader = reader
        self._assignment = assignment
        self._redaction = redactor
        self._remaining_bytes = LIVE_LOG_BYTES
        self._read_lock = threading.Lock()
        self._pending: list[LogText] = []
        self._stderr_tail = ""

    @cached_property
    def _stream_redactors(self) -> dict[str, StreamRedactor]:
        """Made late: thousands of jobs may wait, and print nothing."""
        return {"stdout": StreamRedactor(self._redaction), "stderr": StreamRedactor(self._redaction)}

    @property
    def stderr_tail(self) -> str:
        """The last lines of stderr, without secrets."""
        return self._stderr_tail.strip()

    @property
    def is_truncated(self) -> bool:
        """Whether it is more than the store keeps."""
        return self._remaining_bytes <= 0

    def read(self, *, ended: bool) -> None:
        """Read new text, within bounds; of a job that has ended the rest, and of much text the newest part."""
        if ended:
            self._read_rest()
        elif self._remaining_bytes > 0:
            self._read_chunk(min(self._remaining_bytes, POLL_READ_BYTES))

    def _read_chunk(self, max_bytes: int) -> int:
        """Read up to this many bytes; return how many. After a cancellation they are in `_read`."""
        with self._read_lock:
            size = 0
            for stream, data, missing in self._reader.read(max_bytes):
                size += len(data)
                text = self._stream_redactors[stream].feed(data)
                if text or missing:
                    self._pending.append((stream, text, missing))
            self._remaining_bytes -= size
            return size

    def _read_rest(self) -> None:
        while self._remaining_bytes > 0 and self._read_chunk(min(self._remaining_bytes, POLL_READ_BYTES)):
            pass
        self._reader.skip_to_tail(tail_bytes=LIVE_LOG_BYTES)
        remaining = 4 * LIVE_LOG_BYTES  # changes of the job's files cannot make this longer
        while remaining > 0 and (size := self._read_chunk(POLL_READ_BYTES)):
            remaining -= size
        for stream in ("stdout", "stderr"):
            self._pending.append((stream, self._stream_redactors[stream].feed(b"", final=True), 0))

    def flush(self) -> None:
        """Give the text that was read to the assignment."""
        while self._pending:
            stream, text, missing = self._pending.pop(0)
            if stream == "stderr":
                self._stderr_tail = (self._stderr_tail + text)[-STDERR_TAIL_CHARS:]
            if missing:
                self._assignment.log(stream, text, missing)
            elif text:
                self._assignment.log(stream, text)
