"""The `waiting` benchmark: the scheduler's performance as the backlog grows from 1,000 tasks in powers of ten."""

from __future__ import annotations

import asyncio
import os
import re
import time
from itertools import takewhile

import asyncpg

from benchmarks.backlog import TASKS_PER_RUN, insert_backlog
from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.metrics import get_cpu_s, get_rss_mib
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import list_descendants
from warrener.messages.submissions import RunSubmission

DISPATCHED_TASKS = 5_000
"""The number of tasks in the runs that must finish at each point of the curve. As many are submitted meanwhile."""

_OTHER_SERVICES = ("gateway", "env_setup", "data_staging", "job_submission")
_SERVICES = ("scheduler", "bench", *_OTHER_SERVICES)
_CONCURRENCY = 10


async def waiting(installation: BenchmarkInstallation, tasks: int) -> dict[str, object]:
    """Measure dispatch rate, CPU, memory and startup with 1,000 to `--tasks` waiting tasks (needs `--on fleet`)."""
    fleet = installation.fleet
    if fleet is None:
        raise SystemExit("this benchmark fills the store while the scheduler is stopped: add --on fleet")
    model = await installation.run(make_call_workflow("noop", TASKS_PER_RUN), "waiting-model")
    fleet.start(*_OTHER_SERVICES)
    curve: list[dict[str, float]] = []
    filled = 0
    for number in takewhile(lambda number: number <= tasks, (10**power for power in range(3, 8))):
        await asyncio.to_thread(fleet.stop, "scheduler")
        await insert_backlog(installation.store, fleet.store_url, model, f"backlog-{number}", number - filled)
        filled = number
        start_s = await _time_scheduler_start(fleet)
        curve.append(
            {
                "waiting": number,
                "start_s": round(start_s, 2),
                **await _measure_dispatch(installation, fleet, str(number)),
            }
        )
    last = curve[-1]
    within = last["start_s"] < 30 and last["rss_mib"] <= 600
    goal = "start_s < 30 and rss_mib <= 600 at 1,000,000; tasks_per_s and cpu_s_per_1000 as at 1,000"
    return {"curve": curve, "goal": goal, "met": within}


async def _time_scheduler_start(fleet: LocalInstallation) -> float:
    """Start the scheduler, and return the seconds until it is scheduling, including the interpreter's startup."""
    before, begun = _count_sessions(fleet), time.perf_counter()
    fleet.restart("scheduler")
    await asyncio.to_thread(fleet.wait_until, "scheduler", lambda: _count_sessions(fleet) > before)
    return time.perf_counter() - begun


def _count_sessions(fleet: LocalInstallation) -> int:
    return len(re.findall(r'"event": ?"scheduling"', fleet.read_log("scheduler")))


async def _measure_dispatch(
    installation: BenchmarkInstallation, fleet: LocalInstallation, batch: str
) -> dict[str, float]:
    pids = [fleet.pid(name) for name in _SERVICES]
    await asyncio.sleep(1)  # Wait for the workers to answer the scheduler's heartbeat request.
    servers = set(list_descendants(os.getpid())) - set(pids)
    while not installation.client.events.empty():
        installation.client.events.get_nowait()
    before = await _count_succeeded(fleet)
    own_s, servers_s, begun = sum(map(get_cpu_s, pids)), sum(map(get_cpu_s, servers)), time.perf_counter()
    async with asyncio.TaskGroup() as group:
        keys = [f"{batch}-{number}" for number in range(DISPATCHED_TASKS // TASKS_PER_RUN)]
        for first in range(_CONCURRENCY):
            group.create_task(_submit(installation, keys[first::_CONCURRENCY]))
        done = 0
        while done < DISPATCHED_TASKS:
            done += TASKS_PER_RUN * ((await installation.client.events.get()).state == "succeeded")
    seconds = time.perf_counter() - begun
    used = {"cpu_s": sum(map(get_cpu_s, pids)) - own_s, "servers_cpu_s": sum(map(get_cpu_s, servers)) - servers_s}
    # This exceeds the tasks of the finished runs, because many runs of the backlog have finished only some of their
    # tasks.
    released = await _count_succeeded(fleet) - before
    return {
        "tasks_per_s": round(released / seconds),
        **{f"{name}_per_1000": round(value / released * 1_000, 3) for name, value in used.items()},
        "rss_mib": round(sum(map(get_rss_mib, pids))),
        "scheduler_rss_mib": round(get_rss_mib(fleet.pid("scheduler"))),
    }


async def _count_succeeded(fleet: LocalInstallation) -> int:
    connection = await asyncpg.connect(fleet.store_url)
    try:
        number: int = await connection.fetchval("SELECT count(*) FROM tasks WHERE state = 'succeeded'")
        return number
    finally:
        await connection.close()


async def _submit(installation: BenchmarkInstallation, keys: list[str]) -> None:
    for key in keys:
        await installation.client.submit(make_call_workflow("noop", TASKS_PER_RUN), [RunSubmission(key=key)])
