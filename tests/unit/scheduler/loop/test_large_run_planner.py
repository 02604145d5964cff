"""Large runs are thought through beside the ticks, by a process that may die."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.support.scheduler_harness import Rig
from tests.support.waiting import until
from warrener.core.clock import SystemClock
from warrener.core.ids import RunId
from warrener_services.scheduler.loop.large_run_planner import LargeRuns
from warrener_services.scheduler.loop.planning_process import EndedEarly, Matter
from warrener_services.scheduler.state.large_runs import Growth, Part


@asynccontextmanager
async def dying(_: Matter) -> AsyncIterator[AsyncIterator[Part]]:
    raise EndedEarly("it was killed")
    yield


async def test_the_alert_of_a_run_whose_process_died_does_not_blame_the_database(rig: Rig) -> None:
    run, growths = RunId("d1zpmjh0g7qbnmez"), rig.engine.book.growths
    growths[run] = Growth()
    large_runs = LargeRuns(rig.engine, dying, SystemClock(), lambda: None)
    large_runs.ask(run)
    thinking = asyncio.create_task(large_runs.run())
    await until(lambda: run not in growths)
    thinking.cancel()
    rig.wait(seconds=1)
    [alert] = rig.alerts
    assert (alert.kind, alert.subject) == ("row-aside", run)
    assert "it was killed" in alert.text
    assert "process" in alert.cause
    assert "database" not in alert.text + alert.cause
