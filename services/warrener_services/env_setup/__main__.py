"""The entry point of the `env_setup` service."""

from __future__ import annotations

import os
import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.runtime.service import run_service
from warrener.worker.startup import SlotGroup, get_site, run_worker
from warrener_services.env_setup.builders.factory import open_environments
from warrener_services.env_setup.executor import EnvExecutor


async def run(settings: Settings, broker: Broker | None = None, slot_group: SlotGroup | None = None) -> None:
    """Run the service until cancelled. With `slot_group`, it shares its slots with workers of other kinds."""
    environments = open_environments(get_site(settings), environ=os.environ)
    await run_worker(settings, broker, EnvExecutor(environments), slot_group=slot_group)


if __name__ == "__main__":
    sys.exit(run_service(run, name="env_setup"))
