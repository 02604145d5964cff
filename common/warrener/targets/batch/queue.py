"""The jobs of this user at a batch system, as its last good answer has them.

Any job of the account can give itself the name of one of our batches. So a row is believed, and its job is cancelled,
only if its id is one that we got when submitting, or from the `owner` file of an attempt.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice

import structlog

from warrener.targets.base import JobStatusUnknown
from warrener.targets.batch.base import PENDING_PHASES, BatchJobStatus, BatchMember, BatchSystem
from warrener.targets.batch.command_runner import CommandRunner
from warrener.targets.batch.store import MAX_REMEMBERED_IDS
from warrener.targets.batch.submitter import BatchTimeouts

log = structlog.get_logger(__name__)

_MAX_CANCEL_TRIES = 5


class BatchQueueCache:
    """Asks about all jobs at once. `heard` is called after each good answer, with the time of its question."""

    def __init__(
        self,
        system: BatchSystem,
        runner: CommandRunner,
        timeouts: BatchTimeouts,
        on_refresh: Callable[[float], Awaitable[None]],
    ) -> None:
        self._system, self._runner, self._timeouts, self._on_refresh = system, runner, timeouts, on_refresh
        self._batches: Mapping[str, Mapping[int, Sequence[BatchJobStatus]]] = {}
        """The jobs of each member: more than one if its batch was submitted again."""
        self._ids: dict[str, set[str]] = {}
        """The ids that are known to be ours, by the name of their batch; the oldest first."""
        self.polled_s = float("-inf")
        """When the question began whose answer these rows are."""
        self.error = ""
        """Why the batch system does not answer; empty if it does."""
        self.poll_count = 0
        """How often it has answered, or not."""
        self._history: dict[str, Sequence[BatchJobStatus]] = {}
        """The rows of each batch in the history, until the next answer."""
        self._refresh_at_s = 0.0
        self._debounce_until_s = float("inf")
        self._refresh_task: asyncio.Task[None] | None = None

    def add_id(self, batch: str, batch_id: str) -> None:
        """Record that the batch system has the batch with this name under this id."""
        self._ids.setdefault(batch, set()).add(batch_id)

    def prune_ids(self, is_open: Callable[[str], bool]) -> None:
        """Drop the ids of the oldest finished batches, so that memory stays bounded."""
        for batch in list(islice(self._ids, max(0, len(self._ids) - MAX_REMEMBERED_IDS))):
            if not is_open(batch):
                del self._ids[batch]

    def _filter_own(self, batch: str, rows: Iterable[BatchJobStatus]) -> list[BatchJobStatus]:
        ids = self._ids.get(batch, ())
        return [row for row in rows if row.batch_id in ids]

    def get_member_statuses(self, member: BatchMember) -> Sequence[BatchJobStatus]:
        return self._filter_own(member.batch, self._batches.get(member.batch, {}).get(member.index_in_batch, ()))

    def get_batch_statuses(self, batch: str) -> Iterable[BatchJobStatus]:
        return self._filter_own(batch, (row for rows in self._batches.get(batch, {}).values() for row in rows))

    def list_pending_batches(self) -> Collection[str]:
        """Return the names of our batches that have pending members."""
        return [batch for batch in self._batches if filter_pending(self.get_batch_statuses(batch))]

    def refresh_soon(self) -> None:
        self._refresh_at_s = min(
            self._refresh_at_s, asyncio.get_running_loop().time() + self._timeouts.fast_queue_poll_s
        )

    def refresh_debounced(self) -> None:
        """Ask once these calls pause, or soon: a flood of cancels must not use up the questions of a whole minute."""
        self._debounce_until_s = asyncio.get_running_loop().time() + self._timeouts.file_poll_s
        self.refresh_soon()

    def refresh_if_due(self) -> None:
        is_due = asyncio.get_running_loop().time() >= min(self._refresh_at_s, self._debounce_until_s)
        if is_due and (self._refresh_task is None or self._refresh_task.done()):
            self._refresh_task = asyncio.create_task(self._refresh())

    async def get_history(self, batches: Collection[str]) -> Sequence[BatchJobStatus]:
        """Return what the history has of the members of some batches."""
        if unknown := [batch for batch in batches if batch not in self._history]:
            history = await self._runner.run(self._system.build_history_command(unknown))
            found: dict[str, list[BatchJobStatus]] = {batch: [] for batch in unknown}
            for row in () if isinstance(history, JobStatusUnknown) else history:
                found.setdefault(row.member.batch, []).append(row)
            self._history.update(found)
        return [row for batch in batches for row in self._filter_own(batch, self._history.get(batch, ()))]

    async def cancel(self, rows: Collection[BatchJobStatus]) -> None:
        """Cancel jobs: whole batches first, and one request for all of a batch."""
        indexes: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        for row in rows:
            indexes[row.member.batch, row.batch_id].add(row.member.index_in_batch)
        for (batch, batch_id), requested in sorted(indexes.items(), key=lambda item: -len(item[1])):
            batch_rows = (row for row in self.get_batch_statuses(batch) if row.batch_id == batch_id)
            unfinished = {row.member.index_in_batch for row in batch_rows if row.phase != "ended"}
            await self._cancel(batch_id, None if unfinished <= requested else requested)

    async def cancel_batch(self, batch: str) -> None:
        """Cancel all jobs of a batch, if some wait to begin in vain: copies, and what was put back."""
        for batch_id in {row.batch_id for row in filter_pending(self.get_batch_statuses(batch))}:
            await self._cancel(batch_id)

    async def _cancel(self, batch_id: str, indexes: Collection[int] | None = None) -> None:
        for _ in range(_MAX_CANCEL_TRIES):
            if await self._runner.run(self._system.build_cancel_command(batch_id, indexes)):
                return
            await asyncio.sleep(self._timeouts.fast_queue_poll_s)

    async def _refresh(self) -> None:
        """Ask for all members at once. If nothing answers, what was known still counts."""
        started_s = asyncio.get_running_loop().time()
        self._refresh_at_s, self._debounce_until_s = started_s + self._timeouts.queue_poll_s, float("inf")
        rows = await self._runner.run(self._system.build_status_command())
        self.poll_count += 1
        if isinstance(rows, JobStatusUnknown):
            self.error = rows.reason
            log.warning("a batch system does not answer; its jobs go on", reason=rows.reason)
            return
        batches: defaultdict[str, defaultdict[int, list[BatchJobStatus]]] = defaultdict(lambda: defaultdict(list))
        for row in rows:
            batches[row.member.batch][row.member.index_in_batch].append(row)
        self.error, self.polled_s, self._batches = "", started_s, batches
        self._history.clear()
        await self._on_refresh(started_s)


def filter_pending(rows: Iterable[BatchJobStatus]) -> list[BatchJobStatus]:
    """Return those that have not begun."""
    return [row for row in rows if row.phase in PENDING_PHASES]
