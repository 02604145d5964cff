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

from warrener.targets.base import CannotTell
from warrener.targets.batch.base import PENDING, BatchMember, BatchSystem, Row
from warrener.targets.batch.command_runner import Reach
from warrener.targets.batch.store import MAX_REMEMBERED_IDS
from warrener.targets.batch.submitter import BatchPatience

log = structlog.get_logger(__name__)

_TRIES = 5


class BatchQueue:
    """Asks about all jobs at once. `heard` is called after each good answer, with the time of its question."""

    def __init__(
        self, system: BatchSystem, reach: Reach, patience: BatchPatience, heard: Callable[[float], Awaitable[None]]
    ) -> None:
        self._system, self._reach, self._patience, self._heard = system, reach, patience, heard
        self._batches: Mapping[str, Mapping[int, Sequence[Row]]] = {}
        """The jobs of each member: more than one if its batch was submitted again."""
        self._ids: dict[str, set[str]] = {}
        """The ids that are known to be ours, by the name of their batch; the oldest first."""
        self.looked_s = float("-inf")
        """When the question began whose answer these rows are."""
        self.silence = ""
        """Why the batch system does not answer; empty if it does."""
        self.answers = 0
        """How often it has answered, or not."""
        self._past: dict[str, Sequence[Row]] = {}
        """The rows of each batch in the history, until the next answer."""
        self._ask_at_s = 0.0
        self._quiet_at_s = float("inf")
        self._asking: asyncio.Task[None] | None = None

    def add_id(self, batch: str, batch_id: str) -> None:
        """Record that the batch system has the batch with this name under this id."""
        self._ids.setdefault(batch, set()).add(batch_id)

    def prune_ids(self, is_open: Callable[[str], bool]) -> None:
        """Drop the ids of the oldest finished batches, so that memory stays bounded."""
        for batch in list(islice(self._ids, max(0, len(self._ids) - MAX_REMEMBERED_IDS))):
            if not is_open(batch):
                del self._ids[batch]

    def _ours(self, batch: str, rows: Iterable[Row]) -> list[Row]:
        ids = self._ids.get(batch, ())
        return [row for row in rows if row.batch_id in ids]

    def rows(self, member: BatchMember) -> Sequence[Row]:
        return self._ours(member.batch, self._batches.get(member.batch, {}).get(member.place, ()))

    def rows_of_batch(self, batch: str) -> Iterable[Row]:
        return self._ours(batch, (row for rows in self._batches.get(batch, {}).values() for row in rows))

    def waiting(self) -> Collection[str]:
        """Return the names of our batches that have pending members."""
        return [batch for batch in self._batches if pending(self.rows_of_batch(batch))]

    def ask_soon(self) -> None:
        self._ask_at_s = min(self._ask_at_s, asyncio.get_running_loop().time() + self._patience.ask_soon)

    def ask_when_quiet(self) -> None:
        """Ask once these calls pause, or soon: a flood of cancels must not use up the questions of a whole minute."""
        self._quiet_at_s = asyncio.get_running_loop().time() + self._patience.look
        self.ask_soon()

    def ask_if_due(self) -> None:
        is_due = asyncio.get_running_loop().time() >= min(self._ask_at_s, self._quiet_at_s)
        if is_due and (self._asking is None or self._asking.done()):
            self._asking = asyncio.create_task(self._ask())

    async def past(self, batches: Collection[str]) -> Sequence[Row]:
        """Return what the history has of the members of some batches."""
        if unknown := [batch for batch in batches if batch not in self._past]:
            past = await self._reach.ask(self._system.history(unknown))
            found: dict[str, list[Row]] = {batch: [] for batch in unknown}
            for row in () if isinstance(past, CannotTell) else past:
                found.setdefault(row.member.batch, []).append(row)
            self._past.update(found)
        return [row for batch in batches for row in self._ours(batch, self._past.get(batch, ()))]

    async def cancel(self, rows: Collection[Row]) -> None:
        """Cancel jobs: whole batches first, and one request for all of a batch."""
        places: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        for row in rows:
            places[row.member.batch, row.batch_id].add(row.member.place)
        for (batch, batch_id), some in sorted(places.items(), key=lambda item: -len(item[1])):
            rows_there = (row for row in self.rows_of_batch(batch) if row.batch_id == batch_id)
            there = {row.member.place for row in rows_there if row.phase != "ended"}
            await self._cancel(batch_id, None if there <= some else some)

    async def cancel_batch(self, batch: str) -> None:
        """Cancel all jobs of a batch, if some wait to begin in vain: copies, and what was put back."""
        for batch_id in {row.batch_id for row in pending(self.rows_of_batch(batch))}:
            await self._cancel(batch_id)

    async def _cancel(self, batch_id: str, places: Collection[int] | None = None) -> None:
        for _ in range(_TRIES):
            if await self._reach.ask(self._system.cancel(batch_id, places)):
                return
            await asyncio.sleep(self._patience.ask_soon)

    async def _ask(self) -> None:
        """Ask for all members at once. If nothing answers, what was known still counts."""
        began_s = asyncio.get_running_loop().time()
        self._ask_at_s, self._quiet_at_s = began_s + self._patience.ask, float("inf")
        rows = await self._reach.ask(self._system.look())
        self.answers += 1
        if isinstance(rows, CannotTell):
            self.silence = rows.why
            log.warning("a batch system does not answer; its jobs go on", reason=rows.why)
            return
        batches: defaultdict[str, defaultdict[int, list[Row]]] = defaultdict(lambda: defaultdict(list))
        for row in rows:
            batches[row.member.batch][row.member.place].append(row)
        self.silence, self.looked_s, self._batches = "", began_s, batches
        self._past.clear()
        await self._heard(began_s)


def pending(rows: Iterable[Row]) -> list[Row]:
    """Return those that have not begun."""
    return [row for row in rows if row.phase in PENDING]
