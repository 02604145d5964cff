"""Gives jobs to a target, and keeps their handles until they are removed.

Each job is stored with its dispatch and its claim, from which a restarted worker rebuilds its attempt.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Literal

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import await_uninterruptibly
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import AttemptRef, InstanceId, WorkerName
from warrener.targets.base import (
    Job,
    JobFinished,
    JobHandle,
    JobLost,
    JobNotStartedError,
    JobPostponed,
    LeaseEnforcingTarget,
    Target,
    TargetUnreachable,
)
from warrener.targets.job_lists import JobList
from warrener.targets.local import LocalTarget
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.attempts.cancellation import await_uninterrupted
from warrener_services.job_submission.attempts.poller import JobStatusPoller

log = structlog.get_logger(__name__)

MAX_CONCURRENT_STARTS = 1000
"""The maximum number of jobs that are being started concurrently, which is two full job arrays.

Starting a job takes more memory than waiting for it, on both hosts, and Python returns little of that memory to the
system.
"""
_SLOW_START_S = 5.0


class JobLauncher:
    """Starts, kills and removes the jobs of one worker on its target.

    The workers of a site share the directory of the attempts, so each job is stored with the name of its `worker`.
    """

    def __init__(self, target: Target, site: SiteLayout, worker: WorkerName) -> None:
        self._target = target
        self._leasing_target = target if isinstance(target, LeaseEnforcingTarget) else None
        self._site = site
        self._worker = worker
        self.poller = JobStatusPoller(target)
        self._handles: dict[AttemptRef, JobHandle] = {}
        self._start_semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)

    @property
    def handles(self) -> Mapping[AttemptRef, JobHandle]:
        """The jobs that exist at the target."""
        return self._handles

    async def start(self, assignment: AssignedAttempt, job: Job) -> JobHandle:
        """Start a job as soon as the target accepts it. If it exists by then, it is returned despite a stop request."""
        dispatch = assignment.dispatch
        if dispatch.max_queued_s is not None and self._leasing_target is None:
            assignment.dispatch = dispatch.model_copy(update={"queued_until_s": time.time() + dispatch.max_queued_s})
        return await self._submit(assignment, job, self._start_semaphore)

    async def start_listed(self, assignment: AssignedAttempt, job: Job, job_list: JobList) -> JobHandle:
        """Do the same with `LocalTarget.start_listed`. A stop request or a shutdown closes the list.

        Raises:
            JobNotStartedError: If the job has not started.
        """
        assert isinstance(self._target, LocalTarget)
        job = job.with_changes(lease_until_s=_get_lease_deadline_s(assignment))
        metadata = self.encode_metadata(assignment)
        started = await self._target.start_listed(assignment.ref, job, job_list, metadata=metadata)
        try:
            if (handle := await await_uninterruptibly(started, job_list.close)) is None:
                raise JobNotStartedError
            self._handles[assignment.ref] = handle
            if _get_lease_deadline_s(assignment) != job.lease_until_s:
                await self.extend_lease(assignment)
        except asyncio.CancelledError:
            if started.exception() is not None or (handle := started.result()) is None:
                raise
            self._handles[assignment.ref] = handle
            if assignment.stop_reason is None:
                raise
        return handle

    async def resume(self, assignment: AssignedAttempt, job: Job) -> None:
        """Give the target a recovered job again, because an earlier worker may have exited before submitting it."""
        if assignment.stop_reason is None:
            await self._submit(assignment, job, contextlib.nullcontext())  # It may be running, so it must not wait.

    async def _submit(
        self, assignment: AssignedAttempt, job: Job, limit: AbstractAsyncContextManager[object]
    ) -> JobHandle:
        try:
            while True:
                async with limit:
                    result = await self._try_start(assignment, job)
                if not isinstance(result, JobPostponed):
                    break
                # A job may already exist at a target that is unreachable, or after a restart of the worker.
                if not isinstance(result, TargetUnreachable) and assignment.ref not in self._handles:
                    _raise_if_overdue(assignment, result.reason)
                log.info("job is waiting for its target", attempt=str(assignment.ref), reason=result.reason)
                assignment.report_wait(result.reason, down=isinstance(result, TargetUnreachable))
                await asyncio.sleep(result.retry_after_s)
            if assignment.progress is not None and assignment.progress.is_target_down:
                assignment.report_wait("")
        except asyncio.CancelledError:
            if assignment.stop_reason is None or assignment.ref not in self._handles:
                raise
        # Also return a job that should stop, because it may be running or may already have finished.
        return self._handles[assignment.ref]

    async def _try_start(self, assignment: AssignedAttempt, job: Job) -> JobHandle | JobPostponed:
        """Submit a job to the target once, and return its handle or the reason why it was postponed.

        If this coroutine is cancelled, it still waits for the target's answer, so that a started job is not forgotten.
        """
        job = job.with_changes(lease_until_s=_get_lease_deadline_s(assignment))
        starting = asyncio.ensure_future(
            self._target.start(assignment.ref, job, metadata=self.encode_metadata(assignment))
        )
        notice = asyncio.get_running_loop().call_later(_SLOW_START_S, _report_slow_start, assignment)
        try:
            handle = await asyncio.shield(starting)
        except asyncio.CancelledError:
            with contextlib.suppress(TaskFailedError):  # In that case no job was started.
                handle = await await_uninterrupted(starting)
                if isinstance(handle, JobHandle):
                    self._handles[assignment.ref] = handle
            raise
        finally:
            notice.cancel()
        if isinstance(handle, JobHandle):
            self._handles[assignment.ref] = handle
            if _get_lease_deadline_s(assignment) != job.lease_until_s:  # The lease was extended in the meantime.
                await self.extend_lease(assignment)
        return handle

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        """Give an attempt's job, if it exists, the attempt's current lease."""
        if (handle := self._handles.get(assignment.ref)) is not None:
            await self.set_lease(handle, _get_lease_deadline_s(assignment))

    async def set_lease(self, handle: JobHandle, until_s: float) -> None:
        """Let a job run until a time on the boot-time clock, if its target has leases."""
        if self._leasing_target is not None:
            await self._leasing_target.extend_lease(handle, until_s)

    async def kill(self, handle: JobHandle, reason: Literal["cancelled", "revoked"]) -> JobFinished | JobLost:
        """Kill a job unless it has ended, and return its final status."""
        await self._target.kill(handle, reason)
        return await self.poller.wait_for_exit(handle)

    async def remove(self, ref: AttemptRef) -> None:
        """Forget a job that has ended or was never started, and remove its files at the target."""
        await self._target.clean_up(self._handles.pop(ref, JobHandle(ref, "")))

    async def list_own_jobs(self) -> list[JobHandle]:
        """Return the jobs that a worker with this name has left at the target."""
        return [handle for handle in await self._target.list_jobs() if is_owned_by(self._worker, handle)]

    async def recover_lists(self) -> Sequence[JobHandle]:
        """Call `LocalTarget.recover_lists` for a worker with this name. Other targets have no lists."""
        if not isinstance(self._target, LocalTarget):
            return ()
        return await self._target.recover_lists(partial(is_owned_by, self._worker))

    def encode_metadata(self, assignment: AssignedAttempt) -> str:
        """Return the text that is stored with an attempt's job."""
        dispatch = assignment.dispatch.model_dump_json(exclude_defaults=True, exclude={"history"})
        claim = json.dumps({"worker": self._worker, "instance_id": assignment.instance_id, "token": assignment.token})
        return f'{claim[:-1]}, "dispatch": {dispatch}}}'

    def adopt(self, handle: JobHandle) -> AssignedAttempt:
        """Take over a job of an earlier worker process, and return its attempt.

        Damaged metadata raises `ValueError`, `KeyError`, `TypeError` or `RecursionError`.
        """
        metadata = json.loads(handle.metadata)
        assignment = AssignedAttempt(
            dispatch=Dispatch.model_validate(metadata["dispatch"]),
            site=self._site,
            token=metadata["token"],
            instance_id=InstanceId(metadata["instance_id"]),
            lease_until_s=handle.lease_until_s,
            log=discard_log,  # The worker replaces this with its own log function.
        )
        self._handles[handle.ref] = handle
        return assignment


def _raise_if_overdue(assignment: AssignedAttempt, reason: str) -> None:
    until_s = assignment.dispatch.queued_until_s
    if until_s is not None and time.time() > until_s:
        raise TaskFailedError(FailureCause.EXPIRED, reason)


def _report_slow_start(assignment: AssignedAttempt) -> None:
    if assignment.job is not None and not (assignment.progress and assignment.progress.is_target_down):
        since = datetime.now(UTC) - timedelta(seconds=_SLOW_START_S)
        assignment.report_wait(f"submitted, but its target has not answered since {since:%H:%M} UTC")


def is_owned_by(worker: WorkerName, handle: JobHandle) -> bool:
    """Return whether a job was started by this worker, according to the job's metadata.

    If the metadata is damaged and names no worker, a job on the local host counts as this worker's.
    """
    try:
        metadata = json.loads(handle.metadata)
    except (ValueError, RecursionError):
        prefix, _, rest = handle.metadata.partition('{"worker": "')
        return rest.startswith(f'{worker}"') if rest and not prefix else bool(handle.lease_until_s)
    return isinstance(metadata, dict) and metadata.get("worker") == worker


def _get_lease_deadline_s(assignment: AssignedAttempt) -> float:
    if assignment.lease_until_s is None or assignment.dispatch.on_lost != "retry":
        return float("inf")  # The task would not be retried elsewhere, so the job may keep running without its worker.
    return assignment.lease_until_s
