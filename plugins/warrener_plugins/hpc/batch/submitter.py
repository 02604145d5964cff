"""Groups attempts that arrive at about the same time into batches, and submits the batches one at a time.

If many of our jobs are already pending, a new attempt loses nothing by waiting here for others. The batching window
therefore grows with the number of pending jobs. When the cluster stops accepting jobs, submission pauses until a tenth
of our jobs have left it, or for up to five minutes.

An unconfirmed submission may still have been accepted. A job of that batch that has started proves it. Otherwise the
batch is searched for by name, and is resubmitted only if two consecutive successful queries do not list it. If that
still produces a duplicate, each attempt runs only once, because members claim attempts with an atomic hard link.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import structlog

from warrener.core.concurrency import wait_for_event
from warrener.targets.base import JobStatusUnknown
from warrener_plugins.hpc.batch.base import (
    BatchCommandRunner,
    BatchSubmitAccepted,
    BatchSubmitDeferred,
    BatchSubmitRejected,
    BatchSubmitTooLarge,
    BatchSubmitUnconfirmed,
    JobArray,
    SubmitResult,
)
from warrener_plugins.hpc.batch.job_array_files import (
    MAX_BATCH_SIZE,
    AttemptToSubmit,
    JobArrayFileStore,
    StoredJobArray,
)
from warrener_plugins.hpc.batch.system import BatchSystem

log = structlog.get_logger(__name__)

_REQUIRED_CLEAN_POLLS = 2
_MAX_RESUBMISSIONS = 1
_MAX_BACKOFF_S = 300.0
_MAX_SEPARATE_NAMES = 10
"""An array has only one job name. Up to this many waiting tasks get their own arrays; more share one, for speed."""
SubmitOutcome = StoredJobArray | BatchSubmitDeferred | BatchSubmitRejected
_RequestKey = tuple[tuple[str, ...], float | None]
"""The `resource_options` and `reduced_time_s` that the attempts of an array have in common."""


class BatchSystemTimings(NamedTuple):
    """Timeouts, polling intervals and rate limits of a batch target.

    Attributes:
        batch_window_s: How long to wait for more attempts before submitting a batch.
        file_poll_s: The interval between checks of the status files.
        queue_poll_s: The interval between queries of the batch system.
        fast_queue_poll_s: The delay before the first query after a change.
        report_wait_s: How long to wait for the exit report of a member that is no longer listed.
        confirm_poll_s: The interval between searches for an unconfirmed batch.
        resubmit_delay_s: The initial delay before a deferred submission is retried.
        stop_grace_s: How long a runner has to obey a stop request before its job is cancelled.
        max_batch_window_s: The batching window when many jobs are already pending.
        pilot_delay_s: How long a backlog must last for a further pilot, or be gone before one is cancelled.
        queries_per_minute: The rate limit for status queries.
        updates_per_second: The rate limit for submissions and cancellations.
    """

    batch_window_s: float = 0.2
    file_poll_s: float = 1.0
    queue_poll_s: float = 60.0
    fast_queue_poll_s: float = 10.0
    report_wait_s: float = 90.0
    confirm_poll_s: float = 30.0
    resubmit_delay_s: float = 30.0
    stop_grace_s: float = 45.0
    max_batch_window_s: float = 10.0
    pilot_delay_s: float = 10.0
    queries_per_minute: int = 6
    updates_per_second: int = 2


DEFAULT_BATCH_TIMEOUTS = BatchSystemTimings()


class BatchJobCounts(NamedTuple):
    """The number of attempts in the batch system, and how many of them have not started."""

    total: int
    waiting: int


@dataclass(slots=True)
class _PendingJobArray:
    """Attempts with the same resource options that are waiting to be submitted, and when the wait began."""

    since_s: float
    attempts: list[tuple[AttemptToSubmit, asyncio.Future[SubmitOutcome]]] = field(default_factory=list)


class JobArraySubmitter:
    """Collects attempts with equal resource requests, and submits them to the batch system as job arrays."""

    def __init__(
        self,
        store: JobArrayFileStore,
        system: BatchSystem,
        runner: BatchCommandRunner,
        timeouts: BatchSystemTimings,
        get_job_counts: Callable[[], BatchJobCounts],
    ) -> None:
        self._store = store
        self._system = system
        self._runner = runner
        self._timeouts = timeouts
        self._get_job_counts = get_job_counts
        self._pending: dict[_RequestKey, _PendingJobArray] = {}
        self._task: asyncio.Task[None] | None = None
        self._batch_full = asyncio.Event()
        self._lock = asyncio.Lock()
        self._max_batch_size = MAX_BATCH_SIZE
        """The size limit for the next batch. It adapts, because clusters have limits whose remaining headroom varies.
        """
        self._deferral = BatchSubmitDeferred("")
        """The reason why the cluster last deferred a submission."""
        self._backoff_until_s = float("-inf")
        self._resume_below = 0
        self._backoff_s = 0.0

    def get_deferral(self) -> BatchSubmitDeferred | None:
        """Return the reason why submissions are paused, or `None` if they are not."""
        return self._deferral if self.get_retry_delay_s() > 0 else None

    def get_retry_delay_s(self) -> float:
        """Return the time until submissions resume."""
        if self._get_job_counts().total < self._resume_below:
            return 0.0
        return max(0.0, self._backoff_until_s - asyncio.get_running_loop().time())

    async def submit(self, attempt: AttemptToSubmit) -> SubmitOutcome:
        """Submit an attempt as part of a batch, and return that batch or the reason why it was not submitted.

        Raises:
            OSError: If the batch cannot be stored.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[SubmitOutcome] = loop.create_future()
        key = attempt.resource_options, attempt.reduced_time_s
        pending = self._pending.setdefault(key, _PendingJobArray(loop.time()))
        pending.attempts.append((attempt, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._submit_all())
        elif len(pending.attempts) >= self._max_batch_size:
            self._batch_full.set()
        return await future

    async def confirm(self, stored: StoredJobArray) -> SubmitOutcome:
        """Check whether a job array with an unconfirmed submission reached the batch system, and submit it if not."""
        while (accepted := await self._find_started(stored.batch.name)) is None:
            try:
                async with asyncio.timeout(self._timeouts.confirm_poll_s):
                    await self._lock.acquire()
            except TimeoutError:  # Another batch holds the lock. A job of this batch may have started in the meantime.
                continue
            try:
                result = await self._submit_until_resolved(stored, unconfirmed=True)
            finally:
                self._lock.release()
            return BatchSubmitDeferred(result.reason) if isinstance(result, BatchSubmitTooLarge) else result
        return await self._record_accepted(stored, accepted)

    async def _submit_all(self) -> None:
        """Submit each group of waiting attempts as a job array, once it is full or has waited long enough for more."""
        while self._pending:
            key, pending = min(self._pending.items(), key=lambda item: self._get_due_time_s(item[1]))
            remaining_s = self._get_due_time_s(pending) - asyncio.get_running_loop().time()
            if remaining_s <= 0:
                await self._submit_pending(key, pending)
                continue
            self._batch_full.clear()
            await wait_for_event(self._batch_full, remaining_s)

    def _get_due_time_s(self, pending: _PendingJobArray) -> float:
        """Return the time at which a group of pending attempts should be submitted."""
        if len(pending.attempts) >= self._max_batch_size:
            return float("-inf")
        return pending.since_s + self._get_window_s()

    def _get_window_s(self) -> float:
        share = min(1.0, self._get_job_counts().waiting / MAX_BATCH_SIZE)
        return max(self._timeouts.batch_window_s, share * self._timeouts.max_batch_window_s)

    async def _submit_pending(self, key: _RequestKey, pending: _PendingJobArray) -> None:
        entries = pending.attempts[: self._max_batch_size]
        others = []
        if 1 < len({attempt.job_name for attempt, _ in entries}) <= _MAX_SEPARATE_NAMES:
            job_name = entries[0][0].job_name
            others = [entry for entry in entries if entry[0].job_name != job_name]
            entries = [entry for entry in entries if entry[0].job_name == job_name]
        pending.attempts[: self._max_batch_size] = others
        if others:  # The rest has already waited, but must not keep other requests from their turn.
            pending.since_s = asyncio.get_running_loop().time() - self._get_window_s()
        else:
            pending.since_s = asyncio.get_running_loop().time()
        if not pending.attempts:
            del self._pending[key]
        result: SubmitOutcome | BatchSubmitTooLarge
        try:
            result = self.get_deferral() or await self._submit_batch([attempt for attempt, _ in entries])
        except Exception as error:  # noqa: BLE001 - the error is passed on to every waiting caller
            for _, future in entries:
                future.set_exception(error)
            return
        if isinstance(result, BatchSubmitTooLarge):
            self._max_batch_size = max(1, len(entries) // 2)
            if len(entries) > 1:
                requeued = self._pending.setdefault(key, pending)
                requeued.attempts[:0] = entries
                requeued.since_s = float("-inf")
                return
            result = BatchSubmitDeferred(result.reason)
        if isinstance(result, BatchSubmitDeferred):
            self._start_backoff(result)
        elif isinstance(result, StoredJobArray):
            self._max_batch_size = min(MAX_BATCH_SIZE, self._max_batch_size + self._max_batch_size // 4 + 1)
            self._backoff_s = 0.0
        for _, future in entries:
            future.set_result(result)

    def _start_backoff(self, result: BatchSubmitDeferred) -> None:
        """Pause submissions after the batch system has temporarily refused one.

        The pause ends when a tenth of this worker's jobs have left the batch system, or after a delay that doubles with
        each refusal.
        """
        if result is self._deferral:
            return
        self._backoff_s = min(_MAX_BACKOFF_S, max(self._timeouts.resubmit_delay_s, 2 * self._backoff_s))
        self._deferral = result
        self._backoff_until_s = asyncio.get_running_loop().time() + self._backoff_s
        self._resume_below = self._get_job_counts().total * 9 // 10

    async def _submit_batch(self, attempts: Sequence[AttemptToSubmit]) -> SubmitOutcome | BatchSubmitTooLarge:
        async with self._lock:
            return await self._submit_until_resolved(
                await asyncio.to_thread(self._store.create, attempts), unconfirmed=False
            )

    async def _submit_until_resolved(
        self, stored: StoredJobArray, *, unconfirmed: bool
    ) -> SubmitOutcome | BatchSubmitTooLarge:
        """Submit a job array, and return it with its job ID, or return the reason why it was refused.

        If a submission has an unknown outcome, the array is looked for in the batch system and resubmitted if it is not
        there. With `unconfirmed`, this starts with the search.
        """
        name = stored.batch.name
        result: SubmitResult = BatchSubmitUnconfirmed("the worker exited during the submission")
        if not unconfirmed:
            result = await self._run_submit_command(stored.batch)
        resubmissions = 0
        while isinstance(result, BatchSubmitUnconfirmed):
            log.warning("batch submission is unconfirmed, searching for the batch", batch=name, reason=result.reason)
            found = await self._find_submitted(stored.batch)
            if found is not None:
                result = found
            elif resubmissions == _MAX_RESUBMISSIONS:  # Its tasks now show the reason, and can be cancelled.
                result = BatchSubmitDeferred(result.reason)
            else:
                resubmissions += 1
                result = await self._run_submit_command(stored.batch)
        if not isinstance(result, BatchSubmitAccepted):
            await asyncio.to_thread(self._store.remove, name)
            return result
        return await self._record_accepted(stored, result)

    async def _run_submit_command(self, batch: JobArray) -> SubmitResult:
        result = await self._runner.run(self._system.build_submit_command(batch))
        # Sites word their time limits freely, so any rejection may be due to the time that was added to the timeout.
        if isinstance(result, BatchSubmitRejected) and batch.reduced_time_s is not None:
            await asyncio.to_thread(self._store.mark_time_reduced, batch.name)
            return await self._runner.run(self._system.build_submit_command(replace(batch, is_time_reduced=True)))
        return result

    async def _record_accepted(self, stored: StoredJobArray, accepted: BatchSubmitAccepted) -> StoredJobArray:
        await asyncio.to_thread(self._store.record_submitted, stored.batch.name, accepted.id)
        return replace(stored, id=accepted.id)

    async def _find_started(self, name: str) -> BatchSubmitAccepted | None:
        number = await asyncio.to_thread(self._store.find_started_id, name)
        return None if number is None else BatchSubmitAccepted(number)

    async def _find_submitted(self, batch: JobArray) -> BatchSubmitAccepted | None:
        """Look for a job array whose submission had an unknown outcome. Return its job ID, or None if it never arrived.

        The array is found through a job that has started, or by its name. It counts as absent once two successful
        queries in a row do not list it.
        """
        clean_polls = 0
        name = batch.name
        clusters = self._system.get_clusters(batch.resource_options)
        while clean_polls < _REQUIRED_CLEAN_POLLS:
            await asyncio.sleep(self._timeouts.confirm_poll_s)
            if accepted := await self._find_started(name):
                return accepted
            current = await self._runner.run(self._system.build_status_command(clusters))
            history = await self._runner.run(self._system.build_history_command(clusters, job_name=batch.job_name))
            if isinstance(current, JobStatusUnknown):
                clean_polls = 0
                continue
            known = [*current, *(() if isinstance(history, JobStatusUnknown) else history)]
            if ids := {row.batch_id for row in known if row.member.batch == name}:
                # The lowest ID is ours, because any other job must have copied the name later.
                return BatchSubmitAccepted(min(ids, key=lambda batch_id: (len(batch_id), batch_id)))
            clean_polls += 1
        return None
