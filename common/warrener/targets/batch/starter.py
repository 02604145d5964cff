"""From an attempt to a member of a batch, also of one that an earlier life has submitted.

The nodes that have lost attempts. The next attempt of such a task goes to another node.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef, TaskRef
from warrener.targets import attempt_dir as disk
from warrener.targets.base import AS_THEY_COME, Job, Postponed, Started
from warrener.targets.batch.base import BatchMember, BatchSystem, Never, Wait
from warrener.targets.batch.queue import BatchQueue
from warrener.targets.batch.status_files import news_of_end, taken_by_nobody
from warrener.targets.batch.store import Attempt, BatchFolders, KeptBatch
from warrener.targets.batch.submitter import Submitter
from warrener.targets.failover import KeeperFolder

_MOST_TASKS: Final = 1000
_MOST_NODES: Final = 5
_FORGOTTEN_S: Final = 6 * 3600.0


class BadNodes:
    """Remembers the newest ones, for some hours."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._of: OrderedDict[TaskRef, dict[str, float]] = OrderedDict()

    def add(self, task: TaskRef, node: str) -> None:
        nodes = self._of.setdefault(task, {})
        nodes.pop(node, None)
        nodes[node] = self._now_s()
        self._of.move_to_end(task)
        if len(nodes) > _MOST_NODES:
            del nodes[next(iter(nodes))]
        if len(self._of) > _MOST_TASKS:
            self._of.popitem(last=False)

    def of(self, task: TaskRef) -> Collection[str]:
        now_s = self._now_s()
        return [node for node, since_s in self._of.get(task, {}).items() if now_s - since_s < _FORGOTTEN_S]

    def forget(self, task: TaskRef) -> None:
        """Let a task go anywhere again."""
        self._of.pop(task, None)


class BatchStarter:
    """Starts attempts, and knows in which batches they are. `attempts` is the folder of their folders."""

    def __init__(
        self, attempts: Path, system: BatchSystem, submitter: Submitter, folders: BatchFolders, *, queue: BatchQueue,
        heeds_s: float, keeper: KeeperFolder | None = None,
    ) -> None:  # fmt: skip
        self._attempts, self._folders, self._heeds_s, self._keeper = attempts, folders, heeds_s, keeper
        self._system, self._submitter, self._queue = system, submitter, queue
        self._bad_nodes = BadNodes()
        self._is_recalled = False
        self._members: dict[str, tuple[BatchMember, ...]] = {}
        """The places of attempts in batches, by the names of their folders."""
        self._attempts_of: defaultdict[str, set[str]] = defaultdict(set)
        """The attempts of each batch that are not forgotten."""
        self._doubtful: dict[str, KeptBatch] = {}
        self._confirming: dict[str, asyncio.Task[KeptBatch | Wait | Never]] = {}

    async def start(self, ref: AttemptRef, job: Job, note: str) -> Started | Postponed:
        """Start an attempt as its target does; raises Fenced if another worker keeps the jobs by now."""
        await self.recall()
        members, folder = self.members_of(ref), self._attempts / ref.file_name
        try:
            if not members:
                answer = self._submitter.closed() or await self._submit(ref, job, note)
            elif doubtful := [one.batch for one in members if one.batch in self._doubtful]:
                answer = await self._confirmed(doubtful[0])
            else:
                return Started(ref, note)
            if self._keeper is not None and not isinstance(answer, KeptBatch):
                await asyncio.to_thread(self._keeper.check)
            has_begun = not isinstance(answer, KeptBatch) and not await asyncio.to_thread(taken_by_nobody, folder)
        except OSError as error:
            raise TaskFailed(
                Cause.ERROR, f"attempt {ref} cannot be written down for its node: {error}", blames_host=True
            ) from error
        if isinstance(answer, KeptBatch):
            self._remember(answer, [folder.name])
        if isinstance(answer, KeptBatch) or has_begun:  # it was in a batch of an earlier life
            return Started(ref, note)
        await asyncio.to_thread(disk.remove, folder)
        if isinstance(answer, Never):
            raise TaskFailed(Cause.REFUSED, answer.why)
        return Postponed(answer.why, self._submitter.opens_in_s())

    async def _submit(self, ref: AttemptRef, job: Job, note: str) -> KeptBatch | Wait | Never:
        """Submit an attempt; not to the nodes that have lost earlier ones of its task, unless only those can run it."""
        folder, avoided = self._attempts / ref.file_name, self._bad_nodes.of(ref.task)
        await asyncio.to_thread(self.record_intent, folder, job, note)
        asks = tuple(self._system.asks_for(job))
        answer = await self._submitter.submit(Attempt(folder, (*asks, *self._system.avoid(avoided)), bool(job.secrets)))
        if isinstance(answer, Never) and avoided:
            self._bad_nodes.forget(ref.task)
            answer = await self._submitter.submit(Attempt(folder, asks, bool(job.secrets)))
        return answer

    async def is_fenced(self) -> bool:
        """Tell whether another worker keeps the jobs by now; then this one may change nothing."""
        return self._keeper is not None and await self._keeper.is_fenced_now()

    def avoid(self, node: str, task: TaskRef) -> None:
        """Keep the next attempts of a task off a node."""
        self._bad_nodes.add(task, node)

    def record_intent(self, folder: Path, job: Job, note: str) -> None:
        """Write the attempt down. The batch system holds the job to its resources."""
        plain = replace(job, lease_until_s=float("inf"), resources=AS_THEY_COME)
        news = news_of_end(folder)
        disk.record_intent(folder, plain, note, heeds_s=self._heeds_s, news=news, keeper=self._keeper, sync=False)

    async def recall(self) -> None:
        """Read which batches earlier lives have left, once."""
        if not self._is_recalled:
            left = await asyncio.to_thread(self._left)
            recent = await asyncio.to_thread(self._folders.recent_ids)
            if not self._is_recalled:
                self._is_recalled = True
                for name, batch_id in recent:
                    self._queue.add_id(name, batch_id)
                for kept, attempts in left:
                    self._remember(kept, attempts)
                    if kept.id is None:
                        self._doubtful[kept.batch.name] = kept

    def members_of(self, ref: AttemptRef) -> Collection[BatchMember]:
        """Return the places of an attempt in batches, those of earlier lives included."""
        return self._members.get(ref.file_name, ())

    def is_open(self, batch: str) -> bool:
        """Tell whether a batch has an attempt that is not forgotten."""
        return bool(self._attempts_of.get(batch))

    async def forget(self, ref: AttemptRef) -> Sequence[str]:
        """Forget an attempt, whose files are gone; return the batches of which nothing is left."""
        over = []
        await self.recall()
        for batch in {member.batch for member in self._members.pop(ref.file_name, ())}:
            self._attempts_of[batch].discard(ref.file_name)
            if not self._attempts_of[batch]:
                del self._attempts_of[batch]
                over.append(batch)
        return over

    def _confirmed(self, name: str) -> asyncio.Task[KeptBatch | Wait | Never]:
        """Return the search for a batch that an earlier life left in doubt: one for all of its attempts."""
        if name not in self._confirming:
            self._confirming[name] = asyncio.create_task(self._confirm(self._doubtful[name]))
        return self._confirming[name]

    async def _confirm(self, kept: KeptBatch) -> KeptBatch | Wait | Never:
        name = kept.batch.name
        try:
            answer = await self._submitter.confirm(kept)
        finally:
            del self._confirming[name]
        del self._doubtful[name]
        if not isinstance(answer, KeptBatch):  # its attempts are in no batch now
            for index, attempt in enumerate(kept.members):
                if attempt in self._members:
                    here = BatchMember(name, index)
                    self._members[attempt] = tuple(one for one in self._members[attempt] if one != here)
        return answer

    def _left(self) -> Sequence[tuple[KeptBatch, Collection[str]]]:
        """Return the batches of earlier lives, with those of their attempts that were not forgotten."""
        left = []
        for kept in self._folders.all():
            attempts = {name for name in kept.members if (self._attempts / name).exists()}
            if attempts:
                left.append((kept, attempts))
            else:
                self._folders.remove(kept.batch.name)
        return left

    def _remember(self, kept: KeptBatch, attempts: Collection[str]) -> None:
        if kept.id is not None:
            self._queue.add_id(kept.batch.name, kept.id)
        self._attempts_of[kept.batch.name].update(attempts)
        for attempt in attempts:
            here = BatchMember(kept.batch.name, kept.members.index(attempt))
            self._members[attempt] = (*self._members.get(attempt, ()), here)
