"""A batch system as a target: each attempt is a job there, and its runner holds it on its node.

The worker is on the login node, and shares the folder of the attempts with the nodes. An attempt has the files that it
has on a worker's own host, and `owner`: the member that has it. These decide its state:

    end.json                    it ended
    verdict                     it ended, and only the batch system could say how
    owner                       it has begun; the batch system says if that job is gone
    no owner, in a batch        it waits there; the batch system says for what
    no owner, in no batch       intent only: submitting it is safe

An attempt that is lost before it began is taken by nobody, so that no late job runs it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

from warrener.core.errors import Fenced, TaskFailed
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import is_full
from warrener.targets import attempt_dir as disk
from warrener.targets.base import FULL, Ended, Job, Postponed, Recorded, Started, State
from warrener.targets.batch.base import BatchSystem, Row
from warrener.targets.batch.command_runner import Reach, Sparing
from warrener.targets.batch.poller import Known, Looker
from warrener.targets.batch.queue import BatchQueue, pending
from warrener.targets.batch.starter import BatchStarter
from warrener.targets.batch.store import BatchFolders
from warrener.targets.batch.submitter import AS_USUAL, BatchPatience, Submitter
from warrener.targets.failover import AGAIN_S, KeeperFolder
from warrener.targets.output_reader import RecordReader

HEEDS_S = 5.0
"""How often a runner on a node looks whether its job is to end."""


class BatchTarget:
    """Runs jobs by a batch system.

    `attempts` is the folder of the attempts' folders, on a file system that the nodes share with this host; those of
    the batches and of the news are beside it.
    """

    def __init__(
        self,
        attempts: Path,
        system: BatchSystem,
        reach: Reach,
        patience: BatchPatience = AS_USUAL,
        heeds_s: float = HEEDS_S,
        *,
        keeper: KeeperFolder | None = None,
    ) -> None:
        """`heeds_s`: how often a runner looks whether its job is to end; less costs the file server more."""
        self._attempts, self._patience = attempts.absolute(), patience
        self._folders = BatchFolders(self._attempts.with_name("batches"))
        reach = Sparing(
            reach, system.wants_fewer, looks_a_minute=patience.looks_a_minute, acts_a_second=patience.acts_a_second
        )
        submitter = Submitter(self._folders, system, reach, patience, lambda: self._looker.present)
        self._queue = BatchQueue(system, reach, patience, self._heard)
        self._starter = BatchStarter(
            self._attempts, system, submitter, self._folders, queue=self._queue, heeds_s=heeds_s, keeper=keeper
        )
        self._looker = Looker(self._attempts, self._folders, system, self._queue, self._starter, patience=patience)
        self._starting: dict[AttemptRef, asyncio.Task[Started | Postponed]] = {}

    async def start(self, ref: AttemptRef, job: Job, *, note: str) -> Started | Postponed:
        starting = self._starting.get(ref)
        if starting is None:
            starting = self._starting[ref] = asyncio.create_task(self._start(ref, job, note))
            starting.add_done_callback(lambda _: self._starting.pop(ref, None))
        return await asyncio.shield(starting)

    async def _start(self, ref: AttemptRef, job: Job, note: str) -> Started | Postponed:
        known, begun = self._looker.known(ref), None
        known.secrets, known.is_starting = job.secrets, True
        try:
            begun = await self._starter.start(ref, job, note)
        except Fenced as error:
            begun = Postponed(str(error), AGAIN_S)
        except TaskFailed as error:
            if not is_full(error) or self._starter.members_of(ref):
                raise
            begun = FULL
        finally:
            known.is_starting = False
            if isinstance(begun, Started):
                self._queue.ask_soon()
            else:
                self._looker.forget(ref)
        return begun

    async def look(self, jobs: Collection[Started], within_s: float) -> Mapping[AttemptRef, State]:
        loop, some = asyncio.get_running_loop(), [self._looker.known(job.ref) for job in jobs]
        until_s = loop.time() + within_s
        while True:
            trouble = await self._looker.look(some)
            left_s = until_s - loop.time()
            if left_s <= 0 or (trouble is None and self._looker.tell(some)):
                return {one.ref: trouble or one.state for one in some}
            await asyncio.sleep(min(left_s, self._patience.look))
            if trouble is not None:
                return {one.ref: trouble for one in some}

    def recorded(self, job: Started) -> Recorded:
        return RecordReader(self.folder_of(job.ref))

    async def end(self, job: Started, reason: Literal["cancelled", "not yours"]) -> None:
        if await self._starter.is_fenced():
            return
        await asyncio.to_thread(disk.note_stop, self.folder_of(job.ref), reason)
        known = self._looker.known(job.ref)
        self._looker.hear(known)
        if known.told_s is None:
            known.told_s = asyncio.get_running_loop().time()
        self._queue.ask_when_quiet()  # one that waits is cancelled with the next answer

    async def found(self) -> Sequence[Started]:
        found = await asyncio.to_thread(lambda: list(disk.attempts_in(self._attempts)))
        await asyncio.to_thread(self._looker.clear_news)
        return [replace(job, lease_until_s=None) for job in found]

    async def forget(self, job: Started) -> None:
        if await self._starter.is_fenced():
            return
        await asyncio.to_thread(self._remove, job.ref)
        for batch in await self._starter.forget(job.ref):
            await self._queue.cancel_batch(batch)
            await asyncio.to_thread(self._folders.remove, batch)

    def folder_of(self, ref: AttemptRef) -> Path:
        """Return the folder with an attempt's files."""
        return self._attempts / ref.file_name

    def _remove(self, ref: AttemptRef) -> None:
        disk.remove(self.folder_of(ref))
        self._looker.forget(ref)

    async def _heard(self, now_s: float) -> None:
        await self._cancel_stopped(now_s)
        await self._cancel_removed()
        self._queue.prune_ids(self._starter.is_open)

    async def _cancel_removed(self) -> None:
        """Cancel what waits of batches that are over: jobs whose ends a controller forgot.

        Somebody else may have removed the folder, so a member that runs is left alone.
        """
        waiting = [batch for batch in self._queue.waiting() if not self._starter.is_open(batch)]
        removed = await asyncio.to_thread(self._folders.removed, waiting) if waiting else ()
        if removed and not await self._starter.is_fenced():
            await self._queue.cancel([row for batch in removed for row in pending(self._queue.rows_of_batch(batch))])

    async def _cancel_stopped(self, now_s: float) -> None:
        """Cancel the jobs of attempts that are to end: those that wait, and those whose runners do not heed it."""
        if rows := [row for known in self._looker.all() for row in self._to_cancel(known, now_s)]:
            await self._queue.cancel(rows)
            self._queue.ask_soon()
            if pending(rows):  # they are gone at once, and no runner tells of it
                self._queue.ask_when_quiet()

    def _to_cancel(self, known: Known, now_s: float) -> Sequence[Row]:
        told_s, is_refused = known.told_s, isinstance(known.state, Ended) and known.state.stopped == "refused"
        if told_s is None and not is_refused:
            return ()
        rows = [row for member in self._starter.members_of(known.ref) for row in self._queue.rows(member)]
        if told_s is not None and now_s - told_s > self._patience.end:
            return [row for row in rows if row.phase != "ended"]
        return pending(rows)
