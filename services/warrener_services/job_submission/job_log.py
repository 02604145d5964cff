"""The log of a job, followed in its record while the job runs."""

from __future__ import annotations

import threading
from functools import cached_property
from typing import Final, Literal

from warrener.performer import Assignment
from warrener.target import Recorded

from .redaction import RedactedText, Redaction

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
