"""A worker keeps an attempt running for as long as the scheduler extends its lease."""

from __future__ import annotations

import asyncio
import functools
from contextlib import suppress

from tests.support.worker_harness import (
    SITE,
    LoopClock,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    now_s,
    run_forever,
    start_fake_scheduler,
    virtual_time,
)
from warrener.messages.reports import AttemptOutcome, ReportBatch
from warrener.messages.usage_and_progress import ProgressReport
from warrener.model.attempt_progress import update_progress
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import TransferSuspension


@virtual_time
async def test_heartbeats_list_attempts_and_responses_extend_leases() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE):
        claims = await dispatch_and_grant(scheduler)
        while now_s() < 100:
            heartbeat = await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))
            assert heartbeat.attempts[0].token == scheduler.make_token(claims.claims[0])
            assert heartbeat.free == 1
            sent_s = now_s()
            await scheduler.extend(heartbeat)
            await executor.wait_until(functools.partial(_extended, executor, sent_s + 30))
        assert not executor.stopped
        await scheduler.stop(claims.claims[0], "cancelled")
        assert (await scheduler.next_report()).outcome is AttemptOutcome.CANCELLED


@virtual_time
async def test_heartbeats_and_report_include_progress() -> None:
    scheduler, executor, over = await start_fake_scheduler(), ScriptedExecutor(), asyncio.Event()

    async def half(assignment: AssignedAttempt) -> None:
        assignment.progress = update_progress(None, 0.5, "half", 0.0)
        await over.wait()

    executor.actions[0] = half
    async with WorkerHarness(scheduler, executor, SITE):
        await dispatch_and_grant(scheduler)
        heartbeat = await scheduler.next_heartbeat(lambda heartbeat: any(held.progress for held in heartbeat.attempts))
        assert heartbeat.attempts[0].progress == ProgressReport(fraction=0.5, message="half")
        over.set()
        assert (await scheduler.next_report()).progress == ProgressReport(fraction=0.5, message="half")


def _extended(executor: ScriptedExecutor, until_s: float) -> bool:
    return until_s in executor.extensions


@virtual_time
async def test_attempt_stops_unreported_before_unextended_lease_expires() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE):
        claims = await dispatch_and_grant(scheduler)
        began_s = now_s()
        await executor.wait_until(lambda: bool(executor.cleaned_up))
        assert executor.stopped == [(claims.claims[0].ref, "revoked")]
        assert 24 <= now_s() - began_s <= 25.1
        await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))
        heartbeat = await scheduler.next_heartbeat(lambda heartbeat: not heartbeat.attempts)
        assert heartbeat.free == 2
    assert scheduler.has_no_message(ReportBatch)


@virtual_time
async def test_suspendable_attempt_survives_an_outage_until_its_limit() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    extended = asyncio.Event()

    async def transfer(assignment: AssignedAttempt) -> None:
        TransferSuspension(assignment, max_suspension_s=600)
        assignment.on_lease_extended = extended.set
        await run_forever(assignment)

    executor.actions[0] = transfer
    async with WorkerHarness(scheduler, executor, SITE):
        claims = await dispatch_and_grant(scheduler)
        heartbeat = await scheduler.next_heartbeat(lambda _: now_s() > 500)
        sent_s = now_s()
        await scheduler.extend(heartbeat)
        await extended.wait()
        await asyncio.sleep(625)
        assert not executor.stopped
        await executor.wait_until(lambda: bool(executor.stopped))
        assert executor.stopped == [(claims.claims[0].ref, "revoked")]
        assert 630 <= now_s() - sent_s <= 631.1


@virtual_time
async def test_lease_expires_while_host_is_suspended() -> None:
    scheduler, executor, clock = await start_fake_scheduler(), ScriptedExecutor(), LoopClock()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, clock=clock):
        await dispatch_and_grant(scheduler)
        await executor.wait_until(lambda: bool(executor.started))
        clock.ahead_s = 3600
        woken_s = now_s()
        await executor.wait_until(lambda: bool(executor.stopped) or bool(executor.cleaned_up))
        assert now_s() - woken_s <= 1.1


@virtual_time
async def test_attempt_that_succeeded_during_host_suspend_is_reported() -> None:
    scheduler, executor, clock = await start_fake_scheduler(), ScriptedExecutor(), LoopClock()

    async def finish_despite_cancellation(_assignment: AssignedAttempt) -> str:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return "done"

    executor.actions[0] = finish_despite_cancellation
    async with WorkerHarness(scheduler, executor, SITE, clock=clock):
        await dispatch_and_grant(scheduler)
        await executor.wait_until(lambda: bool(executor.started))
        clock.ahead_s = 3600
        assert (await scheduler.next_report()).output == "done"


@virtual_time
async def test_attempt_with_on_lost_hold_continues_after_lease_expires() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> str:
        await gate.wait()
        return "done"

    executor.actions[0] = wait
    async with WorkerHarness(scheduler, executor, SITE):
        await dispatch_and_grant(scheduler, on_lost="hold")
        await asyncio.sleep(100)
        gate.set()
        assert (await scheduler.next_report()).output == "done"


@virtual_time
async def test_heartbeat_request_is_answered_immediately() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE, load=lambda: 0.5):
        requested_s = now_s()
        await scheduler.request_heartbeats()
        heartbeat = await scheduler.next_heartbeat()
        assert now_s() == requested_s
        assert (heartbeat.worker, heartbeat.state, heartbeat.slots, heartbeat.free, heartbeat.load) == (
            "w1",
            "up",
            2,
            2,
            0.5,
        )
    assert (
        await scheduler.next_heartbeat(lambda heartbeat: heartbeat.state == "leaving")
    ).instance_id == heartbeat.instance_id
