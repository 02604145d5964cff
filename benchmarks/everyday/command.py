"""The command `scripts/bench everyday [GROUP …]`, in which the systems take turns at each group."""

from __future__ import annotations

import argparse
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

from benchmarks.everyday.groups import DEFAULT_GROUPS, FILE_PEERS, MODES, PYTHON_PEERS, get_group
from benchmarks.everyday.project import Measurement, Project, stop_descendants
from benchmarks.everyday.results import format_tables, render_chart
from benchmarks.metrics import become_subreaper
from benchmarks.orchestrators.command import add_output_options, install, log, report
from benchmarks.orchestrators.results import Result, parse_results
from benchmarks.orchestrators.systems import SYSTEMS
from benchmarks.publishing import EVERYDAY_RESULTS, describe_conditions, read_json_lines


class _InstalledSystem:
    """A system that has run one command, because a user's very first command also writes bytecode and caches."""

    def __init__(self, name: str, home: Path, timeout_s: float) -> None:
        python = Path(sys.executable) if name in ("make", "pool") else install(name)
        if python is None or (name == "make" and not shutil.which("make")):
            raise SystemExit(f"bench: {name} is not installed. Install it, or select the other systems with --peers.")
        self._name, self._python, self._home, self._timeout_s = name, python, home, timeout_s
        self.version = self._get_version()
        home.mkdir()
        self.run_group("plan-1" if name in FILE_PEERS else "task-one")

    def run_group(self, group: str) -> list[Measurement]:
        """Run the commands of a group in a new project, up to the first one that has a problem."""
        project, measurements = Project(self._name, self._python, self._home, self._timeout_s), []
        try:
            for measurement in get_group(group).run(project):
                measurements.append(measurement)
                if measurement.problem:
                    log(f"{group} on {self._name}: {measurement.problem}. Its output:\n{measurement.output[-2000:]}")
                    break
        finally:
            stop_descendants()
            shutil.rmtree(project.directory, ignore_errors=True)
        return measurements

    def _get_version(self) -> str:
        if self._name == "pool":
            return platform.python_version()
        code = f"from importlib.metadata import version; print(version({SYSTEMS[self._name].product!r}))"
        argv = ["make", "--version"] if self._name == "make" else [str(self._python), "-c", code]
        return subprocess.check_output(argv, text=True).splitlines()[0].split()[-1]


def main(args: Sequence[str]) -> int:
    options = _parse_options(args)
    results = parse_results(read_json_lines(options.read)) if options.read else _measure_all(options)
    return report(results, options, EVERYDAY_RESULTS, format_tables, render_chart)


def _measure_all(options: argparse.Namespace) -> Iterator[Result]:
    become_subreaper()
    conditions = f"{'once' if options.rounds == 1 else f'{options.rounds} times'} {describe_conditions()}"
    systems: dict[str, _InstalledSystem] = {}
    with tempfile.TemporaryDirectory(prefix="warrener-bench-") as directory:
        for group in options.groups:
            rows: dict[tuple[str, str], list[Measurement]] = {}
            peers = [name for name in get_group(group).peers if name in options.peers]
            for name in [*options.on, *peers] * options.rounds:
                if name not in systems:
                    systems[name] = _InstalledSystem(name, Path(directory, name), options.timeout)
                for measurement in systems[name].run_group(group):
                    rows.setdefault((f"{group}/{measurement.row}".rstrip("/"), name), []).append(measurement)
            for (row, name), measurements in rows.items():
                durations_ms = [round(one.duration_s * 1000, 1) for one in measurements]
                yield Result(
                    row,
                    name,
                    conditions=conditions,
                    version=systems[name].version,
                    median_ms=round(median(durations_ms), 1),
                    min_ms=min(durations_ms),
                    max_ms=max(durations_ms),
                    samples=len(measurements),
                    cpu_s=round(median(one.cpu_s for one in measurements), 2),
                    peak_mib=max(one.peak_mib for one in measurements),
                    problem=next((f"{one.problem} in {row}" for one in measurements if one.problem), ""),
                )


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench everyday",
        description="Time whole commands on Warrener and on its alternatives, and check their results. Prints a line of"
        " JSON for each result and Markdown tables, and draws a chart. Exits with 1 if a result is wrong or missing.",
    )
    groups, peers = ", ".join(DEFAULT_GROUPS), (*FILE_PEERS, *PYTHON_PEERS)
    parser.add_argument(
        "groups", nargs="*", default=DEFAULT_GROUPS, metavar="GROUP",
        help=f"{groups} (default: all); files-N and plan-N accept any number of samples",
    )  # fmt: skip
    parser.add_argument(
        "--peers", nargs="*", choices=peers, default=peers, metavar="SYSTEM",
        help=f"the other systems: {', '.join(peers)} (default: all; none if the option has no value)",
    )  # fmt: skip
    parser.add_argument(
        "--on", nargs="*", choices=MODES, default=MODES, metavar="MODE",
        help="cold: Warrener's server is stopped before each command; warm: it is still running (default: both)",
    )  # fmt: skip
    parser.add_argument("--rounds", type=int, default=3, help="the measurements for each median (default 3)")
    parser.add_argument("--timeout", type=int, default=600, help="the seconds that one command may take (default 600)")
    add_output_options(parser, Path(".warrener/everyday.svg"))
    options = parser.parse_args(args)
    if min(options.rounds, options.timeout) < 1:
        parser.error("--rounds and --timeout must be positive")
    for name in options.groups:
        try:
            get_group(name)
        except KeyError:
            parser.error(f"unknown group {name!r}; choose from {groups}")
    return options
