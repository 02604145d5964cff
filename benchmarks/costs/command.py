"""The command `scripts/bench costs`."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks import costs
from benchmarks.costs.figures import list_exceeded_budgets, summarize
from benchmarks.costs.project import SIZES, Project
from benchmarks.metrics import EXIT_GOAL_MISSED


def main(args: Sequence[str]) -> int:
    """Print the figures of some cases, and return the exit code."""
    options = _parse_options(args)
    figures = {}
    with tempfile.TemporaryDirectory() as root:
        project = Project(Path(root))
        try:
            for case in options.cases or SIZES:
                print(f"Counting {case}…", file=sys.stderr)
                counts = project.measure(case)
                figures[case] = summarize(counts) | (project.measure_syscalls(case) if options.syscalls else {})
                for name, count in Counter(counts).most_common(options.top):
                    print(f"{case:10}{count:8.1f}  {'/'.join(name.split('/')[-3:])}")
        finally:
            project.stop()
    _print_table(figures)
    exceeded = [line for case, row in figures.items() for line in list_exceeded_budgets(case, row)]
    for line in exceeded:
        print(f"over budget: {line}")
    return EXIT_GOAL_MISSED if exceeded else 0


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench costs", description=costs.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", choices=SIZES, help="default: all")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N most frequent functions")
    parser.add_argument("--syscalls", action="store_true", help="also count the system calls, with strace")
    options = parser.parse_args(args)
    if options.syscalls and not shutil.which("strace"):
        parser.error("--syscalls needs strace; install it with `scripts/setup strace`")
    return options


def _print_table(figures: Mapping[str, Mapping[str, float]]) -> None:
    print(f"{'for each task':18}" + "".join(f"{case:>11}" for case in figures))
    for name in next(iter(figures.values())):
        values = (row[name] for row in figures.values())
        print(f"{name:18}" + "".join(f"{value:11.2f}" if abs(value) < 20 else f"{value:11.0f}" for value in values))
