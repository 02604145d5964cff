"""How a worker reports attempts that are stopped, succeed, or raise an exception in the executor."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.support.worker_harness import (
    SITE,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    run_forever,
    start_fake_scheduler,
    virtual_time,
)
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import AttemptRef
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt


@virtual_time
async def test_stop_reason_decides_whether_attempt_is_reported() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions = {0: run_forever, 1: run_forever}
    async with WorkerHarness(scheduler, executor, SITE):
        one, two = await dispatch_and_grant(scheduler, 0), await dispatch_and_grant(scheduler, 1)
        await executor.wait_until(lambda: len(executor.started) == 2)
        await scheduler.stop(one.claims[0], "revoked")
        await scheduler.stop(two.claims[0], "cancelled")
        report = await scheduler.next_report()
        assert (report.n, report.outcome) == (1, AttemptOutcome.CANCELLED)
        await executor.wait_until(lambda: len(executor.cleaned_up) == 1)
    assert dict(executor.stopped) == {one.claims[0].ref: "revoked", two.claims[0].ref: "cancelled"}


@virtual_time
async def test_stop_arriving_with_grant_prevents_start() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch())
        claims = await scheduler.next_claims()
        await scheduler.stop(claims.claims[0], "cancelled")
        await scheduler.grant(claims)
        assert (await scheduler.next_report()).outcome is AttemptOutcome.CANCELLED
    assert not executor.started


@virtual_time
async def test_attempt_that_succeeds_despite_stop_is_reported_as_succeeded() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()

    async def finishes_anyway(_assignment: AssignedAttempt) -> str:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return "done"
        raise AssertionError

    executor.actions[0] = finishes_anyway
    async with WorkerHarness(scheduler, executor, SITE):
        claims = await dispatch_and_grant(scheduler)
        await executor.wait_until(lambda: bool(executor.started))
        await scheduler.stop(claims.claims[0], "cancelled")
        report = await scheduler.next_report()
        assert (report.outcome, report.output) == (AttemptOutcome.SUCCEEDED, "done")


@virtual_time
async def test_every_executor_failure_becomes_report() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.STAGE)

    async def fail(_assignment: AssignedAttempt) -> None:
        raise TaskFailedError(FailureCause.STAGE, "no such\0file", exit_code=3)

    async def break_down(_assignment: AssignedAttempt) -> None:
        raise ZeroDivisionError("by zero")

    async def output(value: Any) -> Any:
        return value

    async def cancel_itself(_assignment: AssignedAttempt) -> None:
        raise asyncio.CancelledError

    executor.actions = {
        0: fail, 1: break_down, 2: lambda _: output({1, 2}), 3: lambda _: output("x" * 70_000),
        4: lambda _: output({"nan": float("nan")}), 5: run_forever, 6: cancel_itself,
    }  # fmt: skip
    async with WorkerHarness(scheduler, executor, SITE, slots=7):
        for n in range(7):
            dispatch = scheduler.make_dispatch(n, kind=TaskKind.STAGE, timeout_s=3.0)
            await scheduler.send_dispatches(dispatch, task_queue="stage")
            await scheduler.grant(await scheduler.next_claims())
        reports = {}
        while len(reports) < 7:
            reports |= {report.n: report for report in (await scheduler.next_reports()).reports}
    assert [reports[n].cause for n in range(7)] == [
        FailureCause.STAGE,
        FailureCause.ERROR,
        FailureCause.ERROR,
        FailureCause.REJECTED,  # A retry would return an output of the same size.
        FailureCause.ERROR,
        FailureCause.TIMEOUT,
        FailureCause.ERROR,
    ]
    assert "\0" not in reports[0].message
    assert reports[0].exit_code == 3
    assert "ZeroDivisionError: by zero" in reports[1].message
    assert "break_down" in reports[1].message
    assert "not JSON" in reports[2].message
    assert "70,002 bytes" in reports[3].message
    assert "timeout of 3 s" in reports[5].message


@virtual_time
async def test_slow_cleanup_does_not_delay_other_reports() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    gone, forget = asyncio.Event(), executor.clean_up

    async def forget_slowly(ref: AttemptRef) -> None:
        if ref.n == 0:
            await gone.wait()
        await forget(ref)

    executor.clean_up = forget_slowly  # type: ignore[method-assign]
    async with WorkerHarness(scheduler, executor, SITE):
        for n in range(2):
            await dispatch_and_grant(scheduler, n)
            async with asyncio.timeout(1):  # Shorter than the resend interval.
                report = await scheduler.next_report()
            assert report.n == n
            await scheduler.send_receipts(report)
            await asyncio.sleep(0.1)
        gone.set()
        await executor.wait_until(lambda: len(executor.cleaned_up) == 2)
