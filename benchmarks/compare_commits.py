"""The command `scripts/bench NAME … --against-commit REV`, which compares this checkout with another commit.

A single measurement on a busy machine means little. Each round therefore measures both sides, the order alternates
between rounds, and the result is the ratio of the medians.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from benchmarks.checkout import export_commit, get_python, resolve_commit
from benchmarks.metrics import EXIT_GOAL_MISSED
from benchmarks.orchestrators import driver
from benchmarks.orchestrators.workloads import WORKLOADS

_ROOT = Path(__file__).parents[1]
MIN_ROUNDS = 5
_EXIT_TIMEOUT_S = 60

ResultLines = Sequence[Mapping[str, object]]
"""The output of one run of a benchmark, with one object per line."""


def main(args: Sequence[str]) -> int:
    options, bench = _parse_options(args)
    commit = resolve_commit(options.against_commit)
    with tempfile.TemporaryDirectory(prefix="warrener-commit-") as name:
        commit_dir = export_commit(commit, Path(name))
        use_own_benchmarks = options.own_measure or not (_is_workload(bench) or can_import_benchmarks(commit_dir))
        if use_own_benchmarks:
            _log(f"{commit} is measured with its own benchmarks")
        benchmarks_dir = commit_dir if use_own_benchmarks else _ROOT
        sides = {"here": (_ROOT, _ROOT), commit: (commit_dir, benchmarks_dir)}
        seen: dict[str, list[ResultLines]] = {side: [] for side in sides}
        for number in range(options.rounds):
            for side in sorted(sides, reverse=bool(number % 2)):
                _log(f"round {number + 1} of {options.rounds}: {side}")
                seen[side].append(_run_benchmark(*sides[side], bench))
    for line in compare_results(seen["here"], seen[commit]):
        print(json.dumps({**line, "commit": commit, "rounds": options.rounds}))
    return 0


def compare_results(current: Sequence[ResultLines], baseline: Sequence[ResultLines]) -> list[dict[str, object]]:
    """Return, for each output line of a benchmark, the medians of both sides and the ratios of current to baseline."""
    found: list[dict[str, object]] = []
    for current_values, baseline_values in zip(zip(*current, strict=True), zip(*baseline, strict=True), strict=True):
        current_medians, baseline_medians = _compute_medians(current_values), _compute_medians(baseline_values)
        ratios = {
            name: round(current_medians[name] / baseline_medians[name], 3)
            for name in current_medians
            if baseline_medians.get(name)
        }
        named = {name: value for name, value in current_values[0].items() if isinstance(value, str)}
        found.append({**named, "ratios": ratios, "here": current_medians, "there": baseline_medians})
    return found


def _compute_medians(lines: Sequence[Mapping[str, object]]) -> dict[str, float]:
    """Return the median of each metric that is present in all rounds."""
    metrics = [dict(_extract_metrics(line)) for line in lines]
    shared = [name for name in metrics[0] if all(name in metric for metric in metrics)]
    return {name: round(median(metric[name] for metric in metrics), 3) for name in shared}


def _extract_metrics(line: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, float]]:
    """Yield the numeric metrics of a line, including those in nested lists, with names such as `curve.0.start_s`."""
    for name, value in line.items():
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            yield prefix + name, value
        for index, point in enumerate(value if isinstance(value, list) else ()):
            if isinstance(point, dict):
                yield from _extract_metrics(point, f"{name}.{index}.")


def find_benchmark_package(checkout: Path) -> tuple[str, Path]:
    """Return the name of a checkout's benchmark package, and the directory from which to import it."""
    if (checkout / "benchmarks").is_dir():
        return "benchmarks", checkout
    if (checkout / "trials").is_dir():
        return "trials.bench", checkout
    return "benches", checkout / "scripts"


def can_import_benchmarks(library: Path) -> bool:
    """Return whether an exported commit has the modules and packages that this checkout's benchmarks import."""
    args = [get_python(library), "-P", "-c", "import benchmarks.__main__"]
    environ = {**os.environ, "PYTHONPATH": str(_ROOT)}
    return subprocess.run(args, env=environ, check=False, capture_output=True).returncode == 0


def _is_workload(bench: Sequence[str]) -> bool:
    return bool(bench) and bench[0] in WORKLOADS


def _run_benchmark(library: Path, benchmarks_dir: Path, bench: Sequence[str]) -> ResultLines:
    module, path = find_benchmark_package(benchmarks_dir)
    if benchmarks_dir == _ROOT and _is_workload(bench):
        module = driver.__name__  # The other benchmarks import internal modules, which the commit may lack.
    running = subprocess.Popen(
        [get_python(library), "-P", "-m", module, *bench],  # Without -P, the benchmarks in `cwd` would take precedence.
        cwd=library, env={**os.environ, "PYTHONPATH": str(path)}, stdout=subprocess.PIPE,
        start_new_session=True,
    )  # fmt: skip
    try:
        out, _ = running.communicate()
    except KeyboardInterrupt:
        running.send_signal(signal.SIGINT)  # The benchmark then stops the processes that it started.
        running.wait(_EXIT_TIMEOUT_S)
        raise
    if running.returncode not in (0, EXIT_GOAL_MISSED):
        hint = "" if library == benchmarks_dir else "; if the commit is too old for this benchmark, try --own-measure"
        raise SystemExit(f"bench: the benchmark exited with code {running.returncode}{hint}")
    return [json.loads(line) for line in out.splitlines() if line.startswith(b"{")]


def _log(line: str) -> None:
    print(f"bench: {line}", file=sys.stderr, flush=True)


def _parse_options(args: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser(
        prog="bench NAME",
        description="Benchmark the working tree and another commit in turns. Prints the medians of each metric, and the"
        " ratio of the working tree to the commit. All other options are passed to the benchmark.",
        allow_abbrev=False,
    )
    parser.add_argument("--against-commit", metavar="REV", required=True, help="a commit, branch or tag")
    parser.add_argument(
        "--rounds",
        type=int,
        default=MIN_ROUNDS,
        help=f"each round measures both once (default and minimum {MIN_ROUNDS})",
    )
    parser.add_argument(
        "--own-measure",
        action="store_true",
        help="measure the commit with its own benchmarks, "
        "not with those of this checkout (automatic if the commit cannot import them)",
    )
    options, bench = parser.parse_known_args(args)
    if options.rounds < MIN_ROUNDS:
        parser.error(f"at least {MIN_ROUNDS} rounds are needed, because single measurements are too noisy")
    return options, bench
