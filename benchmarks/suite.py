"""The measures. Each returns its figures; the docstring's first line is the help."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from statistics import quantiles
from typing import Any

from benchmarks.events import announcements, fanout, ingest, subscribed
from benchmarks.fair_share import blocked, limited, owners
from benchmarks.flood import flood
from benchmarks.in_flight import facebook
from benchmarks.installation import Place, calls
from benchmarks.jobs import jobs, steady
from benchmarks.large_runs import large
from benchmarks.multiple_schedulers import schedulers
from benchmarks.ramp import ramp
from benchmarks.schedules import dailies, schedules
from benchmarks.urgent import urgent
from benchmarks.waiting_tasks import waiting
from warrener.core.ids import RunId
from warrener.messages.submissions import RunRequest

A_RUN = 100
"""Tasks in a run of `throughput`: a submission message carries one run."""

_SUBMITTING = 20


async def throughput(place: Place, tasks: int, name: str = "throughput") -> dict[str, float]:
    """No-op calls, from the first submission to the last result in the store."""
    workflow = calls("noop", A_RUN)
    runs: set[RunId] = set()
    cpu_s, cpu_by, begun = place.cpu_s(), place.cpu_by(), time.perf_counter()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await place.client.submit(workflow, [RunRequest(key=key)])
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"{name}-{number}" for number in range(tasks // A_RUN)]
    async with asyncio.TaskGroup() as group:
        for first in range(_SUBMITTING):
            group.create_task(submit(keys[first::_SUBMITTING]))
    await place.ended(runs)
    seconds, number = time.perf_counter() - begun, len(runs) * A_RUN
    return {
        "tasks": number,
        "tasks_per_s": round(number / seconds),
        "cpu_s_per_1000": round((place.cpu_s() - cpu_s) / number * 1000, 3),
        "rss_mib": round(place.rss_mib()),
        **{f"{who}_ms_per_1000": round((spent - cpu_by[who]) / number * 1e6) for who, spent in place.cpu_by().items()},
    }


async def watched(place: Place, tasks: int) -> dict[str, float]:
    """The throughput with one subscription over all events, against that without."""
    await throughput(place, tasks // 4, "warm")
    plain = (await throughput(place, tasks))["tasks_per_s"]
    async with subscribed(place):
        figures = await throughput(place, tasks, "watched")
    return figures | {"ratio": round(figures["tasks_per_s"] / plain, 2)}


async def latency(place: Place, tasks: int) -> dict[str, float]:
    """One call at a time on an idle system: from submission to start, and to the result in the store."""
    workflow = calls("stamp", 1)
    starts_ms: list[float] = []
    results_ms: list[float] = []
    for number in range(min(tasks, 300)):
        begun_ns = time.monotonic_ns()
        run = await place.run(workflow, f"latency-{number}")
        results_ms.append((time.monotonic_ns() - begun_ns) / 1e6)
        (task,) = await place.tasks(run)
        starts_ms.append((int(task.output or 0) - begun_ns) / 1e6)
        await asyncio.sleep(0.02)  # idle again
    return {
        "tasks": len(starts_ms),
        "start_p50_ms": _percentile(starts_ms, 50),
        "start_p99_ms": _percentile(starts_ms, 99),
        "result_p50_ms": _percentile(results_ms, 50),
    }


async def chain(place: Place, tasks: int) -> dict[str, float]:
    """1,000 calls, each needing the one before."""
    number = min(tasks, 1_000)
    section = {"function": "bench.noop", "args": {}}
    workflow: dict[str, Any] = {
        "workflow": "chain",
        "tasks": {f"t{n}": {"call": section, "needs": [f"t{n - 1}"] if n else []} for n in range(number)},
    }
    return {"tasks": number, "seconds": await _seconds(place.run(workflow, "chain"))}


async def fan(place: Place, tasks: int) -> dict[str, float]:
    """One call, then 1,000 that need it, then one that needs all of them."""
    number = min(tasks, 1_000)
    section = {"function": "bench.noop", "args": {}}
    middle = [f"t{n}" for n in range(number)]
    workflow: dict[str, Any] = {
        "workflow": "fan",
        "tasks": {
            "first": {"call": section},
            **{name: {"call": section, "needs": ["first"]} for name in middle},
            "last": {"call": section, "needs": middle},
        },
    }
    return {"tasks": number + 2, "seconds": await _seconds(place.run(workflow, "fan"))}


async def items(place: Place, tasks: int) -> dict[str, float]:
    """One call, then one for each of 10,000 items, then one that needs them all."""
    number = min(tasks, 10_000)
    section = {"function": "bench.noop", "args": {}}
    workflow: dict[str, Any] = {
        "workflow": "map",
        "tasks": {
            "first": {"call": section},
            "each": {"needs": ["first"], "for_each": {"over": [*range(number)], "max_items": number}, "call": section},
            "last": {"needs": ["each"], "call": section},
        },
    }
    cpu_s = place.cpu_s()
    seconds = await _seconds(place.run(workflow, "map"))
    return {
        "tasks": number + 3,
        "tasks_per_s": round((number + 3) / seconds),
        "cpu_s_per_1000": round((place.cpu_s() - cpu_s) / number * 1000, 3),
        "rss_mib": round(place.rss_mib()),
    }


async def branches(place: Place, tasks: int) -> dict[str, float]:
    """200 switches in a row, each with two cases that are joined again."""
    number = min(tasks // 4, 200)
    section = {"function": "bench.noop", "args": {}}
    made: dict[str, Any] = {}
    for n in range(number):
        made[f"s{n}"] = {
            "needs": [f"j{n - 1}"] if n else [],
            "switch": {"on": f"{n} % 2", "cases": {"0": "even", "1": "odd"}},
        }
        made |= {
            f"{case}{n}": {"needs": [{"task": f"s{n}", "case": case}], "call": section} for case in ("even", "odd")
        }
        made[f"j{n}"] = {"needs": [f"even{n}", f"odd{n}"], "join": "none_failed", "call": section}
    workflow: dict[str, Any] = {"workflow": "branches", "tasks": made}
    return {"tasks": len(made), "seconds": await _seconds(place.run(workflow, "branches"))}


Measure = Callable[[Place, int], Awaitable[Mapping[str, object]]]
MEASURES: dict[str, Measure] = {measure.__name__: measure for measure in (throughput, latency, chain, fan, schedulers)}
MEASURES |= {"map": items, "branches": branches, "urgent": urgent, "waiting": waiting, "flood": flood, "large": large}
MEASURES |= {"jobs": jobs, "owners": owners, "limited": limited, "blocked": blocked, "schedules": schedules}
MEASURES |= {measure.__name__: measure for measure in (dailies, ingest, announcements, fanout, watched)}

Timed = Callable[[Place, int, float], Awaitable[Mapping[str, object]]]
TIMED: dict[str, Timed] = {"facebook": facebook, "ramp": ramp, "steady": steady}
"""The measures that take a time of one's choice."""


async def _seconds(work: Awaitable[object]) -> float:
    begun = time.perf_counter()
    await work
    return round(time.perf_counter() - begun, 3)


def _percentile(values: list[float], percent: int) -> float:
    return round(quantiles(values, n=100, method="inclusive")[percent - 1], 2)
