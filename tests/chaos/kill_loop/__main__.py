"""The command `scripts/storm`."""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path

from tests.chaos.kill_loop.campaign import run_kill_loop
from tests.support.isolation import isolate_process
from tests.support.servers.process import install_cleanup_signal_handlers


def main() -> int:
    options = _parse_options()
    isolate_process()
    install_cleanup_signal_handlers()
    directory = Path(tempfile.mkdtemp(prefix="warrener-storm-"))
    directory.chmod(0o755)
    report = asyncio.run(
        run_kill_loop(options.on, directory, kills=options.kills, seed=options.seed, rate=options.rate)
    )
    print(f"seed {options.seed}; history and logs in {directory}", file=sys.stderr)
    return report.print_report(directory / "history.jsonl")


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="storm",
        description="Repeatedly kill and restart an installation's services under load, and account for every run.",
        epilog="Prints one line of JSON. The exit code is non-zero if a run was lost, duplicated or ended in the wrong"
        " state, or if an attempt of a job started twice.",
    )
    parser.add_argument("--kills", type=int, default=40, help="the number of kills (default 40)")
    parser.add_argument("--seed", type=int, default=1, help="the same seed gives the same load and the same kills")
    parser.add_argument("--rate", type=float, default=4, help="runs submitted per second (default 4)")
    parser.add_argument(
        "--on", choices=("embedded", "fleet"), default="embedded",
        help="embedded: kill `warrener up` as a whole; fleet: separate services on private RabbitMQ and PostgreSQL",
    )  # fmt: skip
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
