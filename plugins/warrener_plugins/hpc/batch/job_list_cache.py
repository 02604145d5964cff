"""A cache of this user's jobs in the batch system, as of the last successful query.

Any job of the same account can use the directory of one of our batches. A row is therefore trusted, and its job may be
cancelled, only if its ID was returned by a submission or found in an attempt's `owner` file.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice

import structlog

from warrener.targets.base import JobStatusUnknown
from warrener_plugins.hpc.batch.base import (
    PENDING_PHASES,
    BatchCommandRunner,
    BatchJobStatus,
    JobArrayMember,
    get_cluster,
)
from warrener_plugins.hpc.batch.job_array_files import MAX_REMEMBERED_IDS
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.system import BatchSystem

log = structlog.get_logger(__name__)

_MAX_CANCEL_TRIES = 5
_MAX_ARRAYS_PER_CANCEL = 100
_MAX_REASON_QUERIES = 3
"""For how many waiting arrays the reason is requested after one query of the job list."""
_REASON_LIFETIME_POLLS = 10


class BatchQueueCache:
    """Queries the status of all jobs with one command, caches the result, and cancels jobs.

    `on_refresh` is called after each successful query. `is_open` returns whether a batch still has attempts.
    """

    def __init__(
        self,
        system: BatchSystem,
        runner: BatchCommandRunner,
        timeouts: BatchSystemTimings,
        on_refresh: Callable[[], Awaitable[None]],
        is_open: Callable[[str], bool],
    ) -> None:
        self._is_open = is_open
        self._system = system
        self._runner = runner
        self._timeouts = timeouts
        self._on_refresh = on_refresh
        self._batches: Mapping[str, Mapping[int, list[BatchJobStatus]]] = {}
        """The jobs of each member, by batch name and index. A resubmitted batch has several jobs per member."""
        self._ids: dict[str, set[str]] = {}
        """The job IDs that are known to be ours, by batch name, oldest first."""
        self.polled_s = float("-inf")
        """When the last successful query started."""
        self.error = ""
        """Why the last query failed, or an empty string if it succeeded."""
        self._failing_since = ""
        self.poll_count = 0
        """The number of queries so far, including failed ones."""
        self._history: dict[str, Mapping[JobArrayMember, BatchJobStatus]] = {}
        """Accounting history by batch ID. It is cleared by the next successful query."""
        self._reasons: dict[tuple[str, str], tuple[str, int]] = {}
        """Why the members with a batch ID and a state cannot start, and the `poll_count` at which to ask again."""
        self._refresh_at_s = 0.0
        self._debounce_until_s = float("inf")
        self._refresh_task: asyncio.Task[None] | None = None

    def add_id(self, batch: str, batch_id: str) -> None:
        """Record that a job ID belongs to the named job array. Only jobs with recorded IDs are trusted to be ours."""
        if batch_id:
            self._ids.setdefault(batch, set()).add(batch_id)

    def has_id(self, batch: str, batch_id: str) -> bool:
        return batch_id in self._ids.get(batch, ())

    def get_job_id(self, member: JobArrayMember) -> str:
        """Return the job ID of a member, or an empty string if its submission is unconfirmed."""
        ids = self._ids.get(member.batch)
        return self._system.format_job_id(min(ids), member.index_in_batch) if ids else ""

    def _prune_ids(self) -> None:
        """Forget the job IDs of the oldest finished job arrays, so that memory stays bounded."""
        for batch in list(islice(self._ids, max(0, len(self._ids) - MAX_REMEMBERED_IDS))):
            if not self._is_open(batch):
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

    async def get_history(self, members: Collection[JobArrayMember]) -> Sequence[BatchJobStatus]:
        """Return the batch system's latest accounting record of each job of these members."""
        rows = []
        for member in members:
            for batch_id in sorted(self._ids.get(member.batch, ())):
                if batch_id not in self._history:
                    command = self._system.build_history_command(get_cluster(batch_id), batch_id=batch_id)
                    history = await self._runner.run(command)
                    found = () if isinstance(history, JobStatusUnknown) else history
                    self._history[batch_id] = {row.member: row for row in found if row.batch_id == batch_id}
                if member in self._history[batch_id]:
                    rows.append(self._history[batch_id][member])
        return rows

    async def cancel(self, rows: Collection[BatchJobStatus]) -> bool:
        """Cancel jobs, many arrays at a time, and return whether the batch system has received every request."""
        indexes: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        for row in rows:
            indexes[row.member.batch, row.batch_id].add(row.member.index_in_batch)
        by_cluster: defaultdict[str, list[tuple[str, set[int] | None]]] = defaultdict(list)
        for (batch, batch_id), requested in indexes.items():
            batch_rows = (row for row in self.get_batch_statuses(batch) if row.batch_id == batch_id)
            unfinished = {row.member.index_in_batch for row in batch_rows if row.phase != "ended"}
            by_cluster[get_cluster(batch_id)].append((batch_id, None if unfinished == requested else requested))
        for arrays in by_cluster.values():
            for first in range(0, len(arrays), _MAX_ARRAYS_PER_CANCEL):
                if not await self._cancel(dict(arrays[first : first + _MAX_ARRAYS_PER_CANCEL])):
                    return False
        for row in filter_pending(rows):  # These jobs are gone at once, and must not be cancelled a second time.
            cached = self._batches.get(row.member.batch, {}).get(row.member.index_in_batch, [])
            if row in cached:
                cached.remove(row)
        return True

    async def cancel_batch(self, batch: str) -> None:
        """Cancel the jobs that are still listed as pending in an array whose attempts have all finished.

        Such jobs can only be duplicates or requeued jobs.
        """
        await self.cancel(filter_pending(self.get_batch_statuses(batch)))

    async def _cancel(self, jobs: Mapping[str, Collection[int] | None]) -> bool:
        for _ in range(_MAX_CANCEL_TRIES):
            if await self._runner.run(self._system.build_cancel_command(jobs)):
                return True
            await asyncio.sleep(self._timeouts.fast_queue_poll_s)
        return False

    async def _refresh(self) -> None:
        """Query the batch system for the status of all jobs. On failure, the previous result stays in effect."""
        started_s = asyncio.get_running_loop().time()
        started_at = time.strftime("%H:%M UTC", time.gmtime())
        self._refresh_at_s = started_s + self._timeouts.queue_poll_s
        self._debounce_until_s = float("inf")
        open_ids = (batch_id for batch, ids in self._ids.items() if self._is_open(batch) for batch_id in ids)
        rows: list[BatchJobStatus] = []
        # Each cluster is queried separately, because a joint answer may silently omit one of them.
        for cluster in {get_cluster(batch_id) for batch_id in open_ids} or {self._system.get_clusters()}:
            answer = await self._runner.run(self._system.build_status_command(cluster))
            if isinstance(answer, JobStatusUnknown):
                self._failing_since = self._failing_since if self.error else started_at
                self.error = f"{self._system.title} has not responded since {self._failing_since}: {answer.reason}"
                self.poll_count += 1
                log.warning("cannot query the batch system, its jobs keep running", reason=answer.reason)
                return
            rows += answer
        rows = await self._add_reasons(rows)
        self.poll_count += 1
        batches: defaultdict[str, defaultdict[int, list[BatchJobStatus]]] = defaultdict(lambda: defaultdict(list))
        for row in rows:
            batches[row.member.batch][row.member.index_in_batch].append(row)
        self.error = ""
        self.polled_s = started_s
        self._batches = batches
        self._history.clear()
        self._prune_ids()
        await self._on_refresh()

    async def _add_reasons(self, rows: Sequence[BatchJobStatus]) -> list[BatchJobStatus]:
        """Ask why our jobs are parked or still waiting, if the batch system needs a further command for that."""
        waiting = {
            (row.batch_id, row.native_state): row
            for row in rows
            if row.phase == "waiting" and self.has_id(row.member.batch, row.batch_id)
        }
        # Most jobs start before the next query, so they get that long.
        self._reasons = {key: self._reasons.get(key, ("", self.poll_count + 1)) for key in waiting}
        due = [key for key, (_, poll_count) in self._reasons.items() if poll_count <= self.poll_count]
        due.sort(key=lambda key: self._reasons[key][1])
        parked = [key for key, row in waiting.items() if row.termination_cause and not self._reasons[key][0]]
        for key in {*parked, *due[:_MAX_REASON_QUERIES]}:
            if command := self._system.build_reason_command(waiting[key]):
                self._reasons[key] = await self._runner.run(command), self.poll_count + _REASON_LIFETIME_POLLS
        reasons = {key: reason for key, (reason, _) in self._reasons.items() if reason}
        return [
            row._replace(reason=reason) if (reason := reasons.get((row.batch_id, row.native_state))) else row
            for row in rows
        ]


def filter_pending(rows: Iterable[BatchJobStatus]) -> list[BatchJobStatus]:
    """Return the rows of the jobs that have not started."""
    return [row for row in rows if row.phase in PENDING_PHASES]
