"""How far a job is, by the last line of its file WARRENER_PROGRESS."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from datetime import UTC, datetime
from typing import Final, TypeVar

from warrener.core.errors import Unavailable
from warrener.core.sizes import binary_size_text
from warrener.scheduling.progress import MOST_WORDS, Reached, plain, reach, read_line
from warrener.targets.base import JobFile, Recorded
from warrener.worker.executor import Assignment
from warrener_services.job_submission.redaction import Redaction

T = TypeVar("T")
Tell = Callable[[str], None]
"""Takes a sentence for people about the files that a job waits for."""
_EVERY_S: Final = 2.0


def tell_wait(assignment: Assignment, reason: str, *, down: bool = False) -> None:
    """Show what a job waits for, in the place of its progress; `down`: its target is out of reach."""
    if assignment.redact is not None:
        reason = assignment.redact(reason)
    words = plain(reason)
    if len(reason) > MOST_WORDS:
        words = f"{words[: MOST_WORDS - 1].rsplit(' ', 1)[0]}…"
    assignment.progress = Reached(None, words, time.monotonic(), waits=bool(reason), down=down)


class Travel:
    """Tells how far some files are, all together."""

    def __init__(self, what: str, files: Iterable[JobFile], tell: Tell) -> None:
        self._what, self._tell = what, tell
        self._arrived = dict.fromkeys(files, 0)
        self._all_bytes, self._whole = 0, binary_size_text(sum(file.size_bytes for file in self._arrived))

    def reach(self, file: JobFile, size_bytes: int) -> None:
        """Note how much of a file has arrived."""
        self._all_bytes += size_bytes - self._arrived[file]
        self._arrived[file] = size_bytes
        self._tell(f"{self._what}: {binary_size_text(self._all_bytes)} of {self._whole}")


class JobProgress:
    """Looks at the file now and then, and notes in the assignment how far the job is, without secrets.

    Read it in threads: the file lies on a disk that may hang.
    """

    def __init__(
        self, recorded: Recorded, assignment: Assignment, redaction: Redaction, readers: Executor | None = None
    ) -> None:
        self._recorded, self._assignment, self._redaction = recorded, assignment, redaction
        self._readers = readers
        self._next_s = 0.0
        self._line = self._read = ""
        self._waits = assignment.progress is not None  # for its inputs, or for a target that took no jobs

    def wait_for(self, reason: str | None) -> None:
        """Note that the job still waits at its target, and for what; None: it does not.

        The worker counts none of this time towards the job's timeout: a cluster's queue may take days.
        """
        if reason is not None:
            self._assignment.runs_since_s = float("inf")
            tell_wait(self._assignment, reason)
            self._line = ""
        elif self._waits:
            self._assignment.runs_since_s = asyncio.get_running_loop().time()
            tell_wait(self._assignment, "")
            self.hand_on()
        self._waits = reason is not None

    async def patiently(self, read: Callable[[], T]) -> T:
        """Read from the job's place in a thread. While the place is away, say so, and try again."""
        since = None
        while True:
            try:
                found = await asyncio.get_running_loop().run_in_executor(self._readers, read)
            except Unavailable:
                since = since or datetime.now(UTC)
                self.wait_for(f"its host cannot be asked since {since:%H:%M} UTC; the job goes on there")
                await asyncio.sleep(_EVERY_S)
            else:
                self.wait_for(None)
                return found

    def read(self, *, ended: bool) -> None:
        """Read the file if it is time, or if the job has ended."""
        now_s = time.monotonic()
        if now_s >= self._next_s or ended:
            self._next_s = now_s + _EVERY_S
            self._read = self._recorded.progress()

    def hand_on(self) -> None:
        """Note in the assignment how far the job is."""
        if self._read and self._read != self._line:
            self._line = self._read
            told = read_line(self._redaction.text(self._line))
            self._assignment.progress = reach(self._assignment.progress, *told, time.monotonic())
