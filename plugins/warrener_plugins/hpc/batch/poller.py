"""Derives the status of attempts from their status files and from the batch system's job list.

With 10,000 attempts, most are unchanged from one poll to the next, so their states are cached. An attempt's files are
read only if it has a new event, or if its files and the batch system disagree.

Only the runner's exit report (`exit.json`) is trusted for the result of a command, because batch systems alter exit
codes and report jobs as completed that never started. If a job (a *member* of a job array) ends without an exit report,
its final state is inferred from the batch system and saved in the attempt's directory, as its *verdict*.

A job waits for as long as the batch system lists it as pending, whatever reason it gives.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import signal
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from warrener.model.ids import AttemptRef
from warrener.targets.base import NEVER_STARTED, JobActive, JobFinished, JobLost, JobStatus, JobStatusUnknown
from warrener_plugins.hpc.batch.attempt_starter import BatchAttemptStarter
from warrener_plugins.hpc.batch.base import PENDING_PHASES, STARTED_PHASES, BatchJobStatus, JobArrayMember
from warrener_plugins.hpc.batch.job_array_files import JobArrayFileStore
from warrener_plugins.hpc.batch.job_list_cache import BatchQueueCache, filter_pending
from warrener_plugins.hpc.batch.status_files import (
    AttemptStartEndMarkerWatcher,
    AttemptStatusFiles,
    append_to_log,
    deliver_secrets,
    read_status_files,
    save_verdict,
    try_block_start,
    was_signalled,
)
from warrener_plugins.hpc.batch.submitter import BatchJobCounts, BatchSystemTimings
from warrener_plugins.hpc.batch.system import BatchSystem

_KILLED_STATES: Final[dict[str, JobFinished]] = {
    "time": JobFinished(-signal.SIGKILL, 0.0, "timeout"),
    "memory": JobFinished(-signal.SIGKILL, 0.0, out_of_memory=True),
}

_NODE_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,100}")


def infer_final_state(
    rows: Sequence[BatchJobStatus], *, has_started: bool, log_tail: str = ""
) -> JobFinished | JobLost:
    """Infer the final state of an attempt whose jobs have all ended, from the batch system's last status.

    `log_tail` is the end of the job's error output, which is added to the error message.
    """
    if not rows:
        reason = "the job has disappeared, and the batch system has no record of how it ended"
        return JobLost(reason + _format_log_suffix(log_tail), can_requeue=has_started)
    row = rows[-1]
    if row.termination_cause in _KILLED_STATES:
        return _KILLED_STATES[row.termination_cause]
    if row.termination_cause == "user" and (has_started or not row.node):
        return JobFinished(
            -signal.SIGTERM, 0.0, error=f"job {row.id} was cancelled in the batch system {row.reason}".strip()
        )
    return _describe_loss(row, log_tail, has_started=has_started)


def _describe_loss(row: BatchJobStatus, log_tail: str, *, has_started: bool) -> JobLost:
    if row.termination_cause == "parked":
        what = "was stopped by the batch system" if has_started else "cannot start"
        return JobLost(f"job {row.id} {what}: {row.reason or row.native_state}{_format_log_suffix(log_tail)}")
    if row.termination_cause == "user":  # A batch system may itself cancel a job that a node cannot start.
        return JobLost(f"job {row.id} failed to start on node {row.node}")
    if row.phase != "ended":
        consequence = "the cause was not reported" if row.phase in STARTED_PHASES else "requeued"
        return JobLost(
            f"job {row.id} was interrupted in the batch system, and {consequence} ({row.reason or row.native_state})"
        )
    summary = "was terminated by the cluster" if row.termination_cause else "ended without reporting a result"
    where = f" on node {row.node}" if row.node else ""
    state = f"{row.native_state}: {row.reason}" if row.reason and not row.termination_cause else row.native_state
    return JobLost(
        f"job {row.id} {summary}{where} ({state}){_format_log_suffix(log_tail)}",
        can_requeue=has_started or row.termination_cause in ("preempted", "node_failure"),
    )


def find_failed_node(rows: Sequence[BatchJobStatus], node: str) -> str:
    """Return the node that lost an attempt or failed to start it. The result is empty if the job was preempted.

    `node` is the node on which the attempt started, if it did. It is needed because a requeued job no longer has a
    node.
    """
    if rows and rows[-1].termination_cause == "preempted":
        return ""
    found = node or (rows[-1].node if rows else "")
    return found if _NODE_NAME_PATTERN.fullmatch(found) else ""


def attribute_external_stop(end: JobFinished, rows: Sequence[BatchJobStatus]) -> JobFinished | JobLost:
    """Return the final state of an attempt that may have been stopped from outside, with the batch system's cause.

    The runner cannot know who sent the signal: the job itself, a user, or the cluster preempting the job. The batch
    system's status tells them apart.
    """
    if not rows or (rows[-1].phase == "ended" and not rows[-1].termination_cause):
        return end
    inferred = infer_final_state(rows, has_started=True)
    if isinstance(inferred, JobLost):
        return inferred
    return replace(end, stop_reason=inferred.stop_reason, error=inferred.error, out_of_memory=inferred.out_of_memory)


def _format_log_suffix(log_tail: str) -> str:
    return f": {log_tail}" if log_tail else ""


_NOT_SUBMITTED: Final = JobActive("queued", "not submitted yet")
_MAX_QUOTED_BYTES: Final = 500
_EVALUATION_BATCH_SIZE: Final = 50
"""The number of attempts whose inferred final states are saved together.

Each such group needs one thread call, and one check that this worker has not been replaced.
"""


@dataclass(slots=True, eq=False)
class TrackedBatchAttempt:
    """What the worker knew about an attempt's job in the batch system at the last poll."""

    ref: AttemptRef
    directory: Path
    secrets: Mapping[str, str] | None = None
    is_starting: bool = False
    stop_requested_s: float | None = None
    """When the attempt was requested to stop."""
    is_blocked: bool | None = None
    """Whether the stop request came before any job had started the attempt. `None` until that has been determined."""
    status_files: AttemptStatusFiles | None = None
    state: JobStatus = _NOT_SUBMITTED
    event_count: int = 1
    """The number of events seen for the attempt. `events_read` is that number when its files were last read."""
    events_read: int = 0
    poll_number: int = -1
    """The value of the queue's `poll_count` when the attempt was last evaluated."""
    missing_since_s: float | None = None
    """When the batch system stopped listing the job as active, if there is no final result yet."""
    heartbeat_mtime: int = 0
    """The runner's last heartbeat. It is tracked while the batch system does not list the job as active."""
    reported_phase: str = ""
    """The phase that was last reported to the worker."""
    end_seen_s: float | None = None
    """When the exit report was first seen. Only a query that began later can say what has happened to the job."""

    @property
    def is_finished(self) -> bool:
        return isinstance(self.state, JobFinished | JobLost)


class BatchJobPoller:
    """Tracks the status of attempts, using their files and the batch system's job list."""

    def __init__(
        self,
        attempts: Path,
        store: JobArrayFileStore,
        system: BatchSystem,
        queue: BatchQueueCache,
        starter: BatchAttemptStarter,
        *,
        timeouts: BatchSystemTimings,
    ) -> None:
        self._attempts = attempts
        self._store = store
        self._events = AttemptStartEndMarkerWatcher(attempts)
        self._system = system
        self._queue = queue
        self._starter = starter
        self._timeouts = timeouts
        self._by_name: dict[str, TrackedBatchAttempt] = {}
        """The tracked attempts, keyed by directory name."""
        self._tracked: dict[AttemptRef, TrackedBatchAttempt] = {}
        self.job_counts = BatchJobCounts(0, 0)
        self._unread: set[TrackedBatchAttempt] = set()
        self._last_polled: tuple[Sequence[TrackedBatchAttempt], int] = ((), -1)
        self._last_reported: Sequence[TrackedBatchAttempt] = ()
        self._has_unfinished = self._has_new_states = False

    def get_or_track(self, ref: AttemptRef) -> TrackedBatchAttempt:
        """Return the tracked state of an attempt, and start tracking it if necessary."""
        attempt = self._tracked.get(ref)
        if attempt is None:
            attempt = self._tracked[ref] = self._by_name[ref.file_name] = TrackedBatchAttempt(
                ref, self._attempts / ref.file_name
            )
        return attempt

    @property
    def tracked_count(self) -> int:
        return len(self._tracked)

    def list_tracked(self) -> Sequence[TrackedBatchAttempt]:
        return list(self._tracked.values())

    def untrack(self, ref: AttemptRef) -> None:
        """Stop tracking an attempt and remove its event files. This method blocks on disk I/O."""
        attempt = self._tracked.pop(ref, None)
        if attempt is not None:
            self._unread.discard(attempt)
        self._by_name.pop(ref.file_name, None)
        if attempt is None or not attempt.is_blocked:
            self._events.remove(ref.file_name)

    def clear_stale_events(self) -> None:
        self._events.clear_stale()

    async def poll(self, tracked_attempts: Sequence[TrackedBatchAttempt]) -> JobStatusUnknown | None:
        """Update the status of the given attempts. Returns `None` on success, or the reason for the failure."""
        await self._starter.recover()
        try:
            fresh = await asyncio.to_thread(self._events.poll)
        except OSError as error:
            return JobStatusUnknown(f"cannot read the attempts directory: {error}")
        for name in fresh:
            if name in self._by_name:
                self.mark_dirty(self._by_name[name])
        poll_count = self._queue.poll_count
        # The elements are compared by identity first, so this check is cheap.
        if self._unread or (tracked_attempts, poll_count) != self._last_polled:
            await self._evaluate_changed(
                [attempt for attempt in tracked_attempts if self._has_changed(attempt, poll_count)], poll_count
            )
            self._last_polled = tracked_attempts, poll_count
            self._has_unfinished = not all(attempt.is_finished for attempt in tracked_attempts)
        if self._has_unfinished:
            self._queue.refresh_if_due()
        return None

    def mark_dirty(self, attempt: TrackedBatchAttempt) -> None:
        """Mark an attempt so that the next poll rereads its files."""
        attempt.event_count += 1
        self._unread.add(attempt)

    def mark_reported(self, tracked_attempts: Sequence[TrackedBatchAttempt]) -> bool:
        """Note that the attempts' current phases are being reported to the worker, and return whether there is news.

        There is news if an attempt has finished, or has changed phase since the previous call.
        """
        if self._last_reported is tracked_attempts and not self._has_new_states:
            return False
        self._last_reported = tracked_attempts
        self._has_new_states = False
        is_new = False
        for attempt in tracked_attempts:
            phase = attempt.state.phase if isinstance(attempt.state, JobActive) else type(attempt.state).__name__
            is_new = is_new or attempt.is_finished or phase != attempt.reported_phase
            attempt.reported_phase = phase
        return is_new

    def _has_changed(self, attempt: TrackedBatchAttempt, poll_count: int) -> bool:
        return (
            attempt.event_count != attempt.events_read or attempt.poll_number != poll_count
        ) and not attempt.is_finished

    async def _evaluate_changed(self, changed: Sequence[TrackedBatchAttempt], poll_count: int) -> None:
        await self._refresh_status_files(
            [
                attempt
                for attempt in changed
                if attempt.event_count != attempt.events_read or not self._is_consistent(attempt)
            ]
        )
        for first in range(0, len(changed), _EVALUATION_BATCH_SIZE):
            for attempt, state in (await self._evaluate(changed[first : first + _EVALUATION_BATCH_SIZE])).items():
                if isinstance(attempt.state, JobLost):  # It was cancelled in the meantime.
                    continue
                attempt.state = self._add_job_identity(attempt, state)
                attempt.poll_number = poll_count
                if isinstance(state, JobStatusUnknown):
                    self.mark_dirty(attempt)  # Retry on the next poll.
                elif attempt.is_finished:
                    self._unread.discard(attempt)
        if changed:
            self.job_counts = self._count_jobs()
            self._has_new_states = True

    def mark_never_started(self, attempts: Collection[TrackedBatchAttempt]) -> None:
        """Finish attempts that no job can start any more, and whose jobs have been cancelled."""
        for attempt in attempts:
            if not attempt.is_finished:
                attempt.state = self._add_job_identity(attempt, NEVER_STARTED)
                self._unread.discard(attempt)
        if attempts:
            self.job_counts = self._count_jobs()
            self._has_new_states = True

    def _add_job_identity(self, attempt: TrackedBatchAttempt, state: JobStatus) -> JobStatus:
        """Return a status with the ID and the node of the attempt's job, as far as they are known."""
        if isinstance(state, JobStatusUnknown):
            return state
        job_id = node = ""
        if attempt.status_files is not None and (owner := attempt.status_files.owner) is not None:
            job_id = owner.id
            node = owner.node
        else:
            for member in self._starter.get_members(attempt.ref):
                rows = self._queue.get_member_statuses(member)
                job_id, node = (rows[-1].id, rows[-1].node) if rows else (self._queue.get_job_id(member), "")
        if isinstance(state, JobFinished):
            return replace(state, job_id=job_id, node=node)
        return state._replace(job_id=job_id, node=node)

    def _count_jobs(self) -> BatchJobCounts:
        submitted = [
            attempt.state
            for attempt in self.list_tracked()
            if not attempt.is_starting and isinstance(attempt.state, JobActive)
        ]
        return BatchJobCounts(len(submitted), sum(state.phase == "queued" for state in submitted))

    async def _refresh_status_files(self, tracked_attempts: Sequence[TrackedBatchAttempt]) -> None:
        """Reread the status files of the given attempts, and write the secrets for any job that is waiting for them."""
        if not tracked_attempts:
            return
        event_counts = [attempt.event_count for attempt in tracked_attempts]
        for attempt, event_count, status_files in zip(
            tracked_attempts,
            event_counts,
            await asyncio.to_thread(_read_all_status_files, tracked_attempts),
            strict=True,
        ):
            owner = status_files.owner
            if owner is not None and owner.batch_id and not self._queue.has_id(owner.member.batch, owner.batch_id):
                # The array was submitted twice, and the batch system may requeue this copy after `owner` is deleted.
                await asyncio.to_thread(self._store.add_recent_id, owner.member.batch, owner.batch_id)
                self._queue.add_id(owner.member.batch, owner.batch_id)
            if status_files.has_started and not (attempt.status_files and attempt.status_files.has_started):
                attempt.missing_since_s = None  # A list from before the start must not count as a sign of a requeue.
            attempt.status_files = status_files
            attempt.events_read = event_count
            # An earlier worker process requested the stop.
            if status_files.stop_requested and attempt.stop_requested_s is None:
                attempt.stop_requested_s = asyncio.get_running_loop().time()
                self._queue.refresh_debounced()
            if attempt.event_count == event_count:
                self._unread.discard(attempt)
            if status_files.needs_secrets:
                self.mark_dirty(attempt)  # Keep checking until the member has read the secrets or has exited.
                if attempt.secrets is not None:
                    # The disk may be full. The request stays, so the next poll retries.
                    with contextlib.suppress(OSError):
                        await asyncio.to_thread(deliver_secrets, attempt.directory, attempt.secrets)

    def _is_consistent(self, attempt: TrackedBatchAttempt) -> bool:
        """Return whether the batch system's status agrees with the attempt's last known status files."""
        if attempt.status_files is None or attempt.status_files.end is not None:
            return False
        rows = self._get_job_statuses(attempt.status_files, self._starter.get_members(attempt.ref))
        if attempt.status_files.has_started:
            return any(row.phase in STARTED_PHASES for row in rows)
        return bool(rows) and len(filter_pending(rows)) == len(rows)

    async def _evaluate(
        self, tracked_attempts: Sequence[TrackedBatchAttempt]
    ) -> Mapping[TrackedBatchAttempt, JobStatus]:
        """Determine the status of each attempt. Final states inferred from the batch system are saved to disk."""
        states: dict[TrackedBatchAttempt, JobStatus] = {}
        inferred: dict[TrackedBatchAttempt, JobStatus] = {}
        for attempt in tracked_attempts:
            status_files = attempt.status_files
            assert status_files is not None
            if (recorded := self._get_recorded_end(attempt, status_files)) is not None:
                states[attempt] = recorded
            elif status_files.end is None:
                inferred[attempt] = await self._evaluate_unfinished(attempt, status_files)
            else:
                inferred[attempt] = await self._evaluate_external_stop(attempt, status_files, status_files.end)
        states |= inferred
        verdicts = {attempt: state for attempt, state in inferred.items() if isinstance(state, JobFinished | JobLost)}
        if verdicts:
            verdicts |= await asyncio.to_thread(self._find_memory_kills, verdicts)
        if verdicts and not await self._starter.is_fenced():
            states.update(await asyncio.to_thread(_save_verdicts, verdicts))
        if ended := [attempt for attempt, state in states.items() if isinstance(state, JobFinished | JobLost)]:
            await asyncio.to_thread(self._copy_error_output, ended)
        return states

    def _find_memory_kills(self, ended: Collection[TrackedBatchAttempt]) -> dict[TrackedBatchAttempt, JobFinished]:
        """Return the verdicts of jobs that were killed for their memory, if only their logs show that."""
        killed = (attempt for attempt in ended if self._system.is_memory_kill(self._read_error_output(attempt)))
        return dict.fromkeys(killed, _KILLED_STATES["memory"])

    def _copy_error_output(self, attempts: Sequence[TrackedBatchAttempt]) -> None:
        for attempt in attempts:
            append_to_log(attempt.directory, self._read_error_output(attempt))

    def _read_error_output(self, attempt: TrackedBatchAttempt) -> bytes:
        return b"".join(map(self._store.read_log_tail, self._starter.get_members(attempt.ref)))

    def _get_recorded_end(self, attempt: TrackedBatchAttempt, status_files: AttemptStatusFiles) -> JobStatus | None:
        """Return the final state recorded in an attempt's files, or `None` if they are not conclusive."""
        if status_files.end is not None and status_files.is_final:
            return status_files.end
        # Wait for the first job list, which shows the jobs to cancel and the nodes to avoid.
        if status_files.verdict is not None and self._queue.poll_count:
            return self._exclude_failed_node(
                attempt,
                status_files.verdict,
                self._get_job_statuses(status_files, self._starter.get_members(attempt.ref)),
            )
        return None

    async def _evaluate_external_stop(
        self, attempt: TrackedBatchAttempt, status_files: AttemptStatusFiles, end: JobFinished
    ) -> JobStatus:
        """Return the status of an attempt whose command has failed, or was stopped by something other than its worker.

        The attempt counts as running until the batch system reports the cause, or until `report_wait_s` has passed.
        """
        now_s = asyncio.get_running_loop().time()
        since_s = attempt.end_seen_s = now_s if attempt.end_seen_s is None else attempt.end_seen_s
        is_fresh = self._queue.polled_s > since_s
        # In an older list, a pending job is one that had not started yet, and not one that was requeued.
        rows = [row for row in self._get_job_statuses(status_files, ()) if is_fresh or row.phase not in PENDING_PHASES]
        is_known = is_fresh and all(row.phase not in STARTED_PHASES for row in rows)
        if is_known and not rows and was_signalled(end) and not self._system.lists_ended_jobs:
            rows = [*await self._queue.get_history(self._starter.get_members(attempt.ref))]
            is_known = bool(rows)
        may_wait = now_s - since_s < self._timeouts.report_wait_s
        if not is_known and not was_signalled(end) and (self._queue.error or not may_wait):
            return end
        if not is_known and may_wait:
            self._queue.refresh_soon()
            self.mark_dirty(attempt)
            return JobActive("running")
        return self._exclude_failed_node(attempt, attribute_external_stop(end, rows), rows)

    async def _evaluate_unfinished(self, attempt: TrackedBatchAttempt, status_files: AttemptStatusFiles) -> JobStatus:
        members = self._starter.get_members(attempt.ref) if status_files.owner is None else {status_files.owner.member}
        if not members and not status_files.has_started and attempt.stop_requested_s is None:
            return _NOT_SUBMITTED
        rows = self._get_job_statuses(status_files, members)
        if (row := _find_active(rows, has_started=status_files.has_started)) is None:
            return await self._evaluate_missing(attempt, status_files, rows, members)
        attempt.missing_since_s = None
        return self._get_active_status(row, has_started=status_files.has_started)

    def _get_active_status(self, row: BatchJobStatus | None, *, has_started: bool) -> JobActive:
        if row is not None and row.phase == "suspended":
            return JobActive("suspended", self._system.describe_wait(row))
        if has_started:  # The files are more recent than the job list.
            return JobActive("running")
        if self._queue.error:
            return JobActive("queued", f"submitted, but {self._queue.error}")
        return JobActive("queued", self._system.describe_wait(row) if row else f"submitted to {self._system.title}")

    def _get_job_statuses(
        self, status_files: AttemptStatusFiles, members: Collection[JobArrayMember]
    ) -> Sequence[BatchJobStatus]:
        """Return the batch system's status of the job that started an attempt, or else of all jobs submitted for it."""
        if status_files.owner is not None:
            return [
                row
                for row in self._queue.get_member_statuses(status_files.owner.member)
                if row.id == status_files.owner.id
            ]
        return [row for member in members for row in self._queue.get_member_statuses(member)]

    async def _evaluate_missing(
        self,
        attempt: TrackedBatchAttempt,
        status_files: AttemptStatusFiles,
        rows: Sequence[BatchJobStatus],
        members: Collection[JobArrayMember],
    ) -> JobStatus:
        """Return the status of an attempt that has reported no result, although its job is no longer listed as active.

        The attempt keeps its status for `report_wait_s`, in case the result is late. After that, its final state is
        inferred from the batch system's records, unless those show that the job is still active.
        """
        present = self._get_active_status(None, has_started=status_files.has_started)
        polled_s = self._queue.polled_s
        is_being_cancelled = attempt.stop_requested_s is not None and not status_files.has_started
        if attempt.is_starting or polled_s == float("-inf") or (is_being_cancelled and attempt.is_blocked is not False):
            return present
        # The batch system has forgotten the job, but it is still running.
        if attempt.heartbeat_mtime != status_files.heartbeat_mtime:
            attempt.heartbeat_mtime = status_files.heartbeat_mtime
            attempt.missing_since_s = None
        if attempt.missing_since_s is None:  # The job list may be much older than the job, so its time does not count.
            attempt.missing_since_s = asyncio.get_running_loop().time()
        if rows and attempt in await asyncio.to_thread(self._find_memory_kills, [attempt]):
            return _KILLED_STATES["memory"]
        if polled_s - attempt.missing_since_s < self._timeouts.report_wait_s:
            if not rows and not self._system.lists_ended_jobs and polled_s > attempt.missing_since_s:
                rows = await self._queue.get_history(members)
            if not self._rules_out_report(rows, has_started=status_files.has_started):
                self._queue.refresh_soon()
                return present
        rows = rows or await self._queue.get_history(members)
        row = _find_active(rows, has_started=status_files.has_started)
        if row is not None and attempt.stop_requested_s is None:
            return self._get_active_status(row, has_started=status_files.has_started)
        errors = await asyncio.to_thread(self._read_error_output, attempt)
        log_tail = errors[-_MAX_QUOTED_BYTES:].decode(errors="replace").strip()
        end = self._exclude_failed_node(
            attempt, infer_final_state(rows, has_started=status_files.has_started, log_tail=log_tail), rows
        )
        return end if status_files.has_started else await asyncio.to_thread(_close_unstarted, attempt, end)

    def _rules_out_report(self, rows: Sequence[BatchJobStatus], *, has_started: bool) -> bool:
        """Return whether an exit report that is still on its way could add nothing to the batch system's status."""
        if not rows:
            return False
        cause = rows[-1].termination_cause
        return (cause == "parked" and not has_started) or (
            cause in _KILLED_STATES and not self._system.lists_ended_jobs
        )

    def _exclude_failed_node(
        self, attempt: TrackedBatchAttempt, end: JobFinished | JobLost, rows: Sequence[BatchJobStatus]
    ) -> JobFinished | JobLost:
        """If the attempt was lost, exclude its node for the task's later attempts. Returns `end` unchanged."""
        owner = attempt.status_files.owner if attempt.status_files is not None else None
        if isinstance(end, JobLost) and (node := find_failed_node(rows, owner.node if owner is not None else "")):
            self._starter.exclude_node(node, attempt.ref.task)
        return end


def _find_active(rows: Sequence[BatchJobStatus], *, has_started: bool) -> BatchJobStatus | None:
    """Return a job that is running the attempt or can still start it.

    A job that has started but is pending again was requeued. It does not count, because an attempt never runs twice.
    """
    startable = [] if has_started else [row for row in filter_pending(rows) if not row.termination_cause]
    return next((row for row in rows if row.phase in STARTED_PHASES), startable[0] if startable else None)


def _close_unstarted(attempt: TrackedBatchAttempt, end: JobFinished | JobLost) -> JobStatus:
    """Prevent any job from starting an attempt, and return its final state `end`.

    If a job has just started the attempt, return the status "running" instead.
    """
    try:
        return end if try_block_start(attempt.directory) else JobActive("running")
    except OSError as error:
        return JobStatusUnknown(f"cannot record the job's final state: {error}")


def _save_verdicts(
    verdicts: Mapping[TrackedBatchAttempt, JobFinished | JobLost],
) -> Mapping[TrackedBatchAttempt, JobFinished | JobLost]:
    return {attempt: save_verdict(attempt.directory, verdict) for attempt, verdict in verdicts.items()}


def _read_all_status_files(tracked_attempts: Sequence[TrackedBatchAttempt]) -> Sequence[AttemptStatusFiles]:
    return [read_status_files(attempt.directory) for attempt in tracked_attempts]
