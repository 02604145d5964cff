"""The `fanout` benchmark: very many tasks wait for one announcement."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from statistics import median

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.submission import start_gateway
from warrener import AsyncClient
from warrener.messages.submissions import RunSubmission
from warrener_services.control_plane.db.base import Transaction

_TASKS_PER_RUN = 100


async def fanout(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure how fast one announcement wakes waiting tasks in all shards, and the latency of other runs meanwhile."""
    task = {"call": {"function": "absent.noop"}, "awaits": {"dataset": "one"}}
    workflow = {"workflow": "waits", "tasks": {f"t{n}": task for n in range(_TASKS_PER_RUN)}}
    async with _open_client(installation) as client:
        begun, runs = time.perf_counter(), []
        for n in range(tasks // _TASKS_PER_RUN):
            runs += [item.run for item in await installation.client.submit(workflow, [RunSubmission(key=f"waits-{n}")])]
        await _wait_for_store(
            installation, lambda tx: _is_idle(tx) and tx.events.waits.count(tasks) == len(runs) * _TASKS_PER_RUN
        )
        waiting_s, idle_ms = time.perf_counter() - begun, [await _measure_latency_ms(installation) for _ in range(20)]
        cpu_by, begun, busy_ms = installation.get_cpu_s_by_service(), time.perf_counter(), list[float]()
        await client.announce("one")
        while not busy_ms or not await installation.store.read(_is_idle):
            busy_ms.append(await _measure_latency_ms(installation))
        seconds, used = time.perf_counter() - begun, _get_cpu_us_per_item(installation, cpu_by, tasks)
    states = await installation.store.read(
        lambda tx: {state for run in runs if run for state in tx.tasks.count_by_state(run)}
    )
    _expect(states == {"ready"}, f"the tasks are in the states {states} instead of ready")
    latencies = {"idle_p50_ms": round(median(idle_ms), 1), "busy_p50_ms": round(median(busy_ms), 1)}
    return {"tasks": tasks, "all_waiting_s": round(waiting_s, 1), "all_ready_s": round(seconds, 1), **latencies, **used}


@asynccontextmanager
async def _open_client(installation: BenchmarkInstallation) -> AsyncIterator[AsyncClient]:
    async with start_gateway(installation) as address, AsyncClient(address, token="") as client:
        yield client


def _is_idle(tx: Transaction) -> bool:
    return not tx.events.waits.list_due(datetime.now(UTC), 1) and not tx.events.wakeups.count(1)


async def _measure_latency_ms(installation: BenchmarkInstallation) -> float:
    await asyncio.sleep(0.1)
    started_ns = time.monotonic_ns()
    await installation.run(make_call_workflow("noop", 1), f"other-{started_ns}")
    return (time.monotonic_ns() - started_ns) / 1e6


async def _wait_for_store(installation: BenchmarkInstallation, condition: Callable[[Transaction], bool]) -> None:
    while not await installation.store.read(condition):  # noqa: ASYNC110 - Another process does the work.
        await asyncio.sleep(0.2)


def _get_cpu_us_per_item(
    installation: BenchmarkInstallation, before_s: dict[str, float], number: int
) -> dict[str, float]:
    return {
        f"{service}_us_each": round((used_s - before_s.get(service, 0)) / number * 1e6)
        for service, used_s in installation.get_cpu_s_by_service().items()
    }


def _expect(holds: bool, otherwise: str) -> None:  # noqa: FBT001 - The arguments mirror those of `assert`.
    if not holds:
        raise SystemExit(f"{otherwise}, so the results would be invalid")
