"""The command `scripts/bench NAME [--on embedded|fleet] [--against-commit REV]`, and `scripts/bench --against`."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.compare_commits import GOAL_MISSED
from benchmarks.installation import place
from benchmarks.makespan import APP, makespans, read_replays
from benchmarks.slurm_site import site
from benchmarks.soak import soak
from benchmarks.staging_overlap import overlap
from benchmarks.submission import Way, submit
from benchmarks.suite import MEASURES, TIMED
from benchmarks.transfer import transfer
from tests.support.servers.process import end_with_all_that_was_started
from warrener.runtime.logs import configure_logs
from warrener.runtime.service import loop_factory

SITE = "site"
TASKS = {"waiting": 100_000, "large": 100_000, "facebook": 10_000, "submit": 3_000, "jobs": 1_000, SITE: 10_000}
TASKS |= {"schedules": 10_000, "dailies": 1_000_000, "announcements": 1_000_000, "fanout": 100_000}
SECONDS = {
    "schedules": 400.0,
    "dailies": 600.0,
    "announcements": 1_200.0,
    "facebook": 60.0,
    "ramp": 30.0,
    "steady": 60.0,
}

MAKESPAN = "makespan"
_MAKESPAN = "Replays of executions in WfFormat, against list scheduling without overhead; a line for each FILE."

_FILES = 10_000
_RUNS = 50
_VICTIMS = ("schedulers", "workers")

_MOST_A_SECOND = 1000

SOAK = "soak"
_SOAK = "A calm load for a long time: what grows an hour, of memory, files, threads, folders and database."


def main() -> int:
    end_with_all_that_was_started()
    if any(word.split("=")[0] == "--against-commit" for word in sys.argv):
        from benchmarks.compare_commits import main as against_commit

        return against_commit(sys.argv[1:])
    if "--against" in sys.argv:
        from benchmarks.comparison.command import main as against

        return against(sys.argv[1:])
    options = _options()
    configure_logs("warning")
    with (
        tempfile.TemporaryDirectory(prefix="warrener-bench-") as folder,
        asyncio.Runner(loop_factory=loop_factory()) as runner,  # the loop that the programs run on
    ):
        special = {MAKESPAN: _makespans, SITE: _site, SOAK: _soak, transfer.__name__: _transfer, "overlap": _overlap}
        special |= _OF_RULES
        runner.run(special.get(options.name, _measure)(options, Path(folder)))
    return GOAL_MISSED if options.missed else 0


def _tell(options: argparse.Namespace, figures: Mapping[str, Any]) -> None:
    print(json.dumps({"bench": options.name, "on": options.on, **figures}), flush=True)
    options.missed |= figures.get("met") is False


async def _measure(options: argparse.Namespace, folder: Path) -> None:
    tasks, seconds = options.tasks or TASKS.get(options.name, 20_000), options.seconds or SECONDS.get(options.name, 0)
    async with asyncio.timeout(max(options.timeout, 2 * seconds)), place(options.on, folder) as running:
        figures: Mapping[str, Any]
        if options.name == submit.__name__:
            figures = await submit(running, tasks, Way(options.by, options.clients, options.plain))
        elif options.name in TIMED:
            figures = await TIMED[options.name](running, tasks, seconds)
        else:
            figures = await MEASURES[options.name](running, tasks)
    _tell(options, figures)


async def _makespans(options: argparse.Namespace, folder: Path) -> None:
    replays = read_replays(options.files, options.slots, options.bound)
    async with (
        asyncio.timeout(options.timeout),
        place(options.on, folder, slots=options.slots, app=APP) as running,
    ):
        await makespans(running, replays, lambda figures: _tell(options, figures))


async def _place(options: argparse.Namespace, _: Path) -> None:
    """50,000 tasks of 500 classes on 10,000 workers: matching, greedy and the flows; the median of five seeds."""
    from benchmarks.placement import place

    _tell(options, place(options.tasks or 50_000))


async def _decide(options: argparse.Namespace, folder: Path) -> None:
    """Microseconds of CPU time for ordering a plain task, and one with requirements: 2,000 on 200 workers."""
    from benchmarks.dispatch_cost import decide

    _tell(options, await decide(folder))


async def _locality(options: argparse.Namespace, _: Path) -> None:
    """Makespans of executions with their files at 4 sites, simulated, beside HEFT and greedy; a line for each FILE."""
    from benchmarks.locality import locality

    for file in options.files:
        _tell(options, locality(Path(file)))


async def _cache(options: argparse.Namespace, folder: Path) -> None:
    """4,096 queries over 5 keys, always on a fleet: 5 results, and never two live attempts of one key."""
    from benchmarks.cache import cache

    figures = await cache(folder, options.tasks or 4_096, options.repeats, options.kill, options.timeout)
    _tell(options, {"on": "fleet", **figures})


_OF_RULES: Mapping[str, Any] = {"place": _place, "decide": _decide, "locality": _locality, "cache": _cache}
"""They import their modules late, so that the other measures run on commits without these rules."""


async def _site(options: argparse.Namespace, folder: Path) -> None:
    async with asyncio.timeout(options.timeout):
        figures = await site(options.tasks or TASKS[SITE], folder, by_ssh=options.ssh)
        print(json.dumps({"bench": SITE, **figures}), flush=True)


async def _soak(options: argparse.Namespace, folder: Path) -> None:
    _tell(options, await soak(options.on, folder, options.minutes, options.rate))


async def _transfer(options: argparse.Namespace, folder: Path) -> None:
    async with asyncio.timeout(options.timeout):
        _tell(options, await transfer(folder, options.tasks or _FILES))


async def _overlap(options: argparse.Namespace, folder: Path) -> None:
    async with asyncio.timeout(options.timeout):
        _tell(options, await overlap(options.on, folder, options.tasks or _RUNS))


def _options() -> argparse.Namespace:
    others = submit, site, transfer, overlap
    documented = {**MEASURES, **TIMED, **{measure.__name__: measure for measure in others}, **_OF_RULES}
    lines = [f"  {name:<12} {(measure.__doc__ or '').splitlines()[0]}" for name, measure in documented.items()]
    lines += [f"  {MAKESPAN:<12} {_MAKESPAN}", f"  {SOAK:<12} {_SOAK}"]
    parser = argparse.ArgumentParser(
        prog="bench",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Measure one thing, and print one line of JSON. Exits with 3 if a goal is missed."
        " `--against --help`: beside other systems;"
        " `--against-commit REV`: this checkout and a commit in turns.\n\n" + "\n".join(lines),
    )
    names = [*documented, MAKESPAN, SOAK]
    parser.add_argument("name", choices=names, metavar="NAME", help=", ".join(names))
    parser.add_argument("files", nargs="*", metavar="FILE", help="makespan, locality: executions in WfFormat 1.5")
    parser.add_argument(
        "--on", choices=("embedded", "fleet"), default="embedded",
        help="embedded: one process, SQLite, in-process broker; fleet: separate processes over a private RabbitMQ node"
        " and PostgreSQL server, started here",
    )  # fmt: skip
    parser.add_argument("--by", choices=("rest", "amqp"), default="rest", help="submit: which way in (default rest)")
    parser.add_argument("--ssh", action="store_true", help="site: from outside, by one SSH connection")
    parser.add_argument("--clients", type=int, default=64, help="submit: how many at a time (default 64)")
    parser.add_argument(
        "--plain",
        action="store_true",
        help="submit: one HTTP request for each run, where AsyncClient sends many in one",
    )
    parser.add_argument(
        "--tasks",
        type=int,
        default=0,
        help="how many at most (default 20,000; waiting and large 100,000; facebook 10,000; submit 3,000; jobs 1,000);"
        " transfer: how many small files (default 10,000); overlap: how many runs (default 50)",
    )
    parser.add_argument(
        "--seconds", "--step-seconds", type=float, default=0,
        help="how long facebook is (default 60; 600 is the full test), and a step of ramp (default 30)",
    )  # fmt: skip
    parser.add_argument("--slots", type=int, default=32, help="makespan: how many tasks run at a time (default 32)")
    parser.add_argument(
        "--bound", type=float, default=20,
        help="makespan: run times are scaled so that the critical path, or the work divided by the slots, takes so many"
        " seconds (default 20)",
    )  # fmt: skip
    parser.add_argument("--repeats", type=int, default=1, help="cache: how often, each time with new keys (default 1)")
    parser.add_argument("--kill", nargs="+", choices=_VICTIMS, default=[], help="cache: kill -9 one in each repeat")
    parser.add_argument("--minutes", type=float, default=60, help="soak: for how long (default 60)")
    parser.add_argument("--rate", type=float, default=20, help="soak: how many runs a second (default 20)")
    parser.add_argument("--timeout", type=float, default=300, help="seconds until it is given up (default 300)")
    parser.set_defaults(missed=False)
    return _checked(parser)


def _checked(parser: argparse.ArgumentParser) -> argparse.Namespace:
    options = parser.parse_args()
    if (options.name in (MAKESPAN, "locality")) != bool(options.files):
        parser.error("makespan and locality take one FILE or more, and nothing else does")
    if not options.minutes > 0 or not 0 < options.rate <= _MOST_A_SECOND:
        parser.error(f"--minutes is above 0, and --rate above 0 and at most {_MOST_A_SECOND}")
    if options.clients < 1 or (options.plain and options.by == "amqp"):
        parser.error("--clients is 1 or more, and --plain goes with --by rest")
    if min(options.slots, options.repeats) < 1 or not 0 < options.bound < float("inf"):
        parser.error("--slots and --repeats are 1 or more, and --bound above 0")
    return options


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:  # what was started has been ended
        sys.exit("bench: ended before its time")
