"""The mock orchestrator's command line. It uses the installation that Warrener's settings name."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from itertools import islice
from pathlib import Path
from random import Random

from scripts.orchestrator.amqp_client import AmqpClient
from scripts.orchestrator.campaign import run_campaign
from scripts.orchestrator.datasets import DataCampaign
from scripts.orchestrator.generator import LoadGenerator, LoadMix, LoadRequest
from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.report import FINAL_STATES, CampaignReport
from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.broker.permissions import CLIENT_PERMISSIONS
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.messages.signing import read_submit_key
from warrener.runtime.logs import configure_logs


async def orchestrate(
    options: argparse.Namespace, broker: Broker, settings: Settings, gateway_url: str | None = None
) -> int:
    """Submit the load that the options describe, print the totals, and return the exit code."""
    if options.shape == "datasets":
        async with AsyncClient(gateway_url) as client:
            data = DataCampaign(broker, client, Random(options.seed), LoadMix(fail=options.fail, twice=options.twice))
            totals, messages = await data.run(options.runs, rate=options.rate, timeout_s=options.timeout)
        has_failed = bool(messages)
    else:
        report = await _submit_runs(options, broker, settings)
        totals = {
            "accepted": report.runs,
            **{state: report.final_states[state] for state in FINAL_STATES},
            **{kind: len(report.violations[kind]) for kind in ("lost", "duplicated")},
            "seconds": round(report.seconds, 2),
        }
        messages, has_failed = report.messages, bool(report.failures) or report.runs != options.runs
    for message in messages[:50]:
        print(message, file=sys.stderr)
    print(json.dumps(totals))
    return int(has_failed)


async def connect_and_orchestrate(
    options: argparse.Namespace, settings: Settings, gateway_url: str | None = None
) -> int:
    """Call `orchestrate` with a new connection to the broker that the settings name."""
    async with open_broker(settings.broker, name="mock-orchestrator", permissions=CLIENT_PERMISSIONS) as broker:
        return await orchestrate(options, broker, settings, gateway_url)


async def _submit_runs(options: argparse.Namespace, broker: Broker, settings: Settings) -> CampaignReport:
    with tempfile.TemporaryDirectory(prefix="warrener-orchestrator-", dir=options.shared_dir) as name:
        Path(name).chmod(0o755)
        history = HistoryLog(options.history or Path(name, "history.jsonl"))
        history.append("campaign", name="orchestrator", seed=options.seed, witness="events")
        history.path.chmod(0o666)  # Jobs may run as another user.
        # Use a new owner, so that the runs are new even if the seed was used before.
        owner = f"mock-{Random().randrange(10**9):09d}"
        async with AmqpClient(broker, read_submit_key(settings.keys_dir), owner, Random()) as orchestrator:
            load = _generate_load(options, history.path if options.history or options.shared_dir else None)
            await run_campaign(orchestrator, load, history, rate=options.rate, timeout_s=options.timeout)
        history.append("ended")
        return check_history(history.path)


def _generate_load(options: argparse.Namespace, history: Path | None) -> list[LoadRequest]:
    shares = LoadMix(
        fail=options.fail, slow=options.slow, cancel=options.cancel, twice=options.twice, slow_s=(options.slow_s,) * 2
    )
    load = LoadGenerator(history, Random(options.seed), shares)
    return list(islice(load.generate_mixed({options.shape: 1}), options.runs))


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the options that `orchestrate` takes."""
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
        help="a file that this client shares with the jobs, in which each attempt logs its start",
    )  # fmt: skip
    parser.add_argument(
        "--shared-dir", type=Path, metavar="PATH",
        help="a directory that this client shares with the jobs, for a temporary --history",
    )  # fmt: skip
    return parser


def _parse_fraction(text: str) -> float:
    share = float(text)
    if not 0 <= share <= 1:
        raise argparse.ArgumentTypeError(f"{text} is not a fraction between 0 and 1")
    return share


if __name__ == "__main__":
    configure_logs("warning")
    sys.exit(asyncio.run(connect_and_orchestrate(build_parser().parse_args(), Settings.read())))
