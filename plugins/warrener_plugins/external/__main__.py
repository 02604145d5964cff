"""The entry point of the external jobs service. Each external system gets its own worker with its own slots."""

from __future__ import annotations

import asyncio
import sys

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.health import OFF
from warrener.runtime.service import run_service
from warrener.worker.startup import run_worker
from warrener_plugins.external.executor import ExternalJobSettings, load_external_executors


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run the service until it is cancelled."""
    if not (executors := load_external_executors(ExternalJobSettings.extend(settings))):
        raise InvalidSettingsError(
            "WARRENER_EXTERNAL_SYSTEMS is not set: set it to the file that lists the external systems to serve"
        )
    name = settings.worker or f"external-{settings.host}"[:64].strip("-")
    async with (
        use_or_open_broker(broker, settings.broker_url, name=name) as connection,
        monitor_service(settings, "external", name, broker=connection, sends_probes=False),
        asyncio.TaskGroup() as workers,
    ):
        for executor in executors:
            worker = settings.worker and f"{executor.name}-{settings.worker}"[:64].strip("-")
            worker_settings = settings.model_copy(update={"health": OFF, "worker": worker})
            workers.create_task(
                run_worker(worker_settings, broker, executor, apps=(executor.name,)), name=executor.name
            )


if __name__ == "__main__":
    sys.exit(run_service(run, name="external"))
