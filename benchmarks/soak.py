"""The `soak` benchmark: the growth of memory, open files, threads, directories and the database under a long load.

Runs are submitted one at a time through the gateway, at a moderate and steady rate. Every tenth run is a job, and the
others are calls. Finished runs leave the store after a few minutes, so nothing should grow without
bound.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import linear_regression
from typing import Any

import asyncpg

from benchmarks.metrics import get_rss_mib
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess
from tests.support.waiting import wait_until
from warrener.api.runs import RunRequest
from warrener.client.async_client import AsyncClient
from warrener.core.errors import UnavailableError

_JOB_EVERY = 10
_SAMPLES = 240
_ROOT = str(Path(__file__).parents[1])
_SETTINGS = {
    "WARRENER_SLOTS": "8",
    "WARRENER_LOAD_THROTTLE": "false",  # A soak test measures resource growth, and not speed.
    "WARRENER_RUN_RETENTION": "5m",
    "WARRENER_RUN_DIR_RETENTION": "2m",
    "PYTHONPATH": os.pathsep.join(filter(None, (_ROOT, os.environ.get("PYTHONPATH")))),
}
_CALL = {"workflow": "soak-call", "tasks": {"t": {"call": {"function": "bench.noop", "args": {}}}}}
_JOB = {"workflow": "soak-job", "tasks": {"t": {"argv": ["true"]}}}


@dataclass(frozen=True, slots=True)
class SoakInstallation:
    """An installation that runs in separate processes. `store_url` is its PostgreSQL URL, or empty for SQLite."""

    state: Path
    pids: Mapping[str, int]
    store_url: str = ""

    async def get_sizes(self) -> dict[str, float]:
        """Return every quantity that could grow, with the unit in its name."""
        sizes: dict[str, float] = {}
        for name, pid in self.pids.items():
            sizes[f"{name}_rss_mib"] = get_rss_mib(pid)
            sizes[f"{name}_threads"] = _count_entries(f"/proc/{pid}/task")
            sizes[f"{name}_files"] = _count_entries(f"/proc/{pid}/fd")
        for entry in await asyncio.to_thread(lambda: sorted(self.state.iterdir())):
            sizes[f"{entry.name}_mib"] = await asyncio.to_thread(_get_disk_usage_mib, entry)
        if self.store_url:
            connection = await asyncpg.connect(self.store_url)
            try:
                size = await connection.fetchval("SELECT pg_database_size(current_database())")
                sizes["database_mib"] = size / 2**20
            finally:
                await connection.close()
        return sizes


@dataclass(slots=True)
class GrowthSamples:
    """A time series for each sampled quantity."""

    series: dict[str, list[tuple[float, float]]] = field(default_factory=dict)

    def add(self, hours: float, sizes: Mapping[str, float]) -> None:
        for name, size in sizes.items():
            self.series.setdefault(name, []).append((hours, size))

    def compute_growth(self) -> dict[str, dict[str, float]]:
        """Return each quantity's last value, and its growth per hour from a regression over the second half."""
        found: dict[str, dict[str, float]] = {}
        for name, samples in self.series.items():
            half = samples[len(samples) // 2 :]
            if len(half) > 1:
                slope, _ = linear_regression(*zip(*half, strict=True))
                found[name] = {"last": round(samples[-1][1], 1), "per_hour": round(slope, 1)}
        return found


async def soak(mode: str, directory: Path, minutes: float, rate: float) -> dict[str, Any]:
    """Submit runs at a steady rate, and return the number of runs and the growth of each quantity."""
    samples = GrowthSamples()
    async with _start_installation(mode, directory) as installation, asyncio.TaskGroup() as tasks:
        started_s = time.monotonic()
        watching = tasks.create_task(_sample_sizes(installation, samples, minutes * 60 / _SAMPLES))
        runs, refused = await _generate_load(installation.state, started_s + minutes * 60, rate)
        watching.cancel()
    return {"minutes": minutes, "runs": runs, "refused": refused, **samples.compute_growth()}


async def _sample_sizes(installation: SoakInstallation, samples: GrowthSamples, every_s: float) -> None:
    """Sample the sizes periodically and print them to stderr, until cancelled."""
    started_s = time.monotonic()
    while True:
        await asyncio.sleep(every_s)
        hours = (time.monotonic() - started_s) / 3600
        sizes = await installation.get_sizes()
        samples.add(hours, sizes)
        line = {"minute": round(hours * 60, 1)} | {name: round(size, 1) for name, size in sizes.items()}
        print(json.dumps(line), file=sys.stderr, flush=True)


async def _generate_load(state: Path, until_s: float, rate: float) -> tuple[int, int]:
    runs = refused = 0

    async def submit(client: AsyncClient, number: int) -> None:
        nonlocal runs, refused
        try:
            workflow = _CALL if number % _JOB_EVERY else _JOB
            await client.submit_many(workflow, [RunRequest(key=f"soak-{number}")], owner="soak")
            runs += 1
        except UnavailableError:
            refused += 1

    async with AsyncClient(f"unix:{state / 'gateway.sock'}", token="") as client, asyncio.TaskGroup() as tasks:
        number, next_s = 0, time.monotonic()
        while (now_s := time.monotonic()) < until_s:
            number += 1
            tasks.create_task(submit(client, number))
            next_s = max(next_s + 1 / rate, now_s - 1)
            await asyncio.sleep(next_s - now_s)
    return runs, refused


@asynccontextmanager
async def _start_installation(mode: str, directory: Path) -> AsyncIterator[SoakInstallation]:
    """Start `warrener up` or a fleet, and yield it once the gateway has workers for both kinds of runs."""
    if mode == "embedded":
        state = directory / "state"
        command = [
            sys.executable,
            "-m",
            "warrener_services.cli",
            "up",
            "--app",
            "benchmarks.app",
            "--state",
            str(state),
        ]
        process = ManagedProcess.start("up", command, log=directory / "up.log", env=_SETTINGS)
        try:
            await _wait_until_ready(state, 4)
            yield SoakInstallation(state, {"up": process.pid})
        finally:
            await asyncio.to_thread(process.stop)
        return
    fleet = LocalInstallation(directory, keeps_jobs=False, settings=_SETTINGS)
    await asyncio.to_thread(fleet.__enter__)
    try:
        fleet.start("scheduler", "job_submission", "gateway")
        fleet.run("bench", [sys.executable, "-m", "warrener_services.cli", "serve", "app", "benchmarks.app"])
        await _wait_until_ready(fleet.state, 2)
        names = ("scheduler", "job_submission", "gateway", "bench")
        yield SoakInstallation(fleet.state, {name: fleet.pid(name) for name in names}, fleet.store_url)
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


async def _wait_until_ready(state: Path, workers: int) -> None:
    async with AsyncClient(f"unix:{state / 'gateway.sock'}", token="") as client:
        await wait_until(
            client.list_workers, lambda found: len(found) >= workers, ignore=UnavailableError, timeout_s=180
        )


def _count_entries(directory: str) -> int:
    return sum(1 for _ in Path(directory).iterdir())


def _get_disk_usage_mib(path: Path) -> float:
    """Return the disk space that a file or a directory tree uses."""
    size = 0
    with suppress(OSError):  # The file was deleted in the meantime.
        size += path.lstat().st_blocks * 512
    for directory, directories, files in os.walk(path):
        for name in (*directories, *files):
            with suppress(OSError):
                size += Path(directory, name).lstat().st_blocks * 512
    return size / 2**20
