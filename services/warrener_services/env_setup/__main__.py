"""The program `env_setup`: wiring only."""

from __future__ import annotations

import os
import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.environments.factory import open_environments
from warrener.runtime.service import serve_program
from warrener.worker.multi_kind import Several
from warrener.worker.startup import run_worker, site_of
from warrener_services.env_setup.executor import EnvPerformer


async def run(settings: Settings, broker: Broker | None = None, several: Several | None = None) -> None:
    """Run until cancelled; one of `several` kinds shares their slots."""
    environments = open_environments(site_of(settings), environ=os.environ)
    await run_worker(settings, broker, EnvPerformer(environments), several=several)


if __name__ == "__main__":
    sys.exit(serve_program(run, name="env_setup"))
