"""Follows one job from its start to its end, and forwards its status, its log and its progress."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple, TypeVar

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import (
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    JobStatusUnknown,
)
from warrener.targets.output_reader import MemoryOutputReader
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.attempts.logs import JobLogFollower
from warrener_services.job_submission.attempts.poller import JobStatusPoller
from warrener_services.job_submission.attempts.progress import JobProgressTracker

T = TypeVar("T")
LOG_POLL_INTERVAL_S = 0.2
"""How often a running job's output is polled for its live log."""
MAX_LOCAL_POLL_INTERVAL_S = 5.0
MAX_REMOTE_POLL_INTERVAL_S = 15.0
"""The polls of a job slow down to these intervals while it reports neither output nor progress."""
_POLL_BACKOFF = 1.25
FULL_RATE_JOB_COUNT = 66
"""Above this number of running jobs, each one is polled less often, so that the total cost stays constant."""
_MIN_DEADLINE_CHECK_S = 0.5
_MAX_DEADLINE_CHECK_S = 60.0
"""Timers do not count the time during which the machine is suspended, whereas a start timeout does."""


class HostAccess(NamedTuple):
    """How a worker reads the output of the jobs on a host.

    Attributes:
        max_poll_interval_s: The longest time between two polls of a silent job.
        can_be_unreachable: Whether a running job's status can change, because its host stops answering.
        readers: The threads that read, unless those are the shared ones.
        is_detached: Whether a job counts as queued until its target reports it as running.
    """

    max_poll_interval_s: float
    can_be_unreachable: bool
    readers: Executor | None
    is_detached: bool

    @classmethod
    def create(cls, *, is_local: bool, is_detached: bool) -> HostAccess:
        """Return the access to the worker's own file system, or to a remote one."""
        if is_local:
            return cls(MAX_LOCAL_POLL_INTERVAL_S, can_be_unreachable=False, readers=None, is_detached=is_detached)
        # Remote readers may wait for a login that needs a shared thread.
        readers = ThreadPoolExecutor(thread_name_prefix="output-reader")
        return cls(MAX_REMOTE_POLL_INTERVAL_S, can_be_unreachable=True, readers=readers, is_detached=is_detached)


class JobFollower:
    """Follows the job of one attempt.

    Attributes:
        log: What has been forwarded of its output.
        progress: Reports its status and its progress.
    """

    def __init__(
        self, assignment: AssignedAttempt, reader: JobOutputReader, redactor: SecretRedactor, host: HostAccess
    ) -> None:
        self._host = host
        self._reader = reader
        self._queued_until_s = assignment.dispatch.queued_until_s
        self.log = JobLogFollower(reader, assignment, redactor)
        self.progress = JobProgressTracker(reader, assignment, redactor, host.readers, is_detached=host.is_detached)

    async def wait_for_end(self, poller: JobStatusPoller, handle: JobHandle) -> JobFinished | JobLost:
        """Forward the job's status and output until it ends, and return its final status.

        Raises:
            TaskFailedError: If the job is still queued after its start timeout. The caller must then kill it.
        """
        if handle.ended is not None:
            return handle.ended
        ending = poller.get_exit_future(handle)
        interval_s = LOG_POLL_INTERVAL_S
        while not ending.done():
            if (status := poller.get_status(handle)) is not None:
                self.progress.set_status(status)
            if not isinstance(status, JobActive) or status.phase != "running":  # There is no new output to poll.
                timeout_s = self._check_start_timeout(status, poller.polled_at_s)
                await asyncio.wait([poller.wait_for_change(handle)], timeout=timeout_s)
                continue
            self._queued_until_s = None
            # A change of status, such as an outage, must not wait for a slow poll.
            events: set[asyncio.Future[Any]] = {ending}
            if self._host.can_be_unreachable:
                events.add(poller.wait_for_change(handle))
            shared_interval_s = LOG_POLL_INTERVAL_S * poller.running_count / FULL_RATE_JOB_COUNT
            await asyncio.wait(events, timeout=max(interval_s, shared_interval_s), return_when=asyncio.FIRST_COMPLETED)
            if not ending.done():
                before = (self.log.read_bytes, self.progress.latest_line)
                await self._read(lambda: None, ended=False)
                if before == (self.log.read_bytes, self.progress.latest_line):
                    interval_s = min(interval_s * _POLL_BACKOFF, self._host.max_poll_interval_s)
                else:
                    interval_s = LOG_POLL_INTERVAL_S
        self.progress.set_end(ending.result())
        return ending.result()

    def _check_start_timeout(self, status: JobActive | JobStatusUnknown | None, polled_at_s: float) -> float | None:
        """Raise `TaskFailedError` if the job has missed its start timeout, and otherwise return when to check again.

        Only a poll that began after the deadline proves this. The job may have started since an earlier one.
        """
        if self._queued_until_s is None or not isinstance(status, JobActive) or status.phase != "queued":
            return None
        if polled_at_s > self._queued_until_s:
            raise TaskFailedError(FailureCause.EXPIRED, status.reason)
        return min(max(self._queued_until_s - time.time(), _MIN_DEADLINE_CHECK_S), _MAX_DEADLINE_CHECK_S)

    async def read_rest(self, ended: JobFinished | JobLost, then: Callable[[JobOutputReader], T]) -> T:
        """Forward the rest of an ended job's output, and return what `then` makes of its reader, which may block."""
        try:
            if isinstance(ended, JobFinished) and ended.is_silent:
                self.progress.set_wait_reason(None)
                return then(MemoryOutputReader())
            if isinstance(self._reader, MemoryOutputReader):
                self.log.read(ended=True)
                self.log.flush()
                self.progress.set_wait_reason(None)
                return then(self._reader)
            return await self._read(partial(then, self._reader), ended=True)
        finally:
            self.progress.stop_timeout()

    async def _read(self, then: Callable[[], T], *, ended: bool) -> T:
        def read() -> T:
            self.log.read(ended=ended)
            self.progress.read(ended=ended)
            return then()

        try:
            return await self.progress.read_with_retry(read)
        finally:
            self.log.flush()
            self.progress.flush()
