"""The command `scripts/bench --against-queues [SYSTEM …]`."""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.installation import SLOTS
from benchmarks.publishing import QUEUE_RESULTS, publish, read_json_lines
from benchmarks.queues.compared_systems import SYSTEMS, ComparedSystem
from benchmarks.queues.results import SystemResult, format_table, from_json, to_json
from benchmarks.queues.rounds import RunLimits, measure_systems
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import install_cleanup_signal_handlers
from warrener.core.concurrency import get_loop_factory
from warrener.runtime.logs import configure_logs

_HELP = """\
Measure Warrener and other systems in turns on one private RabbitMQ node, with the same durability: durable queues,
persistent messages, publisher confirms, and acknowledgement after the work. Only Warrener's submissions are not
persistent, because its client repeats them until they are committed. The tasks do nothing. The other systems send one
task per message of 360 bytes. Warrener is measured with 100 tasks and with one task per submission over AMQP, and
with its Python client. Prints a line of JSON for each system, and a Markdown table."""


def main(args: Sequence[str]) -> int:
    options = _parse_options(args)
    try:
        rows = _read_results(options.read) if options.read else _measure(options)
    except KeyboardInterrupt:
        _log("interrupted; all started processes were stopped")
        return 130
    for row in rows:
        print(to_json(row, rows))
    print("\n" + format_table(rows))
    if options.publish:
        publish(QUEUE_RESULTS, [to_json(row, rows) for row in rows])
    return 1 if any(row.problem for row in rows) else 0


def _read_results(path: Path) -> tuple[SystemResult, ...]:
    """Read the results from the JSON lines in earlier output of this command."""
    return tuple(from_json(line) for line in read_json_lines(path))


def _measure(options: argparse.Namespace) -> tuple[SystemResult, ...]:
    configure_logs("warning")
    install_cleanup_signal_handlers()
    limits = RunLimits(options.rounds, options.tasks, options.singles, options.timeout)
    with (
        tempfile.TemporaryDirectory(prefix="warrener-against-") as directory,
        LocalInstallation(Path(directory), keeps_jobs=False, settings={"WARRENER_SLOTS": str(SLOTS)}) as fleet,
        asyncio.Runner(loop_factory=get_loop_factory()) as runner,  # Use the same event loop as the services.
    ):
        return runner.run(measure_systems(fleet, _select_systems(options.against_queues), limits, _log))


def _select_systems(names: Sequence[str]) -> tuple[ComparedSystem, ...]:
    """Return the systems with these names, or all systems if no name is given. Warrener is always included."""
    return tuple(system for system in SYSTEMS if not system.command or not names or system.name in names)


def _log(line: str) -> None:
    print(f"bench: {line}", file=sys.stderr, flush=True)


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    settings = [f"  {system.name:<18} {system.settings}" for system in SYSTEMS]
    parser = argparse.ArgumentParser(
        prog="bench",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description=f"{_HELP}\n\n" + "\n".join(settings),
    )
    names = [system.name for system in SYSTEMS if system.command]
    parser.add_argument(
        "--against-queues",
        nargs="*",
        choices=names,
        required=True,
        metavar="SYSTEM",
        help=f"{', '.join(names)} (default: all)",
    )
    parser.add_argument("--rounds", type=int, default=3, help="each round measures every system once (default 3)")
    parser.add_argument(
        "--tasks", type=int, default=10_000, help="tasks per round (default 10,000); slow systems get fewer"
    )
    parser.add_argument(
        "--singles", type=int, default=100, help="latency samples on the idle system per round (default 100)"
    )
    parser.add_argument(
        "--timeout", type=float, default=300, help="start no round that would end after this many seconds (default 300)"
    )
    parser.add_argument("--publish", action="store_true", help="replace the table in docs/")
    parser.add_argument(
        "--read", type=Path, metavar="FILE", help="show the JSON lines of an earlier run without measuring"
    )
    options = parser.parse_args(args)
    if min(options.rounds, options.tasks // 100, options.singles // 2) < 1:
        parser.error("--rounds must be at least 1, --tasks at least 100, and --singles at least 2")
    return options
