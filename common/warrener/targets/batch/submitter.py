"""Attempts that come together are submitted together, one batch after another.

Where many of ours wait already, a new one loses nothing by waiting here for others: the more there are, the larger the
batches. A site that takes no more is left alone until a tenth of ours has left it, or for some minutes.

A submission that was not confirmed may have been taken. A job of it that has begun proves so. Else the batch is looked
for by its name, and submitted again only if two good answers in a row do not have it. Should it be there all the same,
each attempt still runs once: its members take it by a link.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import structlog

from warrener.targets.base import JobStatusUnknown
from warrener.targets.batch.base import (
    BatchSystem,
    SubmitAccepted,
    SubmitDeferred,
    SubmitRejected,
    SubmitResult,
    SubmitTooLarge,
    SubmitUnconfirmed,
)
from warrener.targets.batch.command_runner import CommandRunner
from warrener.targets.batch.store import MAX_BATCH_SIZE, AttemptSubmission, BatchStore, StoredBatch

log = structlog.get_logger(__name__)

_REQUIRED_CLEAN_POLLS = 2
_MAX_BACKOFF_S = 300.0


class BatchTimeouts(NamedTuple):
    """How long a target waits, in seconds, and how often it asks.

    `gather`: for attempts that come together, and `max_batch_window_s` where many wait already; `look`: between two looks at
    files; `ask`: between two questions to the batch system, and `ask_soon`: the first time after a change; `settle`:
    for the report of a member that is gone; `doubt`: between two looks for a batch in doubt; `again`: until a refused
    submission is tried again; `end`: until a job that was told to end is cancelled, if its runner does not heed that;
    `never`: until a job is given up that will not start as it is.
    """

    batch_window_s: float = 0.2
    file_poll_s: float = 1.0
    queue_poll_s: float = 60.0
    fast_queue_poll_s: float = 10.0
    report_wait_s: float = 90.0
    confirm_poll_s: float = 30.0
    resubmit_delay_s: float = 30.0
    stop_grace_s: float = 45.0
    unschedulable_s: float = 600.0
    max_batch_window_s: float = 10.0
    queries_per_minute: int = 6
    updates_per_second: int = 2


DEFAULT_BATCH_TIMEOUTS = BatchTimeouts()


class JobCounts(NamedTuple):
    """How many attempts are at the batch system, and how many of them have not begun."""

    total: int
    waiting: int


@dataclass(slots=True)
class _PendingBatch:
    """Attempts that ask for the same, since the first of them came."""

    since_s: float
    attempts: list[tuple[AttemptSubmission, asyncio.Future[StoredBatch | SubmitDeferred | SubmitRejected]]] = field(
        default_factory=list
    )


class BatchSubmitter:
    """Submits attempts. A batch that an earlier life left in doubt is settled by `confirm`."""

    def __init__(
        self,
        store: BatchStore,
        system: BatchSystem,
        runner: CommandRunner,
        timeouts: BatchTimeouts,
        get_job_counts: Callable[[], JobCounts],
    ) -> None:
        self._store, self._system, self._runner, self._timeouts = store, system, runner, timeouts
        self._get_job_counts = get_job_counts
        self._pending: dict[tuple[str, ...], _PendingBatch] = {}
        self._task: asyncio.Task[None] | None = None
        self._batch_full = asyncio.Event()
        self._lock = asyncio.Lock()
        self._max_batch_size = MAX_BATCH_SIZE
        """How many members the next batch may have: sites have limits of their own, and the rest of them changes."""
        self._deferral = SubmitDeferred("")
        """Why the site takes no more."""
        self._backoff_until_s = float("-inf")
        self._resume_below = 0
        self._backoff_s = 0.0

    def get_deferral(self) -> SubmitDeferred | None:
        """Return why nothing is submitted now; None if something may be."""
        return self._deferral if self.get_retry_delay_s() > 0 else None

    def get_retry_delay_s(self) -> float:
        """Return after how long the site is asked again to take jobs."""
        if self._get_job_counts().total < self._resume_below:
            return 0.0
        return max(0.0, self._backoff_until_s - asyncio.get_running_loop().time())

    async def submit(self, attempt: AttemptSubmission) -> StoredBatch | SubmitDeferred | SubmitRejected:
        """Submit an attempt with others; return its batch, or why it has none. Raises OSError."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[StoredBatch | SubmitDeferred | SubmitRejected] = loop.create_future()
        pending = self._pending.setdefault(attempt.resource_options, _PendingBatch(loop.time()))
        pending.attempts.append((attempt, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._submit_all())
        elif len(pending.attempts) >= self._max_batch_size:
            self._batch_full.set()
        return await future

    async def confirm(self, stored: StoredBatch) -> StoredBatch | SubmitDeferred | SubmitRejected:
        """Find out whether a batch was submitted, and submit it if it was not."""
        while (accepted := await self._find_started(stored.batch.name)) is None:
            try:
                async with asyncio.timeout(self._timeouts.confirm_poll_s):
                    await self._lock.acquire()
            except TimeoutError:  # another doubt has the turn, and a job of this batch may have begun meanwhile
                continue
            try:
                result = await self._submit_until_resolved(stored, unconfirmed=True)
            finally:
                self._lock.release()
            return SubmitDeferred(result.reason) if isinstance(result, SubmitTooLarge) else result
        return await self._record_accepted(stored, accepted)

    async def _submit_all(self) -> None:
        """Submit what is gathered, each kind when it is due or when there is enough of it for a batch."""
        while self._pending:
            resource_options, pending = min(self._pending.items(), key=lambda item: self._get_due_time_s(item[1]))
            remaining_s = self._get_due_time_s(pending) - asyncio.get_running_loop().time()
            if remaining_s <= 0:
                await self._submit_pending(resource_options, pending)
                continue
            self._batch_full.clear()
            try:
                async with asyncio.timeout(remaining_s):
                    await self._batch_full.wait()
            except TimeoutError:
                pass

    def _get_due_time_s(self, pending: _PendingBatch) -> float:
        """Return when a batch of these is to be submitted."""
        if len(pending.attempts) >= self._max_batch_size:
            return float("-inf")
        share = min(1.0, self._get_job_counts().waiting / MAX_BATCH_SIZE)
        return pending.since_s + max(self._timeouts.batch_window_s, share * self._timeouts.max_batch_window_s)

    async def _submit_pending(self, resource_options: tuple[str, ...], pending: _PendingBatch) -> None:
        entries = pending.attempts[: self._max_batch_size]
        del pending.attempts[: self._max_batch_size]
        pending.since_s = asyncio.get_running_loop().time()
        if not pending.attempts:
            del self._pending[resource_options]
        result: StoredBatch | SubmitDeferred | SubmitTooLarge | SubmitRejected
        try:
            result = self.get_deferral() or await self._submit_batch([attempt for attempt, _ in entries])
        except Exception as error:  # noqa: BLE001 - whoever waits shall hear of it
            for _, future in entries:
                future.set_exception(error)
            return
        if isinstance(result, SubmitTooLarge):
            self._max_batch_size = max(1, len(entries) // 2)
            if len(entries) > 1:
                requeued = self._pending.setdefault(resource_options, pending)
                requeued.attempts[:0], requeued.since_s = entries, float("-inf")
                return
            result = SubmitDeferred(result.reason)
        if isinstance(result, SubmitDeferred):
            self._start_backoff(result)
        elif isinstance(result, StoredBatch):
            self._max_batch_size = min(MAX_BATCH_SIZE, self._max_batch_size + self._max_batch_size // 4 + 1)
            self._backoff_s = 0.0
        for _, future in entries:
            future.set_result(result)

    def _start_backoff(self, result: SubmitDeferred) -> None:
        """Submit nothing until a tenth of ours has left, or for a while, which grows with each refusal."""
        if result is self._deferral:
            return
        self._backoff_s = min(_MAX_BACKOFF_S, max(self._timeouts.resubmit_delay_s, 2 * self._backoff_s))
        self._deferral, self._backoff_until_s = result, asyncio.get_running_loop().time() + self._backoff_s
        self._resume_below = self._get_job_counts().total * 9 // 10

    async def _submit_batch(
        self, attempts: Sequence[AttemptSubmission]
    ) -> StoredBatch | SubmitDeferred | SubmitTooLarge | SubmitRejected:
        async with self._lock:
            return await self._submit_until_resolved(
                await asyncio.to_thread(self._store.create, attempts), unconfirmed=False
            )

    async def _submit_until_resolved(
        self, stored: StoredBatch, *, unconfirmed: bool
    ) -> StoredBatch | SubmitDeferred | SubmitTooLarge | SubmitRejected:
        """Submit until the answer is clear."""
        name, command = stored.batch.name, self._system.build_submit_command(stored.batch)
        result: SubmitResult = SubmitUnconfirmed("its worker has ended")
        if not unconfirmed:
            result = await self._runner.run(command)
        while isinstance(result, SubmitUnconfirmed):
            log.warning("a batch may have been submitted or not; looking for it", batch=name, reason=result.reason)
            found = await self._find_submitted(name)
            result = await self._runner.run(command) if found is None else found
        if not isinstance(result, SubmitAccepted):
            await asyncio.to_thread(self._store.remove, name)
            return result
        return await self._record_accepted(stored, result)

    async def _record_accepted(self, stored: StoredBatch, accepted: SubmitAccepted) -> StoredBatch:
        await asyncio.to_thread(self._store.record_submitted, stored.batch.name, accepted.id)
        return replace(stored, id=accepted.id)

    async def _find_started(self, name: str) -> SubmitAccepted | None:
        number = await asyncio.to_thread(self._store.find_started_id, name)
        return None if number is None else SubmitAccepted(number)

    async def _find_submitted(self, name: str) -> SubmitAccepted | None:
        """Look for a batch, by its jobs and by its name, until two good answers agree that it is not there."""
        clean_polls = 0
        while clean_polls < _REQUIRED_CLEAN_POLLS:
            await asyncio.sleep(self._timeouts.confirm_poll_s)
            if accepted := await self._find_started(name):
                return accepted
            current = await self._runner.run(self._system.build_status_command())
            history = await self._runner.run(self._system.build_history_command([name]))
            if isinstance(current, JobStatusUnknown):
                clean_polls = 0
                continue
            known = [*current, *(() if isinstance(history, JobStatusUnknown) else history)]
            if ids := {row.batch_id for row in known if row.member.batch == name}:
                return SubmitAccepted(
                    min(ids, key=int)
                )  # another job can only have copied the name from an earlier one
            clean_polls += 1
        return None
