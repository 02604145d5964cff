"""How the work of a worker ends: stopped, done, or with whatever a performer raises."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.support.worker_harness import SITE, Life, Scripted, an_owner, for_ever, granted, virtual
from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef
from warrener.core.kinds import Kind
from warrener.messages.reports import Outcome
from warrener.worker.executor import Assignment


@virtual
async def test_a_stop_ends_the_work_as_its_reason_says() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts = {0: for_ever, 1: for_ever}
    async with Life(owner, performer, SITE):
        one, two = await granted(owner, 0), await granted(owner, 1)
        await performer.until(lambda: len(performer.begun) == 2)
        await owner.stop(one.claims[0], "not yours")
        await owner.stop(two.claims[0], "cancelled")
        report = await owner.report()
        assert (report.n, report.outcome) == (1, Outcome.CANCELLED)
        await performer.until(lambda: len(performer.forgotten) == 1)
    assert dict(performer.stopped) == {one.claims[0].ref: "not yours", two.claims[0].ref: "cancelled"}


@virtual
async def test_a_stop_that_comes_with_the_grant_is_heeded() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        claims = await owner.claims()
        await owner.stop(claims.claims[0], "cancelled")
        await owner.grant(claims)
        assert (await owner.report()).outcome is Outcome.CANCELLED
    assert not performer.begun


@virtual
async def test_success_before_the_kill_is_success() -> None:
    owner, performer = await an_owner(), Scripted()

    async def finishes_anyway(_assignment: Assignment) -> str:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return "done"
        raise AssertionError

    performer.acts[0] = finishes_anyway
    async with Life(owner, performer, SITE):
        claims = await granted(owner)
        await performer.until(lambda: bool(performer.begun))
        await owner.stop(claims.claims[0], "cancelled")
        report = await owner.report()
        assert (report.outcome, report.output) == (Outcome.SUCCEEDED, "done")


@virtual
async def test_whatever_a_performer_raises_is_a_report() -> None:
    owner, performer = await an_owner(), Scripted(Kind.STAGE)

    async def fail(_assignment: Assignment) -> None:
        raise TaskFailed(Cause.STAGE, "no such\0file", exit_code=3)

    async def break_down(_assignment: Assignment) -> None:
        raise ZeroDivisionError("by zero")

    async def output(value: Any) -> Any:
        return value

    async def cancel_itself(_assignment: Assignment) -> None:
        raise asyncio.CancelledError

    performer.acts = {
        0: fail, 1: break_down, 2: lambda _: output({1, 2}), 3: lambda _: output("x" * 70_000),
        4: lambda _: output({"nan": float("nan")}), 5: for_ever, 6: cancel_itself,
    }  # fmt: skip
    async with Life(owner, performer, SITE, slots=7):
        for n in range(7):
            order = owner.make(n, kind=Kind.STAGE, timeout_s=3.0)
            await owner.order(order, lane="stage")
            await owner.grant(await owner.claims())
        reports = {}
        while len(reports) < 7:
            reports |= {report.n: report for report in (await owner.reports()).reports}
    assert [reports[n].cause for n in range(7)] == [
        Cause.STAGE, Cause.ERROR, Cause.ERROR, Cause.ERROR, Cause.ERROR, Cause.TIMEOUT, Cause.ERROR,
    ]  # fmt: skip
    assert "\0" not in reports[0].message
    assert reports[0].exit_code == 3
    assert "ZeroDivisionError: by zero" in reports[1].message
    assert "break_down" in reports[1].message
    assert "not JSON" in reports[2].message
    assert "70,002 bytes" in reports[3].message
    assert "timeout of 3 s" in reports[5].message


@virtual
async def test_an_attempt_whose_files_go_slowly_holds_up_no_other_report() -> None:
    owner, performer = await an_owner(), Scripted()
    gone, forget = asyncio.Event(), performer.forget

    async def forget_slowly(ref: AttemptRef) -> None:
        if ref.n == 0:
            await gone.wait()
        await forget(ref)

    performer.forget = forget_slowly  # type: ignore[method-assign]
    async with Life(owner, performer, SITE):
        for n in range(2):
            await granted(owner, n)
            async with asyncio.timeout(1):  # before anything is sent again
                report = await owner.report()
            assert report.n == n
            await owner.receive(report)
            await asyncio.sleep(0.1)
        gone.set()
        await performer.until(lambda: len(performer.forgotten) == 2)
