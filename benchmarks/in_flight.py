"""The `in_flight` benchmark, which keeps 10,000 tasks running at all times.

Half of the tasks hold their slots throughout. The others finish after about a minute, and are replaced by new ones.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import get_cpu_s, get_rss_mib, percentile
from benchmarks.open_loop import OpenLoopSubmitter, StartDelayLog
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import list_descendants

IN_FLIGHT = 10_000
FULL_DURATION_S = 600
WORKERS = 4
_EXTRA_WORKERS = tuple(f"bench@{number}" for number in range(2, WORKERS + 2))
_SERVICES = ("scheduler", "bench", *_EXTRA_WORKERS)
_MINUTE_S = 60.0
_FILLING_PER_S = 500.0
_TASKS_PER_RUN = 10


async def in_flight(installation: BenchmarkInstallation, tasks: int, seconds: float) -> dict[str, object]:
    """Measure the start delay with 10,000 calls in flight, for `--seconds` (default 60, or 600 for the full test)."""
    fleet, half, rng = installation.fleet, tasks // 2, Random()
    if fleet is None:
        raise SystemExit("in_flight needs workers with thousands of slots: add --on fleet")
    with TemporaryDirectory(prefix="warrener-starts-") as directory:
        starts = StartDelayLog(Path(directory) / "starts")
        # Provide 25 % more slots than tasks, so that no task waits for a slot.
        _start_workers(fleet, slots=tasks * 5 // 4 // WORKERS)
        long, short = (
            OpenLoopSubmitter(installation, starts, name, tasks_per_run=_TASKS_PER_RUN) for name in ("long", "short")
        )
        filled = await long.submit_at_rate(_FILLING_PER_S, half / _FILLING_PER_S, lambda: 86_400.0)
        # Stagger the durations as if these tasks had been running for a while, so that they do not all finish at once.
        filled += await short.submit_at_rate(
            _FILLING_PER_S, half / _FILLING_PER_S, lambda: rng.uniform(15, 15 + _MINUTE_S)
        )
        await _wait_for_starts(starts, filled)
        pids = [fleet.pid(name) for name in _SERVICES]
        servers = set(list_descendants(os.getpid())) - set(pids)
        own_s, servers_s, begun = sum(map(get_cpu_s, pids)), sum(map(get_cpu_s, servers)), time.perf_counter()
        submitted = await short.submit_at_rate(half / _MINUTE_S, seconds, lambda: rng.uniform(0.75, 1.25) * _MINUTE_S)
        elapsed_s = time.perf_counter() - begun
        own_s, servers_s = sum(map(get_cpu_s, pids)) - own_s, sum(map(get_cpu_s, servers)) - servers_s
        delays_s = await _wait_for_starts(starts, submitted)
        in_flight = await installation.store.read(lambda tx: len(tx.tasks.list_in_flight(range(1024))))
    metrics = {"rss_mib": round(sum(map(get_rss_mib, pids))), "scheduler_rss_mib": round(get_rss_mib(pids[0]))}
    for name in _SERVICES[1:]:
        fleet.kill(name)  # A graceful stop would wait for the running tasks.
    p99_s = percentile(delays_s, 99)
    return {
        "form": "full" if seconds >= FULL_DURATION_S else f"short: {seconds:g} s of {FULL_DURATION_S}",
        "in_flight_at_the_end": in_flight,
        "started": len(delays_s),
        "requested": submitted,
        "starts_per_s": round(len(delays_s) / elapsed_s, 1),
        "start_p50_s": percentile(delays_s, 50),
        "start_p99_s": p99_s,
        "cores": round(own_s / elapsed_s, 2),
        "servers_cores": round(servers_s / elapsed_s, 2),
        **metrics,
        "goal": "start_p99_s <= 1, and started = asked",
        "met": p99_s <= 1 and len(delays_s) == submitted,
    }


def _start_workers(fleet: LocalInstallation, *, slots: int) -> None:
    command = [sys.executable, "-m", "warrener_services.cli", "serve", "app", "benchmarks.app"]
    for name in _EXTRA_WORKERS:
        fleet.run(name, command, PYTHONPATH=str(Path(__file__).parents[1]), WARRENER_SLOTS=str(slots))


async def _wait_for_starts(starts: StartDelayLog, number: int) -> list[float]:
    """Wait up to a minute for `number` calls to start, and return their start delays in seconds."""
    delays_s = starts.read_new_delays_s()
    until = time.perf_counter() + 60
    while len(delays_s) < number and time.perf_counter() < until:
        await asyncio.sleep(0.1)
        delays_s += starts.read_new_delays_s()
    return delays_s
