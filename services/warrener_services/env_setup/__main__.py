"""The entry point of the `env_setup` service."""

from __future__ import annotations

import os
import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.environments.factory import open_environments
from warrener.runtime.service import run_service
from warrener.worker.multi_kind import MultiKindWorker
from warrener.worker.startup import get_site, run_worker
from warrener_services.env_setup.executor import EnvExecutor


async def run(settings: Settings, broker: Broker | None = None, multi_worker: MultiKindWorker | None = None) -> None:
    """Run the service until cancelled. With `multi_worker`, it shares its slots with workers of other kinds."""
    environments = open_environments(get_site(settings), environ=os.environ)
    await run_worker(settings, broker, EnvExecutor(environments), multi_worker=multi_worker)


if __name__ == "__main__":
    sys.exit(run_service(run, name="env_setup"))
