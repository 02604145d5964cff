"""Finished runs and old evidence leave the store, by the deployment's policy.

Each scheduler does this for its shards, a few hundred rows at a time. After each step it rests for several times the
length of the step, so that decisions go first. The row of the run itself goes last, so that another owner of the shard
can go on.

Workers that clean their sites ask which runs are over.

The answers go out beside the ticks, and cost them nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

import structlog
from pydantic import ValidationError

from warrener.broker.base import Broker, Delivery, Message, Queue
from warrener.config.dynamic import overlaid
from warrener.config.settings import SchedulerSettings
from warrener.core.clock import Clock
from warrener.core.errors import StoreUnavailable
from warrener.core.ids import new_token
from warrener.db.base import Store, Transaction
from warrener.db.rows.configuration import values_of
from warrener.db.rows.retention import PastRow
from warrener.db.rows.schedules import FOLDED_AFTER
from warrener.maintenance.archive import Archive
from warrener.maintenance.run_status import ends_of
from warrener.messages.base import encode
from warrener.messages.control import AskEnds, Ends
from warrener.messages.signing import HEADER
from warrener.messages.topology import CONTROL
from warrener.runtime.messaging import listen, read
from warrener.scheduling.retries import LONGEST
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.state.scheduler_state import DEFINED_FOR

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


async def tell_ends(broker: Broker, queue: Queue, store: Store, clock: Clock, terms: Terms) -> None:
    """Answer for ever. An error leaves a question without an answer, and the worker asks again another day."""

    async def heed(deliveries: Sequence[Delivery]) -> None:
        for asked in read(deliveries, AskEnds):
            await _answer(asked, broker, store, clock, terms)

    await listen(broker, [queue], heed, rng=terms.rng, prefetch=1)


async def _answer(asked: AskEnds, broker: Broker, store: Store, clock: Clock, terms: Terms) -> None:
    try:
        ends = await store.read(lambda tx: ends_of(tx, asked.runs, clock.now()))
    except StoreUnavailable as error:
        log.debug("cannot say which runs are over", reason=str(error))
        return
    body = encode(Ends(kid=terms.keys.signer.kid, token=asked.token, ends=ends))
    await broker.publish(
        Message(
            CONTROL, f"ends.{asked.token}", Ends.KIND, body, new_token(terms.rng), durable=False, mandatory=False,
            headers={HEADER: terms.keys.signer.sign(body)},
        )
    )  # fmt: skip
