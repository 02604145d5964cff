"""Direct calls arrive in batches and run without a claim. The worker claims them only if they run for long."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta

from tests.support.worker_harness import (
    EPOCH,
    SITE,
    ScriptedExecutor,
    WorkerHarness,
    now_s,
    run_forever,
    start_fake_scheduler,
    virtual_time,
)
from warrener.core.errors import FailureCause
from warrener.formats.json_utils import Json
from warrener.messages.reports import AttemptOutcome, ReportBatch
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt


@virtual_time
async def test_old_or_flagged_direct_dispatch_is_claimed() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    async with WorkerHarness(scheduler, executor, SITE):
        dispatch = scheduler.make_dispatch(kind=TaskKind.CALL, app="app")
        await scheduler.send_dispatches(
            dispatch, task_queue="call.app", claim=False, issued_at=EPOCH - timedelta(hours=2)
        )
        claims = await scheduler.next_claims()
        assert claims.claims[0].token == dispatch.token
        await scheduler.send_dispatches(
            scheduler.make_dispatch(1, kind=TaskKind.CALL, app="app"),
            task_queue="call.app",
            claim=False,
            headers={"claim": "1"},
        )
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [1]


@virtual_time
async def test_batch_is_acknowledged_only_when_all_its_reports_are_confirmed() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> str:
        await gate.wait()
        return "late"

    executor.actions[1] = wait
    instance = WorkerHarness(scheduler, executor, SITE, slots=4)
    await instance.__aenter__()
    dispatches = [scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in range(3)]
    await scheduler.send_dispatches(*dispatches, task_queue="call.app", claim=False)
    reports = (await scheduler.next_reports()).reports
    if len(reports) == 1:
        reports += (await scheduler.next_reports()).reports
    assert sorted(report.n for report in reports) == [0, 2]
    assert {report.token for report in reports} == {dispatches[0].token, dispatches[2].token}
    await instance.kill()
    # The whole batch is redelivered, and only its unfinished call is granted.
    executor.actions.clear()
    async with WorkerHarness(scheduler, executor, SITE, slots=4):
        claims = await scheduler.next_claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2]
        await scheduler.send_reply(
            rejections=[
                {"run": scheduler.run, "n": n, "attempt": 1, "reason": "superseded", "seq": claims.seq} for n in (0, 2)
            ],
            grants=[scheduler.make_grant(claims.claims[1], claims.seq)],
        )
        assert (await scheduler.next_report()).n == 1
    assert not len(scheduler.get_queue("dispatches.call.app"))


@virtual_time
async def test_blocked_call_does_not_delay_rest_of_batch() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> None:
        await gate.wait()

    executor.actions = {0: wait, 3: wait}
    async with WorkerHarness(scheduler, executor, SITE, slots=3):
        await scheduler.send_dispatches(
            *(scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in range(6)),
            task_queue="call.app",
            claim=False,
        )
        done: set[int] = set()
        while len(done) < 4:
            done |= {report.n for report in (await scheduler.next_reports()).reports}
        assert done == {1, 2, 4, 5}
        gate.set()


@virtual_time
async def test_duplicate_direct_call_is_dropped() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    async with WorkerHarness(scheduler, executor, SITE):
        dispatch = scheduler.make_dispatch(kind=TaskKind.CALL, app="app")
        for _ in range(3):
            await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False)
        await scheduler.next_report()
        await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False)
        await scheduler.send_dispatches(
            scheduler.make_dispatch(1, kind=TaskKind.CALL, app="app"), task_queue="call.app", claim=False
        )
        assert (await scheduler.next_report()).n == 1
    assert [ref.n for ref in executor.started] == [0, 1]
    assert not len(scheduler.get_queue("dispatches.call.app"))


@virtual_time
async def test_long_direct_call_is_claimed_and_gets_lease() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> str:
        await gate.wait()
        return "long"

    executor.actions[0] = wait
    async with WorkerHarness(scheduler, executor, SITE) as instance:
        dispatch = scheduler.make_dispatch(kind=TaskKind.CALL, app="app")
        await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False)
        began_s = now_s()
        claims = await scheduler.next_claims()
        assert claims.claims[0].token == dispatch.token
        assert 1 <= now_s() - began_s <= 1.5
        await scheduler.grant(claims)
        heartbeat = await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))
        assert heartbeat.attempts[0].token == scheduler.make_token(dispatch)
        assert not len(scheduler.get_queue("dispatches.call.app"))
        gate.set()
        report = await scheduler.next_report()
        assert (report.output, report.token) == ("long", scheduler.make_token(dispatch))
        assert report.ref in instance.spool.entries


@virtual_time
async def test_report_of_long_call_waits_for_claim_response() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: AssignedAttempt) -> str:
        await gate.wait()
        return "long"

    executor.actions = {0: wait, 1: run_forever}
    async with WorkerHarness(scheduler, executor, SITE):
        dispatches = [scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in (0, 1)]
        await scheduler.send_dispatches(*dispatches, task_queue="call.app", claim=False)
        claims = await scheduler.next_claims()
        gate.set()
        await asyncio.sleep(1)
        assert scheduler.has_no_message(ReportBatch)
        one, two = claims.claims
        await scheduler.send_reply(
            grants=[scheduler.make_grant(one, claims.seq)],
            rejections=[{"run": two.run, "n": two.n, "attempt": 1, "reason": "superseded", "seq": claims.seq}],
        )
        report = await scheduler.next_report()
        await scheduler.send_receipts(report)
        assert (report.n, report.token) == (0, scheduler.make_token(one))
        assert executor.stopped == [(two.ref, "revoked")]
        assert (await scheduler.next_heartbeat(lambda heartbeat: heartbeat.free == 2)).free == 2
    assert scheduler.has_no_message(ReportBatch)


@virtual_time
async def test_concurrent_calls_are_limited_to_slots() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    at_once = maximum = 0

    async def count(_assignment: AssignedAttempt) -> None:
        nonlocal at_once, maximum
        at_once += 1
        maximum = max(maximum, at_once)
        await asyncio.sleep(0.01)
        at_once -= 1

    executor.actions = dict.fromkeys(range(40), count)
    async with WorkerHarness(scheduler, executor, SITE, slots=3):
        await scheduler.send_dispatches(
            *(scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in range(40)),
            task_queue="call.app",
            claim=False,
        )
        done = 0
        while done < 40:
            done += len((await scheduler.next_reports()).reports)
    assert maximum == 3


@virtual_time
async def test_timed_out_call_is_interrupted_and_next_call_runs() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        dispatches = [scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app", timeout_s=0.5) for n in (0, 1)]
        await scheduler.send_dispatches(*dispatches, task_queue="call.app", claim=False)
        one = (await scheduler.next_reports()).reports
        two = one[1:] or (await scheduler.next_reports()).reports
        assert (one[0].outcome, one[0].cause) == (AttemptOutcome.FAILED, FailureCause.TIMEOUT)
        assert two[-1].outcome is AttemptOutcome.SUCCEEDED


@virtual_time
async def test_call_that_suppresses_its_timeout_still_fails() -> None:
    assert await run_call_past_timeout(took_s=0.6) == (AttemptOutcome.FAILED, FailureCause.TIMEOUT, None)


@virtual_time
async def test_call_that_finished_in_time_succeeds_although_event_loop_was_blocked() -> None:
    assert await run_call_past_timeout(took_s=0.1) == (AttemptOutcome.SUCCEEDED, None, "an answer")


async def run_call_past_timeout(*, took_s: float) -> tuple[AttemptOutcome, FailureCause | None, Json]:
    async def answer(assignment: AssignedAttempt) -> str:
        with suppress(asyncio.CancelledError):
            await run_forever(assignment)
        assignment.duration_s = took_s
        return "an answer"

    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    executor.actions[0] = answer
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        await scheduler.send_dispatches(
            scheduler.make_dispatch(kind=TaskKind.CALL, app="app", timeout_s=0.5), task_queue="call.app", claim=False
        )
        (report,) = (await scheduler.next_reports()).reports
        return report.outcome, report.cause, report.output


@virtual_time
async def test_direct_call_from_before_the_start_of_the_worker_is_claimed() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    async with WorkerHarness(scheduler, executor, SITE):
        dispatch = scheduler.make_dispatch(kind=TaskKind.CALL, app="app")
        issued_at = EPOCH - timedelta(seconds=1)
        await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False, issued_at=issued_at)
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [0]
    assert not executor.started


@virtual_time
async def test_cancelled_call_of_a_started_batch_is_claimed_instead_of_started() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, slots=1):
        running, waiting = (scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in range(2))
        await scheduler.send_dispatches(running, waiting, task_queue="call.app", claim=False)
        await executor.wait_until(lambda: bool(executor.started))
        await scheduler.stop(waiting, "cancelled")
        await scheduler.stop(running, "cancelled")
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [1]
    assert [ref.n for ref in executor.started] == [0]
