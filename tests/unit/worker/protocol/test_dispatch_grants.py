"""Tests for dispatches that bring their grant along."""

from __future__ import annotations

import asyncio

from tests.support.worker_harness import SITE, FakeScheduler, ScriptedExecutor, WorkerHarness, virtual_time
from warrener.messages.reports import ClaimBatch


async def send_granted(scheduler, n, seq, **fields):
    dispatch = scheduler.make_dispatch(n, **fields)
    await scheduler.send_dispatches(dispatch.model_copy(update={"grant": scheduler.make_grant(dispatch, seq)}))


async def get_heartbeat_seq(scheduler):
    await scheduler.request_heartbeats()
    return (await scheduler.next_heartbeat()).seq


@virtual_time
async def test_grant_replaces_the_claim_only_while_half_of_its_lease_remains():
    scheduler, executor = FakeScheduler(), ScriptedExecutor()
    await scheduler.listen()
    async with WorkerHarness(scheduler, executor, SITE):
        seq = await get_heartbeat_seq(scheduler)
        await send_granted(scheduler, 0, seq)
        assert (await scheduler.next_report()).n == 0
        assert scheduler.has_no_message(ClaimBatch)

        await asyncio.sleep(scheduler.make_dispatch().lease_s / 2 + 1)
        await send_granted(scheduler, 1, seq)
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [1]
        assert [ref.n for ref in executor.started] == [0]


@virtual_time
async def test_new_worker_claims_a_job_with_secrets_because_the_reply_brings_their_key():
    scheduler, executor = FakeScheduler(), ScriptedExecutor()
    await scheduler.listen()
    async with WorkerHarness(scheduler, executor, SITE):
        seq = await get_heartbeat_seq(scheduler)
        await send_granted(scheduler, 0, seq, secrets={"TOKEN": "sealed"})
        await scheduler.grant(await scheduler.next_claims(), secrets_key="key")
        assert (await scheduler.next_report()).n == 0

        await send_granted(scheduler, 1, seq, secrets={"TOKEN": "sealed"})
        assert (await scheduler.next_report()).n == 1
        assert scheduler.has_no_message(ClaimBatch)
