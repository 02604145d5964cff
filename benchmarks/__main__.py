"""The command `scripts/bench NAME [--on embedded|fleet] [--against-commit REV]`, and the comparisons."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.in_flight import in_flight
from benchmarks.installation import start_installation
from benchmarks.makespan import measure_makespan, read_replay
from benchmarks.metrics import EXIT_GOAL_MISSED
from benchmarks.orchestrators import driver
from benchmarks.orchestrators.workloads import WORKLOADS
from benchmarks.slurm_site import site
from benchmarks.soak import soak
from benchmarks.submission import SubmitMode, submit
from benchmarks.suite import BENCHMARKS
from tests.support.servers.process import install_cleanup_signal_handlers
from warrener.core.concurrency import get_loop_factory
from warrener.runtime.logs import configure_logs

SITE = "site"
DEFAULT_TASKS = {"waiting": 100_000, "large": 100_000, "in_flight": 10_000, "submit": 3_000, SITE: 10_000}
DEFAULT_TASKS |= {"schedules": 10_000, "dailies": 1_000_000, "fanout": 100_000}
DEFAULT_SECONDS = {
    "schedules": 400.0,
    "dailies": 600.0,
    "in_flight": 60.0,
}


_VICTIMS = ("schedulers", "workers")
_UI_PARTS = ("paint", "latency", "list", "viewers")

_MAX_RUNS_PER_S = 1000

MAKESPAN = "makespan"
_MAKESPAN_HELP = "Replay each FILE, an execution in WfFormat, and compare its makespan with ideal list scheduling."

SOAK = "soak"
_SOAK_HELP = "Measure the hourly growth of memory, files, threads, directories and the database under a long load."


def main() -> int:  # noqa: PLR0911 - one for each command
    install_cleanup_signal_handlers()
    if sys.argv[1:2] == ["everyday"]:
        from benchmarks.everyday.command import main as everyday

        return everyday(sys.argv[2:])
    if sys.argv[1:2] == ["features"]:
        from benchmarks.features import main as features

        return features(sys.argv[2:])
    if sys.argv[1:2] == ["costs"]:
        from benchmarks.costs.command import main as costs

        return costs(sys.argv[2:])
    if sys.argv[1:2] == ["django"]:
        from benchmarks.queues.django_comparison import main as django

        return django(sys.argv[2:])
    if sys.argv[1:] == ["watching"]:
        from benchmarks.watching import main as watching

        return watching()
    if any(token.split("=")[0] == "--against-commit" for token in sys.argv):
        from benchmarks.compare_commits import main as against_commit

        return against_commit(sys.argv[1:])
    if "--against" in sys.argv:
        from benchmarks.orchestrators.command import main as against_orchestrators

        return against_orchestrators(sys.argv[1:])
    if "--against-queues" in sys.argv:
        from benchmarks.queues.command import main as against_queues

        return against_queues(sys.argv[1:])
    if WORKLOADS.keys() & sys.argv[1:2]:
        return driver.main(sys.argv[1:])
    options = _parse_options()
    configure_logs("warning")
    with (
        tempfile.TemporaryDirectory(prefix="warrener-bench-") as directory,
        asyncio.Runner(loop_factory=get_loop_factory()) as runner,  # Use the same event loop as the services.
    ):
        special = {MAKESPAN: _run_makespan, SITE: _run_site, SOAK: _run_soak, **_STANDALONE_BENCHMARKS}
        runner.run(special.get(options.name, _run_benchmark)(options, Path(directory)))
    return EXIT_GOAL_MISSED if options.missed else 0


def _print_metrics(options: argparse.Namespace, metrics: Mapping[str, Any]) -> None:
    print(json.dumps({"bench": options.name, "on": options.on, **metrics}), flush=True)
    options.missed |= metrics.get("met") is False


async def _run_benchmark(options: argparse.Namespace, directory: Path) -> None:
    tasks, seconds = (
        options.tasks or DEFAULT_TASKS.get(options.name, 20_000),
        options.seconds or DEFAULT_SECONDS.get(options.name, 0),
    )
    async with (
        asyncio.timeout(max(options.timeout, 2 * seconds)),
        start_installation(options.on, directory) as installation,
    ):
        metrics: Mapping[str, Any]
        if options.name == submit.__name__:
            metrics = await submit(installation, tasks, SubmitMode(options.by, options.clients, options.plain))
        elif options.name == in_flight.__name__:
            metrics = await in_flight(installation, tasks, seconds)
        else:
            metrics = await BENCHMARKS[options.name](installation, tasks)
    _print_metrics(options, metrics)


async def _run_makespan(options: argparse.Namespace, directory: Path) -> None:
    replays = [read_replay(file, options.slots, options.bound) for file in options.files]
    async with (
        asyncio.timeout(options.timeout),
        start_installation(options.on, directory, slots=options.slots) as installation,
    ):
        for number, replay in enumerate(replays):
            _print_metrics(options, await measure_makespan(installation, replay, f"makespan-{number}"))


async def _run_pilots(options: argparse.Namespace, directory: Path) -> None:
    """Count the Slurm jobs of runs with pilots, and compare 200 trivial tasks with and without them."""
    from benchmarks.hyperqueue_comparison import compare_with_hyperqueue
    from benchmarks.pilots import measure_pilots

    tasks = options.tasks or 200
    if options.hyperqueue:
        _print_metrics(options, await asyncio.to_thread(compare_with_hyperqueue, directory, tasks, options.hyperqueue))
    else:
        _print_metrics(options, await asyncio.to_thread(measure_pilots, directory, tasks))


async def _run_snakefile(options: argparse.Namespace, directory: Path) -> None:
    """Compare a Snakefile of 100 short jobs on pilots with Snakemake's own Slurm plug-in."""
    from benchmarks.snakefile import compare_with_slurm_plugin

    _print_metrics(options, await asyncio.to_thread(compare_with_slurm_plugin, directory, options.tasks or 100))


async def _run_cache(options: argparse.Namespace, directory: Path) -> None:
    """Run 4,096 cached queries for 5 keys on a fleet, and check that each key is computed once, without overlap."""
    from benchmarks.cache import cache

    metrics = await cache(directory, options.tasks or 4_096, options.repeats, options.kill, options.timeout)
    _print_metrics(options, {"on": "fleet", **metrics})


async def _run_ui(options: argparse.Namespace, directory: Path) -> None:
    """Measure the web UI in Chromium: first paint, live updates, the list of 1,000,000 runs, and 50 viewers."""
    from benchmarks.ui import PARTS, UiOptions

    sizes = UiOptions(options.on, options.tasks or 100_000, options.runs, options.seconds or 30, options.viewer_rounds)
    directory.chmod(0o755)  # The PostgreSQL user must be able to reach its data directory.
    for part in dict.fromkeys(options.part):
        async with asyncio.timeout(options.timeout):
            async for metrics in PARTS[part](sizes, directory / part):
                _print_metrics(options, {"part": part, **metrics})


async def _run_transfers(options: argparse.Namespace, directory: Path) -> None:
    """Upload and download a large file, and compare the servers' CPU time with that of nginx."""
    from benchmarks.transfers import measure_transfers

    async with asyncio.timeout(options.timeout):
        _print_metrics(options, {"on": "fleet", **await measure_transfers(directory, options.megabytes)})


_STANDALONE_BENCHMARKS: Mapping[str, Any] = {
    "transfers": _run_transfers,
    "pilots": _run_pilots,
    "snakefile": _run_snakefile,
    "cache": _run_cache,
    "ui": _run_ui,
}
"""These import their modules lazily, so that the other benchmarks also run on commits that lack these features."""


async def _run_site(options: argparse.Namespace, directory: Path) -> None:
    async with asyncio.timeout(options.timeout):
        metrics = await site(options.tasks or DEFAULT_TASKS[SITE], directory, by_ssh=options.ssh)
        print(json.dumps({"bench": SITE, **metrics}), flush=True)


async def _run_soak(options: argparse.Namespace, directory: Path) -> None:
    _print_metrics(options, await soak(options.on, directory, options.minutes, options.rate))


def _parse_options() -> argparse.Namespace:
    others = submit, site, in_flight
    documented = {
        **BENCHMARKS,
        **{measure.__name__: measure for measure in others},
        **_STANDALONE_BENCHMARKS,
    }
    lines = ["Workloads that use the Python client and the CLI. Name one or more; `tasks --help` lists their options:"]
    lines += [f"  {name:<12} {workload.title.format(size=workload.size)}." for name, workload in WORKLOADS.items()]
    lines += ["", "Other benchmarks:"]
    lines += [f"  {name:<12} {(measure.__doc__ or '').splitlines()[0]}" for name, measure in documented.items()]
    lines += [f"  {MAKESPAN:<12} {_MAKESPAN_HELP}", f"  {SOAK:<12} {_SOAK_HELP}"]
    parser = argparse.ArgumentParser(
        prog="bench",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Run one benchmark, and print its results as a line of JSON. Exits with 3 if a goal is missed.\n"
        "To compare with other systems, see `everyday --help`, `--against --help` and `--against-queues --help`.\n"
        "To compare the tasks of a Django site with Celery's, see `django --help`.\n"
        "To time every feature through every interface, see `features --help`.\n"
        "To count the server's work for each task, and check its budgets, see `costs --help`.\n"
        "To compare with another commit, add `--against-commit REV`.\n\n" + "\n".join(lines),
    )
    names = [*documented, MAKESPAN, SOAK]
    parser.add_argument("name", choices=names, metavar="NAME", help=", ".join(names))
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE", help="makespan: executions in WfFormat 1.5")
    parser.add_argument(
        "--on", choices=("embedded", "fleet"), default="embedded",
        help="embedded: one process, SQLite, in-process broker; fleet: separate processes with a private RabbitMQ node"
        " and PostgreSQL server",
    )  # fmt: skip
    parser.add_argument("--by", choices=("rest", "amqp"), default="rest", help="submit: the transport (default rest)")
    parser.add_argument("--ssh", action="store_true", help="site: reach Slurm through one SSH connection")
    parser.add_argument(
        "--hyperqueue", type=Path, metavar="DIR",
        help="pilots: compare with HyperQueue instead, after `pip install --target DIR hyperqueue`; every user must be"
        " able to read DIR",
    )  # fmt: skip
    parser.add_argument("--clients", type=int, default=64, help="submit: concurrent clients (default 64)")
    parser.add_argument(
        "--plain",
        action="store_true",
        help="submit: send one HTTP request per run, instead of letting AsyncClient batch them",
    )
    parser.add_argument(
        "--tasks",
        type=int,
        default=0,
        help="the maximum number of tasks (default 20,000; waiting and large 100,000; in_flight 10,000; submit 3,000);"
        " ui: the tasks of the large runs (default 100,000)",
    )
    parser.add_argument(
        "--seconds", "--step-seconds", type=float, default=0,
        help="the duration of in_flight (default 60; 600 is the full test), or of one step of ui (default 30)",
    )  # fmt: skip
    parser.add_argument("--slots", type=int, default=32, help="makespan: the number of concurrent tasks (default 32)")
    parser.add_argument(
        "--bound", type=float, default=20,
        help="makespan: scale the run times so that the larger of the critical path and the work per slot takes this"
        " many seconds (default 20)",
    )  # fmt: skip
    parser.add_argument("--repeats", type=int, default=1, help="cache: the number of repeats (default 1)")
    parser.add_argument("--kill", nargs="+", choices=_VICTIMS, default=[], help="cache: kill one of these per repeat")
    parser.add_argument(
        "--part", nargs="+", choices=_UI_PARTS, default=_UI_PARTS, help="ui: what to measure (default all)"
    )
    parser.add_argument("--runs", type=int, default=1_000_000, help="ui: the runs in the list (default 1,000,000)")
    parser.add_argument(
        "--viewer-rounds", type=int, default=4, help="ui: the rounds of four runs that compare viewers (default 4)"
    )
    parser.add_argument("--megabytes", type=int, default=1_000, help="transfers: the file's size (default 1,000)")
    parser.add_argument("--minutes", type=float, default=60, help="soak: the duration (default 60)")
    parser.add_argument("--rate", type=float, default=20, help="soak: runs per second (default 20)")
    parser.add_argument(
        "--timeout", type=float, help="abort after this many seconds (default 300; ui, transfers and site 1,800)"
    )
    parser.set_defaults(missed=False)
    return _validate_options(parser)


def _validate_options(parser: argparse.ArgumentParser) -> argparse.Namespace:
    options = parser.parse_args()
    if options.timeout is None:
        options.timeout = 1_800 if options.name in ("ui", "transfers", SITE) else 300
    if (options.name == MAKESPAN) != bool(options.files):
        parser.error("makespan needs at least one FILE, and the other benchmarks take none")
    if options.slots < 1 or not 0 < options.bound < float("inf"):
        parser.error("--slots must be at least 1, and --bound must be positive")
    if not options.minutes > 0 or not 0 < options.rate <= _MAX_RUNS_PER_S:
        parser.error(f"--minutes must be positive, and --rate must be positive and at most {_MAX_RUNS_PER_S}")
    if options.clients < 1 or (options.plain and options.by == "amqp"):
        parser.error("--clients must be at least 1, and --plain requires --by rest")
    if options.name == "ui" and (0 < options.tasks < 100 or options.runs < 100 or options.viewer_rounds < 1):
        parser.error("ui needs --tasks and --runs of at least 100, and --viewer-rounds of at least 1")
    if options.repeats < 1:
        parser.error("--repeats must be at least 1")
    return options


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:  # All started processes have been stopped by now.
        sys.exit("bench: interrupted")
