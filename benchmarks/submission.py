"""The `submit` benchmark: runs that are submitted individually, each with one no-op call."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from benchmarks.installation import BenchmarkInstallation, make_call_workflow, wait_for_gateway
from benchmarks.metrics import get_cpu_s, percentile
from warrener.client.async_client import AsyncClient
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId
from warrener_services.gateway.__main__ import run as gateway

Submit = Callable[[str], Awaitable[RunId]]
"""Submits one run with the given key, and returns its ID once it is accepted."""
WORKFLOW = make_call_workflow("noop", 1)
OWNER = "bench"


@dataclass(frozen=True, slots=True)
class SubmitMode:
    """How runs are submitted. With `plain`, a minimal client sends one HTTP request per run."""

    transport: Literal["rest", "amqp"] = "rest"
    clients: int = 64
    plain: bool = False


async def submit(installation: BenchmarkInstallation, runs: int, mode: SubmitMode) -> dict[str, object]:
    """Measure individually submitted runs of one no-op call, from the first submission to the last stored result.

    Each client sends its next run once the previous one is accepted. `cpu_ms_per_run` covers all services and servers
    but not the client, except in embedded mode, where they share one process.
    """
    keys = map("submit-{}".format, range(runs))
    accepted: set[RunId] = set()
    waits_ms: list[float] = []

    async def submit_loop(submit_one: Submit) -> None:
        for key in keys:
            started_s = time.perf_counter()
            accepted.add(await submit_one(key))
            waits_ms.append((time.perf_counter() - started_s) * 1000)

    async with _open_submitters(installation, mode) as submitters:
        before, started_s = _get_cpu_s_by_service(installation), time.perf_counter()
        async with asyncio.TaskGroup() as group:
            for submit_one in submitters:
                group.create_task(submit_loop(submit_one))
        accepting_s = time.perf_counter() - started_s
        await installation.wait_for_runs(accepted)
        seconds = time.perf_counter() - started_s
        used_ms = {
            service: (spent - before[service]) / runs * 1000
            for service, spent in _get_cpu_s_by_service(installation).items()
        }
    others_ms = sum(spent for service, spent in used_ms.items() if service != "client" or installation.fleet is None)
    return {
        "by": f"{mode.transport}, plain" if mode.plain else mode.transport,
        "clients": mode.clients,
        "runs": runs,
        "runs_per_s": round(runs / seconds),
        "accepted_per_s": round(runs / accepting_s),
        "cpu_ms_per_run": round(others_ms, 2),
        "p50_ms": percentile(waits_ms, 50),
        "p99_ms": percentile(waits_ms, 99),
        **{f"{service}_ms_per_run": round(spent, 3) for service, spent in used_ms.items()},
    }


def _get_cpu_s_by_service(installation: BenchmarkInstallation) -> dict[str, float]:
    found = installation.get_cpu_s_by_service()
    fleet = installation.fleet
    if fleet is not None and fleet.was_started("gateway") and fleet.is_running("gateway"):
        found["gateway"] = get_cpu_s(fleet.pid("gateway"))
    return found


@asynccontextmanager
async def _open_submitters(installation: BenchmarkInstallation, mode: SubmitMode) -> AsyncIterator[list[Submit]]:
    """Yield one submit function for each client."""
    if mode.transport == "amqp":
        yield [_make_amqp_submitter(installation)] * mode.clients
        return
    async with start_gateway(installation) as address, AsyncExitStack() as stack:
        if mode.plain:
            plain = [await stack.enter_async_context(_open_raw_submitter(address)) for _ in range(mode.clients)]
            yield plain
        else:
            client = await stack.enter_async_context(AsyncClient(address, token=""))
            yield [_make_client_submitter(client)] * mode.clients


@asynccontextmanager
async def start_gateway(installation: BenchmarkInstallation) -> AsyncIterator[str]:
    """Run a gateway in the installation, and yield its address once it accepts submissions."""
    address = installation.settings.listen_url
    async with AsyncExitStack() as stack:
        if installation.fleet is not None:
            urls = {
                "WARRENER_BROKER": installation.settings.broker_url,
                "WARRENER_STORE": installation.settings.store_url,
            }
            installation.fleet.run("gateway", [sys.executable, "-m", "warrener_services.gateway"], **urls)
            installation.pids.append(installation.fleet.pid("gateway"))
            stack.callback(installation.pids.pop)
            stack.push_async_callback(asyncio.to_thread, installation.fleet.stop, "gateway")
        else:
            group = await stack.enter_async_context(asyncio.TaskGroup())
            program = group.create_task(gateway(installation.settings, installation.broker))
            stack.callback(program.cancel)
        async with AsyncClient(address, token="") as client:
            await wait_for_gateway(client)
        yield address


def _make_amqp_submitter(installation: BenchmarkInstallation) -> Submit:
    async def submit_one(key: str) -> RunId:
        (answer,) = await installation.client.submit(WORKFLOW, [RunSubmission(key=key)])
        assert answer.run is not None, answer.problems
        return answer.run

    return submit_one


def _make_client_submitter(client: AsyncClient) -> Submit:
    async def submit_one(key: str) -> RunId:
        return RunId((await client.submit(WORKFLOW, key=key, owner=OWNER)).id)

    return submit_one


@asynccontextmanager
async def _open_raw_submitter(address: str) -> AsyncIterator[Submit]:
    """Yield a submit function that writes HTTP requests directly to a socket, with minimal client overhead."""
    reader, writer = await asyncio.open_unix_connection(address.removeprefix("unix:"))

    async def submit_one(key: str) -> RunId:
        body = json.dumps({"workflow": WORKFLOW, "owner": OWNER, "key": key}).encode()
        head = "POST /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\nContent-Length: "
        writer.write(f"{head}{len(body)}\r\n\r\n".encode() + body)
        answer = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = next(line for line in answer.splitlines() if line.startswith("content-length:"))
        body = await reader.readexactly(int(length.partition(":")[2]))
        assert answer.startswith("http/1.1 202"), body
        return RunId(json.loads(body)["runs"][0]["id"])

    try:
        yield submit_one
    finally:
        writer.close()
