"""The basic benchmarks, and the table of all benchmarks that run on a `BenchmarkInstallation`.

Each benchmark returns its metrics. The first line of its docstring is its help text.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from benchmarks.events import announcements, fanout, ingest, subscribe_to_all
from benchmarks.fair_share import blocked, limited, owners
from benchmarks.flood import flood
from benchmarks.in_flight import facebook
from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.jobs import steady
from benchmarks.large_runs import large
from benchmarks.multiple_schedulers import schedulers
from benchmarks.schedules import dailies, schedules
from benchmarks.urgent import urgent
from benchmarks.waiting_tasks import waiting
from warrener.core.ids import RunId
from warrener.messages.submissions import RunSubmission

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


async def watched(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Compare the throughput with and without a subscription to all events."""
    await throughput(installation, tasks // 4, "warm")
    plain = (await throughput(installation, tasks))["tasks_per_s"]
    async with subscribe_to_all(installation):
        metrics = await throughput(installation, tasks, "watched")
    return metrics | {"ratio": round(metrics["tasks_per_s"] / plain, 2)}


async def items(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Time a map over 10,000 items, with one call before it and one after it."""
    number = min(tasks, 10_000)
    spec = {"function": "bench.noop", "args": {}}
    workflow: dict[str, Any] = {
        "workflow": "map",
        "tasks": {
            "first": {"call": spec},
            "each": {"needs": ["first"], "for_each": {"over": [*range(number)], "max_items": number}, "call": spec},
            "last": {"needs": ["each"], "call": spec},
        },
    }
    cpu_s = installation.get_cpu_s()
    seconds = await _time_s(installation.run(workflow, "map"))
    return {
        "tasks": number + 3,
        "tasks_per_s": round((number + 3) / seconds),
        "cpu_s_per_1000": round((installation.get_cpu_s() - cpu_s) / number * 1000, 3),
        "rss_mib": round(installation.get_rss_mib()),
    }


Benchmark = Callable[[BenchmarkInstallation, int], Awaitable[Mapping[str, object]]]
BENCHMARKS: dict[str, Benchmark] = {measure.__name__: measure for measure in (throughput, schedulers)}
BENCHMARKS |= {"map": items, "urgent": urgent, "waiting": waiting, "flood": flood, "large": large}
BENCHMARKS |= {"owners": owners, "limited": limited, "blocked": blocked, "schedules": schedules}
BENCHMARKS |= {measure.__name__: measure for measure in (dailies, ingest, announcements, fanout, watched)}

TimedBenchmark = Callable[[BenchmarkInstallation, int, float], Awaitable[Mapping[str, object]]]
TIMED_BENCHMARKS: dict[str, TimedBenchmark] = {"facebook": facebook, "steady": steady}
"""The benchmarks whose duration is set with `--seconds`."""


async def _time_s(work: Awaitable[object]) -> float:
    begun = time.perf_counter()
    await work
    return round(time.perf_counter() - begun, 3)
