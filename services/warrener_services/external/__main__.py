"""The program `frameworks`: wiring only. Each framework has a worker, with slots of its own."""

from __future__ import annotations

import asyncio
import sys

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings
from warrener.runtime.health import OFF
from warrener.runtime.service import serve_program
from warrener.runtime.watchdog import watched
from warrener.worker.startup import run_worker
from warrener_services.external.executor import load_frameworks


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run until cancelled."""
    if not (performers := load_frameworks(settings)):
        raise InvalidSettings("WARRENER_FRAMEWORKS is not set: name the file with the frameworks to serve")
    name = settings.worker or f"frameworks-{settings.host}"[:64].strip("-")
    async with (
        lent_or_own(broker, settings.broker, name=name) as connection,
        watched(settings, "frameworks", name, broker=connection),
        asyncio.TaskGroup() as workers,
    ):
        for one in performers:
            worker = settings.worker and f"{one.name}-{settings.worker}"[:64].strip("-")
            its = settings.model_copy(update={"health": OFF, "worker": worker})
            workers.create_task(run_worker(its, broker, one, apps=(one.name,)), name=one.name)


if __name__ == "__main__":
    sys.exit(serve_program(run, name="frameworks"))
