"""Follows the logs of running jobs, and keeps full copies of the logs that are too long for the database.

Each full log is a file at the site, with secrets redacted, and is kept for a limited time. The file is a sequence of
chunks, each consisting of `o` or `e` for the stream, a four-byte length, and the text.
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

from warrener.fs.safe_io import get_filesystem_time_s, open_atomic_writer, open_directory, open_regular_file
from warrener.messages.reports import MAX_LOG_CHUNK_CHARS, FullLogChunk, FullLogPage
from warrener.model.ids import AttemptRef
from warrener.sdk.redaction import SecretRedactor, StreamRedactor
from warrener.targets.base import JobOutputReader
from warrener.worker.executor import AssignedAttempt

MAX_LOG_BYTES: Final = 128 * 1024 * 1024
"""The maximum size of one full log, even if the job has tampered with its log files."""
MAX_TOTAL_LOG_BYTES: Final = 2 * 1024 * 1024 * 1024
"""The maximum total size of the full logs at a site. Above it, the oldest ones are deleted."""
_CHUNK_OVERHEAD_BYTES: Final = 50
"""The size counted for each chunk in addition to its data, because a remote host could send endless empty chunks."""
_PAGE_CHARS: Final = 64 * 1024
_STREAM_MARKERS: Final = {"stdout": b"o", "stderr": b"e"}
_STREAMS: Final[dict[bytes, Literal["stdout", "stderr"]]] = {b"o": "stdout", b"e": "stderr"}


class FullLogStore:
    """Keeps complete copies of job logs that are too long for the database. Every method blocks on disk I/O."""

    def __init__(self, directory: Path, get_retention: Callable[[], timedelta]) -> None:
        """Create the store. `get_retention` returns the current retention time for logs."""
        self._directory = directory
        self._get_retention = get_retention

    def save(self, ref: AttemptRef, reader: JobOutputReader, redactor: SecretRedactor) -> None:
        """Save everything that a job has written so far. Raises `OSError` on failure."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(self._directory) as directory, open_atomic_writer(directory, ref.file_name) as file:
            for marker, text in _iter_redacted_text(reader, redactor):
                for start in range(0, len(text), MAX_LOG_CHUNK_CHARS):
                    data = text[start : start + MAX_LOG_CHUNK_CHARS].encode("utf-8", "replace")
                    file.write(marker + len(data).to_bytes(4, "big") + data)
        self._prune()

    def read_page(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        """Return the page of a log that starts at a byte offset, or `None` if there is no such log."""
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
        return FullLogPage(chunks=chunks, next=end if more else None)

    def _prune(self) -> None:
        """Delete expired logs, and also the oldest ones if the total size limit is exceeded."""
        with contextlib.suppress(OSError), open_directory(self._directory) as directory:
            oldest_s = get_filesystem_time_s(directory) - self._get_retention().total_seconds()
            names = os.listdir(directory)  # noqa: PTH208 - the argument is a descriptor
            found = [(os.stat(name, dir_fd=directory, follow_symlinks=False), name) for name in names]
            size = 0
            for file_stat, name in sorted(found, key=lambda entry: entry[0].st_mtime, reverse=True):
                size += file_stat.st_size
                if size > MAX_TOTAL_LOG_BYTES or file_stat.st_mtime < oldest_s:
                    with contextlib.suppress(OSError):  # A job may have created a directory here.
                        os.unlink(name, dir_fd=directory)


def _iter_redacted_text(reader: JobOutputReader, redactor: SecretRedactor) -> Iterator[tuple[bytes, str]]:
    """Yield a job's whole output from the start, with secrets redacted."""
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
"""How much of a log's start is read while the job runs, and how much of its end is read afterwards.

This is more than the worker keeps of either part.
"""
POLL_READ_BYTES: Final = 256 * 1024
STDERR_TAIL_CHARS: Final = 2048

LogText = tuple[Literal["stdout", "stderr"], str, int]


class JobLogFollower:
    """Forwards a job's output to the assignment's log with secrets redacted, and keeps the end of stderr.

    Call `read` in a thread, because the log files are on a disk that may hang, and the job may have damaged them.
    """

    def __init__(self, reader: JobOutputReader, assignment: AssignedAttempt, redactor: SecretRedactor) -> None:
        self._reader = reader
        self._assignment = assignment
        self._redaction = redactor
        self._remaining_bytes = LIVE_LOG_BYTES
        self._read_lock = threading.Lock()
        self._pending: list[LogText] = []
        self._stderr_tail = ""

    @cached_property
    def _stream_redactors(self) -> dict[str, StreamRedactor]:
        """The redactor of each stream. They are created lazily, because thousands of queued jobs have no output."""
        return {"stdout": StreamRedactor(self._redaction), "stderr": StreamRedactor(self._redaction)}

    @property
    def stderr_tail(self) -> str:
        """The last lines of stderr, with secrets redacted."""
        return self._stderr_tail.strip()

    @property
    def is_truncated(self) -> bool:
        """Whether the log is longer than what the database keeps."""
        return self._remaining_bytes <= 0

    def continue_in(self, assignment: AssignedAttempt) -> None:
        """Forward the job's further output to the log of another attempt."""
        self._assignment = assignment
        self._remaining_bytes = LIVE_LOG_BYTES

    def read(self, *, ended: bool) -> None:
        """Read some of the job's new output into the buffer.

        If the job has ended, read all the rest or, if that is very long, only its end.
        """
        if ended:
            self._read_rest()
        elif self._remaining_bytes > 0:
            self._read_chunk(min(self._remaining_bytes, POLL_READ_BYTES))

    def _read_chunk(self, max_bytes: int) -> int:
        """Read up to `max_bytes` of the job's output into the `_pending` buffer, and return how many bytes were read.

        The text is buffered instead of returned, so that it is not lost if the awaiting coroutine is cancelled.
        """
        with self._read_lock:
            size = 0
            for stream, data, missing in self._reader.read(max_bytes):
                size += len(data)
                self._buffer(stream, self._stream_redactors[stream].feed(data), missing)
            self._remaining_bytes -= size
            return size

    def _read_rest(self) -> None:
        while self._remaining_bytes > 0 and self._read_chunk(min(self._remaining_bytes, POLL_READ_BYTES)):
            pass
        if self.is_truncated:
            self._reader.skip_to_tail(tail_bytes=LIVE_LOG_BYTES)
            remaining = 4 * LIVE_LOG_BYTES  # A fixed limit, so that a job cannot prolong this by modifying its files.
            while remaining > 0 and (size := self._read_chunk(POLL_READ_BYTES)):
                remaining -= size
        for stream in ("stdout", "stderr"):
            self._buffer(stream, self._stream_redactors[stream].feed(b"", final=True), 0)

    def _buffer(self, stream: Literal["stdout", "stderr"], text: str, missing_bytes: int) -> None:
        if stream == "stderr":
            self._stderr_tail = (self._stderr_tail + text)[-STDERR_TAIL_CHARS:]
        if text or missing_bytes:
            self._pending.append((stream, text, missing_bytes))

    @property
    def read_bytes(self) -> int:
        """How much of the job's output has been read."""
        return LIVE_LOG_BYTES - self._remaining_bytes

    def flush(self) -> None:
        """Forward the job output that `read` has buffered to the attempt's log."""
        while self._pending:
            self._assignment.log(*self._pending.pop(0))
