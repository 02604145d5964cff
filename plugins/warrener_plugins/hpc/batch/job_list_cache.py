"""A cache of this user's jobs in the batch system, as of the last successful query.

Any job of the same account can use the name of one of our batches. A row is therefore trusted, and its job may be
cancelled, only if its ID was returned by a submission or found in an attempt's `owner` file.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice

import structlog

from warrener.targets.base import JobStatusUnknown
from warrener_plugins.hpc.batch.base import PENDING_PHASES, BatchJobStatus, BatchSystem, JobArrayMember
from warrener_plugins.hpc.batch.command_runner import BatchCommandRunner
from warrener_plugins.hpc.batch.job_array_files import MAX_REMEMBERED_IDS
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings

log = structlog.get_logger(__name__)

_MAX_CANCEL_TRIES = 5


class BatchQueueCache:
    """Queries the status of all jobs with one command, caches the result, and cancels jobs.

    `on_refresh` is called after each successful query, with the time at which the query started.
    """

    def __init__(
        self,
        system: BatchSystem,
        runner: BatchCommandRunner,
        timeouts: BatchSystemTimings,
        on_refresh: Callable[[float], Awaitable[None]],
    ) -> None:
        self._system, self._runner, self._timeouts, self._on_refresh = system, runner, timeouts, on_refresh
        self._batches: Mapping[str, Mapping[int, Sequence[BatchJobStatus]]] = {}
        """The jobs of each member, by batch name and index. A resubmitted batch has several jobs per member."""
        self._ids: dict[str, set[str]] = {}
        """The job IDs that are known to be ours, by batch name, oldest first."""
        self.polled_s = float("-inf")
        """When the last successful query started."""
        self.error = ""
        """Why the last query failed, or an empty string if it succeeded."""
        self.poll_count = 0
        """The number of queries so far, including failed ones."""
        self._history: dict[str, Sequence[BatchJobStatus]] = {}
        """Accounting history by batch name. It is cleared by the next successful query."""
        self._refresh_at_s = 0.0
        self._debounce_until_s = float("inf")
        self._refresh_task: asyncio.Task[None] | None = None

    def add_id(self, batch: str, batch_id: str) -> None:
        """Record that a job ID belongs to the named job array. Only jobs with recorded IDs are trusted to be ours."""
        self._ids.setdefault(batch, set()).add(batch_id)

    def prune_ids(self, is_open: Callable[[str], bool]) -> None:
        """Forget the job IDs of the oldest finished job arrays, so that memory stays bounded."""
        for batch in list(islice(self._ids, max(0, len(self._ids) - MAX_REMEMBERED_IDS))):
            if not is_open(batch):
                del self._ids[batch]

    def _filter_own(self, batch: str, rows: Iterable[BatchJobStatus]) -> list[BatchJobStatus]:
        ids = self._ids.get(batch, ())
        return [row for row in rows if row.batch_id in ids]

    def get_member_statuses(self, member: JobArrayMember) -> Sequence[BatchJobStatus]:
        return self._filter_own(member.batch, self._batches.get(member.batch, {}).get(member.index_in_batch, ()))

    def get_batch_statuses(self, batch: str) -> Iterable[BatchJobStatus]:
        return self._filter_own(batch, (row for rows in self._batches.get(batch, {}).values() for row in rows))

    def list_pending_batches(self) -> Collection[str]:
        """Return the names of this worker's job arrays in which some jobs have not started."""
        return [batch for batch in self._batches if filter_pending(self.get_batch_statuses(batch))]

    def refresh_soon(self) -> None:
        self._refresh_at_s = min(
            self._refresh_at_s, asyncio.get_running_loop().time() + self._timeouts.fast_queue_poll_s
        )

    def refresh_debounced(self) -> None:
        """Schedule a query of the batch system's job list for shortly after the last of a series of calls.

        Each call postpones the query, but never beyond the time that `refresh_soon` would choose. This keeps a burst of
        cancellations from using up a whole minute's query allowance.
        """
        self._debounce_until_s = asyncio.get_running_loop().time() + self._timeouts.file_poll_s
        self.refresh_soon()

    def refresh_if_due(self) -> None:
        is_due = asyncio.get_running_loop().time() >= min(self._refresh_at_s, self._debounce_until_s)
        if is_due and (self._refresh_task is None or self._refresh_task.done()):
            self._refresh_task = asyncio.create_task(self._refresh())

    async def get_history(self, batches: Collection[str]) -> Sequence[BatchJobStatus]:
        """Return the batch system's accounting records for the jobs of the named job arrays."""
        if unknown := [batch for batch in batches if batch not in self._history]:
            history = await self._runner.run(self._system.build_history_command(unknown))
            found: dict[str, list[BatchJobStatus]] = {batch: [] for batch in unknown}
            for row in () if isinstance(history, JobStatusUnknown) else history:
                found.setdefault(row.member.batch, []).append(row)
            self._history.update(found)
        return [row for batch in batches for row in self._filter_own(batch, self._history.get(batch, ()))]

    async def cancel(self, rows: Collection[BatchJobStatus]) -> None:
        """Cancel jobs with one request per batch, starting with the batches that have the most jobs to cancel."""
        indexes: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        for row in rows:
            indexes[row.member.batch, row.batch_id].add(row.member.index_in_batch)
        for (batch, batch_id), requested in sorted(indexes.items(), key=lambda item: -len(item[1])):
            batch_rows = (row for row in self.get_batch_statuses(batch) if row.batch_id == batch_id)
            unfinished = {row.member.index_in_batch for row in batch_rows if row.phase != "ended"}
            await self._cancel(batch_id, None if unfinished <= requested else requested)

    async def cancel_batch(self, batch: str) -> None:
        """Cancel a job array whose attempts have all finished, if the batch system still lists pending jobs for it.

        Such jobs can only be duplicates or requeued jobs.
        """
        for batch_id in {row.batch_id for row in filter_pending(self.get_batch_statuses(batch))}:
            await self._cancel(batch_id)

    async def _cancel(self, batch_id: str, indexes: Collection[int] | None = None) -> None:
        for _ in range(_MAX_CANCEL_TRIES):
            if await self._runner.run(self._system.build_cancel_command(batch_id, indexes)):
                return
            await asyncio.sleep(self._timeouts.fast_queue_poll_s)

    async def _refresh(self) -> None:
        """Query the batch system for the status of all jobs. On failure, the previous result stays in effect."""
        started_s = asyncio.get_running_loop().time()
        self._refresh_at_s, self._debounce_until_s = started_s + self._timeouts.queue_poll_s, float("inf")
        rows = await self._runner.run(self._system.build_status_command())
        self.poll_count += 1
        if isinstance(rows, JobStatusUnknown):
            self.error = rows.reason
            log.warning("cannot query the batch system, its jobs keep running", reason=rows.reason)
            return
        batches: defaultdict[str, defaultdict[int, list[BatchJobStatus]]] = defaultdict(lambda: defaultdict(list))
        for row in rows:
            batches[row.member.batch][row.member.index_in_batch].append(row)
        self.error, self.polled_s, self._batches = "", started_s, batches
        self._history.clear()
        await self._on_refresh(started_s)


def filter_pending(rows: Iterable[BatchJobStatus]) -> list[BatchJobStatus]:
    """Return the rows of the jobs that have not started."""
    return [row for row in rows if row.phase in PENDING_PHASES]
