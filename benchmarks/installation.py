"""The installation for a benchmark: either embedded in this process, or separate processes with real servers."""

from __future__ import annotations

import asyncio
import gc
import os
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from benchmarks.metrics import get_cpu_s, get_rss_mib, get_tree_cpu_s, list_server_cpu_s
from scripts.orchestrator.amqp_client import AmqpClient
from tests.support.servers.embedded import start_embedded
from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until
from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import GatewayUnavailableError
from warrener.messages.signing import read_submit_key
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId
from warrener.worker.functions.worker import load_apps
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.store import open_store

SLOTS = 100


APP = "benchmarks.app"


@dataclass(frozen=True, slots=True)
class BenchmarkInstallation:
    """A running installation with one app, and a client for it.

    Attributes:
        pids: The IDs of Warrener's processes, excluding the servers.
        fleet: The installation of separate processes, which can start more of them, or `None` in embedded mode.
    """

    client: AmqpClient
    store: Store
    pids: list[int]
    broker: Broker
    settings: Settings
    fleet: LocalInstallation | None = None

    def get_cpu_s(self) -> float:
        """Return the total CPU time of Warrener's processes and of this process."""
        return get_cpu_s(os.getpid()) + sum(map(get_tree_cpu_s, {*self.pids} - {os.getpid()}))

    def get_cpu_s_by_service(self) -> dict[str, float]:
        """Return the CPU time of each service and each server, by name."""
        by_name = {"client": get_cpu_s(os.getpid()), "broker": 0.0, "database": 0.0}
        if self.fleet is not None:
            by_name |= {
                "scheduler": get_cpu_s(self.fleet.pid("scheduler")),
                "worker": get_tree_cpu_s(self.fleet.pid("bench")),
            }
        for server, seconds in list_server_cpu_s():
            by_name[server] += seconds
        return by_name

    def get_rss_mib(self) -> float:
        """Return the total resident memory of Warrener's processes. This process counts only in embedded mode."""
        return sum(get_rss_mib(pid) for pid in self.pids or [os.getpid()])

    async def list_tasks(self, run: RunId) -> Sequence[TaskRow]:
        return await self.store.read(lambda tx: tx.tasks.list_by_run(run))

    async def run(self, workflow: dict[str, Any], key: str) -> RunId:
        """Submit one run and wait for it to succeed."""
        (answer,) = await self.client.submit(workflow, [RunSubmission(key=key)])
        if answer.run is None:
            raise SystemExit("\n".join(answer.problems))
        await self.wait_for_runs({answer.run})
        return answer.run

    async def wait_for_runs(self, runs: set[RunId]) -> None:
        """Wait until these runs have succeeded."""
        open_runs = set(runs)
        while open_runs:
            event = await self.client.events.get()
            if event.state == "failed":
                raise SystemExit(f"the run {event.run} failed, so the results would be invalid")
            if event.state == "succeeded":
                open_runs.discard(event.run)


@asynccontextmanager
async def start_installation(mode: str, directory: Path, *, slots: int = SLOTS) -> AsyncIterator[BenchmarkInstallation]:
    """Start an installation with one worker for the app, and wait until a task has run on it."""
    if mode == "embedded":
        async with (
            start_embedded(directory / "state", slots=slots, apps=load_apps([APP])) as running,
            _connect(running.broker, running.settings, []) as client,
        ):
            yield client
        return
    fleet = LocalInstallation(directory, keeps_jobs=False, settings={"WARRENER_SLOTS": str(slots)})
    await asyncio.to_thread(fleet.__enter__)
    try:
        async with start_services(fleet, fleet.rabbitmq.url, fleet.store_url) as client:
            yield client
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


@asynccontextmanager
async def start_services(
    fleet: LocalInstallation, broker_url: str, store_url: str
) -> AsyncIterator[BenchmarkInstallation]:
    """Run the scheduler and the worker `bench` on servers that are already running, until the context exits."""
    env = {"WARRENER_BROKER": broker_url, "WARRENER_STORE": store_url}
    try:
        fleet.run("scheduler", [sys.executable, "-m", "warrener_services.scheduler"], **env)
        worker = [sys.executable, "-m", "warrener_services.cli", "serve", "app", APP]
        fleet.run("bench", worker, PYTHONPATH=str(Path(__file__).parents[1]), **env)
        settings = Settings.read(state=fleet.state, broker=broker_url, store=store_url)
        async with open_broker(settings.broker, name="bench") as broker:
            pids = [fleet.pid("scheduler"), fleet.pid("bench")]
            async with _connect(broker, settings, pids, fleet) as client:
                gc.collect()
                # Otherwise the garbage collector could pause this process during a measurement to scan its modules.
                gc.freeze()
                yield client
    finally:
        await asyncio.to_thread(fleet.stop, "bench")
        await asyncio.to_thread(fleet.stop, "scheduler")


@asynccontextmanager
async def _connect(
    broker: Broker, settings: Settings, pids: list[int], fleet: LocalInstallation | None = None
) -> AsyncIterator[BenchmarkInstallation]:
    orchestrator = AmqpClient(broker, read_submit_key(settings.keys_dir), "bench", Random())
    async with open_store(settings.store_url) as store, orchestrator as client:
        found = BenchmarkInstallation(client, store, pids, broker, settings, fleet)
        first = {"call": {"function": "bench.noop", "args": {}}}
        await found.run({"workflow": "warm-up", "tasks": {"first": first}}, "warm-up")
        yield found


def make_call_workflow(function: str, number: int) -> dict[str, object]:
    """Return a workflow of `number` independent calls."""
    spec = {"function": f"bench.{function}", "args": {}}
    return {"workflow": f"{function}-{number}", "tasks": {f"t{n}": {"call": spec} for n in range(number)}}


async def wait_for_gateway(client: AsyncClient) -> None:
    """Wait until the gateway responds and is connected to the store."""
    await wait_until(client.get_health, lambda health: health.store, ignore=GatewayUnavailableError, timeout_s=120)
