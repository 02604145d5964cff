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

from warrener.targets.base import CannotTell
from warrener.targets.batch.base import BatchSystem, Doubt, Never, Submitted, Taken, TooMany, Wait
from warrener.targets.batch.command_runner import Reach
from warrener.targets.batch.store import MOST_MEMBERS, Attempt, BatchFolders, KeptBatch

log = structlog.get_logger(__name__)

_GOOD_LOOKS = 2
_LONGEST_CLOSED_S = 300.0


class BatchPatience(NamedTuple):
    """How long a target waits, in seconds, and how often it asks.

    `gather`: for attempts that come together, and `gather_most` where many wait already; `look`: between two looks at
    files; `ask`: between two questions to the batch system, and `ask_soon`: the first time after a change; `settle`:
    for the report of a member that is gone; `doubt`: between two looks for a batch in doubt; `again`: until a refused
    submission is tried again; `end`: until a job that was told to end is cancelled, if its runner does not heed that;
    `never`: until a job is given up that will not start as it is.
    """

    gather: float = 0.2
    look: float = 1.0
    ask: float = 60.0
    ask_soon: float = 10.0
    settle: float = 90.0
    doubt: float = 30.0
    again: float = 30.0
    end: float = 45.0
    never: float = 600.0
    gather_most: float = 10.0
    looks_a_minute: int = 6
    acts_a_second: int = 2


AS_USUAL = BatchPatience()


class Present(NamedTuple):
    """How many attempts are at the batch system, and how many of them have not begun."""

    all: int
    waiting: int


@dataclass(slots=True)
class _Gathered:
    """Attempts that ask for the same, since the first of them came."""

    since_s: float
    attempts: list[tuple[Attempt, asyncio.Future[KeptBatch | Wait | Never]]] = field(default_factory=list)


class Submitter:
    """Submits attempts. A batch that an earlier life left in doubt is settled by `confirm`."""

    def __init__(
        self,
        folders: BatchFolders,
        system: BatchSystem,
        reach: Reach,
        patience: BatchPatience,
        present: Callable[[], Present],
    ) -> None:
        self._folders, self._system, self._reach, self._patience = folders, system, reach, patience
        self._present = present
        self._gathered: dict[tuple[str, ...], _Gathered] = {}
        self._task: asyncio.Task[None] | None = None
        self._came = asyncio.Event()
        self._turn = asyncio.Lock()
        self._most = MOST_MEMBERS
        """How many members the next batch may have: sites have limits of their own, and the rest of them changes."""
        self._closed = Wait("")
        """Why the site takes no more."""
        self._closed_until_s = float("-inf")
        self._closed_above = 0
        self._closed_s = 0.0

    def closed(self) -> Wait | None:
        """Return why nothing is submitted now; None if something may be."""
        return self._closed if self.opens_in_s() > 0 else None

    def opens_in_s(self) -> float:
        """Return after how long the site is asked again to take jobs."""
        if self._present().all < self._closed_above:
            return 0.0
        return max(0.0, self._closed_until_s - asyncio.get_running_loop().time())

    async def submit(self, attempt: Attempt) -> KeptBatch | Wait | Never:
        """Submit an attempt with others; return its batch, or why it has none. Raises OSError."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[KeptBatch | Wait | Never] = loop.create_future()
        gathered = self._gathered.setdefault(attempt.asks, _Gathered(loop.time()))
        gathered.attempts.append((attempt, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._submit_all())
        elif len(gathered.attempts) >= self._most:
            self._came.set()
        return await future

    async def confirm(self, kept: KeptBatch) -> KeptBatch | Wait | Never:
        """Find out whether a batch was submitted, and submit it if it was not."""
        while (taken := await self._begun(kept.batch.name)) is None:
            try:
                async with asyncio.timeout(self._patience.doubt):
                    await self._turn.acquire()
            except TimeoutError:  # another doubt has the turn, and a job of this batch may have begun meanwhile
                continue
            try:
                answer = await self._submitted(kept, in_doubt=True)
            finally:
                self._turn.release()
            return Wait(answer.why) if isinstance(answer, TooMany) else answer
        return await self._noted(kept, taken)

    async def _submit_all(self) -> None:
        """Submit what is gathered, each kind when it is due or when there is enough of it for a batch."""
        while self._gathered:
            asks, gathered = min(self._gathered.items(), key=lambda item: self._due_s(item[1]))
            left_s = self._due_s(gathered) - asyncio.get_running_loop().time()
            if left_s <= 0:
                await self._submit_some(asks, gathered)
                continue
            self._came.clear()
            try:
                async with asyncio.timeout(left_s):
                    await self._came.wait()
            except TimeoutError:
                pass

    def _due_s(self, gathered: _Gathered) -> float:
        """Return when a batch of these is to be submitted."""
        if len(gathered.attempts) >= self._most:
            return float("-inf")
        share = min(1.0, self._present().waiting / MOST_MEMBERS)
        return gathered.since_s + max(self._patience.gather, share * self._patience.gather_most)

    async def _submit_some(self, asks: tuple[str, ...], gathered: _Gathered) -> None:
        some = gathered.attempts[: self._most]
        del gathered.attempts[: self._most]
        gathered.since_s = asyncio.get_running_loop().time()
        if not gathered.attempts:
            del self._gathered[asks]
        answer: KeptBatch | Wait | TooMany | Never
        try:
            answer = self.closed() or await self._submit_batch([attempt for attempt, _ in some])
        except Exception as error:  # noqa: BLE001 - whoever waits shall hear of it
            for _, future in some:
                future.set_exception(error)
            return
        if isinstance(answer, TooMany):
            self._most = max(1, len(some) // 2)
            if len(some) > 1:
                again = self._gathered.setdefault(asks, gathered)
                again.attempts[:0], again.since_s = some, float("-inf")
                return
            answer = Wait(answer.why)
        if isinstance(answer, Wait):
            self._close(answer)
        elif isinstance(answer, KeptBatch):
            self._most = min(MOST_MEMBERS, self._most + self._most // 4 + 1)
            self._closed_s = 0.0
        for _, future in some:
            future.set_result(answer)

    def _close(self, answer: Wait) -> None:
        """Submit nothing until a tenth of ours has left, or for a while, which grows with each refusal."""
        if answer is self._closed:
            return
        self._closed_s = min(_LONGEST_CLOSED_S, max(self._patience.again, 2 * self._closed_s))
        self._closed, self._closed_until_s = answer, asyncio.get_running_loop().time() + self._closed_s
        self._closed_above = self._present().all * 9 // 10

    async def _submit_batch(self, attempts: Sequence[Attempt]) -> KeptBatch | Wait | TooMany | Never:
        async with self._turn:
            return await self._submitted(await asyncio.to_thread(self._folders.make, attempts), in_doubt=False)

    async def _submitted(self, kept: KeptBatch, *, in_doubt: bool) -> KeptBatch | Wait | TooMany | Never:
        """Submit until the answer is clear."""
        name, question = kept.batch.name, self._system.submit(kept.batch)
        answer: Submitted = Doubt("its worker has ended")
        if not in_doubt:
            answer = await self._reach.ask(question)
        while isinstance(answer, Doubt):
            log.warning("a batch may have been submitted or not; looking for it", batch=name, reason=answer.why)
            found = await self._found(name)
            answer = await self._reach.ask(question) if found is None else found
        if not isinstance(answer, Taken):
            await asyncio.to_thread(self._folders.remove, name)
            return answer
        return await self._noted(kept, answer)

    async def _noted(self, kept: KeptBatch, taken: Taken) -> KeptBatch:
        await asyncio.to_thread(self._folders.note_submitted, kept.batch.name, taken.id)
        return replace(kept, id=taken.id)

    async def _begun(self, name: str) -> Taken | None:
        number = await asyncio.to_thread(self._folders.begun_as, name)
        return None if number is None else Taken(number)

    async def _found(self, name: str) -> Taken | None:
        """Look for a batch, by its jobs and by its name, until two good answers agree that it is not there."""
        good = 0
        while good < _GOOD_LOOKS:
            await asyncio.sleep(self._patience.doubt)
            if taken := await self._begun(name):
                return taken
            present = await self._reach.ask(self._system.look())
            past = await self._reach.ask(self._system.history([name]))
            if isinstance(present, CannotTell):
                good = 0
                continue
            known = [*present, *(() if isinstance(past, CannotTell) else past)]
            if ids := {row.batch_id for row in known if row.member.batch == name}:
                return Taken(min(ids, key=int))  # another job can only have copied the name from an earlier one
            good += 1
        return None
