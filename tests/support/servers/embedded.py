"""Run the embedded mode in the current process: all services on the in-process broker and SQLite."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.messages.signing import create_keys
from warrener.worker.functions.worker import Worker
from warrener_services.data_staging.__main__ import run as data_staging
from warrener_services.env_setup.__main__ import run as env_setup
from warrener_services.job_submission.__main__ import run as job_submission
from warrener_services.scheduler.__main__ import run as scheduler


@dataclass(frozen=True, slots=True)
class EmbeddedInstallation:
    """A running embedded installation: its broker, and the settings with which other components can join it."""

    broker: Broker
    settings: Settings


@asynccontextmanager
async def start_embedded(
    state: Path, *, slots: int, apps: Sequence[Worker] = (), with_gateway: bool = False, **overrides: Any
) -> AsyncIterator[EmbeddedInstallation]:
    """Run the scheduler, the built-in workers and the workers in `apps` until the context exits.

    `overrides` are further settings.
    """
    defaults = {
        "broker": "memory://", "store": "", "gossip": "static://",
        "load_throttle": False,  # The installation shares the machine with the code that observes it.
    }  # fmt: skip
    settings = Settings.read(state=state, slots=slots, **defaults | overrides)
    state.mkdir(parents=True, exist_ok=True)
    create_keys(settings.keys_dir)
    broker = open_broker(settings.broker, name="embedded")
    services = [run(settings, broker) for run in (scheduler, env_setup, data_staging, job_submission)]
    services += [app.serve(settings, broker) for app in apps]
    if with_gateway:
        # Import the gateway only when it is needed, because the benchmarks measure this process.
        from warrener_services.gateway.__main__ import run as gateway

        services.append(gateway(settings, broker))
    try:
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(service) for service in services]
            yield EmbeddedInstallation(broker, settings)
            for task in running:
                task.cancel()
    finally:
        await broker.close()
