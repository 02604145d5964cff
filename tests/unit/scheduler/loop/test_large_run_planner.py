"""Tests for planning large runs in a subprocess, which may die."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.support.error_guard import guard_errors, list_alerts
from tests.support.scheduler_harness import SchedulerHarness, call
from tests.support.waiting import wait_until
from warrener.core.clock import SystemClock
from warrener_services.scheduler.handlers import submissions
from warrener_services.scheduler.loop.large_run_planner import LargeRunPlanner
from warrener_services.scheduler.loop.planning_process import RunPlanningJob
from warrener_services.scheduler.state.runs import ExpansionChunk, PlanningAbortedError


@asynccontextmanager
async def abort_planning(_: RunPlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
    raise PlanningAbortedError("it was killed")
    yield


async def test_run_fails_when_its_planning_process_has_died_three_times(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submissions, "is_large_plan", lambda _: True)
    large_runs = LargeRunPlanner(harness.engine, abort_planning, SystemClock(), lambda: None)
    monkeypatch.setattr(harness, "expand_run", large_runs.request)
    guard_errors(harness)
    run = harness.submit({"a": call()})
    planner_task = asyncio.create_task(large_runs.run())
    for _ in range(3):
        assert harness.get_run(run).state == "accepted"
        await wait_until(lambda: harness.engine.state.runs.expansions[run].error)
        harness.advance(seconds=1)
    planner_task.cancel()
    assert harness.get_run(run).state == "failed"
    assert list_alerts(harness) == [("task-failed", run)]
