"""Tests for short jobs that arrive in one message, and share their claim and their report."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.worker_harness import FakeScheduler, ScriptedExecutor, WorkerHarness, run_forever, virtual_time
from warrener.fs.site_layout import SiteLayout
from warrener.messages.reports import ClaimBatch, ReportBatch

SITE = SiteLayout("s1", Path("/proc/nonexistent"))


@asynccontextmanager
async def grant_four_jobs(executor: ScriptedExecutor) -> AsyncIterator[FakeScheduler]:
    """Run a worker with one slot, which has claimed the four jobs of one message."""
    scheduler = FakeScheduler()
    await scheduler.listen()
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        await scheduler.send_dispatches(*map(scheduler.make_dispatch, range(4)))
        claims = await scheduler.next_claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2, 3]
        await scheduler.grant(claims)
        yield scheduler


@pytest.mark.parametrize(("seconds", "expected"), [(0.01, [[0, 1, 2, 3]]), (0.3, [[0], [1, 2, 3]])])
@virtual_time
async def test_reports_share_a_message_unless_that_would_delay_them(seconds: float, expected: list[list[int]]) -> None:
    executor = ScriptedExecutor()
    executor.actions[1] = lambda _: asyncio.sleep(seconds)
    async with grant_four_jobs(executor) as scheduler:
        for numbers in expected:
            assert [report.n for report in (await scheduler.next_reports()).reports] == numbers
        assert scheduler.has_no_message(ClaimBatch)
        assert scheduler.has_no_message(ReportBatch)


@virtual_time
async def test_jobs_behind_a_long_one_return_to_the_queue_once_their_release_is_confirmed() -> None:
    executor = ScriptedExecutor()
    executor.actions[1] = run_forever
    async with grant_four_jobs(executor) as scheduler:
        unanswered = await scheduler.next_claims()
        assert [(claim.n, bool(claim.releases)) for claim in unanswered.claims] == [(2, True), (3, True)]
        repeated = await scheduler.next_claims()
        assert len(scheduler.get_queue("dispatches.job")) == 0
        await scheduler.refuse(repeated, "released")
        await asyncio.sleep(1)
        assert len(scheduler.get_queue("dispatches.job")) == 1
        await scheduler.stop(executor.started[1], "cancelled")
        for n in (2, 3):  # They are now claimed one at a time.
            claims = await scheduler.next_claims()
            assert [(claim.n, claim.releases) for claim in claims.claims] == [(n, None)]
            await scheduler.grant(claims)
        await executor.wait_until(lambda: len(executor.started) == 4)
    assert [(ref.n, ref.attempt) for ref in executor.started] == [(0, 1), (1, 1), (2, 1), (3, 1)]


@virtual_time
async def test_job_that_is_cancelled_after_its_grant_does_not_start() -> None:
    executor = ScriptedExecutor()
    executor.actions[0] = lambda _: asyncio.sleep(0.1)
    async with grant_four_jobs(executor) as scheduler:
        await scheduler.stop(scheduler.make_dispatch(2), "cancelled")
        reports = (await scheduler.next_reports()).reports
    assert [report.outcome for report in reports] == ["succeeded", "succeeded", "cancelled", "succeeded"]
    assert [ref.n for ref in executor.started] == [0, 1, 3]
