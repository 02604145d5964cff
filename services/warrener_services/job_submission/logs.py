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
from warrener.fs.safe_io import disk_time_s, entered, open_regular, replacing_regular
from warrener.messages.reports import MAX_PIECE, WholeLog, WholePiece
from warrener.targets.base import Recorded
from warrener.worker.executor import Assignment
from warrener_services.job_submission.redaction import RedactedText, Redaction

MOST_BYTES: Final = 128 * 1024 * 1024
"""The longest log, whatever its job does to the record."""
ALL_BYTES: Final = 2 * 1024 * 1024 * 1024
"""The most bytes of all logs at a site; beyond that the oldest go."""
_MARK_BYTES: Final = 50
"""The bytes of a piece besides its data: the host of a job could tell of empty ones without end."""
_PAGE: Final = 64 * 1024
_MARKS: Final = {"stdout": b"o", "stderr": b"e"}
_STREAMS: Final[dict[bytes, Literal["stdout", "stderr"]]] = {b"o": "stdout", b"e": "stderr"}


class WholeLogs:
    """The logs of one site; every method waits for the disk."""

    def __init__(self, folder: Path, keep: Callable[[], timedelta]) -> None:
        """`keep` tells how long they are kept now."""
        self._folder, self._keep = folder, keep

    def keep(self, ref: AttemptRef, record: Recorded, redaction: Redaction) -> None:
        """Write a log, as far as its record goes by now; raises OSError."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with entered(self._folder) as folder, replacing_regular(folder, ref.file_name) as file:
            for mark, text in _texts(record, redaction):
                for start in range(0, len(text), MAX_PIECE):
                    data = text[start : start + MAX_PIECE].encode("utf-8", "replace")
                    file.write(mark + len(data).to_bytes(4, "big") + data)
        self._tidy()

    def page(self, ref: AttemptRef, start: int) -> WholeLog | None:
        """Return the text from an offset on; None without such a log."""
        pieces: list[WholePiece] = []
        size = 0
        try:
            with entered(self._folder) as folder, open_regular(ref.file_name, folder=folder) as file:
                file.seek(start)
                while size < _PAGE and (head := file.read(5)):
                    text = file.read(min(int.from_bytes(head[1:], "big"), 4 * MAX_PIECE)).decode("utf-8", "replace")
                    pieces.append(WholePiece(stream=_STREAMS[head[:1]], text=text[:MAX_PIECE]))
                    size += len(text) + 100
                end = file.tell()
                more = bool(file.read(1))
        except (OSError, KeyError):
            return None
        return WholeLog(pieces=pieces, next=end if more else None)

    def _tidy(self) -> None:
        """Drop old logs, and the oldest ones beyond the bound."""
        with contextlib.suppress(OSError), entered(self._folder) as folder:
            oldest_s = disk_time_s(folder) - self._keep().total_seconds()
            names = os.listdir(folder)  # noqa: PTH208 - it is a descriptor
            found = [(os.stat(name, dir_fd=folder, follow_symlinks=False), name) for name in names]
            size = 0
            for seen, name in sorted(found, key=lambda one: one[0].st_mtime, reverse=True):
                size += seen.st_size
                if size > ALL_BYTES or seen.st_mtime < oldest_s:
                    with contextlib.suppress(OSError):  # a folder that a job made here
                        os.unlink(name, dir_fd=folder)


def _texts(record: Recorded, redaction: Redaction) -> Iterator[tuple[bytes, str]]:
    """Read a record from its beginning."""
    texts = {stream: RedactedText(redaction) for stream in _MARKS}
    left = MOST_BYTES
    while left > 0 and (pieces := record.read(256 * 1024)):
        for stream, data, missing in pieces:
            left -= len(data) + _MARK_BYTES
            if missing:
                yield _MARKS[stream], f"\n[{missing:,} bytes are missing here]\n"
            if text := texts[stream].feed(data):
                yield _MARKS[stream], text
    for ended, rest in texts.items():
        if text := rest.feed(b"", final=True):
            yield _MARKS[ended], text


FIRST_BYTES: Final = 1024 * 1024
"""How much is followed while the job runs, and how much of the newest is read at its end: more than the worker
keeps."""
LOOK_BYTES: Final = 256 * 1024
LAST_CHARACTERS: Final = 2048

Text = tuple[Literal["stdout", "stderr"], str, int]


class JobLog:
    """Hands a job's output on to the assignment's log, without secrets, and keeps the end of stderr.

    Read it in threads: the record lies on a disk that may hang, and the job may have damaged it.
    """

    def __init__(self, recorded: Recorded, assignment: Assignment, redaction: Redaction) -> None:
        self._recorded = recorded
        self._assignment = assignment
        self._redaction = redaction
        self._left = FIRST_BYTES
        self._reading = threading.Lock()
        self._read: list[Text] = []
        self._last = ""

    @cached_property
    def _texts(self) -> dict[str, RedactedText]:
        """Made late: thousands of jobs may wait, and print nothing."""
        return {"stdout": RedactedText(self._redaction), "stderr": RedactedText(self._redaction)}

    @property
    def last_lines(self) -> str:
        """The last lines of stderr, without secrets."""
        return self._last.strip()

    @property
    def long(self) -> bool:
        """Whether it is more than the store keeps."""
        return self._left <= 0

    def read(self, *, ended: bool) -> None:
        """Read new text, within bounds; of a job that has ended the rest, and of much text the newest part."""
        if ended:
            self._take_rest()
        elif self._left > 0:
            self._take(min(self._left, LOOK_BYTES))

    def _take(self, most: int) -> int:
        """Read up to this many bytes; return how many. After a cancellation they are in `_read`."""
        with self._reading:
            size = 0
            for stream, data, missing in self._recorded.read(most):
                size += len(data)
                text = self._texts[stream].feed(data)
                if text or missing:
                    self._read.append((stream, text, missing))
            self._left -= size
            return size

    def _take_rest(self) -> None:
        while self._left > 0 and self._take(min(self._left, LOOK_BYTES)):
            pass
        self._recorded.skip(all_but=FIRST_BYTES)
        left = 4 * FIRST_BYTES  # changes of the job's files cannot make this longer
        while left > 0 and (size := self._take(LOOK_BYTES)):
            left -= size
        for stream in ("stdout", "stderr"):
            self._read.append((stream, self._texts[stream].feed(b"", final=True), 0))

    def hand_on(self) -> None:
        """Give the text that was read to the assignment."""
        while self._read:
            stream, text, missing = self._read.pop(0)
            if stream == "stderr":
                self._last = (self._last + text)[-LAST_CHARACTERS:]
            if missing:
                self._assignment.log(stream, text, missing)
            elif text:
                self._assignment.log(stream, text)
