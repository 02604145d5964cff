"""Measure calls as a web application makes them: one after another, with the blocking client, through the gateway."""

from __future__ import annotations

import asyncio
import time

from benchmarks.app import noop, stamp
from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import percentile
from benchmarks.queues.results import RoundMetrics
from benchmarks.submission import start_gateway
from warrener import Client

_WARM_UP = 200
_IDLE_S = 0.02
_TIMEOUT_S = 100


async def measure_client_calls(installation: BenchmarkInstallation, tasks: int, singles: int) -> RoundMetrics:
    """Measure the start of single calls, and the time from the first of many calls to the last result."""
    await installation.client.__aexit__(None, None, None)  # Its events would compete with the calls for this process.
    async with start_gateway(installation) as address:
        return await asyncio.to_thread(_measure, installation, address, tasks, singles)


def _measure(installation: BenchmarkInstallation, address: str, tasks: int, singles: int) -> RoundMetrics:
    with Client(address, token="") as client:
        _call_many(client, _WARM_UP)
        starts_ms = []
        for _ in range(singles):
            time.sleep(_IDLE_S)
            started_ns = time.monotonic_ns()
            starts_ms.append((client.call(stamp).result(_TIMEOUT_S) - started_ns) / 1e6)
        cpu_s = installation.get_cpu_s()
        started_s = time.perf_counter()
        _call_many(client, tasks)
        return RoundMetrics(
            tasks / (time.perf_counter() - started_s),
            (installation.get_cpu_s() - cpu_s) / tasks * 1000,
            percentile(starts_ms, 50),
            percentile(starts_ms, 99),
        )


def _call_many(client: Client, number: int) -> None:
    for call in [client.call(noop) for _ in range(number)]:
        call.result(_TIMEOUT_S)
