"""An attacker who can publish to the broker cannot stop a worker's tasks or make it lose results."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.worker_harness import (
    FakeScheduler,
    ScriptedExecutor,
    WorkerHarness,
    run_forever,
    run_in_virtual_time,
)
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.core.errors import InvalidSettingsError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import encode
from warrener.messages.dispatches import DuplicateWorkerNotice, ReportReceipt, StopAttemptCommand, WorkerSlotLimit
from warrener.messages.reports import AttemptOutcome, ClaimBatch
from warrener.messages.signing import SIGNATURE_HEADER

SITE = SiteLayout("s1", Path("/proc/nonexistent"))


async def start_job(scheduler: FakeScheduler, executor: ScriptedExecutor, received: int) -> ClaimBatch:
    """Start a job, with a grant that proves its origin by echoing the worker's heartbeat sequence number."""
    await scheduler.send_dispatches(scheduler.make_dispatch())
    claims = await scheduler.next_claims()
    await scheduler.grant(claims, last_heartbeat_seq=received)
    await executor.wait_until(lambda: bool(executor.started))
    return claims


def test_stop_and_limit_require_heartbeat_sequence_number() -> None:
    async def attack() -> None:
        scheduler, executor = FakeScheduler(), ScriptedExecutor()
        await scheduler.listen()
        executor.actions[0] = run_forever
        async with WorkerHarness(scheduler, executor, SITE) as instance:
            received = instance.service.heartbeats._seq
            ref = (await start_job(scheduler, executor, received)).claims[0]
            stop = StopAttemptCommand(run=ref.run, n=ref.n, attempt=ref.attempt, reason="cancelled")
            for guess in (None, 0, 1, 2**31):
                await scheduler.send_reply(stops=[stop], limit=WorkerSlotLimit(slots=0), last_heartbeat_seq=guess)
            await asyncio.sleep(5)
            assert executor.stopped == []
            assert instance.service._slot_limiter.limit is None
            await scheduler.send_reply(
                stops=[stop], limit=WorkerSlotLimit(slots=0), last_heartbeat_seq=instance.service.heartbeats._seq
            )
            assert (await scheduler.next_report()).outcome is AttemptOutcome.CANCELLED
            assert instance.service._slot_limiter.limit == 0

    run_in_virtual_time(attack)


def test_forged_receipt_does_not_remove_spooled_result() -> None:
    async def attack() -> None:
        scheduler, executor = FakeScheduler(), ScriptedExecutor()
        await scheduler.listen()
        async with WorkerHarness(scheduler, executor, SITE) as instance:
            await start_job(scheduler, executor, instance.service.heartbeats._seq)
            report = await scheduler.next_report()
            receipt = ReportReceipt(run=report.run, n=report.n, attempt=report.attempt, applied=True)
            await scheduler.send_reply(receipts=[receipt], last_heartbeat_seq=None)
            assert await scheduler.next_report() == report  # The report is sent again.
            assert report.ref in instance.spool.entries
            await scheduler.send_reply(receipts=[receipt], last_heartbeat_seq=instance.service.heartbeats._seq)
            await executor.wait_until(lambda: executor.cleaned_up == [report.ref])

    run_in_virtual_time(attack)


def test_duplicate_name_notice_requires_signature_and_matching_instance() -> None:
    async def attack() -> None:
        scheduler, executor = FakeScheduler(), ScriptedExecutor()
        await scheduler.listen()
        instance = WorkerHarness(scheduler, executor, SITE)
        await instance.__aenter__()
        body = encode(
            DuplicateWorkerNotice(worker=scheduler.worker, instance_id=instance.service.identity.instance_id, host="h2")
        )
        other = encode(DuplicateWorkerNotice(worker=scheduler.worker, instance_id="another", host="h2"))
        for forged, signature in ((body, "00" * 64), (other, scheduler.signer.sign(other))):
            await scheduler._publish(
                CONTROL_EXCHANGE, "heartbeat-request", DuplicateWorkerNotice.KIND, forged, {SIGNATURE_HEADER: signature}
            )
        await asyncio.sleep(5)
        assert not instance.task.done()
        await scheduler._publish(
            CONTROL_EXCHANGE,
            "heartbeat-request",
            DuplicateWorkerNotice.KIND,
            body,
            {SIGNATURE_HEADER: scheduler.signer.sign(body)},
        )
        with pytest.raises(InvalidSettingsError, match=r"another worker named .* is already running on h2"):
            await instance.task
        await instance.broker.close()

    run_in_virtual_time(attack)


def test_grant_with_guessed_sequence_number_starts_nothing() -> None:
    async def attack() -> None:
        scheduler, executor = FakeScheduler(), ScriptedExecutor()
        await scheduler.listen()
        async with WorkerHarness(scheduler, executor, SITE):
            await scheduler.send_dispatches(scheduler.make_dispatch())
            claims = await scheduler.next_claims()
            assert claims.seq > 1_000, "its number can be guessed"
            await scheduler.send_reply(grants=[scheduler.make_grant(claims.claims[0], seq) for seq in range(1_000)])
            await asyncio.sleep(2)
            assert executor.started == []
            await scheduler.grant(claims)
            await executor.wait_until(lambda: bool(executor.started))

    run_in_virtual_time(attack)
