"""Finished runs and old evidence leave the store, by the deployment's policy.

Each scheduler does this for its shards, a few hundred rows at a time. After each step it rests for several times the
length of the step, so that decisions go first. The row of the run itself goes last, so that another owner of the shard
can go on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

import structlog
from pydantic import ValidationError

from warrener.clock import Clock
from warrener.housekeeping.archive import Archive
from warrener.rules.retries import LONGEST
from warrener.settings.live import overlaid
from warrener.settings.scheduler import SchedulerSettings
from warrener.store import Store, Transaction
from warrener.store.configuration import values_of
from warrener.store.past import PastRow
from warrener.store.schedules import FOLDED_AFTER
from warrener_services.scheduler.book.book import DEFINED_FOR

log = structlog.get_logger(__name__)

STEP_ROWS = 500
_EVERY_S = 60.0
_REST = 4
_REST_AT_LEAST_S = 0.05
_FIRST_SHARD = 0
_FOLDING_STEPS = 200
_DEFINITIONS_EVERY_S = 3600.0
_UNUSED_PACKS_FOR = timedelta(days=7)
_POLICY = frozenset({"keep_runs", "old_runs", "keep_evidence", "keep_archive"})


@dataclass(frozen=True, slots=True)
class Keeping:
    """How long finished runs, archives and evidence are kept.

    `runs`: None keeps them for ever. `archive`: None drops them without a trace.

    `archived`: how long files of the archive are kept; None keeps them for ever.
    """

    runs: timedelta | None = None
    archive: Archive | None = None
    evidence: timedelta = timedelta(days=90)
    archived: timedelta | None = None

    @classmethod
    def of(cls, settings: SchedulerSettings, archive: Archive, configured: Mapping[str, str]) -> Keeping:
        """Return the policy of a scheduler's settings and the configuration.

        While a value of the policy cannot be read, runs and archives are kept, and evidence for the longest time: a
        newer version may have written it.
        """
        try:
            now = overlaid(settings, {name: configured[name] for name in _POLICY & configured.keys()})
        except ValidationError:
            log.warning("no run leaves the store: its configuration cannot be read; upgrade and restart this program")
            return cls(evidence=LONGEST)
        return cls(now.keep_runs, archive if now.old_runs == "archive" else None, now.keep_evidence, now.keep_archive)


class OldRuns:
    """Archives and drops old rows, beside the scheduler's loop."""

    def __init__(self, store: Store, clock: Clock, keeping: Callable[[Mapping[str, str]], Keeping]) -> None:
        """`keeping` returns the policy for the configured values. They are read in the store, as gossip may be late."""
        self._store, self._clock, self._told = store, clock, keeping
        self._keeping = Keeping()
        self._definitions_s = 0.0

    async def run(self, epochs: Mapping[int, int]) -> None:
        """Look once a minute, until cancelled; raises Fenced when a shard is lost."""
        while True:
            await asyncio.sleep(_EVERY_S)
            try:
                await self.retire(epochs)
            except OSError as error:
                log.error("cannot archive finished runs; they stay in the store", reason=str(error))

    async def retire(self, epochs: Mapping[int, int]) -> int:
        """Let every row leave whose time has come; return how many left."""
        self._keeping = await self._policy()
        now, gone = self._clock.now(), 0
        before = now - self._keeping.evidence
        await self._store.transact(lambda tx: tx.past.forget(before, STEP_ROWS))
        if _FIRST_SHARD in epochs:
            await self._fold_fires(epochs[_FIRST_SHARD], now - FOLDED_AFTER)
            while await _paced(self._store.transact(lambda tx: tx.packs.drop_unused(now - _UNUSED_PACKS_FOR))):
                pass
        if self._keeping.runs is not None:
            for shard, epoch in epochs.items():
                while number := await _paced(self._step(shard, epoch, now - self._keeping.runs)):
                    gone += number
                    if await self._policy() != self._keeping:  # somebody may be correcting a mistake
                        log.info("a purge stopped: its policy has changed", rows=gone)
                        return gone
            gone += await self._drop_definitions(epochs, self._keeping.runs)
        if self._keeping.archive is not None and self._keeping.archived is not None:
            old = await asyncio.to_thread(self._keeping.archive.forget, now, self._keeping.archived)
            if old:
                log.info("old files left the archive", files=[path.name for path in old])
        if gone:
            log.info("finished runs left the store", rows=gone, archived=self._keeping.archive is not None)
        return gone

    async def _fold_fires(self, epoch: int, before: datetime) -> None:
        """Fold old fires into counts by the day; one scheduler does it for all."""

        def fold(tx: Transaction) -> int:
            tx.shards.fence({_FIRST_SHARD: epoch})
            return tx.fires.fold(before.replace(hour=0, minute=0, second=0, microsecond=0), STEP_ROWS)

        for _ in range(_FOLDING_STEPS):
            if not await _paced(self._store.transact(fold)):
                return

    async def _policy(self) -> Keeping:
        return self._told(values_of(await self._store.read(lambda tx: tx.configuration.all())))

    async def _drop_definitions(self, epochs: Mapping[int, int], kept: timedelta) -> int:
        """Drop the definitions without runs, once an hour; one scheduler does it for all.

        Schedulers remember for a while that the store has a definition. The definition's run is still there then, if
        runs are kept for longer than that.
        """
        now_s = asyncio.get_running_loop().time()
        if _FIRST_SHARD not in epochs or kept < 2 * DEFINED_FOR or now_s < self._definitions_s:
            return 0
        self._definitions_s = now_s + _DEFINITIONS_EVERY_S
        gone = 0
        while dropped := await self._drop_unused():
            gone += dropped
            await asyncio.sleep(_REST_AT_LEAST_S)
        return gone

    async def _drop_unused(self) -> int:
        unused = await self._store.read(lambda tx: tx.past.unused_definitions(STEP_ROWS))
        return await self._store.transact(lambda tx: tx.past.drop_definitions(unused)) if unused else 0

    async def _step(self, shard: int, epoch: int, before: datetime) -> int:
        rows = await self._store.read(lambda tx: tx.past.find(shard, before, STEP_ROWS))
        if rows:
            if self._keeping.archive is not None:
                await asyncio.to_thread(self._keeping.archive.append, rows)
            await self._store.transact(lambda tx: _drop(tx, {shard: epoch}, rows, before))
        return len(rows)


async def _paced(step: Awaitable[int]) -> int:
    loop = asyncio.get_running_loop()
    begun_s = loop.time()
    if number := await step:
        await asyncio.sleep(max(_REST_AT_LEAST_S, _REST * (loop.time() - begun_s)))
    return number


def _drop(tx: Transaction, epochs: Mapping[int, int], rows: Sequence[PastRow], before: datetime) -> None:
    tx.shards.fence(epochs)
    tx.past.drop(rows, before)
