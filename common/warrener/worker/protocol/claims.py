"""Asking owners for attempts. Claims that are made together travel together, one message at a time per shard."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

from warrener.core.backoff import Pauses
from warrener.core.ids import AttemptRef, shard_of
from warrener.messages.dispatches import Answers, Order, Refusal, RunSite
from warrener.messages.reports import Claim, Claims
from warrener.messages.topology import REPORTS
from warrener.runtime.crash_points import crash_point
from warrener.worker.instance import Life
from warrener.worker.models import FIRST_NUMBERS

ANSWER_S = 10.0
"""How long an answer may take. The claim itself expires then, so that old claims do not pile up."""

_TRIES = 3
_MAX_BATCH = 200


@dataclass(frozen=True, slots=True)
class Granted:
    """A granted attempt. `claimed_s`: when the answered claim was sent, on the boot clock."""

    token: str
    claimed_s: float
    run_site: RunSite | None = None


@dataclass(slots=True, eq=False)
class _Question:
    claim: Claim
    answer: asyncio.Future[Granted | Refusal]
    sent_s: dict[int, float] = field(default_factory=dict)
    """The numbers and times of its claims messages: the lease counts from the question that was answered."""


class OpenClaims:
    """The open questions of one worker."""

    def __init__(self, life: Life) -> None:
        self._life = life
        self._seq = life.rng.randrange(FIRST_NUMBERS)
        """The numbers of questions begin at a random one. Only schedulers see it, and their answers repeat it."""
        self._open: dict[AttemptRef, _Question] = {}
        self._waiting: dict[int, list[_Question]] = {}

    async def ask(self, order: Order) -> Granted | Refusal | None:
        """Claim an attempt; return None after three questions without an answer.

        At most one question per attempt is open at a time: the caller drops duplicates.
        """
        claim = Claim(run=order.run, n=order.n, attempt=order.attempt, token=order.token)
        question = _Question(claim, asyncio.get_running_loop().create_future())
        self._open[order.ref] = question
        try:
            for _ in range(_TRIES):
                self._put(question)
                await asyncio.wait([question.answer], timeout=ANSWER_S)
                if question.answer.done():
                    return question.answer.result()
            return None
        finally:
            self._open.pop(order.ref, None)
            question.answer.cancel()

    def heed(self, answers: Answers) -> None:
        """Take grants and refusals; those without an open question change nothing."""
        for grant in answers.grants:
            question = self._open.get(grant.ref)
            if question is not None and grant.seq in question.sent_s and not question.answer.done():
                question.answer.set_result(Granted(grant.token, question.sent_s[grant.seq], grant.run_site))
        for refusal in answers.refusals:
            question = self._open.get(refusal.ref)
            if question is not None and refusal.seq in question.sent_s and not question.answer.done():
                question.answer.set_result(refusal)

    def again(self) -> None:
        """Repeat every question now: a restarted scheduler has lost the answers of its earlier life."""
        for question in list(self._open.values()):
            if not question.answer.done():
                self._put(question)

    def _put(self, question: _Question) -> None:
        shard = shard_of(question.claim.run)
        if shard in self._waiting:
            if question not in self._waiting[shard]:
                self._waiting[shard].append(question)
        else:
            self._waiting[shard] = [question]
            self._life.spawn(self._send(shard))

    async def _send(self, shard: int) -> None:
        """Send the questions for this shard, and those that come while they are sent."""
        try:
            await asyncio.sleep(0)  # let questions of this turn of the loop travel along
            pauses = Pauses(self._life.rng)
            while waiting := self._waiting[shard]:
                batch = [question for question in waiting[:_MAX_BATCH] if not question.answer.done()]
                self._waiting[shard] = waiting[_MAX_BATCH:]
                if not await self._send_batch(shard, batch):
                    await pauses.rest()
                    self._waiting[shard][:0] = [one for one in batch if one not in self._waiting[shard]]
        finally:
            del self._waiting[shard]

    async def _send_batch(self, shard: int, batch: list[_Question]) -> bool:
        """Send these questions in one message; return whether the broker has it."""
        if not batch:
            return True
        self._seq += 1
        now_s = self._life.clock.boot_s()
        for question in batch:
            question.sent_s[self._seq] = now_s
        body = Claims(
            worker=self._life.who.name, boot=self._life.who.boot, site=self._life.who.site.name, seq=self._seq,
            claims=[question.claim for question in batch],
        )  # fmt: skip
        expires = timedelta(seconds=ANSWER_S)
        if not await self._life.post.send(REPORTS, str(shard), body, durable=False, expires=expires):
            return False
        crash_point("worker.claimed")
        return True
