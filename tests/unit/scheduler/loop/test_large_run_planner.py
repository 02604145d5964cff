"""Tests for planning large runs in a subprocess, which may die."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.support.scheduler_harness import SchedulerHarness
from tests.support.waiting import wait_until
from warrener.core.clock import SystemClock
from warrener.core.ids import RunId
from warrener_services.scheduler.loop.large_run_planner import LargeRunPlanner
from warrener_services.scheduler.loop.planning_process import PlanningAbortedError, RunPlanningJob
from warrener_services.scheduler.state.runs import ChunkedRunExpansion, ExpansionChunk


@asynccontextmanager
async def abort_planning(_: RunPlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
    raise PlanningAbortedError("it was killed")
    yield


async def test_alert_for_dead_planning_process_does_not_blame_database(harness: SchedulerHarness) -> None:
    run, expansions = RunId("d1zpmjh0g7qbnmez"), harness.engine.state.runs.expansions
    expansions[run] = ChunkedRunExpansion()
    large_runs = LargeRunPlanner(harness.engine, abort_planning, SystemClock(), lambda: None)
    large_runs.request(run)
    planner_task = asyncio.create_task(large_runs.run())
    await wait_until(lambda: run not in expansions)
    planner_task.cancel()
    harness.advance(seconds=1)
    [alert] = harness.alerts
    assert (alert.kind, alert.subject) == ("row-quarantined", run)
    assert "it was killed" in alert.text
    assert "process" in alert.cause
    assert "database" not in alert.text + alert.cause
