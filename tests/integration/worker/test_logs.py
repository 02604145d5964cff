"""An attempt's log reaches the scheduler before the attempt's report."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.support.waiting import wait_until
from tests.support.worker_harness import (
    SITE,
    FakeScheduler,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    start_fake_scheduler,
    virtual_time,
)
from warrener.messages.reports import LogBatch, ReportBatch
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt


async def write_long_log(assignment: AssignedAttempt) -> None:
    assignment.log("stdout", "one\n")
    assignment.log("stderr", "two\0\n")
    assignment.log("stdout", "x" * 2_000_000)
    assignment.log("stderr", "the reason")


async def collect_log_until_report(scheduler: FakeScheduler) -> dict[str, str]:
    """Wait for a report, and return the log text received so far, per stream and combined."""
    await wait_until(lambda: not scheduler.has_no_message(ReportBatch))
    chunks = [chunk for logs in drained(scheduler.received[LogBatch]) for chunk in logs.chunks]
    text, at = {"stdout": "", "stderr": "", "both": ""}, 0
    for chunk in sorted({(chunk.at, chunk.stream, chunk.offset, chunk.text) for chunk in chunks}):
        assert (chunk[0], chunk[2]) == (at, len(text[chunk[1]]))
        text[chunk[1]] += chunk[3]
        text["both"] += chunk[3]
        at += len(chunk[3])
    return text


def drained(queue: asyncio.Queue[Any]) -> list[Any]:
    return [queue.get_nowait() for _ in range(queue.qsize())]


@virtual_time
async def test_head_and_tail_of_log_arrive_before_report() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = write_long_log
    async with WorkerHarness(scheduler, executor, SITE):
        await dispatch_and_grant(scheduler)
        text = await collect_log_until_report(scheduler)
        await scheduler.send_receipts(await scheduler.next_report())
    assert text["stderr"] == "two\N{REPLACEMENT CHARACTER}\nthe reason"
    assert text["both"].startswith("one\ntwo\N{REPLACEMENT CHARACTER}\nxxx")
    assert text["both"].endswith("xxxthe reason")
    stored = text["stdout"].count("x")
    assert f"x\n[{2_000_000 - stored:,} bytes are missing here]\nx" in text["stdout"]
    assert 1_000_000 < stored < 1_050_000


@virtual_time
async def test_log_of_direct_call_arrives_before_report() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)

    async def report(assignment: AssignedAttempt) -> None:
        assignment.log("stdout", f"I am {assignment.dispatch.n}")

    executor.actions = {0: report, 1: report}
    async with WorkerHarness(scheduler, executor, SITE):
        dispatches = [scheduler.make_dispatch(n, kind=TaskKind.CALL, app="app") for n in range(3)]
        await scheduler.send_dispatches(*dispatches, task_queue="call.app", claim=False)
        await scheduler.next_reports()
        chunks = [chunk for logs in drained(scheduler.received[LogBatch]) for chunk in logs.chunks]
    assert [(chunk.text, chunk.token) for chunk in chunks] == [
        ("I am 0", dispatches[0].token),
        ("I am 1", dispatches[1].token),
    ]


@virtual_time
async def test_log_is_resent_with_report_after_worker_restart() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = write_long_log
    instance = await WorkerHarness(scheduler, executor, SITE).__aenter__()
    await dispatch_and_grant(scheduler)
    await collect_log_until_report(scheduler)
    await instance.kill()
    drained(scheduler.received[ReportBatch])
    async with WorkerHarness(scheduler, ScriptedExecutor(), SITE, spool=instance.spool):
        again = await collect_log_until_report(scheduler)
    assert again["stderr"].endswith("the reason")


@virtual_time
async def test_log_of_a_failed_call_ends_with_its_traceback() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)

    async def fail(_assignment: AssignedAttempt) -> None:
        raise ValueError("bad row")

    executor.actions = {0: fail}
    async with WorkerHarness(scheduler, executor, SITE):
        dispatch = scheduler.make_dispatch(0, kind=TaskKind.CALL, app="app")
        await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False)
        text = await collect_log_until_report(scheduler)
    assert text["stderr"].startswith("Traceback (most recent call last):\n")
    assert text["stderr"].endswith('in fail\n    raise ValueError("bad row")\nValueError: bad row\n')
