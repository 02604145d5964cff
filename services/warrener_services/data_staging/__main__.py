"""The entry point of the `data_staging` service."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.files.transfers.registry import TransferRegistry
from warrener.runtime.service import run_service
from warrener.targets.site_files import open_site_files
from warrener.worker.startup import get_site, run_worker
from warrener_services.data_staging.executor import StageExecutor


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run the service until cancelled."""
    async with TransferRegistry(settings) as transfers, open_site_files(settings, get_site(settings)) as stores:
        transfers.load("file")  # This reports mistakes in WARRENER_STAGE_ROOTS at startup.
        executor = StageExecutor(transfers, stores, settings.max_suspension)
        await run_worker(settings, broker, executor)


if __name__ == "__main__":
    sys.exit(run_service(run, name="data_staging"))
