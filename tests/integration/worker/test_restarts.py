"""A worker stops gracefully or crashes at any point, and its next instance recovers its work."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.spool import MemorySpool, list_spooled
from tests.support.worker_harness import (
    SITE,
    FakeScheduler,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    now_s,
    run_forever,
    run_in_virtual_time,
    start_fake_scheduler,
    virtual_time,
)
from warrener.fs.site_layout import SiteLayout
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ReportBatch
from warrener.model.ids import AttemptRef, InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.runtime import crash_points
from warrener.worker.executor import AssignedAttempt
from warrener.worker.persistence.spool import WorkerStorage


@virtual_time
async def test_restarted_worker_resends_spool_with_old_instance_id() -> None:
    scheduler, executor, spool = await start_fake_scheduler(), ScriptedExecutor(), MemorySpool()
    instance = WorkerHarness(scheduler, executor, SITE, spool=spool)
    await instance.__aenter__()
    await dispatch_and_grant(scheduler)
    first = await scheduler.next_reports()
    await instance.kill()
    assert spool.entries
    async with WorkerHarness(scheduler, executor, SITE, spool=spool) as second:
        again = await scheduler.next_reports()
        assert again == first
        assert again.instance_id != second.service.identity.instance_id
        assert (await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))).attempts[
            0
        ].token == first.reports[0].token
        # A receipt for the earlier instance is accepted too.
        await scheduler.send_receipts(first.reports[0], instance_id=first.instance_id)
        await executor.wait_until(lambda: executor.cleaned_up == [first.reports[0].ref])
    assert not spool.entries
    assert len(executor.started) == 1


@virtual_time
async def test_restarted_worker_recovers_attempts_of_previous_instance() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> str:
        await gate.wait()
        return "joined"

    dispatch = scheduler.make_dispatch()
    token = scheduler.make_token(dispatch, "old")
    executor.actions[0] = wait
    executor.recoverable = [AssignedAttempt(dispatch, SITE, token, InstanceId("old"), now_s() - 5, lambda *_: None)]
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.request_heartbeats()
        heartbeat = await scheduler.next_heartbeat()
        assert (heartbeat.attempts[0].token, heartbeat.free) == (token, 1)
        await scheduler.extend(heartbeat)
        await asyncio.sleep(20)  # Longer than both the old lease and the time allowed for reattaching.
        gate.set()
        reports = await scheduler.next_reports()
        assert (reports.instance_id, reports.reports[0].token, reports.reports[0].output) == ("old", token, "joined")


async def _get_last_heartbeat(scheduler: FakeScheduler) -> Heartbeat:
    return await scheduler.next_heartbeat(lambda heartbeat: heartbeat.state == "leaving")


@virtual_time
async def test_job_keeps_running_when_worker_with_keep_jobs_stops() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, keep_jobs=True):
        claims = await dispatch_and_grant(scheduler)
        await executor.wait_until(lambda: bool(executor.started))
        stopped_s = now_s()
    assert executor.stopped == [(claims.claims[0].ref, None)]
    assert now_s() == stopped_s
    assert [held.n for held in (await _get_last_heartbeat(scheduler)).attempts] == [0]


@virtual_time
async def test_job_on_another_host_is_neither_awaited_nor_stopped() -> None:
    scheduler = await start_fake_scheduler()
    executor = ScriptedExecutor()
    executor.actions[0] = run_forever
    dispatch = scheduler.make_dispatch()
    token = scheduler.make_token(dispatch, "old")
    executor.recoverable = [AssignedAttempt(dispatch, SITE, token, InstanceId("old"), None, lambda *_: None)]
    async with WorkerHarness(scheduler, executor, SITE, detached_jobs=True):
        await executor.wait_until(lambda: bool(executor.started))
        stopped_s = now_s()
    assert executor.stopped == [(dispatch.ref, None)]
    assert now_s() == stopped_s


@pytest.mark.parametrize("kind", [TaskKind.ENV, TaskKind.STAGE, TaskKind.JOB, TaskKind.CALL])
@virtual_time
async def test_stopping_worker_finishes_what_fits_into_grace_period_and_hands_back_the_rest(kind: TaskKind) -> None:
    scheduler = await start_fake_scheduler()
    executor = ScriptedExecutor(kind)

    async def wait(assignment: AssignedAttempt) -> int:
        await asyncio.sleep([4.9, 5.1][assignment.ref.n])
        return assignment.ref.n

    executor.actions = {0: wait, 1: wait}
    async with WorkerHarness(scheduler, executor, SITE, slots=3, grace_s=5.0) as worker:
        task_queue = worker.service.identity.task_queues[0]
        for n in (0, 1):
            await scheduler.send_dispatches(scheduler.make_dispatch(n, kind=kind), task_queue=task_queue, claim=True)
            await scheduler.grant(await scheduler.next_claims())
        await executor.wait_until(lambda: len(executor.started) == 2)
        worker.service.stop()
        await scheduler.next_heartbeat(lambda heartbeat: heartbeat.state == "draining")
        await scheduler.send_dispatches(scheduler.make_dispatch(2, kind=kind), task_queue=task_queue, claim=True)
        report = await scheduler.next_report()
        await asyncio.sleep(0.5)
        await scheduler.send_receipts(report)
    assert report.output == 0
    assert [(ref.n, reason) for ref, reason in executor.stopped] == [(1, "revoked")]
    assert sorted(ref.n for ref in executor.cleaned_up) == [0, 1]
    assert len(scheduler.get_queue(f"dispatches.{task_queue}")) == 1
    last = await _get_last_heartbeat(scheduler)
    assert list(last.attempts) == []
    assert [ended.instance_id for ended in last.ended_instances] == [last.instance_id]


@pytest.mark.parametrize("cleanup_s", [1.0, 60.0])
@virtual_time
async def test_stopping_worker_says_that_it_leaves_however_long_its_cleanup_takes(cleanup_s: float) -> None:
    class SlowCleanupExecutor(ScriptedExecutor):
        async def clean_up(self, _ref: AttemptRef) -> None:
            await asyncio.sleep(cleanup_s)

    scheduler = await start_fake_scheduler()
    async with WorkerHarness(scheduler, SlowCleanupExecutor(), SITE):
        await dispatch_and_grant(scheduler)
        await scheduler.send_receipts(await scheduler.next_report())
    last = await _get_last_heartbeat(scheduler)
    assert [(ended.instance_id, ended.graceful) for ended in last.ended_instances] == [(last.instance_id, True)]


@virtual_time
async def test_job_that_must_not_start_twice_is_not_handed_back() -> None:
    scheduler = await start_fake_scheduler()
    executor = ScriptedExecutor()
    executor.actions[0] = run_forever
    dispatch = scheduler.make_dispatch().model_copy(update={"on_lost": "hold"})
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(dispatch)
        await scheduler.grant(await scheduler.next_claims())
        await executor.wait_until(lambda: bool(executor.started))
    assert executor.stopped == [(dispatch.ref, None)]
    assert [held.n for held in (await _get_last_heartbeat(scheduler)).attempts] == [0]


@virtual_time
async def test_attempt_that_does_not_stop_in_time_keeps_its_lease() -> None:
    async def ignore_first_stop(_assignment: AssignedAttempt) -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    scheduler = await start_fake_scheduler()
    executor = ScriptedExecutor()
    executor.actions[0] = ignore_first_stop
    async with WorkerHarness(scheduler, executor, SITE):
        await dispatch_and_grant(scheduler)
        await executor.wait_until(lambda: bool(executor.started))
    assert [held.n for held in (await _get_last_heartbeat(scheduler)).attempts] == [0]


@virtual_time
async def test_dispatch_with_pending_claim_is_requeued_when_worker_stops() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        await scheduler.next_claims()
    assert len(scheduler.get_queue("dispatches.job")) == 1


_OF_JOBS = ("worker.inputs-staged", "worker.started", "worker.outputs-collected", "worker.outputs-stored")


@pytest.mark.sampled
@pytest.mark.parametrize(
    "point", [name for name in crash_points.CRASH_POINTS if name.startswith("worker.") and name not in _OF_JOBS]
)
def test_crash_at_any_point_loses_no_finished_attempt(point: str) -> None:
    """Each attempt is reported under its grant, still has its dispatch queued, or has a lease that will expire."""

    async def main() -> None:
        scheduler, spool = await start_fake_scheduler(), MemorySpool()
        executor = ScriptedExecutor(TaskKind.CALL)
        crashed = asyncio.Event()

        def die() -> None:
            instance.disconnect()
            crashed.set()
            raise SystemError("killed")

        instance = WorkerHarness(scheduler, executor, SITE, spool=spool)
        await instance.__aenter__()
        crash_points.arm(point, die)
        once = scheduler.make_dispatch(0, kind=TaskKind.CALL)
        await scheduler.send_dispatches(once, task_queue="call.app")
        await scheduler.send_dispatches(
            scheduler.make_dispatch(1, kind=TaskKind.CALL, app="app"), task_queue="call.app", claim=False
        )
        await scheduler.send_dispatches(
            scheduler.make_dispatch(2, kind=TaskKind.CALL), task_queue="call.app", signature=""
        )
        replies = asyncio.create_task(_reply(scheduler))
        await crashed.wait()
        crash_points.arm(None)
        await instance.kill()
        async with WorkerHarness(scheduler, executor, SITE, spool=spool):
            await asyncio.sleep(40)
        assert not spool.entries
        assert not len(scheduler.get_queue("dispatches.call.app"))
        assert len(scheduler.get_queue("rejected")) in (1, 2)
        replies.cancel()
        done = {report.n for reports in _reports(scheduler) for report in reports.reports}
        # The scheduler requeues an attempt that was granted but did not finish. All other attempts were reported.
        lost = {"worker.granted": 0, "worker.dispatch-acknowledged": 0, "worker.executed": 0}.get(point)
        assert done | {lost} >= {0, 1}

    def _reports(scheduler: FakeScheduler) -> list[ReportBatch]:
        return stored

    stored: list[ReportBatch] = []

    async def _reply(scheduler: FakeScheduler) -> None:
        async def grants() -> None:
            while True:
                await scheduler.grant(await scheduler.next_claims())

        async def receipts() -> None:
            while True:
                reports = await scheduler.next_reports()
                stored.append(reports)
                await scheduler.send_receipts(*reports.reports)

        await asyncio.gather(grants(), receipts())

    try:
        run_in_virtual_time(main)
    finally:
        crash_points.arm(None)


async def test_claimed_attempt_is_spooled_until_receipt(tmp_path: Path) -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    site = SiteLayout("s1", tmp_path)
    directory = site.get_spool_dir("w1")  # type: ignore[arg-type]
    async with WorkerHarness(scheduler, executor, site, spool=WorkerStorage(directory)):
        await dispatch_and_grant(scheduler)
        report = await scheduler.next_report()
        assert list_spooled(directory) == [report.ref]
        await scheduler.send_receipts(report)
        await executor.wait_until(lambda: bool(executor.cleaned_up))
        assert not list_spooled(directory)
    await scheduler.close()
