"""What a worker claims it does once, when its owner has granted it."""

from __future__ import annotations

import asyncio

from tests.support.worker_harness import SITE, Life, Scripted, an_owner, granted, now_s, virtual
from warrener.messages.reports import Claims, Outcome, Reports


@virtual
async def test_a_claimed_order_runs_once_granted_and_is_reported_until_its_receipt() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE) as life:
        await owner.order(owner.make())
        claims = await owner.claims()
        assert claims.site == "s1"
        assert not performer.begun
        await owner.grant(claims)
        report = await owner.report()
        assert (report.outcome, report.output) == (Outcome.SUCCEEDED, {"n": 0})
        assert report.token == owner.token(report)
        assert report.ref in life.spool.entries
        assert await owner.report() == report  # no receipt came: again
        await owner.receive(report)
        await performer.until(lambda: performer.forgotten == [report.ref])
        assert not life.spool.entries
    assert owner.nothing(Reports)
    assert not len(owner.queue("orders.job"))


@virtual
async def test_a_refused_order_is_dropped() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        await owner.refuse(await owner.claims())
        await granted(owner, 1)
        await owner.report()
    assert [ref.n for ref in performer.begun] == [1]
    assert not len(owner.queue("orders.job"))


@virtual
async def test_an_order_that_is_wanted_back_goes_to_another_worker() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        await owner.refuse(await owner.claims(), back=True)
        await owner.grant(await owner.claims())
        await owner.report()
    assert [ref.n for ref in performer.begun] == [0]


@virtual
async def test_a_grant_of_another_life_or_another_claim_starts_nothing() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        claims = await owner.claims()
        await owner.answer(boot="other", grants=[owner.granted(claims.claims[0], claims.seq)])
        await owner.answer(grants=[owner.granted(claims.claims[0], claims.seq + 7)])
        again = await owner.claims()  # after ten seconds without a proper answer
        assert again.seq > claims.seq
        assert now_s() >= 10
        assert not performer.begun
        await owner.grant(again)
        await owner.report()
        await owner.grant(again)  # already finished in this life
        await owner.answer(grants=[owner.granted(claims.claims[0], claims.seq)])
        beat = await owner.heartbeat()
        assert beat.boot == owner.boot
    assert len(performer.begun) == 1


@virtual
async def test_without_any_answer_the_order_goes_back_and_pulling_rests() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        for _ in range(3):
            await owner.claims()
        await asyncio.sleep(10.1)
        assert len(owner.queue("orders.job")) == 1
        claims = await owner.claims()  # after the rest
        await owner.grant(claims)
        await owner.report()


@virtual
async def test_a_rest_is_never_long_and_ends_at_once_when_a_scheduler_calls_the_roll() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        for _ in range(6):  # times that nobody answers
            for _ in range(3):
                last_s = now_s() if await owner.claims() else 0.0
        await owner.claims()
        assert now_s() - last_s < 10 + 15.1
        await asyncio.sleep(31)
        assert len(owner.queue("orders.job")) == 1  # it rests again
        called_s = now_s()
        await owner.call_roll()
        while not owner.nothing(Claims):
            await owner.claims()
        await owner.grant(await owner.claims())
        await owner.report()
        assert now_s() == called_s


@virtual
async def test_a_grant_that_comes_too_late_for_its_lease_does_not_start() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make(lease_s=8.0))
        claims = await owner.claims()
        await asyncio.sleep(7.0)
        await owner.grant(claims)
        late = await owner.report()
        assert (late.n, late.cause, late.begun) == (0, "lost", False)  # so that nobody waits for its lease
        await granted(owner, 1)
        await owner.report()
    assert [ref.n for ref in performer.begun] == [1]


@virtual
async def test_claims_that_come_up_together_travel_together() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE, slots=10):
        await owner.order(*(owner.make(n) for n in range(5)))
        claims = await owner.claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2, 3, 4]
        await owner.grant(claims)
        done: set[int] = set()
        while len(done) < 5:
            done |= {report.n for report in (await owner.reports()).reports}
