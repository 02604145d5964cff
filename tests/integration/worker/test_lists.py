"""The short jobs of one message share slots, and those that do not start in their lists return to the queue."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from tests.support.worker_harness import SITE, ScriptedExecutor, WorkerHarness, start_fake_scheduler, virtual_time
from warrener.fs.threads import await_uninterruptibly
from warrener.targets.base import JobHandle, JobNotStartedError
from warrener.targets.job_lists import ListMember
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt


class ListingExecutor(ScriptedExecutor):
    """Gives each job of a list 20 ms. The jobs in `long` end their lists."""

    def __init__(self, long=()):
        super().__init__()
        self.lists = []
        self.ran = []
        self._long = long

    def get_list_key(self, dispatch):
        return dispatch.body.get("kind", "")

    async def execute(self, assignment):
        if (job_list := assignment.job_list) is not None:
            started = asyncio.get_running_loop().create_future()
            job_list.join(ListMember(assignment.ref, None, "", None, started), partial(self._run, job_list))
            if await await_uninterruptibly(started, job_list.close) is None:
                raise JobNotStartedError
            assignment.on_started()
        return await super().execute(assignment)

    async def _run(self, job_list, members):
        self.lists.append([member.ref.n for member in members])
        await job_list.may_start.wait()
        for member in members:
            if job_list.is_closed:
                break
            self.ran.append(member.ref.n)
            await asyncio.sleep(0.02)
            member.started.set_result(JobHandle(member.ref, ""))
            if member.ref.n in self._long:
                return
        job_list.on_idle()


async def send_and_grant(scheduler, kinds, first=0):
    dispatches = (scheduler.make_dispatch(n, body={"kind": kind}) for n, kind in enumerate(kinds, first))
    await scheduler.send_dispatches(*dispatches)
    claims = await scheduler.next_claims()
    assert len(claims.claims) == len(kinds)
    await scheduler.grant(claims)
    return claims


@virtual_time
async def test_each_slot_gets_a_list_of_equal_jobs():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await send_and_grant(scheduler, "aabaab")
        reports = []
        while len(reports) < 6:
            reports += (await scheduler.next_reports()).reports
        await scheduler.send_receipts(*reports)
    assert executor.lists == [[0, 1, 3], [2, 5], [4]]
    assert sorted(report.n for report in reports) == [*range(6)]
    assert not len(scheduler.get_queue("dispatches.job"))


@virtual_time
async def test_next_lists_are_prepared_while_others_run_and_start_only_after_them():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await send_and_grant(scheduler, "a" * 6)
        await send_and_grant(scheduler, "a" * 4, first=6)
        await asyncio.sleep(0.05)
        assert executor.lists == [[0, 1, 2], [3, 4, 5], [6, 7], [8, 9]]
        assert sorted(executor.ran) == [*range(6)]
        await asyncio.sleep(0.1)
        assert sorted(executor.ran) == [*range(10)]


@virtual_time
async def test_prepared_lists_are_given_back_if_the_slots_stay_busy():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor(long=(1, 3))
    executor.actions[1] = executor.actions[3] = lambda _: asyncio.sleep(3)
    async with WorkerHarness(scheduler, executor, SITE):
        await send_and_grant(scheduler, "a" * 4)
        await send_and_grant(scheduler, "a" * 4, first=4)
        releases = await scheduler.next_claims()
        assert sorted(claim.n for claim in releases.claims) == [4, 5, 6, 7]
        await scheduler.refuse(releases)
        await asyncio.sleep(1)
        assert len(scheduler.get_queue("dispatches.job")) == 1
    assert sorted(executor.ran) == [0, 1, 2, 3]


@virtual_time
async def test_rest_of_a_list_is_released_and_requeued_behind_a_long_job():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor(long=[1])
    executor.actions[1] = lambda _: asyncio.sleep(3)
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        await send_and_grant(scheduler, "aaaa")
        releases = await scheduler.next_claims()
        assert [claim.n for claim in releases.claims] == [2, 3]
        assert not len(scheduler.get_queue("dispatches.job"))
        await scheduler.refuse(releases)
        await asyncio.sleep(1)
        assert len(scheduler.get_queue("dispatches.job")) == 1  # Another worker can take it.
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [2]
    assert executor.ran == [0, 1]


@virtual_time
async def test_no_job_starts_after_its_run_was_paused():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor()
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        await send_and_grant(scheduler, "aaaab")
        await asyncio.sleep(0.03)
        await scheduler.send_reply(paused_runs=[scheduler.run])
        assert sorted(claim.n for claim in (await scheduler.next_claims()).claims) == [2, 3, 4]
    assert executor.ran == [0, 1]


@virtual_time
async def test_job_that_an_earlier_worker_left_in_a_list_uses_no_attempt():
    scheduler, executor = await start_fake_scheduler(), ListingExecutor()
    left = AssignedAttempt(scheduler.make_dispatch(), SITE, "0" * 32, "earlier", 0.0, discard_log, is_unstarted=True)
    executor.recoverable = [left]
    async with WorkerHarness(scheduler, executor, SITE):
        reports = await scheduler.next_reports()
    assert (reports.instance_id, reports.reports[0].started, executor.started) == ("earlier", False, [])


@virtual_time
async def test_report_of_a_recoverable_job_is_spooled_only_if_its_receipt_is_late():
    async def run(assignment):
        assignment.is_recoverable = True

    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run
    async with WorkerHarness(scheduler, executor, SITE) as instance:
        await send_and_grant(scheduler, "a")
        report = await scheduler.next_report()
        assert not instance.spool.entries
        await asyncio.sleep(1)
        assert [*instance.spool.entries] == [report.ref]
        await scheduler.send_receipts(report)
        await executor.wait_until(lambda: bool(executor.cleaned_up))
    assert not instance.spool.entries


@pytest.mark.parametrize("has_large_inputs", [True, False])
@virtual_time
async def test_only_the_files_of_a_small_job_wait_for_those_of_others(has_large_inputs):
    async def run(assignment):
        assignment.is_recoverable = True
        assignment.has_large_inputs = has_large_inputs

    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run
    async with WorkerHarness(scheduler, executor, SITE):
        await send_and_grant(scheduler, "a")
        await scheduler.send_receipts(await scheduler.next_report())
        await asyncio.sleep(0.1)
        assert bool(executor.cleaned_up) == has_large_inputs
        await asyncio.sleep(0.2)
        assert executor.cleaned_up
