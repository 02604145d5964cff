"""Asking owners for attempts. Claims that are made together travel together, one message at a time per shard."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.core.backoff import Backoff
from warrener.core.ids import AttemptRef, get_run_shard
from warrener.messages.dispatches import ClaimRejection, Dispatch, RunSite, SchedulerReply
from warrener.messages.reports import Claim, ClaimBatch
from warrener.runtime.crash_points import crash_point
from warrener.worker.instance import WorkerInstance
from warrener.worker.models import MAX_INITIAL_SEQUENCE

CLAIM_TIMEOUT_S = 10.0
"""How long an answer may take. The claim itself expires then, so that old claims do not pile up."""

_MAX_TRIES = 3
_MAX_BATCH = 200


@dataclass(frozen=True, slots=True)
class GrantedClaim:
    """A granted attempt. `claimed_s`: when the answered claim was sent, on the boot clock."""

    token: str
    claimed_s: float
    run_site: RunSite | None = None


@dataclass(slots=True, eq=False)
class _PendingClaim:
    claim: Claim
    reply: asyncio.Future[GrantedClaim | ClaimRejection]
    sent_s: dict[int, float] = field(default_factory=dict)
    """The numbers and times of its claims messages: the lease counts from the question that was answered."""


class ClaimClient:
    """The open questions of one worker."""

    def __init__(self, instance: WorkerInstance) -> None:
        self._instance = instance
        self._seq = instance.rng.randrange(MAX_INITIAL_SEQUENCE)
        """The numbers of questions begin at a random one. Only schedulers see it, and their answers repeat it."""
        self._pending: dict[AttemptRef, _PendingClaim] = {}
        self._unsent: dict[int, list[_PendingClaim]] = {}

    async def claim(self, dispatch: Dispatch) -> GrantedClaim | ClaimRejection | None:
        """Claim an attempt; return None after three questions without an answer.

        At most one question per attempt is open at a time: the caller drops duplicates.
        """
        claim = Claim(run=dispatch.run, n=dispatch.n, attempt=dispatch.attempt, token=dispatch.token)
        pending = _PendingClaim(claim, asyncio.get_running_loop().create_future())
        self._pending[dispatch.ref] = pending
        try:
            for _ in range(_MAX_TRIES):
                self._enqueue(pending)
                await asyncio.wait([pending.reply], timeout=CLAIM_TIMEOUT_S)
                if pending.reply.done():
                    return pending.reply.result()
            return None
        finally:
            self._pending.pop(dispatch.ref, None)
            pending.reply.cancel()

    def handle_reply(self, reply: SchedulerReply) -> None:
        """Take grants and refusals; those without an open question change nothing."""
        for grant in reply.grants:
            pending = self._pending.get(grant.ref)
            if pending is not None and grant.seq in pending.sent_s and not pending.reply.done():
                pending.reply.set_result(GrantedClaim(grant.token, pending.sent_s[grant.seq], grant.run_site))
        for rejection in reply.refusals:
            pending = self._pending.get(rejection.ref)
            if pending is not None and rejection.seq in pending.sent_s and not pending.reply.done():
                pending.reply.set_result(rejection)

    def resend_all(self) -> None:
        """Repeat every question now: a restarted scheduler has lost the answers of its earlier life."""
        for pending in list(self._pending.values()):
            if not pending.reply.done():
                self._enqueue(pending)

    def _enqueue(self, pending: _PendingClaim) -> None:
        shard = get_run_shard(pending.claim.run)
        if shard in self._unsent:
            if pending not in self._unsent[shard]:
                self._unsent[shard].append(pending)
        else:
            self._unsent[shard] = [pending]
            self._instance.spawn(self._send(shard))

    async def _send(self, shard: int) -> None:
        """Send the questions for this shard, and those that come while they are sent."""
        try:
            await asyncio.sleep(0)  # let questions of this turn of the loop travel along
            backoff = Backoff(self._instance.rng)
            while waiting := self._unsent[shard]:
                batch = [pending for pending in waiting[:_MAX_BATCH] if not pending.reply.done()]
                self._unsent[shard] = waiting[_MAX_BATCH:]
                if not await self._send_batch(shard, batch):
                    await backoff.wait()
                    self._unsent[shard][:0] = [
                        unsent_claim for unsent_claim in batch if unsent_claim not in self._unsent[shard]
                    ]
        finally:
            del self._unsent[shard]

    async def _send_batch(self, shard: int, batch: list[_PendingClaim]) -> bool:
        """Send these questions in one message; return whether the broker has it."""
        if not batch:
            return True
        self._seq += 1
        now_s = self._instance.clock.uptime_s()
        for pending in batch:
            pending.sent_s[self._seq] = now_s
        body = ClaimBatch(
            worker=self._instance.identity.name,
            boot=self._instance.identity.instance_id,
            site=self._instance.identity.site.name,
            seq=self._seq,
            claims=[pending.claim for pending in batch],
        )
        expires = timedelta(seconds=CLAIM_TIMEOUT_S)
        if not await self._instance.publisher.send(REPORTS_EXCHANGE, str(shard), body, durable=False, expires=expires):
            return False
        crash_point("worker.claimed")
        return True
