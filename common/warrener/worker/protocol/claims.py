"""Sends claims for attempts to the schedulers. Concurrent claims are batched, with one message at a time per shard."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

import structlog

from warrener.core.backoff import Backoff
from warrener.messages.dispatches import ClaimRejection, Dispatch, SchedulerReplyToWorker
from warrener.messages.reports import AttemptClaim, ClaimBatch
from warrener.model.ids import AttemptRef, get_run_shard
from warrener.runtime.crash_points import crash_point
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import MAX_INITIAL_SEQUENCE, GrantedClaim

CLAIM_TIMEOUT_S = 10.0
"""How long to wait for a reply. The claim message expires after the same time, so that old claims do not pile up."""

_MAX_TRIES = 3
_MAX_BATCH = 200

log = structlog.get_logger("warrener.worker")


@dataclass(slots=True, eq=False)
class _PendingClaim:
    claim: AttemptClaim
    reply: asyncio.Future[GrantedClaim | ClaimRejection]
    sent_s: dict[int, float] = field(default_factory=dict)
    """The send time of each message with this claim, by sequence number. The lease counts from the answered one."""


class AttemptClaimSender:
    """Sends a worker's requests for permission to run attempts (claims), and matches the replies to them."""

    def __init__(self, instance: WorkerInstanceContext) -> None:
        self._instance = instance
        self._seq = instance.rng.randrange(MAX_INITIAL_SEQUENCE)
        """Sequence numbers start at a random value. Only schedulers see them, and their replies repeat them."""
        self._pending: dict[AttemptRef, _PendingClaim] = {}
        self._unsent: dict[int, list[_PendingClaim]] = {}

    async def claim(self, dispatch: Dispatch) -> GrantedClaim | ClaimRejection | None:
        """Request a scheduler's permission to run an attempt, and return its reply.

        The result is `None` after three unanswered tries. Only one claim per attempt may be pending at a time. The
        caller must drop duplicates.
        """
        claim = AttemptClaim(run=dispatch.run, n=dispatch.n, attempt=dispatch.attempt, token=dispatch.token)
        return await self._request(claim)

    async def release(self, ref: AttemptRef, grant: GrantedClaim) -> None:
        """Give back the grant of an attempt that has not started, and wait until a scheduler has confirmed that."""
        claim = AttemptClaim(run=ref.run, n=ref.n, attempt=ref.attempt, releases=grant.dispatched_at)
        while await self._request(claim) is None:
            log.warning("no scheduler has confirmed the release of an attempt, retrying", attempt=str(ref))

    async def _request(self, claim: AttemptClaim) -> GrantedClaim | ClaimRejection | None:
        pending = _PendingClaim(claim, asyncio.get_running_loop().create_future())
        self._pending[claim.ref] = pending
        try:
            for _ in range(_MAX_TRIES):
                self._enqueue(pending)
                await asyncio.wait([pending.reply], timeout=CLAIM_TIMEOUT_S)
                if pending.reply.done():
                    return pending.reply.result()
            return None
        finally:
            self._pending.pop(claim.ref, None)
            pending.reply.cancel()

    def handle_reply(self, reply: SchedulerReplyToWorker) -> None:
        """Resolve pending claims with the grants and rejections in a reply, ignoring any that match none."""
        for grant in reply.grants:
            pending = self._pending.get(grant.ref)
            if pending is not None and grant.seq in pending.sent_s and not pending.reply.done():
                claimed_s = pending.sent_s[grant.seq]
                pending.reply.set_result(
                    GrantedClaim(grant.token, claimed_s, grant.run_site, grant.pickle_key, grant.dispatched_at)
                )
        for rejection in reply.rejections:
            pending = self._pending.get(rejection.ref)
            if pending is not None and rejection.seq in pending.sent_s and not pending.reply.done():
                pending.reply.set_result(rejection)

    def resend_all(self) -> None:
        """Resend all pending claims now, because a restarted scheduler has lost its unsent replies."""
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
        """Send the queued claims for a shard, including those that are added in the meantime."""
        try:
            await asyncio.sleep(0)  # Let other claims from this loop iteration join the batch.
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
        """Send claims in one message, and return whether the broker accepted it."""
        if not batch:
            return True
        self._seq += 1
        now_s = self._instance.clock.uptime_s()
        for pending in batch:
            pending.sent_s[self._seq] = now_s
        body = ClaimBatch(
            worker=self._instance.identity.name,
            instance_id=self._instance.identity.instance_id,
            site=self._instance.identity.site.name,
            seq=self._seq,
            claims=[pending.claim for pending in batch],
        )
        expires = timedelta(seconds=CLAIM_TIMEOUT_S)
        if not await self._instance.publisher.send(str(shard), body, durable=False, expires=expires):
            return False
        crash_point("worker.claimed")
        return True
