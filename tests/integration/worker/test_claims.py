"""What a worker claims it does once, when its owner has granted it."""

from __future__ import annotations

import asyncio

from tests.support.worker_harness import (
    SITE,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    now_s,
    start_fake_scheduler,
    virtual_time,
)
from warrener.messages.reports import AttemptOutcome, ClaimBatch, ReportBatch


@virtual_time
async def test_a_claimed_order_runs_once_granted_and_is_reported_until_its_receipt() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE) as instance:
        await owner.send_dispatches(owner.make_dispatch())
        claims = await owner.next_claims()
        assert claims.site == "s1"
        assert not executor.started
        await owner.grant(claims)
        report = await owner.next_report()
        assert (report.outcome, report.output) == (AttemptOutcome.SUCCEEDED, {"n": 0})
        assert report.token == owner.make_token(report)
        assert report.ref in instance.spool.entries
        assert await owner.next_report() == report  # no receipt came: again
        await owner.send_receipts(report)
        await executor.wait_until(lambda: executor.forgotten == [report.ref])
        assert not instance.spool.entries
    assert owner.has_no_message(ReportBatch)
    assert not len(owner.get_queue("orders.job"))


@virtual_time
async def test_a_refused_order_is_dropped() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch())
        await owner.refuse(await owner.next_claims())
        await dispatch_and_grant(owner, 1)
        await owner.next_report()
    assert [ref.n for ref in executor.started] == [1]
    assert not len(owner.get_queue("orders.job"))


@virtual_time
async def test_an_order_that_is_wanted_back_goes_to_another_worker() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch())
        await owner.refuse(await owner.next_claims(), back=True)
        await owner.grant(await owner.next_claims())
        await owner.next_report()
    assert [ref.n for ref in executor.started] == [0]


@virtual_time
async def test_a_grant_of_another_life_or_another_claim_starts_nothing() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch())
        claims = await owner.next_claims()
        await owner.answer(instance_id="other", grants=[owner.make_grant(claims.claims[0], claims.seq)])
        await owner.answer(grants=[owner.make_grant(claims.claims[0], claims.seq + 7)])
        again = await owner.next_claims()  # after ten seconds without a proper answer
        assert again.seq > claims.seq
        assert now_s() >= 10
        assert not executor.started
        await owner.grant(again)
        await owner.next_report()
        await owner.grant(again)  # already finished in this life
        await owner.answer(grants=[owner.make_grant(claims.claims[0], claims.seq)])
        beat = await owner.next_heartbeat()
        assert beat.boot == owner.instance_id
    assert len(executor.started) == 1


@virtual_time
async def test_without_any_answer_the_order_goes_back_and_pulling_rests() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch())
        for _ in range(3):
            await owner.next_claims()
        await asyncio.sleep(10.1)
        assert len(owner.get_queue("orders.job")) == 1
        claims = await owner.next_claims()  # after the rest
        await owner.grant(claims)
        await owner.next_report()


@virtual_time
async def test_a_rest_is_never_long_and_ends_at_once_when_a_scheduler_calls_the_roll() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch())
        for _ in range(6):  # times that nobody answers
            for _ in range(3):
                last_s = now_s() if await owner.next_claims() else 0.0
        await owner.next_claims()
        assert now_s() - last_s < 10 + 15.1
        await asyncio.sleep(31)
        assert len(owner.get_queue("orders.job")) == 1  # it rests again
        called_s = now_s()
        await owner.request_heartbeats()
        while not owner.has_no_message(ClaimBatch):
            await owner.next_claims()
        await owner.grant(await owner.next_claims())
        await owner.next_report()
        assert now_s() == called_s


@virtual_time
async def test_a_grant_that_comes_too_late_for_its_lease_does_not_start() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE):
        await owner.send_dispatches(owner.make_dispatch(lease_s=8.0))
        claims = await owner.next_claims()
        await asyncio.sleep(7.0)
        await owner.grant(claims)
        late = await owner.next_report()
        assert (late.n, late.cause, late.begun) == (0, "lost", False)  # so that nobody waits for its lease
        await dispatch_and_grant(owner, 1)
        await owner.next_report()
    assert [ref.n for ref in executor.started] == [1]


@virtual_time
async def test_claims_that_come_up_together_travel_together() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(owner, executor, SITE, slots=10):
        await owner.send_dispatches(*(owner.make_dispatch(n) for n in range(5)))
        claims = await owner.next_claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2, 3, 4]
        await owner.grant(claims)
        done: set[int] = set()
        while len(done) < 5:
            done |= {report.n for report in (await owner.next_reports()).reports}
