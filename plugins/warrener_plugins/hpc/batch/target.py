"""The batch target. Each attempt is a job in a batch system, supervised by a runner on its compute node.

The worker runs on the login node and shares the attempt directories with the compute nodes. An attempt has the same
files as on the local target, plus `owner`, which names the member that claimed it. The files determine the attempt's
state:

    exit.json                   it has finished
    verdict                     it has finished, and the result was inferred from the batch system
    owner                       it has started; the batch system shows whether that job still exists
    no owner, in a batch        it is pending; the batch system gives the reason
    no owner, in no batch       it has only been prepared, so it is safe to submit

If an attempt is lost before it starts, it gets an empty `owner` file, so that a late job cannot run it.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal

from warrener.core.errors import FencedError, TaskFailedError
from warrener.model.ids import AttemptRef
from warrener.targets import attempt_dir as disk
from warrener.targets.active_worker_lease import FENCED_RETRY_S, FailoverLeaseDirectory
from warrener.targets.base import (
    Job,
    JobHandle,
    JobOutputReader,
    JobPostponed,
    JobStatus,
    is_disk_full,
    postpone_for_disk_space,
    reject_target_config,
)
from warrener.targets.output_reader import LocalOutputReader
from warrener_plugins.hpc.batch.attempt_starter import BatchAttemptStarter
from warrener_plugins.hpc.batch.base import BatchCommandRunner
from warrener_plugins.hpc.batch.call_batcher import CallBatcher, run_in_one_thread
from warrener_plugins.hpc.batch.canceller import BatchJobCanceller
from warrener_plugins.hpc.batch.command_runner import RateLimitedCommandRunner
from warrener_plugins.hpc.batch.job_array_files import JobArrayFileStore
from warrener_plugins.hpc.batch.job_list_cache import BatchQueueCache, filter_pending
from warrener_plugins.hpc.batch.poller import BatchJobPoller
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS, BatchSystemTimings, JobArraySubmitter
from warrener_plugins.hpc.batch.system import BatchSystem

STOP_POLL_INTERVAL_S = 5.0
"""How often a runner on a compute node checks for a stop request."""
_MAX_DIRECT_REMOVALS = 50
"""With more attempts than this, the files of cancelled pending ones are deleted in the background."""


class BatchTarget:
    """Runs jobs through a batch system.

    `attempts` is the parent of the attempt directories. It must be on a file system that the compute nodes share with
    this host. The directories for batches and events are created next to it.
    """

    provides_env: Literal[True] = True

    def __init__(
        self,
        attempts: Path,
        system: BatchSystem,
        runner: BatchCommandRunner,
        timeouts: BatchSystemTimings = DEFAULT_BATCH_TIMEOUTS,
        stop_poll_interval_s: float = STOP_POLL_INTERVAL_S,
        *,
        lease_dir: FailoverLeaseDirectory | None = None,
    ) -> None:
        """Create the target. A shorter `stop_poll_interval_s` stops jobs sooner but adds load on the file server."""
        self._attempts = attempts.absolute()
        self._timeouts = timeouts
        self._store = JobArrayFileStore(self._attempts.with_name("batches"))
        runner = self._runner = RateLimitedCommandRunner(
            runner,
            system.is_rate_limited,
            queries_per_minute=timeouts.queries_per_minute,
            updates_per_second=timeouts.updates_per_second,
        )
        submitter = JobArraySubmitter(self._store, system, runner, timeouts, lambda: self._poller.job_counts)
        self._queue = BatchQueueCache(system, runner, timeouts, self._on_queue_refresh, self._is_open)
        self._starter = BatchAttemptStarter(
            self._attempts,
            system,
            submitter,
            self._store,
            queue=self._queue,
            stop_poll_interval_s=stop_poll_interval_s,
            lease_dir=lease_dir,
        )
        self._poller = BatchJobPoller(
            self._attempts, self._store, system, self._queue, self._starter, timeouts=timeouts
        )
        self._canceller = BatchJobCanceller(self._queue, self._starter, self._poller, timeouts)
        self._removals = CallBatcher(run_in_one_thread, concurrency=2)
        self._trash: list[Path] = []
        self._trash_task: asyncio.Task[None] | None = None
        self._starting: dict[AttemptRef, asyncio.Task[JobHandle | JobPostponed]] = {}

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        reject_target_config(job)
        starting = self._starting.get(ref)
        if starting is None:
            starting = self._starting[ref] = asyncio.create_task(self._start(ref, job, metadata))
            starting.add_done_callback(lambda _: self._starting.pop(ref, None))
        return await asyncio.shield(starting)

    async def _start(self, ref: AttemptRef, job: Job, metadata: str) -> JobHandle | JobPostponed:
        try:
            return await self._submit(ref, job, metadata)
        except FencedError as error:
            return JobPostponed(str(error), FENCED_RETRY_S)
        except TaskFailedError as error:
            if not is_disk_full(error) or self._starter.get_members(ref):
                raise
            return postpone_for_disk_space(error)

    async def _submit(self, ref: AttemptRef, job: Job, metadata: str) -> JobHandle | JobPostponed:
        attempt = self._poller.get_or_track(ref)
        result = None
        attempt.secrets = job.secrets
        attempt.is_starting = True
        try:
            result = await self._starter.start(ref, job, metadata)
        finally:
            attempt.is_starting = False
            if isinstance(result, JobHandle):
                self._queue.refresh_soon()
            else:
                self._poller.untrack(ref)
        return result

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        loop = asyncio.get_running_loop()
        tracked = [self._poller.get_or_track(job.ref) for job in jobs]
        until_s = loop.time() + timeout_s
        while True:
            error = await self._poller.poll(tracked)
            remaining_s = until_s - loop.time()
            if remaining_s <= 0 or (error is None and self._poller.mark_reported(tracked)):
                return {attempt.ref: error or attempt.state for attempt in tracked}
            await asyncio.sleep(min(remaining_s, self._timeouts.file_poll_s))
            if error is not None:
                return {attempt.ref: error for attempt in tracked}

    def open_output(self, job: JobHandle) -> JobOutputReader:
        return LocalOutputReader(self.get_attempt_dir(job.ref))

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        if not await self._starter.is_fenced():
            await self._canceller.stop(self._poller.get_or_track(job.ref), reason)

    async def list_jobs(self) -> Sequence[JobHandle]:
        found = await asyncio.to_thread(lambda: list(disk.iter_attempts(self._attempts)))
        await asyncio.to_thread(self._poller.clear_stale_events)
        return [replace(job, lease_until_s=None) for job in found]

    async def clean_up(self, job: JobHandle) -> None:
        if await self._starter.is_fenced():
            return
        await self._removals.run(partial(self._remove, job.ref))
        if self._trash and (self._trash_task is None or self._trash_task.done()):
            self._trash_task = asyncio.create_task(self._empty_trash())
        for batch in await self._starter.forget(job.ref):
            await self._queue.cancel_batch(batch)
            await asyncio.to_thread(self._store.remove, batch)

    def get_attempt_dir(self, ref: AttemptRef) -> Path:
        """Return the directory that holds an attempt's files."""
        return self._attempts / ref.file_name

    def _remove(self, ref: AttemptRef) -> None:
        attempt = self._poller.get_or_track(ref)
        if attempt.is_blocked and self._poller.tracked_count > _MAX_DIRECT_REMOVALS:
            self._trash.extend(disk.set_aside_attempt_dir(attempt.directory))
        else:
            disk.remove_attempt_dir(attempt.directory)
        self._poller.untrack(ref)

    async def _empty_trash(self) -> None:
        while self._trash:
            await asyncio.to_thread(shutil.rmtree, self._trash.pop(), ignore_errors=True)

    def _is_open(self, batch: str) -> bool:
        return self._starter.is_open(batch)

    async def _on_queue_refresh(self) -> None:
        await self._canceller.cancel_stopped()
        await self._cancel_removed()
        await self._starter.reduce_time_limits(self._runner)

    async def _cancel_removed(self) -> None:
        """Cancel the pending jobs of job arrays whose directories have already been deleted.

        Such jobs reappear when the batch system's controller forgets that they had finished.

        Running members are left alone, because someone else may have removed the batch directory.
        """
        waiting = [batch for batch in self._queue.list_pending_batches() if not self._starter.is_open(batch)]
        removed = await asyncio.to_thread(self._store.find_removed, waiting) if waiting else ()
        if removed and not await self._starter.is_fenced():
            await self._queue.cancel(
                [row for batch in removed for row in filter_pending(self._queue.get_batch_statuses(batch))]
            )
