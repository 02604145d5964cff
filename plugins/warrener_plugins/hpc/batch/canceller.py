"""Stops attempts and cancels their batch jobs, thousands at a time.

A runner that has started obeys the `stop` file. Any other attempt is blocked with an empty `owner` file, and is
finished as soon as the batch system has received the request to cancel its job. Only jobs that the batch system has
listed as ours are cancelled, because it reuses IDs after losing its state.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Final

from warrener.targets.attempt_dir import write_stop_reason
from warrener_plugins.hpc.batch.attempt_starter import BatchAttemptStarter
from warrener_plugins.hpc.batch.base import BatchJobStatus
from warrener_plugins.hpc.batch.call_batcher import CallBatcher, run_in_one_thread
from warrener_plugins.hpc.batch.job_list_cache import BatchQueueCache, filter_pending
from warrener_plugins.hpc.batch.poller import BatchJobPoller, TrackedBatchAttempt
from warrener_plugins.hpc.batch.status_files import try_block_start, try_stop_unclaimed
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings

_MAX_WINDOWS: Final = 25
"""For how many batching windows a steady stream of stop requests may delay the first cancellation."""


class BatchJobCanceller:
    """Records stop requests, and cancels the jobs that no runner will stop."""

    def __init__(
        self, queue: BatchQueueCache, starter: BatchAttemptStarter, poller: BatchJobPoller, timeouts: BatchSystemTimings
    ) -> None:
        self._queue = queue
        self._starter = starter
        self._poller = poller
        self._timeouts = timeouts
        self._files = CallBatcher(run_in_one_thread)
        self._lock = asyncio.Lock()
        self._has_new_requests = False
        self._task: asyncio.Task[None] | None = None

    async def stop(self, attempt: TrackedBatchAttempt, reason: str) -> None:
        """Record a stop request. Its job is cancelled in the background, together with those of other requests."""
        await self._files.run(partial(_record_stop, attempt, reason))
        if attempt.stop_requested_s is None:
            attempt.stop_requested_s = asyncio.get_running_loop().time()
        self._has_new_requests = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._cancel_after_burst())

    async def _cancel_after_burst(self) -> None:
        while self._has_new_requests:
            for _ in range(_MAX_WINDOWS):
                if self._has_new_requests:
                    self._has_new_requests = False
                    await asyncio.sleep(self._timeouts.batch_window_s)
            await self.cancel_stopped()

    async def cancel_stopped(self) -> None:
        """Cancel the jobs of stopped attempts that are not running or are overdue."""
        async with self._lock:
            tracked = self._poller.list_tracked()
            stopped = [attempt for attempt in tracked if attempt.stop_requested_s is not None]
            if not stopped or await self._starter.is_fenced():
                return
            await self._starter.recover()
            await asyncio.to_thread(_block_all, [attempt for attempt in stopped if attempt.is_blocked is None])
            rows: list[BatchJobStatus] = []
            unstarted = []
            for attempt in stopped:
                jobs = await self._find_jobs(attempt)
                if jobs is None:
                    self._queue.refresh_debounced()
                elif attempt.is_blocked:
                    rows += jobs
                    unstarted.append(attempt)
                else:
                    rows += [job for job in jobs if job.phase != "running" or self._is_overdue(attempt)]
                    self._queue.refresh_soon()
            if await self._queue.cancel(rows):
                self._poller.mark_never_started(unstarted)

    async def _find_jobs(self, attempt: TrackedBatchAttempt) -> Sequence[BatchJobStatus] | None:
        """Return an attempt's unfinished jobs, or `None` if the job list is too old to tell."""
        members = self._starter.get_members(attempt.ref)
        rows = [row for member in members for row in self._queue.get_member_statuses(member)]
        if attempt.is_finished or attempt.stop_requested_s is None:
            return filter_pending(rows)
        is_stale = self._queue.polled_s <= attempt.stop_requested_s
        if attempt.is_starting or (is_stale and not (rows and attempt.is_blocked)):
            return None
        return [row for row in rows or await self._queue.get_history(members) if row.phase != "ended"]

    def _is_overdue(self, attempt: TrackedBatchAttempt) -> bool:
        since_s = attempt.stop_requested_s
        return since_s is not None and self._queue.polled_s - since_s > self._timeouts.stop_grace_s


def _record_stop(attempt: TrackedBatchAttempt, reason: str) -> None:
    if try_stop_unclaimed(attempt.directory):
        attempt.is_blocked = True
    else:
        write_stop_reason(attempt.directory, reason)


def _block_all(attempts: Sequence[TrackedBatchAttempt]) -> None:
    for attempt in attempts:
        with contextlib.suppress(OSError):  # The disk may be full. The next query of the job list tries again.
            attempt.is_blocked = None if attempt.is_starting else try_block_start(attempt.directory)
