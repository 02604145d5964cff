"""Events and announcements by the thousand, and very many tasks that wait for one."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from statistics import median

from benchmarks.installation import Place, calls
from benchmarks.submission import with_gateway
from warrener import AsyncClient
from warrener.broker.base import Message
from warrener.db.base import Transaction
from warrener.messages.submissions import RunRequest
from warrener.messages.topology import IN

_CONSUMERS, _A_RUN, _AT_ONCE = 100, 100, 1_000


async def ingest(place: Place, tasks: int) -> dict[str, float]:
    """Events by AMQP through one source with filter and key, from the first publish to the last signal."""
    rule = {"filter": "event.id >= 0", "key": "event.id", "map": {"signal": "seen"}, "rate": 1_000_000}
    async with _client(place) as client:
        await client.apply_sources({"sources": {"bench": rule}})
        cpu_by, begun = place.cpu_by(), time.perf_counter()
        for first in range(0, tasks, _AT_ONCE):
            numbers = range(first, min(tasks, first + _AT_ONCE))
            await place.broker.throw([Message(IN, "bench", "", b'{"id":%d}' % n, str(n)) for n in numbers])
        await _until(place, lambda tx: tx.dispatch.last_offset() >= 2 * tasks)
        seconds, (source,) = time.perf_counter() - begun, await client.consumers("source")
        _expect(source.counts == {"taken": tasks}, f"the source has {source.counts}")
        return {"events": tasks, "events_per_s": round(tasks / seconds), **_used_us(place, cpu_by, tasks)}


async def announcements(place: Place, tasks: int) -> dict[str, float]:
    """Announcements of 100 data sets, each with a trigger that takes batches; memory after a fifth, and at the end."""
    async with _client(place) as client:
        for n in range(_CONSUMERS):
            await client.deploy(
                calls("noop", 1) | {"workflow": f"w{n}", "on": {"datasets": f"d{n}", "batch": {"wait": 5}}}
            )
        begun, rounds, sizes_mib = time.perf_counter(), tasks // _AT_ONCE, []
        for n in range(rounds):
            await client.announce_many({"dataset": f"d{n % _CONSUMERS}/{n}/{part}"} for part in range(_AT_ONCE))
            sizes_mib.append(place.rss_mib())
        await _until(place, lambda tx: "consumers" not in tx.dispatch.agenda())
        seconds, number = time.perf_counter() - begun, rounds * _AT_ONCE
        taken = sum(one.counts.get("taken", 0) for one in await client.consumers("trigger"))
        _expect(taken == number, f"the triggers have taken {taken} of {number}")
    memory = {"early_rss_mib": round(sizes_mib[rounds // 5]), "rss_mib": round(place.rss_mib())}
    return {"announcements": number, "per_s": round(number / seconds), **memory}


async def fanout(place: Place, tasks: int) -> dict[str, float]:
    """One announcement that tasks of all shards wait for: until all are ready, and the latency of others meanwhile."""
    task = {"call": {"function": "absent.noop"}, "awaits": {"dataset": "one"}}
    workflow = {"workflow": "waits", "tasks": {f"t{n}": task for n in range(_A_RUN)}}
    async with _client(place) as client:
        begun, runs = time.perf_counter(), []
        for n in range(tasks // _A_RUN):
            runs += [one.run for one in await place.client.submit(workflow, [RunRequest(key=f"waits-{n}")])]
        await _until(place, lambda tx: _rests(tx) and tx.dispatch.waits.count(tasks) == len(runs) * _A_RUN)
        waiting_s, idle_ms = time.perf_counter() - begun, [await _latency_ms(place) for _ in range(20)]
        cpu_by, begun, busy_ms = place.cpu_by(), time.perf_counter(), list[float]()
        await client.announce("one")
        while not busy_ms or not await place.store.read(_rests):
            busy_ms.append(await _latency_ms(place))
        seconds, used = time.perf_counter() - begun, _used_us(place, cpu_by, tasks)
    states = await place.store.read(lambda tx: {state for run in runs if run for state in tx.tasks.counts_of_run(run)})
    _expect(states == {"ready"}, f"the tasks are {states}")
    latencies = {"idle_p50_ms": round(median(idle_ms), 1), "busy_p50_ms": round(median(busy_ms), 1)}
    return {"tasks": tasks, "all_waiting_s": round(waiting_s, 1), "all_ready_s": round(seconds, 1), **latencies, **used}


@asynccontextmanager
async def subscribed(place: Place) -> AsyncIterator[None]:
    """Keep all events meanwhile; nobody reads them."""
    async with _client(place) as client:
        await client.subscribe("all")
    yield
    await _until(place, lambda tx: tx.dispatch.last_offset() > 0)


@asynccontextmanager
async def _client(place: Place) -> AsyncIterator[AsyncClient]:
    async with with_gateway(place) as address, AsyncClient(address, token="") as client:
        yield client


def _rests(tx: Transaction) -> bool:
    return not tx.dispatch.waits.due(datetime.now(UTC), 1) and not tx.dispatch.wakeups.count(1)


async def _latency_ms(place: Place) -> float:
    await asyncio.sleep(0.1)
    begun_ns = time.monotonic_ns()
    await place.run(calls("noop", 1), f"other-{begun_ns}")
    return (time.monotonic_ns() - begun_ns) / 1e6


async def _until(place: Place, holds: Callable[[Transaction], bool]) -> None:
    while not await place.store.read(holds):  # noqa: ASYNC110 - another process works
        await asyncio.sleep(0.2)


def _used_us(place: Place, before_s: dict[str, float], number: int) -> dict[str, float]:
    return {
        f"{who}_us_each": round((used_s - before_s.get(who, 0)) / number * 1e6)
        for who, used_s in place.cpu_by().items()
    }


def _expect(holds: bool, otherwise: str) -> None:  # noqa: FBT001 - as assert
    if not holds:
        raise SystemExit(f"{otherwise}: a benchmark measures what works")
