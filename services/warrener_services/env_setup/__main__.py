"""The entry point of the `env_setup` service."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.runtime.service import run_service
from warrener.targets.site_files import open_site_files
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.executor import TaskExecutor
from warrener.worker.startup import get_site, run_worker
from warrener.worker.targets import create_provider, get_served_targets


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run the service until cancelled."""
    async with create_provider(settings) as provider, open_site_files(settings, get_site(settings)) as stores:
        executor: TaskExecutor = EnvironmentTaskExecutor(provider)
        if stores.storage is not None:
            from warrener.worker.stored_environments import StoredEnvironments, builds_on_own_disk

            executor = StoredEnvironments(provider, stores.storage) if builds_on_own_disk(provider) else executor
        await run_worker(settings, broker, executor, apps=get_served_targets(settings))


if __name__ == "__main__":
    sys.exit(run_service(run, name="env_setup"))
