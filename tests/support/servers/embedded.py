"""The embedded default in this process: every program on the in-process broker and SQLite."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from warrener import Worker
from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.messages.signing import create_keys
from warrener_services.data_staging.__main__ import run as data_staging
from warrener_services.env_setup.__main__ import run as env_setup
from warrener_services.job_submission.__main__ import run as job_submission
from warrener_services.scheduler.__main__ import run as scheduler


@dataclass(frozen=True, slots=True)
class EmbeddedInstallation:
    """A deployment that runs: its broker, and the settings of programs that take part."""

    broker: Broker
    settings: Settings


@asynccontextmanager
async def start_embedded(
    state: Path, *, slots: int, apps: Sequence[Worker] = (), with_gateway: bool = False
) -> AsyncIterator[EmbeddedInstallation]:
    """Run scheduler and workers, and the workers of these apps, until the context ends."""
    settings = Settings.read(
        state=state, slots=slots, broker="memory://", store="", gossip="static://",
        honour_load=False,  # it shares the machine with those who watch it
    )  # fmt: skip
    state.mkdir(parents=True, exist_ok=True)
    create_keys(settings.keys_dir)
    broker = open_broker(settings.broker, name="embedded")
    services = [run(settings, broker) for run in (scheduler, env_setup, data_staging, job_submission)]
    services += [app.serve(settings, broker) for app in apps]
    if with_gateway:
        from warrener_services.gateway.__main__ import run as gateway  # late: benchmarks measure this process

        services.append(gateway(settings, broker))
    try:
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(service) for service in services]
            yield EmbeddedInstallation(broker, settings)
            for task in running:
                task.cancel()
    finally:
        await broker.close()
