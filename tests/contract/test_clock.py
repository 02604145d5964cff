"""Contract tests that every `Clock` must pass, including the simulation's clock and the `LoopClock` of tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from tests.simulation.loop import SimLoop
from tests.simulation.simulator import SimClock
from tests.support.scheduler_harness import run_sync
from tests.support.worker_harness import LoopClock
from warrener.core.clock import Clock, DatabaseSyncedClock, SystemClock

STEP_S = 0.02


@dataclass
class Host:
    """A host on which each process has its own clock object."""

    clock: Callable[[], Clock]
    advance: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(STEP_S)  # Real clocks need real time to pass.


def _shared() -> Iterator[Host]:
    async def databases() -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC)

    clock = DatabaseSyncedClock(SystemClock(), databases)
    run_sync(clock.sync())
    yield Host(lambda: clock)


def _simulated() -> Iterator[Host]:
    loop, skews = SimLoop(Random(1)), Random(1)

    async def pass_by() -> None:
        loop.now_s += STEP_S

    yield Host(lambda: SimClock(loop, timedelta(seconds=skews.uniform(-5, 5))), pass_by)
    loop.close()


HOSTS: dict[str, Callable[[], Iterable[Host]]] = {
    "system": lambda: [Host(SystemClock)],
    "shared": _shared,
    "simulated": _simulated,
    "played": lambda: [Host(LoopClock)],
}


@pytest.fixture(params=HOSTS)
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    yield from HOSTS[request.param]()


async def test_now_is_in_utc(host: Host) -> None:
    assert host.clock().now().tzinfo is UTC


async def test_wall_clock_and_uptime_both_advance(host: Host) -> None:
    clock = host.clock()
    now, boot_s = clock.now(), clock.uptime_s()
    await host.advance()
    assert clock.now() - now >= timedelta(seconds=0.9 * STEP_S)
    assert clock.uptime_s() - boot_s >= 0.9 * STEP_S


async def test_processes_on_one_host_share_uptime(host: Host) -> None:
    """The worker writes a lease deadline as an uptime, and the job's runner reads it."""
    one, other = host.clock(), host.clock()
    assert one.uptime_s() <= other.uptime_s() <= one.uptime_s()


async def test_time_never_goes_backwards(host: Host) -> None:
    clock = host.clock()
    moments = [(clock.now(), clock.uptime_s()) for _ in range(1_000)]
    assert moments == sorted(moments)
