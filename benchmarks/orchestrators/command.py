"""The command `scripts/bench --against [SYSTEM …]`, which runs the driver for one system after another."""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, replace
from pathlib import Path

from benchmarks.orchestrators import driver
from benchmarks.orchestrators.chart import render_chart
from benchmarks.orchestrators.results import Result, format_tables, parse_results
from benchmarks.orchestrators.systems import SYSTEMS
from benchmarks.orchestrators.workloads import COMPARED_WORKLOADS
from benchmarks.publishing import CHECKOUT, ORCHESTRATOR_RESULTS, describe_conditions, publish, read_json_lines
from tests.support.servers.process import ManagedProcess, ServerError

_SHUTDOWN_TIMEOUT_S = 60


def main(args: Sequence[str]) -> int:
    options = _parse_options(args)
    results = parse_results(read_json_lines(options.read)) if options.read else _measure_all(options)
    return report(results, options, ORCHESTRATOR_RESULTS, format_tables, render_chart)


def report(
    measured: Iterable[Result],
    options: argparse.Namespace,
    results_file: Path,
    to_tables: Callable[[Sequence[Result]], str],
    to_chart: Callable[[Sequence[Result]], str],
) -> int:
    """Print each result when it arrives, write what `add_output_options` has selected, and return the exit code."""
    results, lines = [], []
    for result in measured:
        results.append(result)
        lines.append(json.dumps({name: value for name, value in asdict(result).items() if value}))
        print(lines[-1], flush=True)
    print(f"\n{to_tables(results)}", flush=True)
    options.plot.parent.mkdir(parents=True, exist_ok=True)
    options.plot.write_text(to_chart(results))
    log(f"the chart is in {options.plot}")
    if options.publish:
        publish(results_file, lines)
    return 1 if any(result.problem for result in results) else 0


def _measure_all(options: argparse.Namespace) -> Iterator[Result]:
    """Yield a result for each selected workload of each system, even if the system is missing or fails."""
    conditions = describe_conditions()
    for name in dict.fromkeys([*options.on, *options.against]):
        workloads = [workload for workload in SYSTEMS[name].workloads if workload in options.workloads]
        if not workloads:
            continue
        log(f"measuring {name}")
        if python := install(name):
            measured, problem = _run_driver(python, name, workloads, options), "failed or timed out"
        else:
            measured, problem = {}, f"missing, because `scripts/setup peer-{SYSTEMS[name].product}` failed"
        for workload in workloads:
            failure = Result(workload, name, options.tasks or COMPARED_WORKLOADS[workload].size, problem=problem)
            yield replace(measured.get(workload, failure), conditions=conditions)


def install(name: str) -> Path | None:
    """Install a system if necessary, and return its Python interpreter, or `None` if the installation failed."""
    system = SYSTEMS[name]
    if not system.is_peer:
        return Path(sys.executable)
    setup = subprocess.run([CHECKOUT / "scripts/setup", f"peer-{system.product}"], check=False)
    return None if setup.returncode else CHECKOUT / ".warrener/peers" / system.product / "bin/python"


def _run_driver(python: Path, name: str, workloads: Sequence[str], options: argparse.Namespace) -> dict[str, Result]:
    """Return the results of the workloads that the driver has completed, by name."""
    args = [*workloads, "--on", name, "--tasks", options.tasks, "--timeout", options.timeout]
    with tempfile.NamedTemporaryFile(prefix="warrener-bench-", suffix=".log") as file:
        process = ManagedProcess.start(name, [python, "-m", driver.__name__, *args], log=Path(file.name), cwd=CHECKOUT)
        try:
            process.wait(options.timeout + _SHUTDOWN_TIMEOUT_S)
        except (ServerError, subprocess.TimeoutExpired) as error:
            log(str(error))
        finally:
            process.stop()
        return {result.bench: result for result in parse_results(read_json_lines(process.log))}


def log(line: str) -> None:
    print(f"bench: {line}", file=sys.stderr, flush=True)


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench",
        description="Run the same workloads on Warrener and on other orchestrators, one system at a time. Prints a line"
        " of JSON for each result and Markdown tables, and draws a chart. Exits with 1 if a result is missing.",
    )
    peers = [name for name, system in SYSTEMS.items() if system.workloads and system.is_peer]
    ours = [name for name, system in SYSTEMS.items() if system.workloads and not system.is_peer]
    for option, metavar, choices, description in (
        ("--against", "SYSTEM", peers, "the other systems"),
        ("--on", "MODE", ours, "the ways to run Warrener (none if the option has no value)"),
        ("--workloads", "NAME", list(COMPARED_WORKLOADS), "the workloads"),
    ):
        text = f"{description}: {', '.join(choices)} (default: all)"
        parser.add_argument(option, nargs="*", choices=choices, default=choices, metavar=metavar, help=text)
    parser.add_argument("--tasks", type=int, default=0, help="use this size for every workload, for a quick check")
    parser.add_argument("--timeout", type=int, default=600, help="the seconds that one system may take (default 600)")
    add_output_options(parser, Path(".warrener/against.svg"))
    options = parser.parse_args(args)
    options.against = options.against or peers
    return options


def add_output_options(parser: argparse.ArgumentParser, chart: Path) -> None:
    parser.add_argument("--plot", type=Path, default=chart, metavar="FILE", help="the chart (default %(default)s)")
    parser.add_argument("--read", type=Path, metavar="FILE", help="use the output of earlier runs instead of measuring")
    parser.add_argument("--publish", action="store_true", help="replace the tables and the chart in docs/")
