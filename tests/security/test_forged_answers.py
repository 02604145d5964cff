"""What anybody who may write to the broker can tell a worker: nothing that stops its work or loses its results."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.worker_harness import Life, Owner, Scripted, for_ever, in_virtual_time
from warrener.core.errors import InvalidSettings
from warrener.fs.site import Site
from warrener.messages.base import encode
from warrener.messages.dispatches import Limit, NameTaken, Receipt, Stop
from warrener.messages.reports import Claims, Outcome
from warrener.messages.signing import HEADER
from warrener.messages.topology import CONTROL

SITE = Site("s1", Path("/proc/nonexistent"))


async def working(owner: Owner, performer: Scripted, heard: int) -> Claims:
    """Have a job run for a scheduler that proves its words."""
    await owner.order(owner.make())
    claims = await owner.claims()
    await owner.grant(claims, heard=heard)
    await performer.until(lambda: bool(performer.begun))
    return claims


def test_only_who_hears_heartbeats_can_stop_a_job_or_limit_its_worker() -> None:
    async def attack() -> None:
        owner, performer = Owner(), Scripted()
        await owner.listen()
        performer.acts[0] = for_ever
        async with Life(owner, performer, SITE) as life:
            heard = life.service.heartbeats._seq
            ref = (await working(owner, performer, heard)).claims[0]
            stop = Stop(run=ref.run, n=ref.n, attempt=ref.attempt, reason="cancelled")
            for guess in (None, 0, 1, 2**31):
                await owner.answer(stops=[stop], limit=Limit(slots=0), heard=guess)
            await asyncio.sleep(5)
            assert performer.stopped == []
            assert life.service.takes_work
            await owner.answer(stops=[stop], limit=Limit(slots=0), heard=life.service.heartbeats._seq)
            assert (await owner.report()).outcome is Outcome.CANCELLED
            assert not life.service.takes_work

    in_virtual_time(attack)


def test_a_forged_receipt_does_not_make_a_worker_forget_a_result() -> None:
    async def attack() -> None:
        owner, performer = Owner(), Scripted()
        await owner.listen()
        async with Life(owner, performer, SITE) as life:
            await working(owner, performer, life.service.heartbeats._seq)
            report = await owner.report()
            receipt = Receipt(run=report.run, n=report.n, attempt=report.attempt, applied=True)
            await owner.answer(receipts=[receipt], heard=None)
            assert await owner.report() == report  # sent again
            assert report.ref in life.spool.entries
            await owner.answer(receipts=[receipt], heard=life.service.heartbeats._seq)
            await performer.until(lambda: performer.forgotten == [report.ref])

    in_virtual_time(attack)


def test_only_a_scheduler_can_tell_a_worker_that_its_name_is_taken() -> None:
    async def attack() -> None:
        owner, performer = Owner(), Scripted()
        await owner.listen()
        life = Life(owner, performer, SITE)
        await life.__aenter__()
        body = encode(NameTaken(worker=owner.worker, boot=life.service.who.boot, host="h2"))
        other = encode(NameTaken(worker=owner.worker, boot="another", host="h2"))
        for forged, signature in ((body, "00" * 64), (other, owner.signer.sign(other))):
            await owner._publish(CONTROL, "rollcall", NameTaken.KIND, forged, {HEADER: signature})
        await asyncio.sleep(5)
        assert not life.task.done()
        await owner._publish(CONTROL, "rollcall", NameTaken.KIND, body, {HEADER: owner.signer.sign(body)})
        with pytest.raises(InvalidSettings, match=r"another worker is called .* on h2, and began first"):
            await life.task
        await life.broker.close()

    in_virtual_time(attack)


def test_a_grant_that_answers_no_question_starts_nothing() -> None:
    async def attack() -> None:
        owner, performer = Owner(), Scripted()
        await owner.listen()
        async with Life(owner, performer, SITE):
            await owner.order(owner.make())
            claims = await owner.claims()
            assert claims.seq > 1_000, "its number can be guessed"
            await owner.answer(grants=[owner.granted(claims.claims[0], seq) for seq in range(1_000)])
            await asyncio.sleep(2)
            assert performer.begun == []
            await owner.grant(claims)
            await performer.until(lambda: bool(performer.begun))

    in_virtual_time(attack)
