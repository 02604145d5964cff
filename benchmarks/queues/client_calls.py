"""Measure calls as a web application makes them, with one of the Python clients and through the gateway."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple
from unittest.mock import patch

from benchmarks.app import noop, stamp
from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import percentile
from benchmarks.queues.compared_systems import WARRENER_ASYNC, WARRENER_CLIENT, WARRENER_DELAY, ComparedSystem
from benchmarks.queues.results import RoundMetrics
from benchmarks.submission import start_gateway
from warrener import AsyncClient, Client

_WARM_UP = 200
_IDLE_S = 0.02
_TIMEOUT_S = 100


class _Caller(NamedTuple):
    """One way to make calls.

    Attributes:
        call_many: Makes some calls, and returns when all have ended.
        stamp: Makes a call, and returns a function that gives the time of its start.
    """

    call_many: Callable[[int], None]
    stamp: Callable[[], Callable[[], int]]


@contextmanager
def _use_client(address: str) -> Iterator[_Caller]:
    def call_many(number: int) -> None:
        for call in [client.call(noop) for _ in range(number)]:
            call.result(_TIMEOUT_S)

    def call_once() -> Callable[[], int]:
        started_ns = client.call(stamp).result(_TIMEOUT_S)
        return lambda: started_ns

    with Client(address, token="") as client:
        yield _Caller(call_many, call_once)


@contextmanager
def _use_delay(address: str) -> Iterator[_Caller]:
    def call_many(number: int) -> None:
        calls = [noop.delay() for _ in range(number)]
        calls[-1].result(_TIMEOUT_S)  # They start in order, and do nothing.

    with patch.dict(os.environ, WARRENER_GATEWAY=address):
        yield _Caller(call_many, lambda: stamp.delay().result)


@contextmanager
def _use_async_client(address: str) -> Iterator[_Caller]:
    async def call_many(number: int) -> None:
        await asyncio.gather(*(client.call(noop) for _ in range(number)))

    async def call_stamp() -> int:
        return int(await client.call(stamp))

    def call_once() -> Callable[[], int]:
        started_ns = runner.run(call_stamp())
        return lambda: started_ns

    with asyncio.Runner() as runner:
        client = AsyncClient(address, token="")
        try:
            yield _Caller(lambda number: runner.run(call_many(number)), call_once)
        finally:
            runner.run(client.close())


CALLERS: dict[ComparedSystem, Callable[[str], AbstractContextManager[_Caller]]] = {
    WARRENER_CLIENT: _use_client,
    WARRENER_DELAY: _use_delay,
    WARRENER_ASYNC: _use_async_client,
}


async def measure_client_calls(
    installation: BenchmarkInstallation, system: ComparedSystem, tasks: int, singles: int
) -> RoundMetrics:
    """Measure the start of single calls, and the time from the first of many calls to the last result."""

    def measure(address: str) -> RoundMetrics:
        with CALLERS[system](address) as caller:
            return _measure(installation, caller, tasks, singles)

    await installation.client.__aexit__(None, None, None)  # Its events would compete with the calls for this process.
    async with start_gateway(installation) as address:
        return await asyncio.to_thread(measure, address)


def _measure(installation: BenchmarkInstallation, caller: _Caller, tasks: int, singles: int) -> RoundMetrics:
    caller.call_many(_WARM_UP)
    calls = []
    for _ in range(singles):
        time.sleep(_IDLE_S)
        calls.append((time.monotonic_ns(), caller.stamp()))
    starts_ms = [(get_start_ns() - called_ns) / 1e6 for called_ns, get_start_ns in calls]
    cpu_s = installation.get_cpu_s()
    started_s = time.perf_counter()
    caller.call_many(tasks)
    return RoundMetrics(
        tasks / (time.perf_counter() - started_s),
        (installation.get_cpu_s() - cpu_s) / tasks * 1000,
        percentile(starts_ms, 50),
        percentile(starts_ms, 99),
    )
