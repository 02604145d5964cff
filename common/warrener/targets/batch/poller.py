"""The states of attempts, kept from one look to the next.

Most of 10,000 attempts are as they were. Files are read of those only that have news, and of those whose files and
whose batch system do not agree.

How a member ended that has left no report, from the words of its batch system.

Only a report says how a command ended: batch systems change exit codes, and call jobs completed that never began.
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

from warrener.core.ids import AttemptRef
from warrener.targets.base import NEVER_STARTED, JobActive, JobFinished, JobLost, JobStatus, JobStatusUnknown
from warrener.targets.batch.base import BatchJobStatus, BatchMember, BatchSystem
from warrener.targets.batch.queue import BatchQueueCache, filter_pending
from warrener.targets.batch.starter import BatchAttemptStarter
from warrener.targets.batch.status_files import (
    AttemptStatusFiles,
    NodeEventWatcher,
    deliver_secrets,
    read_status_files,
    save_verdict,
    try_block_start,
)
from warrener.targets.batch.store import BatchStore
from warrener.targets.batch.submitter import BatchTimeouts, JobCounts

_KILLED_STATES: Final[dict[str, JobFinished]] = {
    "time": JobFinished(-signal.SIGKILL, 0.0, "timeout"),
    "memory": JobFinished(-signal.SIGKILL, 0.0, out_of_memory=True),
}

_NODE_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,100}")


def infer_final_state(
    rows: Sequence[BatchJobStatus], *, has_started: bool, log_tail: str = ""
) -> JobFinished | JobLost:
    """Return the end of an attempt whose members are all gone. `said`: the last lines of their log."""
    if not rows:
        return JobLost(f"its job is gone, and the batch system knows nothing of its end{_format_log_suffix(log_tail)}")
    row = rows[-1]
    if row.termination_cause in _KILLED_STATES:
        return _KILLED_STATES[row.termination_cause]
    if (
        row.termination_cause == "a person" and row.node and not has_started
    ):  # Slurm itself cancels what a node cannot start
        return JobLost(f"job {row.id} did not begin on node {row.node}", is_target_fault=True)
    if row.termination_cause == "a person":
        return JobFinished(-signal.SIGTERM, 0.0, error=f"job {row.id} was cancelled there {row.reason}".strip())
    if row.phase != "ended":
        then = "the batch system does not say by whom" if row.phase == "running" else "put back into the queue"
        return JobLost(f"job {row.id} was interrupted there, and {then} ({row.reason or row.native_state})", True)
    how = "was ended by the site" if row.termination_cause else "ended without a report"
    where = f" on node {row.node}" if row.node else ""
    return JobLost(
        f"job {row.id} {how}{where} ({row.native_state}){_format_log_suffix(log_tail)}",
        row.termination_cause in ("the site", "its node"),
    )


def find_failed_node(rows: Sequence[BatchJobStatus], node: str) -> str:
    """Return the node that has lost an attempt, or could not begin it; empty if the site took the attempt from there.

    `node` is where it has begun, if it has: a job that was put back into the queue has none any more.
    """
    if rows and rows[-1].termination_cause == "the site":
        return ""
    found = node or (rows[-1].node if rows else "")
    return found if _NODE_NAME_PATTERN.fullmatch(found) else ""


def attribute_external_stop(end: JobFinished, rows: Sequence[BatchJobStatus]) -> JobFinished | JobLost:
    """Return the end of an attempt that another program than its worker has ended, as far as its runner can tell.

    The runner cannot know who that was: the job itself, a person, or the site that needs the node for something else.
    """
    if not rows or (rows[-1].phase == "ended" and not rows[-1].termination_cause):
        return end
    inferred = infer_final_state(rows, has_started=True)
    if isinstance(inferred, JobLost):
        return inferred
    return replace(end, stop_reason=inferred.stop_reason, error=inferred.error, out_of_memory=inferred.out_of_memory)


def _format_log_suffix(log_tail: str) -> str:
    return f": {log_tail}" if log_tail else ""


_NOT_SUBMITTED: Final = JobActive("waiting", "it is not submitted yet")
_EVALUATION_BATCH_SIZE: Final = 50
"""The verdicts of so many share one thread, and one check of the keeper."""


@dataclass(slots=True, eq=False)
class TrackedAttempt:
    """An attempt, as the last look has it."""

    ref: AttemptRef
    directory: Path
    secrets: Mapping[str, str] | None = None
    is_starting: bool = False
    stop_requested_s: float | None = None
    """When it was told to end."""
    status_files: AttemptStatusFiles | None = None
    state: JobStatus = _NOT_SUBMITTED
    event_count: int = 1
    """How often something was heard of it, and how often before its files were read."""
    events_read: int = 0
    poll_number: int = -1
    """The number of the batch system's answer by which it was judged."""
    missing_since_s: float | None = None
    """Since when the batch system has nothing at work of it, while it has told no end."""
    heartbeat_mtime: int = 0
    """The last sign of life of its runner, if the batch system does not have its job at work."""
    reported_phase: str = ""
    """The phase that the worker has heard of last."""
    unschedulable_since_s: float | None = None
    """Since when the batch system says that it will never start."""

    @property
    def is_finished(self) -> bool:
        return isinstance(self.state, JobFinished | JobLost)


class BatchJobPoller:
    """Tells the states of attempts, from their files and from what the batch system says."""

    def __init__(
        self,
        attempts: Path,
        store: BatchStore,
        system: BatchSystem,
        queue: BatchQueueCache,
        starter: BatchAttemptStarter,
        *,
        timeouts: BatchTimeouts,
    ) -> None:
        self._attempts, self._store, self._events = attempts, store, NodeEventWatcher(attempts)
        self._system, self._queue, self._starter, self._timeouts = system, queue, starter, timeouts
        self._by_name: dict[str, TrackedAttempt] = {}
        """All of them, by the names of their folders."""
        self._tracked: dict[AttemptRef, TrackedAttempt] = {}
        self.job_counts = JobCounts(0, 0)
        self._unread: set[TrackedAttempt] = set()
        self._last_polled: tuple[Sequence[TrackedAttempt], int] = ((), -1)
        self._last_reported: Sequence[TrackedAttempt] = ()
        self._has_unfinished = self._has_new_states = False

    def get_or_track(self, ref: AttemptRef) -> TrackedAttempt:
        """Return what is kept of an attempt."""
        attempt = self._tracked.get(ref)
        if attempt is None:
            attempt = self._tracked[ref] = self._by_name[ref.file_name] = TrackedAttempt(
                ref, self._attempts / ref.file_name
            )
        return attempt

    def list_tracked(self) -> Sequence[TrackedAttempt]:
        return list(self._tracked.values())

    def untrack(self, ref: AttemptRef) -> None:
        """Forget an attempt; this waits for a disk."""
        attempt = self._tracked.pop(ref, None)
        if attempt is not None:
            self._unread.discard(attempt)
        self._by_name.pop(ref.file_name, None)
        self._events.remove(ref.file_name)

    def clear_stale_events(self) -> None:
        self._events.clear_stale()

    async def poll(self, tracked_attempts: Sequence[TrackedAttempt]) -> JobStatusUnknown | None:
        """Bring the states of some attempts up to date; return why that is not possible, if so."""
        await self._starter.recover()
        try:
            fresh = await asyncio.to_thread(self._events.poll)
        except OSError as error:
            return JobStatusUnknown(f"the folder of the attempts cannot be read: {error}")
        for name in fresh:
            if name in self._by_name:
                self.mark_dirty(self._by_name[name])
        poll_count = self._queue.poll_count
        if (
            self._unread or (tracked_attempts, poll_count) != self._last_polled
        ):  # compared by identity first, so this takes no time
            await self._evaluate_changed(
                [attempt for attempt in tracked_attempts if self._has_changed(attempt, poll_count)], poll_count
            )
            self._last_polled = tracked_attempts, poll_count
            self._has_unfinished = not all(attempt.is_finished for attempt in tracked_attempts)
        if self._has_unfinished:
            self._queue.refresh_if_due()
        return None

    def mark_dirty(self, attempt: TrackedAttempt) -> None:
        """Take it that something has happened to an attempt."""
        attempt.event_count += 1
        self._unread.add(attempt)

    def mark_reported(self, tracked_attempts: Sequence[TrackedAttempt]) -> bool:
        """Take the present phases for told; return whether one of them is new, or an end."""
        if self._last_reported is tracked_attempts and not self._has_new_states:
            return False
        self._last_reported, self._has_new_states, is_new = tracked_attempts, False, False
        for attempt in tracked_attempts:
            phase = attempt.state.phase if isinstance(attempt.state, JobActive) else type(attempt.state).__name__
            is_new = is_new or attempt.is_finished or phase != attempt.reported_phase
            attempt.reported_phase = phase
        return is_new

    def _has_changed(self, attempt: TrackedAttempt, poll_count: int) -> bool:
        return (
            attempt.event_count != attempt.events_read or attempt.poll_number != poll_count
        ) and not attempt.is_finished

    async def _evaluate_changed(self, changed: Sequence[TrackedAttempt], poll_count: int) -> None:
        await self._refresh_status_files(
            [
                attempt
                for attempt in changed
                if attempt.event_count != attempt.events_read or not self._is_consistent(attempt)
            ]
        )
        for first in range(0, len(changed), _EVALUATION_BATCH_SIZE):
            for attempt, state in (await self._evaluate(changed[first : first + _EVALUATION_BATCH_SIZE])).items():
                attempt.state, attempt.poll_number = state, poll_count
                if isinstance(state, JobStatusUnknown):
                    self.mark_dirty(attempt)  # read it again
                elif attempt.is_finished:
                    self._unread.discard(attempt)
        if changed:
            self._has_new_states, self.job_counts = True, self._count_jobs()

    def _count_jobs(self) -> JobCounts:
        submitted = [
            attempt.state
            for attempt in self.list_tracked()
            if not attempt.is_starting and isinstance(attempt.state, JobActive)
        ]
        return JobCounts(len(submitted), sum(state.phase == "waiting" for state in submitted))

    async def _refresh_status_files(self, tracked_attempts: Sequence[TrackedAttempt]) -> None:
        """Read the files of some attempts, and bring their members the secrets that they ask for."""
        if not tracked_attempts:
            return
        event_counts = [attempt.event_count for attempt in tracked_attempts]
        for attempt, event_count, status_files in zip(
            tracked_attempts,
            event_counts,
            await asyncio.to_thread(_read_all_status_files, tracked_attempts),
            strict=True,
        ):
            attempt.status_files, attempt.events_read = status_files, event_count
            if status_files.stop_requested and attempt.stop_requested_s is None:  # by an earlier life
                attempt.stop_requested_s = asyncio.get_running_loop().time()
            if attempt.event_count == event_count:
                self._unread.discard(attempt)
            if status_files.needs_secrets:
                self.mark_dirty(attempt)  # until it has them, or has left
                if attempt.secrets is not None:
                    with contextlib.suppress(OSError):  # the disk is full, say; it goes on asking
                        await asyncio.to_thread(deliver_secrets, attempt.directory, attempt.secrets)

    def _is_consistent(self, attempt: TrackedAttempt) -> bool:
        """Tell whether the batch system says of an attempt what its files have said."""
        if attempt.status_files is None or attempt.status_files.end is not None:
            return False
        rows = self._get_job_statuses(attempt.status_files, self._starter.get_members(attempt.ref))
        if attempt.status_files.has_started:
            return any(row.phase == "running" for row in rows)
        return bool(rows) and len(filter_pending(rows)) == len(rows)

    async def _evaluate(self, tracked_attempts: Sequence[TrackedAttempt]) -> Mapping[TrackedAttempt, JobStatus]:
        """Return the states of some attempts, once the new verdicts among them are written down."""
        states: dict[TrackedAttempt, JobStatus] = {}
        concluded: dict[TrackedAttempt, JobStatus] = {}
        for attempt in tracked_attempts:
            status_files = attempt.status_files
            assert status_files is not None
            if (recorded := self._get_recorded_end(attempt, status_files)) is not None:
                states[attempt] = recorded
            elif status_files.end is None:
                concluded[attempt] = await self._evaluate_unfinished(attempt, status_files)
            else:
                concluded[attempt] = self._evaluate_external_stop(attempt, status_files, status_files.end)
        if stopped := [attempt for attempt, state in concluded.items() if state is NEVER_STARTED]:
            concluded |= await asyncio.to_thread(
                lambda: {attempt: _close_unstarted(attempt, NEVER_STARTED) for attempt in stopped}
            )
        states |= concluded
        verdicts = {attempt: state for attempt, state in concluded.items() if isinstance(state, JobFinished | JobLost)}
        if verdicts and not await self._starter.is_fenced():
            states.update(await asyncio.to_thread(_save_verdicts, verdicts))
        return states

    def _get_recorded_end(self, attempt: TrackedAttempt, status_files: AttemptStatusFiles) -> JobStatus | None:
        """Return the end that the files of an attempt have; None if they do not settle it."""
        if status_files.end is not None and status_files.is_final:
            return status_files.end
        if (
            status_files.verdict is not None and self._queue.poll_count
        ):  # the answer says what is left to cancel or to avoid
            return self._exclude_failed_node(
                attempt,
                status_files.verdict,
                self._get_job_statuses(status_files, self._starter.get_members(attempt.ref)),
            )
        return None

    def _evaluate_external_stop(
        self, attempt: TrackedAttempt, status_files: AttemptStatusFiles, end: JobFinished
    ) -> JobStatus:
        """Let the batch system say who has ended an attempt, if it does so soon."""
        now_s = asyncio.get_running_loop().time()
        since_s = attempt.missing_since_s = now_s if attempt.missing_since_s is None else attempt.missing_since_s
        rows = self._get_job_statuses(status_files, ())
        is_known = self._queue.polled_s > since_s and all(row.phase != "running" for row in rows)
        if not is_known and now_s - since_s < self._timeouts.report_wait_s:
            self._queue.refresh_soon()
            self.mark_dirty(attempt)
            return JobActive("running")
        return self._exclude_failed_node(attempt, attribute_external_stop(end, rows), rows)

    async def _evaluate_unfinished(self, attempt: TrackedAttempt, status_files: AttemptStatusFiles) -> JobStatus:
        members = self._starter.get_members(attempt.ref) if status_files.owner is None else {status_files.owner.member}
        if not members and not status_files.has_started and attempt.stop_requested_s is None:
            return _NOT_SUBMITTED
        rows = self._get_job_statuses(status_files, members)
        # A job that has begun and waits was put back into the queue; nothing runs twice, so it is gone.
        could_begin = [row for row in filter_pending(rows) if not row.termination_cause]
        if active := [row for row in rows if row.phase == "running"] or (
            could_begin if not status_files.has_started else []
        ):
            attempt.missing_since_s = None
            # Files are newer than the answers of the batch system.
            return (
                JobActive("running") if status_files.has_started else await self._evaluate_pending(attempt, active[0])
            )
        return await self._evaluate_missing(attempt, status_files, rows, members)

    async def _evaluate_pending(self, attempt: TrackedAttempt, row: BatchJobStatus) -> JobStatus:
        """Return what an attempt waits for. One that will never start is given up after some time."""
        reason = self._system.describe_pending(row)
        if row.phase != "never" or self._queue.error:
            attempt.unschedulable_since_s = None if row.phase != "never" else attempt.unschedulable_since_s
            return JobActive("waiting", self._queue.error or reason)
        attempt.unschedulable_since_s = (
            self._queue.polled_s if attempt.unschedulable_since_s is None else attempt.unschedulable_since_s
        )
        if self._queue.polled_s - attempt.unschedulable_since_s < self._timeouts.unschedulable_s:
            return JobActive("waiting", reason)
        return await asyncio.to_thread(_close_unstarted, attempt, JobFinished(0, 0.0, "refused", reason))

    def _get_job_statuses(
        self, status_files: AttemptStatusFiles, members: Collection[BatchMember]
    ) -> Sequence[BatchJobStatus]:
        """Return the job that has an attempt, or all those that could still take it."""
        if status_files.owner is not None:
            self._queue.add_id(status_files.owner.member.batch, status_files.owner.batch_id)
            return [
                row
                for row in self._queue.get_member_statuses(status_files.owner.member)
                if row.id == status_files.owner.id
            ]
        return [row for member in members for row in self._queue.get_member_statuses(member)]

    async def _evaluate_missing(
        self,
        attempt: TrackedAttempt,
        status_files: AttemptStatusFiles,
        rows: Sequence[BatchJobStatus],
        members: Collection[BatchMember],
    ) -> JobStatus:
        """Judge an attempt that the batch system does not have at work, and that has told no end."""
        present = (
            JobActive("running")
            if status_files.has_started
            else JobActive("waiting", self._queue.error or "it was submitted")
        )
        polled_s = self._queue.polled_s
        if attempt.is_starting or polled_s == float("-inf"):
            return present
        if (
            attempt.stop_requested_s is not None
            and not status_files.has_started
            and polled_s > attempt.stop_requested_s
        ):
            return NEVER_STARTED  # unless a job takes it before `_judge` has closed it
        if attempt.heartbeat_mtime != status_files.heartbeat_mtime:  # the batch system has forgotten it, and it runs on
            attempt.heartbeat_mtime, attempt.missing_since_s = status_files.heartbeat_mtime, None
        attempt.missing_since_s = polled_s if attempt.missing_since_s is None else attempt.missing_since_s
        if polled_s - attempt.missing_since_s < self._timeouts.report_wait_s:
            self._queue.refresh_soon()
            return present
        names = sorted({member.batch for member in members})
        if not rows and names:
            rows = [row for row in await self._queue.get_history(names) if row.member in members]
        log_tail = await asyncio.to_thread(self._store.read_log_tail, names[0]) if names else ""
        end = self._exclude_failed_node(
            attempt, infer_final_state(rows, has_started=status_files.has_started, log_tail=log_tail), rows
        )
        return end if status_files.has_started else await asyncio.to_thread(_close_unstarted, attempt, end)

    def _exclude_failed_node(
        self, attempt: TrackedAttempt, end: JobFinished | JobLost, rows: Sequence[BatchJobStatus]
    ) -> JobFinished | JobLost:
        """Keep the next attempt off the node that has lost this one."""
        owner = attempt.status_files.owner if attempt.status_files is not None else None
        if isinstance(end, JobLost) and (node := find_failed_node(rows, owner.node if owner is not None else "")):
            self._starter.exclude_node(node, attempt.ref.task)
        return end


def _close_unstarted(attempt: TrackedAttempt, end: JobFinished | JobLost) -> JobStatus:
    """Return the end of an attempt that has not begun, once no job can take it any more."""
    try:
        return end if try_block_start(attempt.directory) else JobActive("running")
    except OSError as error:
        return JobStatusUnknown(f"its end cannot be written down: {error}")


def _save_verdicts(
    verdicts: Mapping[TrackedAttempt, JobFinished | JobLost],
) -> Mapping[TrackedAttempt, JobFinished | JobLost]:
    return {attempt: save_verdict(attempt.directory, verdict) for attempt, verdict in verdicts.items()}


def _read_all_status_files(tracked_attempts: Sequence[TrackedAttempt]) -> Sequence[AttemptStatusFiles]:
    return [read_status_files(attempt.directory) for attempt in tracked_attempts]
