"""Polls all jobs on a target with one request, and passes each result to the attempt that is waiting for it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Final

from warrener.model.ids import AttemptRef
from warrener.targets.base import (
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobStatus,
    JobStatusUnknown,
    LeaseEnforcingTarget,
    Target,
)

_POLL_TIMEOUT_S: Final = 10.0
_ERROR_DELAY_S: Final = 0.2
COALESCE_WINDOW_S: Final = 0.01
MAX_UNCOALESCED_JOBS: Final = 64
"""With more jobs, those that start or finish within the window share one poll, whose cost grows with their number."""
_RUNNING: Final = JobActive("running")


class JobStatusPoller:
    """Polls a target, and notifies each waiting attempt when its job finishes."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._jobs: dict[AttemptRef, JobHandle] = {}
        self._exit_futures: dict[AttemptRef, asyncio.Future[JobFinished | JobLost]] = {}
        self._poll_task: asyncio.Task[None] | None = None
        self._is_polling = self._is_long_poll = False
        self._is_detached = not isinstance(target, LeaseEnforcingTarget)
        self._statuses: dict[AttemptRef, JobActive | JobStatusUnknown] = {}
        self._paused_count = 0
        self._changes: dict[AttemptRef, asyncio.Future[None]] = {}
        self.polled_at_s = 0.0
        """When the poll began that `get_status` is based on, as a Unix time."""

    def get_status(self, job: JobHandle) -> JobActive | JobStatusUnknown | None:
        """Return an unfinished job's status as of the last poll, or `None` if no poll has included it.

        A job on the worker's own host counts as running unless its target says otherwise.
        """
        status = self._statuses.get(job.ref)
        return status if self._is_detached or isinstance(status, JobActive) else _RUNNING

    def wait_for_change(self, job: JobHandle) -> asyncio.Future[None]:
        """Return a future that completes when a job's status changes.

        Each job can have only one such future at a time.
        """
        change = self._changes[job.ref] = asyncio.get_running_loop().create_future()
        return change

    @property
    def running_count(self) -> int:
        """The number of jobs that are neither queued nor suspended."""
        return len(self._jobs) - self._paused_count

    async def wait_for_exit(self, job: JobHandle) -> JobFinished | JobLost:
        """Wait for a job to finish. Cancelling the wait does not affect the job."""
        return await asyncio.shield(self.get_exit_future(job))

    def get_exit_future(self, job: JobHandle) -> asyncio.Future[JobFinished | JobLost]:
        """Return the future for a job's final status. Callers must not cancel it."""
        if job.ref not in self._exit_futures:
            self._jobs[job.ref] = job
            self._exit_futures[job.ref] = asyncio.get_running_loop().create_future()
            if self._is_polling and not self._is_long_poll and self._poll_task and not self._poll_task.done():
                return self._exit_futures[job.ref]  # A stream of new jobs must not keep every poll from finishing.
            if self._poll_task is not None and self._is_polling:
                self._poll_task.cancel()  # The poll in progress does not include this job.
            if self._poll_task is None or self._is_polling or self._poll_task.done():
                self._poll_task = asyncio.create_task(self._run_poll_loop())
        return self._exit_futures[job.ref]

    async def _run_poll_loop(self) -> None:
        while self._jobs:
            self._is_polling = False
            await asyncio.sleep(COALESCE_WINDOW_S if len(self._jobs) > MAX_UNCOALESCED_JOBS else 0)
            self._is_polling = True
            started_s = time.time()
            states = await self._poll_all()
            self.polled_at_s = started_s
            before = self._statuses
            self._statuses = {
                ref: state for ref, state in states.items() if isinstance(state, (JobActive, JobStatusUnknown))
            }
            self._paused_count = sum(
                isinstance(state, JobActive) and state.phase != "running" for state in states.values()
            )
            for ref in [ref for ref in self._changes if before.get(ref) != self._statuses.get(ref)]:
                self._notify_change(ref)
            for ref, state in states.items():
                if isinstance(state, Exception):
                    self._pop_exit_future(ref).set_exception(state)
                elif isinstance(state, JobFinished | JobLost):
                    self._pop_exit_future(ref).set_result(state)
            if states.keys() <= self._jobs.keys():  # No job has ended. Do not spin if the target returns early.
                await asyncio.sleep(COALESCE_WINDOW_S)

    async def _poll_all(self) -> Mapping[AttemptRef, JobStatus | Exception]:
        """Poll all jobs. If that fails, poll each one separately, so that one faulty job does not affect the others."""
        jobs = tuple(self._jobs.values())
        self._is_long_poll = not self._is_detached or self._jobs.keys() <= self._statuses.keys()
        try:
            return await self._target.poll(jobs, _POLL_TIMEOUT_S if self._is_long_poll else 0)
        except Exception:  # noqa: BLE001 - the error is passed on to the affected waiter
            await asyncio.sleep(_ERROR_DELAY_S)
            return {job.ref: await self._poll_one(job) for job in jobs}

    async def _poll_one(self, job: JobHandle) -> JobStatus | Exception:
        try:
            return (await self._target.poll((job,), 0))[job.ref]
        except Exception as error:  # noqa: BLE001
            return error

    def _notify_change(self, ref: AttemptRef) -> None:
        change = self._changes.pop(ref, None)
        if change is not None and not change.done():
            change.set_result(None)

    def _pop_exit_future(self, ref: AttemptRef) -> asyncio.Future[JobFinished | JobLost]:
        del self._jobs[ref]
        self._notify_change(ref)
        return self._exit_futures.pop(ref)
