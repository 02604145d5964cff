"""A worker runs a claimed attempt once, and only after the scheduler has granted the claim."""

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
async def test_granted_attempt_runs_and_is_reported_until_receipt() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE) as instance:
        await scheduler.send_dispatches(scheduler.make_dispatch())
        claims = await scheduler.next_claims()
        assert claims.site == "s1"
        assert not executor.started
        await scheduler.grant(claims)
        report = await scheduler.next_report()
        assert (report.outcome, report.output) == (AttemptOutcome.SUCCEEDED, {"n": 0})
        assert report.token == scheduler.make_token(report)
        assert report.ref in instance.spool.entries
        assert await scheduler.next_report() == report  # Without a receipt, the report is sent again.
        await scheduler.send_receipts(report)
        await executor.wait_until(lambda: executor.cleaned_up == [report.ref])
        assert not instance.spool.entries
    assert scheduler.has_no_message(ReportBatch)
    assert not len(scheduler.get_queue("dispatches.job"))


@virtual_time
async def test_dispatch_is_dropped_if_claim_is_refused() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        await scheduler.refuse(await scheduler.next_claims())
        await dispatch_and_grant(scheduler, 1)
        await scheduler.next_report()
    assert [ref.n for ref in executor.started] == [1]
    assert not len(scheduler.get_queue("dispatches.job"))


@virtual_time
async def test_dispatch_is_requeued_if_refusal_requests_it() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        await scheduler.refuse(await scheduler.next_claims(), back=True)
        await scheduler.grant(await scheduler.next_claims())
        await scheduler.next_report()
    assert [ref.n for ref in executor.started] == [0]


@virtual_time
async def test_grant_for_other_instance_or_claim_starts_nothing() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        claims = await scheduler.next_claims()
        await scheduler.send_reply(instance_id="other", grants=[scheduler.make_grant(claims.claims[0], claims.seq)])
        await scheduler.send_reply(grants=[scheduler.make_grant(claims.claims[0], claims.seq + 7)])
        again = await scheduler.next_claims()  # The claim is repeated after ten seconds without a valid response.
        assert again.seq > claims.seq
        assert now_s() >= 10
        assert not executor.started
        await scheduler.grant(again)
        await scheduler.next_report()
        await scheduler.grant(again)  # This instance has already finished the attempt.
        await scheduler.send_reply(grants=[scheduler.make_grant(claims.claims[0], claims.seq)])
        heartbeat = await scheduler.next_heartbeat()
        assert heartbeat.instance_id == scheduler.instance_id
    assert len(executor.started) == 1


@virtual_time
async def test_unanswered_claim_requeues_dispatch_and_pauses_consuming() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        for _ in range(3):
            await scheduler.next_claims()
        await asyncio.sleep(10.1)
        assert len(scheduler.get_queue("dispatches.job")) == 1
        claims = await scheduler.next_claims()  # After the pause.
        await scheduler.grant(claims)
        await scheduler.next_report()


@virtual_time
async def test_pause_is_bounded_and_ends_on_heartbeat_request() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        for _ in range(6):  # Six rounds of unanswered claims.
            for _ in range(3):
                last_s = now_s() if await scheduler.next_claims() else 0.0
        await scheduler.next_claims()
        assert now_s() - last_s < 10 + 15.1
        await asyncio.sleep(31)
        assert len(scheduler.get_queue("dispatches.job")) == 1  # The worker has paused again.
        called_s = now_s()
        await scheduler.request_heartbeats()
        while not scheduler.has_no_message(ClaimBatch):
            await scheduler.next_claims()
        await scheduler.grant(await scheduler.next_claims())
        await scheduler.next_report()
        assert now_s() == called_s


@virtual_time
async def test_grant_too_late_for_its_lease_does_not_start_attempt() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch(lease_s=8.0))
        claims = await scheduler.next_claims()
        await asyncio.sleep(7.0)
        await scheduler.grant(claims)
        late = await scheduler.next_report()
        # The worker reports the attempt, so that the scheduler need not wait for the lease to expire.
        assert (late.n, late.cause, late.started) == (0, "lost", False)
        await dispatch_and_grant(scheduler, 1)
        await scheduler.next_report()
    assert [ref.n for ref in executor.started] == [1]


@virtual_time
async def test_simultaneous_claims_are_batched() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE, slots=10):
        await scheduler.send_dispatches(*(scheduler.make_dispatch(n) for n in range(5)))
        claims = await scheduler.next_claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2, 3, 4]
        await scheduler.grant(claims)
        done: set[int] = set()
        while len(done) < 5:
            done |= {report.n for report in (await scheduler.next_reports()).reports}
