"""Whole logs of jobs, where the store has no room for them: a file each at the site, without secrets, for a time.

A file is a sequence of pieces: `o` or `e` for the stream, the length in four bytes, the text.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Final, Literal

from warrener.files.regular import disk_time_s, entered, open_regular, replacing_regular
from warrener.ids import AttemptRef
from warrener.messages.logs import MAX_PIECE, WholeLog, WholePiece
from warrener.target import Recorded

from .redaction import RedactedText, Redaction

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
