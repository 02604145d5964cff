"""Reports a job's progress from the last line of its `WARRENER_PROGRESS` file, and what a job is waiting for."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, TypeVar

from pydantic import ValidationError

from warrener.core.errors import TaskFailedError, UnavailableError
from warrener.formats.control_characters import shorten_reason
from warrener.messages.usage_and_progress import MAX_JOB_FIELD_CHARS, PilotReport, TargetJobReport
from warrener.model.attempt_progress import (
    parse_progress_line,
    update_progress,
)
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import JobActive, JobFinished, JobLost, JobOutputReader, JobStatusUnknown
from warrener.worker.executor import AssignedAttempt

T = TypeVar("T")
_POLL_INTERVAL_S: Final = 2.0
_MAX_RUN_TIME_S: Final = 1e8


def report_job(assignment: AssignedAttempt, status: JobActive | JobFinished | JobLost) -> None:
    """Record the phase, ID, node and pilot of an attempt's job. What a status lacks stays as it is known."""
    known = assignment.job or TargetJobReport(phase="queued")
    if isinstance(status, JobActive):
        phase = status.phase
    else:
        phase = "running" if known.phase != "queued" or _has_run(status) else "queued"
    job_id, node = (shorten_reason(text, MAX_JOB_FIELD_CHARS) for text in (status.job_id, status.node))
    pilot = known.pilot if job_id in ("", known.job_id) else None
    if status.pilot is not None:
        with suppress(ValidationError):  # Implausible statistics must not fail the job.
            pilot = PilotReport(**status.pilot._asdict())
    job = TargetJobReport(phase=phase, job_id=job_id or known.job_id, node=node or known.node, pilot=pilot)
    assignment.job = job
    # A pilot's usage changes all the time, so it waits for the next regular heartbeat.
    is_news = (job.phase, job.job_id, job.node) != (known.phase, known.job_id, known.node)
    if is_news and isinstance(status, JobActive) and assignment.request_heartbeat is not None:
        assignment.request_heartbeat()


def get_run_time_s(ended: JobFinished | JobLost) -> float | None:
    """Return how long a job ran, or `None` if its target reports no plausible time."""
    return ended.duration_s if isinstance(ended, JobFinished) and 0 < ended.duration_s < _MAX_RUN_TIME_S else None


def _has_run(ended: JobFinished | JobLost) -> bool:
    if isinstance(ended, JobLost):
        return not ended.never_started
    is_stopped = ended.stop_reason in ("rejected", "cancelled", "revoked")
    return ended.duration_s > 0 or bool(ended.node) or not is_stopped


class JobProgressTracker:
    """Polls a job's progress file, redacts secrets from it, and updates the assignment's progress.

    Call `read` in a thread, because the file is on a disk that may hang. `is_detached` means that the target is a
    remote or batch target, where a task is `queued` until its job is reported as running.
    """

    def __init__(
        self,
        reader: JobOutputReader,
        assignment: AssignedAttempt,
        redactor: SecretRedactor,
        readers: Executor | None = None,
        *,
        is_detached: bool = False,
    ) -> None:
        self._reader = reader
        self._assignment = assignment
        self._redaction = redactor
        self._reader_pool = readers
        self._is_detached = is_detached
        self._status: JobActive | JobStatusUnknown | None = None
        self._unreachable_since: datetime | None = None
        self._next_s = 0.0
        self._line = self._latest_line = ""
        # The job may already have waited for its inputs, or for a target that was not accepting jobs.
        self._is_waiting = assignment.progress is not None

    def set_status(self, status: JobActive | JobStatusUnknown) -> None:
        """Report the status of an unfinished job. While it is unknown, the job stays in its last known phase."""
        if status == self._status:
            return
        self._status = status
        if isinstance(status, JobStatusUnknown):
            self._report_outage(status.reason)
            return
        self._unreachable_since = None
        if self._is_detached or status.job_id or status.phase != "running" or self._assignment.job is not None:
            report_job(self._assignment, status)
        self.set_wait_reason(None if status.phase == "running" else status.reason)

    def set_end(self, ended: JobFinished | JobLost) -> None:
        """Record where a job ran and for how long, even if it was too short for any poll to see it."""
        if self._is_detached or ended.job_id or self._assignment.job is not None:
            report_job(self._assignment, ended)
            self._assignment.duration_s = get_run_time_s(ended) or 0.0

    def _report_outage(self, reason: str) -> None:
        since = self._unreachable_since = self._unreachable_since or datetime.now(UTC)
        what = "status has been unknown" if self._reader_pool is None else "host has been unreachable"
        self.set_wait_reason(f"the job's {what} since {since:%H:%M} UTC, which does not stop the job: {reason}")

    def set_wait_reason(self, reason: str | None) -> None:
        """Record why the job is waiting at its target, or `None` if it is no longer waiting.

        The wait does not count towards the job's timeout, because a cluster's queue may take days.
        """
        if reason is not None:
            self.stop_timeout()
            self._assignment.report_wait(reason)
            self._line = ""
        elif self._is_waiting:
            self._assignment.timeout_start_s = asyncio.get_running_loop().time()
            self._assignment.report_wait("")
            self.flush()
        self._is_waiting = reason is not None
        if self._assignment.job is not None and self._assignment.job.job_id:
            # The batch system enforces the limit. Only it knows for how long the job was suspended.
            self.stop_timeout()

    async def read_with_retry(self, read: Callable[[], T]) -> T:
        """Call `read` in a thread and return its result, retrying for as long as the job's target is unreachable.

        In the meantime, the attempt's progress message reports the outage.
        """
        while True:
            try:
                found = await asyncio.get_running_loop().run_in_executor(self._reader_pool, read)
            except UnavailableError as error:
                self._report_outage(str(error))
                await asyncio.sleep(_POLL_INTERVAL_S)
            except TaskFailedError:  # The target has answered.
                self.set_wait_reason(None)
                raise
            else:
                self._unreachable_since = None
                self.set_wait_reason(None)
                return found

    def stop_timeout(self) -> None:
        """Keep the time from now on from counting towards the job's timeout."""
        self._assignment.timeout_start_s = float("inf")

    def read(self, *, ended: bool) -> None:
        """Read the progress file if a poll is due or the job has ended."""
        now_s = time.monotonic()
        if now_s >= self._next_s or ended:
            self._next_s = now_s + _POLL_INTERVAL_S
            self._latest_line = self._reader.read_progress()

    @property
    def latest_line(self) -> str:
        """The progress line that `read` last read."""
        return self._latest_line

    def flush(self) -> None:
        """Report the progress line that `read` last read as the attempt's progress, if it has changed."""
        if self._latest_line and self._latest_line != self._line:
            self._line = self._latest_line
            parsed = parse_progress_line(self._redaction.redact_text(self._line))
            self._assignment.progress = update_progress(self._assignment.progress, *parsed, time.monotonic())
