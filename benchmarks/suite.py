"""The `throughput` benchmark, and the table of the benchmarks that run on a `BenchmarkInstallation`.

Each benchmark returns its metrics. The first line of its docstring is its help text.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping

from benchmarks.events import fanout
from benchmarks.fair_share import limited, owners
from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.large_runs import large
from benchmarks.multiple_schedulers import schedulers
from benchmarks.schedules import dailies, schedules
from benchmarks.urgent import urgent
from benchmarks.waiting_tasks import waiting
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId

TASKS_PER_RUN = 100
"""The number of tasks in each run of `throughput`. Each submission message carries one run."""

_CONCURRENCY = 20


async def throughput(installation: BenchmarkInstallation, tasks: int, name: str = "throughput") -> dict[str, float]:
    """Measure the throughput of no-op calls, from the first submission to the last stored result."""
    workflow = make_call_workflow("noop", TASKS_PER_RUN)
    runs: set[RunId] = set()
    cpu_s, cpu_by, begun = installation.get_cpu_s(), installation.get_cpu_s_by_service(), time.perf_counter()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await installation.client.submit(workflow, [RunSubmission(key=key)])
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"{name}-{number}" for number in range(tasks // TASKS_PER_RUN)]
    async with asyncio.TaskGroup() as group:
        for first in range(_CONCURRENCY):
            group.create_task(submit(keys[first::_CONCURRENCY]))
    await installation.wait_for_runs(runs)
    seconds, number = time.perf_counter() - begun, len(runs) * TASKS_PER_RUN
    return {
        "tasks": number,
        "tasks_per_s": round(number / seconds),
        "cpu_s_per_1000": round((installation.get_cpu_s() - cpu_s) / number * 1000, 3),
        "rss_mib": round(installation.get_rss_mib()),
        **{
            f"{service}_ms_per_1000": round((spent - cpu_by[service]) / number * 1e6)
            for service, spent in installation.get_cpu_s_by_service().items()
        },
    }


Benchmark = Callable[[BenchmarkInstallation, int], Awaitable[Mapping[str, object]]]
BENCHMARKS: dict[str, Benchmark] = {
    measure.__name__: measure
    for measure in (throughput, schedulers, urgent, waiting, large, owners, limited, schedules, dailies, fanout)
}
