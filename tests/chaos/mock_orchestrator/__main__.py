"""The command `scripts/mock_orchestrator`."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import islice
from pathlib import Path
from random import Random

from tests.chaos.mock_orchestrator.campaign import run_campaign
from tests.chaos.mock_orchestrator.datasets import DataCampaign
from tests.support.history.checker import check_history
from tests.support.history.log import HistoryLog
from tests.support.history.report import FINAL_STATES, CampaignReport
from tests.support.load.amqp_client import AmqpClient
from tests.support.load.generator import LoadGenerator, LoadMix, LoadRequest
from tests.support.servers.process import install_cleanup_signal_handlers
from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.messages.signing import read_submit_key
from warrener.runtime.logs import configure_logs


def main() -> int:
    options = _parse_options()
    configure_logs("warning")
    install_cleanup_signal_handlers()
    if options.shape == "datasets":
        return asyncio.run(_run_datasets(options))
    report = asyncio.run(_run(options))
    for message in report.messages[:50]:
        print(message, file=sys.stderr)
    sums = {"accepted": report.runs, **{end: report.final_states[end] for end in FINAL_STATES}}
    faults = {kind: len(report.violations[kind]) for kind in ("lost", "duplicated")}
    print(json.dumps({**sums, **faults, "seconds": round(report.seconds, 2)}))
    return 1 if report.failures or report.runs != options.runs else 0


async def _run(options: argparse.Namespace) -> CampaignReport:
    with tempfile.TemporaryDirectory(prefix="warrener-orchestrator-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        history = HistoryLog(options.history or directory / "history.jsonl")
        history.append("campaign", name="orchestrator", seed=options.seed, witness="events")
        history.path.chmod(0o666)  # Jobs may run as another user.
        seen_by_jobs = options.on != "settings" or options.history is not None
        where = "cluster" if options.shape == "slurm" and options.on != "settings" else options.on
        async with _start_installation(where, directory) as (broker, settings):
            key = read_submit_key(settings.keys_dir)
            # Use a new owner, so that the runs are new even if the seed was used before.
            owner = f"mock-{Random().randrange(10**9):09d}"
            async with AmqpClient(broker, key, owner, Random()) as orchestrator:
                load = _generate_load(options, history.path if seen_by_jobs else None)
                await run_campaign(orchestrator, load, history, rate=options.rate, timeout_s=options.timeout)
        history.append("ended")
        return check_history(history.path)


async def _run_datasets(options: argparse.Namespace) -> int:
    with tempfile.TemporaryDirectory(prefix="warrener-orchestrator-") as name:
        directory, shares = Path(name), LoadMix(fail=options.fail, twice=options.twice)
        await asyncio.to_thread(directory.chmod, 0o755)
        async with (
            _start_installation(options.on, directory, with_gateway=True) as (broker, settings),
            AsyncClient(None if options.on == "settings" else settings.listen_url) as client,
        ):
            data = DataCampaign(broker, client, Random(options.seed), shares)
            sums, violations = await data.run(options.runs, rate=options.rate, timeout_s=options.timeout)
    for message in violations[:50]:
        print(message, file=sys.stderr)
    print(json.dumps(sums))
    return 1 if violations else 0


def _generate_load(options: argparse.Namespace, history: Path | None) -> list[LoadRequest]:
    shares = LoadMix(
        fail=options.fail, slow=options.slow, cancel=options.cancel, twice=options.twice, slow_s=(options.slow_s,) * 2
    )
    load = LoadGenerator(history, Random(options.seed), shares)
    return list(islice(load.generate_mixed({options.shape: 1}), options.runs))


@asynccontextmanager
async def _start_installation(
    mode: str, directory: Path, *, with_gateway: bool = False
) -> AsyncIterator[tuple[Broker, Settings]]:
    """Yield the broker and settings of an installation: embedded, on private servers, or at `WARRENER_BROKER`."""
    if mode == "embedded":
        from tests.support.servers.embedded import start_embedded

        async with start_embedded(directory / "state", slots=4, with_gateway=with_gateway) as running:
            yield running.broker, running.settings
    elif mode == "fleet":
        from tests.support.servers.installation import LocalInstallation

        fleet = LocalInstallation(directory / "fleet")
        await asyncio.to_thread(fleet.__enter__)
        try:
            fleet.start("scheduler", "job_submission", *["gateway"] * with_gateway)
            settings = Settings.read(state=fleet.state, broker=fleet.rabbitmq.url)
            async with _connect(settings) as broker:
                yield broker, settings
        finally:
            await asyncio.to_thread(fleet.__exit__, None, None, None)
    elif mode == "cluster":
        from tests.chaos.mock_orchestrator.slurm_cluster import start_faulty_cluster

        async with start_faulty_cluster(directory, Random()) as fleet:
            settings = Settings.read(state=fleet.state, broker=fleet.rabbitmq.url)
            async with _connect(settings) as broker:
                yield broker, settings
    else:
        settings = Settings.read()
        async with _connect(settings) as broker:
            yield broker, settings


@asynccontextmanager
async def _connect(settings: Settings) -> AsyncIterator[Broker]:
    async with open_broker(settings.broker, name="mock-orchestrator") as broker:
        yield broker


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="mock_orchestrator",
        description="Submit runs through the broker, follow each one until it finishes, and account for all.",
        epilog="Prints one line of JSON. The exit code is non-zero unless every accepted run succeeded, failed or was"
        " cancelled as expected, and none was lost or duplicated. "
        "Duplicated means two runs or two final states for one key,"
        " or an attempt of a job that started twice.",
    )
    parser.add_argument("--runs", type=int, default=200, help="the number of runs (default 200)")
    parser.add_argument("--rate", type=float, default=50, help="runs submitted per second (default 50)")
    parser.add_argument("--fail", type=_parse_fraction, default=0.1, help="the fraction that fails (default 0.1)")
    parser.add_argument("--slow", type=_parse_fraction, default=0.05, help="the fraction that is slow (default 0.05)")
    parser.add_argument("--slow-s", type=float, default=2.0, help="the seconds that a slow run takes (default 2)")
    parser.add_argument(
        "--cancel", type=_parse_fraction, default=0.0, help="the fraction that is cancelled immediately (default 0)"
    )
    parser.add_argument(
        "--twice", type=_parse_fraction, default=0.05, help="the fraction that is submitted twice (default 0.05)"
    )
    parser.add_argument("--seed", type=int, default=1, help="the same seed gives the same load")
    parser.add_argument("--timeout", type=float, default=300, help="seconds until unfinished runs count as lost")
    parser.add_argument(
        "--shape", choices=("jobs", "whole", "branches", "maps", "classes", "slurm", "datasets"), default="jobs",
        help="the workflow to run. jobs (the default): two jobs. whole: an environment, a staged file and two jobs."
        " branches: a switch, and a failure that another task handles. maps: a job for each of eight items, and one"
        " that checks their results. classes: an urgent job, a large batch job and a plain job, with requirements and"
        " a concurrency key. slurm: build an environment, stage a file in, run a job on a private Slurm cluster over"
        " SSH and stage the result out, while the worker, its connection and the Slurm controller fail. datasets:"
        " --runs AMQP events and the occurrences of a schedule each start a chain of data sets and runs; this needs a"
        " gateway, and ignores --slow and --cancel",
    )  # fmt: skip
    parser.add_argument(
        "--history", type=Path, metavar="PATH",
        help="with --on settings: a file that this client shares with the jobs, in which each attempt logs its start",
    )  # fmt: skip
    parser.add_argument(
        "--on", choices=("embedded", "fleet", "settings"), default=_get_default_mode(),
        help="embedded: in this process; fleet: on private servers; settings: the installation that WARRENER_BROKER"
        " and WARRENER_KEYS point to (default: settings if WARRENER_BROKER is set, otherwise embedded)",
    )  # fmt: skip
    return parser.parse_args()


def _get_default_mode() -> str:
    return "embedded" if Settings.read().broker.startswith("memory:") else "settings"


def _parse_fraction(text: str) -> float:
    share = float(text)
    if not 0 <= share <= 1:
        raise argparse.ArgumentTypeError(f"{text} is not a fraction between 0 and 1")
    return share


if __name__ == "__main__":
    sys.exit(main())
