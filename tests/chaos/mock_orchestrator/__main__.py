"""The command `scripts/mock_orchestrator`, which can start a private installation for the mock orchestrator."""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path
from random import Random

from scripts.orchestrator.__main__ import build_parser, connect_and_orchestrate, orchestrate
from tests.chaos.mock_orchestrator.slurm_cluster import start_faulty_cluster
from tests.support.servers.embedded import start_embedded
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import install_cleanup_signal_handlers
from warrener.config.settings import Settings
from warrener.runtime.logs import configure_logs


def main() -> int:
    parser = build_parser()
    parser.add_argument(
        "--on", choices=("embedded", "fleet", "settings"), default=_get_default_mode(),
        help="embedded: in this process; fleet: on private servers; settings: the installation that WARRENER_BROKER"
        " and WARRENER_KEYS point to (default: settings if WARRENER_BROKER is set, otherwise embedded)",
    )  # fmt: skip
    options = parser.parse_args()
    configure_logs("warning")
    install_cleanup_signal_handlers()
    if options.on == "settings":
        return asyncio.run(connect_and_orchestrate(options, Settings.read()))
    with tempfile.TemporaryDirectory(prefix="warrener-orchestrator-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        options.shared_dir = options.shared_dir or directory
        if options.shape == "slurm":
            return asyncio.run(_run_on_cluster(options, directory))
        if options.on == "embedded":
            return asyncio.run(_run_embedded(options, directory))
        with LocalInstallation(directory / "fleet") as fleet:
            fleet.start("scheduler", "job_submission", *["gateway"] * (options.shape == "datasets"))
            return asyncio.run(_run_on_fleet(options, fleet))


async def _run_embedded(options: argparse.Namespace, directory: Path) -> int:
    async with start_embedded(directory / "state", slots=4, with_gateway=options.shape == "datasets") as running:
        return await orchestrate(options, running.broker, running.settings, running.settings.listen_url)


async def _run_on_cluster(options: argparse.Namespace, directory: Path) -> int:
    async with start_faulty_cluster(directory, Random()) as fleet:
        return await _run_on_fleet(options, fleet)


async def _run_on_fleet(options: argparse.Namespace, fleet: LocalInstallation) -> int:
    settings = Settings.read(state=fleet.state, broker=fleet.rabbitmq.url)
    return await connect_and_orchestrate(options, settings, settings.listen_url)


def _get_default_mode() -> str:
    return "embedded" if Settings.read().broker.startswith("memory:") else "settings"


if __name__ == "__main__":
    sys.exit(main())
