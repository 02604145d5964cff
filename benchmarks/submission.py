"""The measure `submit`: runs that come one by one, each of one call that does nothing."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from benchmarks.installation import Place, calls, until_there
from benchmarks.metrics import cpu_s, percentile
from warrener.client.async_client import AsyncClient
from warrener.core.ids import RunId
from warrener.messages.submissions import RunRequest
from warrener_services.gateway.__main__ import run as gateway

Submit = Callable[[str], Awaitable[RunId]]
"""Submits one run under a key; returns when it is accepted."""
WORKFLOW = calls("noop", 1)
OWNER = "bench"


@dataclass(frozen=True, slots=True)
class Way:
    """How runs are submitted: `plain` is one HTTP request for each, by a client that does nothing else."""

    by: Literal["rest", "amqp"] = "rest"
    clients: int = 64
    plain: bool = False


async def submit(place: Place, runs: int, way: Way) -> dict[str, object]:
    """Runs of one no-op call each, one by one, from the first submission to the last stored result.

    A client sends its next run once the last one is accepted. `cpu_ms_per_run` is that of all programs and servers but
    the client; embedded, they are one process.
    """
    keys = map("submit-{}".format, range(runs))
    accepted: set[RunId] = set()
    waits_ms: list[float] = []

    async def go_on(one: Submit) -> None:
        for key in keys:
            begun_s = time.perf_counter()
            accepted.add(await one(key))
            waits_ms.append((time.perf_counter() - begun_s) * 1000)

    async with _submitters(place, way) as submitters:
        before, begun_s = _cpu_by(place), time.perf_counter()
        async with asyncio.TaskGroup() as group:
            for one in submitters:
                group.create_task(go_on(one))
        accepting_s = time.perf_counter() - begun_s
        await place.ended(accepted)
        seconds = time.perf_counter() - begun_s
        used_ms = {who: (spent - before[who]) / runs * 1000 for who, spent in _cpu_by(place).items()}
    others_ms = sum(spent for who, spent in used_ms.items() if who != "client" or place.fleet is None)
    return {
        "by": f"{way.by}, plain" if way.plain else way.by,
        "clients": way.clients,
        "runs": runs,
        "runs_per_s": round(runs / seconds),
        "accepted_per_s": round(runs / accepting_s),
        "cpu_ms_per_run": round(others_ms, 2),
        "p50_ms": percentile(waits_ms, 50),
        "p99_ms": percentile(waits_ms, 99),
        **{f"{who}_ms_per_run": round(spent, 3) for who, spent in used_ms.items()},
    }


def _cpu_by(place: Place) -> dict[str, float]:
    found = place.cpu_by()
    if place.fleet is not None and place.fleet.started("gateway"):
        found["gateway"] = cpu_s(place.fleet.pid("gateway"))
    return found


@asynccontextmanager
async def _submitters(place: Place, way: Way) -> AsyncIterator[list[Submit]]:
    """Lend what submits for each client."""
    if way.by == "amqp":
        yield [_by_amqp(place)] * way.clients
        return
    async with with_gateway(place) as address, AsyncExitStack() as stack:
        if way.plain:
            plain = [await stack.enter_async_context(_connected(address)) for _ in range(way.clients)]
            yield plain
        else:
            client = await stack.enter_async_context(AsyncClient(address, token=""))
            yield [_by_client(client)] * way.clients


@asynccontextmanager
async def with_gateway(place: Place) -> AsyncIterator[str]:
    """Run a gateway in the deployment; lend its address once it takes submissions."""
    address = place.settings.listen_url
    async with AsyncExitStack() as stack:
        if place.fleet is not None:
            place.fleet.start("gateway")
            stack.push_async_callback(asyncio.to_thread, place.fleet.stop, "gateway")
        else:
            group = await stack.enter_async_context(asyncio.TaskGroup())
            program = group.create_task(gateway(place.settings, place.broker))
            stack.callback(program.cancel)
        async with AsyncClient(address, token="") as client:
            await until_there(client)
        yield address


def _by_amqp(place: Place) -> Submit:
    async def one(key: str) -> RunId:
        (answer,) = await place.client.submit(WORKFLOW, [RunRequest(key=key)])
        assert answer.run is not None, answer.problems
        return answer.run

    return one


def _by_client(client: AsyncClient) -> Submit:
    async def one(key: str) -> RunId:
        return RunId((await client.submit(WORKFLOW, key=key, owner=OWNER)).id)

    return one


@asynccontextmanager
async def _connected(address: str) -> AsyncIterator[Submit]:
    """Lend a connection that writes requests and reads answers, and nothing else."""
    reader, writer = await asyncio.open_unix_connection(address.removeprefix("unix:"))

    async def one(key: str) -> RunId:
        body = json.dumps({"workflow": WORKFLOW, "owner": OWNER, "key": key}).encode()
        head = "POST /runs HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\nContent-Length: "
        writer.write(f"{head}{len(body)}\r\n\r\n".encode() + body)
        answer = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = next(line for line in answer.splitlines() if line.startswith("content-length:"))
        body = await reader.readexactly(int(length.partition(":")[2]))
        assert answer.startswith("http/1.1 202"), body
        return RunId(json.loads(body)["runs"][0]["id"])

    try:
        yield one
    finally:
        writer.close()
