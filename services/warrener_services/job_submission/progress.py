"""How far a job is, by the last line of its file WARRENER_PROGRESS."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from datetime import UTC, datetime
from typing import Final, TypeVar

from warrener.core.errors import UnavailableError
from warrener.core.sizes import format_binary_size
from warrener.fs.job_files import JobFile
from warrener.scheduling.progress import (
    MAX_MESSAGE_LENGTH,
    ProgressPoint,
    parse_progress_line,
    sanitize_progress_message,
    update_progress,
)
from warrener.targets.base import JobOutputReader
from warrener.worker.executor import Assignment
from warrener_services.job_submission.redaction import SecretRedactor

T = TypeVar("T")
WaitReporter = Callable[[str], None]
"""Takes a sentence for people about the files that a job waits for."""
_POLL_INTERVAL_S: Final = 2.0


def report_wait(assignment: Assignment, reason: str, *, down: bool = False) -> None:
    """Show what a job waits for, in the place of its progress; `down`: its target is out of reach."""
    if assignment.redact is not None:
        reason = assignment.redact(reason)
    message = sanitize_progress_message(reason)
    if len(reason) > MAX_MESSAGE_LENGTH:
        message = f"{message[: MAX_MESSAGE_LENGTH - 1].rsplit(' ', 1)[0]}…"
    assignment.progress = ProgressPoint(None, message, time.monotonic(), is_waiting=bool(reason), is_target_down=down)


class TransferProgress:
    """Tells how far some files are, all together."""

    def __init__(self, label: str, files: Iterable[JobFile], report: WaitReporter) -> None:
        self._label, self._report = label, report
        self._bytes_by_file = dict.fromkeys(files, 0)
        self._transferred_bytes, self._total_text = (
            0,
            format_binary_size(sum(file.size_bytes for file in self._bytes_by_file)),
        )

    def update(self, file: JobFile, size_bytes: int) -> None:
        """Note how much of a file has arrived."""
        self._transferred_bytes += size_bytes - self._bytes_by_file[file]
        self._bytes_by_file[file] = size_bytes
        self._report(f"{self._label}: {format_binary_size(self._transferred_bytes)} of {self._total_text}")


class JobProgressTracker:
    """Looks at the file now and then, and notes in the assignment how far the job is, without secrets.

    Read it in threads: the file lies on a disk that may hang.
    """

    def __init__(
        self, reader: JobOutputReader, assignment: Assignment, redactor: SecretRedactor, readers: Executor | None = None
    ) -> None:
        self._reader, self._assignment, self._redaction = reader, assignment, redactor
        self._reader_pool = readers
        self._next_s = 0.0
        self._line = self._latest_line = ""
        self._is_waiting = assignment.progress is not None  # for its inputs, or for a target that took no jobs

    def set_wait_reason(self, reason: str | None) -> None:
        """Note that the job still waits at its target, and for what; None: it does not.

        The worker counts none of this time towards the job's timeout: a cluster's queue may take days.
        """
        if reason is not None:
            self._assignment.timeout_start_s = float("inf")
            report_wait(self._assignment, reason)
            self._line = ""
        elif self._is_waiting:
            self._assignment.timeout_start_s = asyncio.get_running_loop().time()
            report_wait(self._assignment, "")
            self.flush()
        self._is_waiting = reason is not None

    async def read_with_retry(self, read: Callable[[], T]) -> T:
        """Read from the job's place in a thread. While the place is away, say so, and try again."""
        since = None
        while True:
            try:
                found = await asyncio.get_running_loop().run_in_executor(self._reader_pool, read)
            except UnavailableError:
                since = since or datetime.now(UTC)
                self.set_wait_reason(f"its host cannot be asked since {since:%H:%M} UTC; the job goes on there")
                await asyncio.sleep(_POLL_INTERVAL_S)
            else:
                self.set_wait_reason(None)
                return found

    def read(self, *, ended: bool) -> None:
        """Read the file if it is time, or if the job has ended."""
        now_s = time.monotonic()
        if now_s >= self._next_s or ended:
            self._next_s = now_s + _POLL_INTERVAL_S
            self._latest_line = self._reader.read_progress()

    def flush(self) -> None:
        """Note in the assignment how far the job is."""
        if self._latest_line and self._latest_line != self._line:
            self._line = self._latest_line
            parsed = parse_progress_line(self._redaction.redact_text(self._line))
            self._assignment.progress = update_progress(self._assignment.progress, *parsed, time.monotonic())
