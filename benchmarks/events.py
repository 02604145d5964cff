"""Benchmarks for thousands of events and announcements, and for very many tasks that wait for one announcement."""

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
from warrener.broker.base import Message
from warrener.broker.topology import INGEST_EXCHANGE
from warrener.db.base import Transaction
from warrener.messages.submissions import RunSubmission

_CONSUMERS, _TASKS_PER_RUN, _BATCH_SIZE = 100, 100, 1_000


async def ingest(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure the throughput of AMQP events through a source with a filter and a key, up to the last signal."""
    rule = {"filter": "event.id >= 0", "key": "event.id", "map": {"signal": "seen"}, "rate": 1_000_000}
    async with _open_client(installation) as client:
        await client.apply({"sources": {"bench": rule}})
        cpu_by, begun = installation.get_cpu_s_by_service(), time.perf_counter()
        for first in range(0, tasks, _BATCH_SIZE):
            numbers = range(first, min(tasks, first + _BATCH_SIZE))
            await installation.broker.publish_best_effort(
                [Message(INGEST_EXCHANGE, "bench", "", b'{"id":%d}' % n, str(n)) for n in numbers]
            )
        await _wait_for_store(installation, lambda tx: tx.events.get_last_offset() >= 2 * tasks)
        seconds, (source,) = time.perf_counter() - begun, await client.get("sources")
        _expect(source.counts == {"accepted": tasks}, f"the source has the unexpected counts {source.counts}")
        return {
            "events": tasks,
            "events_per_s": round(tasks / seconds),
            **_get_cpu_us_per_item(installation, cpu_by, tasks),
        }


async def announcements(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure the throughput and memory of announcements for 100 data sets, each with a batching trigger.

    Memory is sampled after a fifth of the announcements and at the end.
    """
    async with _open_client(installation) as client:
        for n in range(_CONSUMERS):
            await client.deploy(
                make_call_workflow("noop", 1) | {"workflow": f"w{n}", "on": {"datasets": f"d{n}", "batch": {"wait": 5}}}
            )
        begun, rounds, sizes_mib = time.perf_counter(), tasks // _BATCH_SIZE, []
        for n in range(rounds):
            await client.announce_many({"dataset": f"d{n % _CONSUMERS}/{n}/{part}"} for part in range(_BATCH_SIZE))
            sizes_mib.append(installation.get_rss_mib())
        await _wait_for_store(installation, lambda tx: "consumers" not in tx.events.get_next_due_times())
        seconds, number = time.perf_counter() - begun, rounds * _BATCH_SIZE
        taken = sum(consumer.counts.get("accepted", 0) for consumer in await client.get("triggers"))
        _expect(taken == number, f"the triggers consumed {taken} of {number} announcements")
    memory = {"early_rss_mib": round(sizes_mib[rounds // 5]), "rss_mib": round(installation.get_rss_mib())}
    return {"announcements": number, "per_s": round(number / seconds), **memory}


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
async def subscribe_to_all(installation: BenchmarkInstallation) -> AsyncIterator[None]:
    """Subscribe to all events for the duration of the context, without consuming them."""
    async with _open_client(installation) as client:
        await client.apply({"subscriptions": {"all": {}}})
    yield
    await _wait_for_store(installation, lambda tx: tx.events.get_last_offset() > 0)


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
