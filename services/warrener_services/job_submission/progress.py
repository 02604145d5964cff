"""Reports a job's progress from the last line of its `WARRENER_PROGRESS` file, and what a job is waiting for."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Executor
from datetime import UTC, datetime
from typing import Final, TypeVar

from warrener.core.errors import UnavailableError
from warrener.scheduling.attempt_progress import (
    MAX_MESSAGE_LENGTH,
    AttemptProgressSample,
    parse_progress_line,
    sanitize_progress_message,
    update_progress,
)
from warrener.targets.base import JobOutputReader
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.redaction import SecretRedactor

T = TypeVar("T")
_POLL_INTERVAL_S: Final = 2.0


def report_wait(assignment: AssignedAttempt, reason: str, *, down: bool = False) -> None:
    """Set an attempt's progress message to the reason why its job is waiting. An empty reason clears it.

    `down` means that the job's target is unreachable.
    """
    if assignment.redact is not None:
        reason = assignment.redact(reason)
    message = sanitize_progress_message(reason)
    if len(reason) > MAX_MESSAGE_LENGTH:
        message = f"{message[: MAX_MESSAGE_LENGTH - 1].rsplit(' ', 1)[0]}…"
    assignment.progress = AttemptProgressSample(
        None, message, time.monotonic(), is_waiting=bool(reason), is_target_down=down
    )


class JobProgressTracker:
    """Polls a job's progress file, redacts secrets from it, and updates the assignment's progress.

    Call `read` in a thread, because the file is on a disk that may hang.
    """

    def __init__(
        self,
        reader: JobOutputReader,
        assignment: AssignedAttempt,
        redactor: SecretRedactor,
        readers: Executor | None = None,
    ) -> None:
        self._reader, self._assignment, self._redaction = reader, assignment, redactor
        self._reader_pool = readers
        self._next_s = 0.0
        self._line = self._latest_line = ""
        # The job may already have waited for its inputs, or for a target that was not accepting jobs.
        self._is_waiting = assignment.progress is not None

    def set_wait_reason(self, reason: str | None) -> None:
        """Record why the job is waiting at its target, or `None` if it is no longer waiting.

        The wait does not count towards the job's timeout, because a cluster's queue may take days.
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
        """Call `read` in a thread and return its result, retrying for as long as the job's target is unreachable.

        In the meantime, the attempt's progress message reports the outage.
        """
        since = None
        while True:
            try:
                found = await asyncio.get_running_loop().run_in_executor(self._reader_pool, read)
            except UnavailableError:
                since = since or datetime.now(UTC)
                self.set_wait_reason(
                    f"the job's host has been unreachable since {since:%H:%M} UTC; the job keeps running there"
                )
                await asyncio.sleep(_POLL_INTERVAL_S)
            else:
                self.set_wait_reason(None)
                return found

    def read(self, *, ended: bool) -> None:
        """Read the progress file if a poll is due or the job has ended."""
        now_s = time.monotonic()
        if now_s >= self._next_s or ended:
            self._next_s = now_s + _POLL_INTERVAL_S
            self._latest_line = self._reader.read_progress()

    def flush(self) -> None:
        """Report the progress line that `read` last read as the attempt's progress, if it has changed."""
        if self._latest_line and self._latest_line != self._line:
            self._line = self._latest_line
            parsed = parse_progress_line(self._redaction.redact_text(self._line))
            self._assignment.progress = update_progress(self._assignment.progress, *parsed, time.monotonic())
