"""Tests that the gateway responds to each run command with the scheduler's result for that particular command."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, make_job_worker, submit_run
from warrener.api.runs import (
    ApprovalRequest,
    ChangeRunRequest,
    RerunRequest,
    RunCommandRequest,
    RunDetailView,
    SkipTaskRequest,
)
from warrener.core.errors import ConflictError, StoreUnavailableError
from warrener.messages.files import TaskFiles
from warrener.model.ids import RunId
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import build_run_detail, find_run
from warrener_services.gateway.routes.run_commands import approve, change, rerun, skip, submit_run_command
from warrener_services.gateway.runs import run_commands

CHAIN = {"a": call(), "b": call(needs=["a"], timeout="1h")}


async def run_requests(harness: SchedulerHarness, *requests: Awaitable[Any]) -> list[Any]:
    """Make the scheduler poll for commands until all requests have finished, and return their results or exceptions."""
    requester = asyncio.gather(*requests, return_exceptions=True)
    while not requester.done():
        await asyncio.wait([requester], timeout=0.01)
        harness.engine.state.schedule_poll(harness.now)
        harness.deliver()
    return requester.result()


def status(harness: SchedulerHarness, run: RunId) -> RunDetailView:
    return harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run)))


async def test_rerun_of_a_successful_run_is_rejected_if_no_worker_can_check_the_inputs(
    harness: SchedulerHarness, gateway: GatewayContext
) -> None:
    harness.add_workers(worker := make_job_worker("jobs"))
    run, grant = harness.start_job(worker)
    harness.deliver(worker.report(grant, files=TaskFiles(input_digest="0" * 32)))
    gateway.clock = SimpleNamespace(now=lambda: harness.now + timedelta(hours=1))  # The worker has fallen silent.
    with pytest.raises(ConflictError, match="cannot check whether the inputs of a in run"):
        await rerun(run, RerunRequest(), gateway)


async def test_scheduler_rejection_is_returned_as_conflict_error(
    harness: SchedulerHarness, call_worker: FakeWorker, gateway: GatewayContext
) -> None:
    run = submit_run(harness, CHAIN)
    finish_call(harness, call_worker, "a")
    results = await run_requests(
        harness,
        skip(run, SkipTaskRequest(task="a"), gateway),
        approve(run, ApprovalRequest(task="b"), gateway),
        change(run, ChangeRunRequest(task="a", priority=5), gateway),
    )
    assert {type(result) for result in results} == {ConflictError}
    problems = [entry.problem for entry in status(harness, run).audit_log]
    assert [*map(str, results)] == [f"run {run} was not changed: {problem}" for problem in problems]


async def test_identical_concurrent_commands_get_separate_results(
    harness: SchedulerHarness, gateway: GatewayContext
) -> None:
    run = submit_run(harness, CHAIN)
    first, second = await run_requests(
        harness, *(skip(run, SkipTaskRequest(task="b", name="ada"), gateway) for _ in range(2))
    )
    assert (first.pending, first.unfinished) == ("", 1)
    assert str(second).endswith("b is skipped")
    assert [entry.ticket == first.ticket for entry in status(harness, run).audit_log] == [True, False]


async def test_command_is_pending_while_the_scheduler_is_busy(
    harness: SchedulerHarness, gateway: GatewayContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_commands, "COMMAND_TIMEOUT_S", 0.01)
    run = submit_run(harness, CHAIN)
    response = await skip(run, SkipTaskRequest(task="b"), gateway)
    assert "stored but has not been processed yet: the scheduler is still busy" in response.pending
    harness.advance(seconds=1)
    assert status(harness, run).counts["skipped"] == 1


async def test_command_returns_pending_immediately_if_run_has_no_scheduler(
    harness: SchedulerHarness, gateway: GatewayContext
) -> None:
    run = submit_run(harness, CHAIN)
    harness.transact(lambda tx: tx.shards.release(harness.epochs))
    async with asyncio.timeout(0):
        response = await submit_run_command(gateway, run, "pause", RunCommandRequest())
    assert "no scheduler is currently responsible for the run" in response.pending


async def test_stored_command_is_reported_as_pending_if_store_becomes_unavailable(
    harness: SchedulerHarness, gateway: GatewayContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(*_: object) -> None:
        raise StoreUnavailableError("it is away")

    monkeypatch.setattr(run_commands, "COMMAND_TIMEOUT_S", 0.01)
    monkeypatch.setattr(GatewayContext, "read", unavailable)
    assert (await submit_run_command(gateway, submit_run(harness, CHAIN), "pause", RunCommandRequest())).pending


async def test_change_records_the_claimed_name(harness: SchedulerHarness, gateway: GatewayContext) -> None:
    run = submit_run(harness, CHAIN)
    request = ChangeRunRequest(task="b", priority=9, name="root")
    await run_requests(harness, change(run, request, gateway))
    (done,) = status(harness, run).audit_log
    assert (done.actor, done.problem) == ("the built-in administrator (claims to be 'root')", None)
    assert [harness.get_task(run, n).priority for n in range(2)] == [4, 9]
