"""The command `scripts/simulate`."""

from __future__ import annotations

import argparse
import os
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from itertools import chain
from multiprocessing import get_context

from tests.simulation.mutations import MUTATIONS, apply_mutation
from tests.simulation.simulator import SimulationResult, Simulator


def main() -> int:
    options = _parse_options()
    if options.seed is not None:
        return _replay(options)
    seeds = range(options.first, options.first + options.seeds * options.step, options.step)
    started_s = time.monotonic()
    failed: list[SimulationResult] = []
    steps = 0
    size = max(1, min(10, len(seeds) // options.processes))
    parts = [(seeds[start : start + size], options.mutation) for start in range(0, len(seeds), size)]
    with ProcessPoolExecutor(options.processes, get_context("fork")) as pool:
        for done, result in enumerate(chain.from_iterable(pool.map(_simulate, parts)), 1):
            steps += result.steps
            if done % 200 == 0:
                sys.stderr.write(f"{done} of {len(seeds)} seeds after {time.monotonic() - started_s:.0f} s\n")
            if result.violation is not None:
                failed.append(result)
                _print(f"seed {result.seed}: {result.violation}\n    replay: scripts/simulate --seed {result.seed}")
                if options.stop_at and len(failed) >= options.stop_at:
                    pool.shutdown(cancel_futures=True)
                    break
    took_s = time.monotonic() - started_s
    _print(f"{len(seeds)} seeds from {options.first}, {steps:,} steps in {took_s:.0f} s: {len(failed)} violations")
    return 1 if failed else 0


def _simulate(part: tuple[range, str | None]) -> list[SimulationResult]:
    seeds, mutation = part
    with apply_mutation(mutation):
        return [Simulator(seed).run() for seed in seeds]


def _replay(options: argparse.Namespace) -> int:
    with apply_mutation(options.mutation):
        result = Simulator(options.seed, show=options.trace).run()
    _print(
        f"seed {result.seed}: {result.violation or 'no violation'}; {result.steps:,} steps, {result.virtual_s:.0f} s of"
        f" virtual time, {result.process_starts} lives, {result.runs} runs, trace {result.digest}"
    )
    return 1 if result.violation else 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="simulate",
        description="Run the real scheduler and worker on virtual time, under faults drawn from seeds.",
    )
    parser.add_argument("--seeds", type=int, default=1000, help="how many (default 1,000)")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default 0)")
    parser.add_argument("--step", type=int, default=1, help="between seeds; --first 2 --step 3: those with data")
    parser.add_argument("--seed", type=int, help="replay this one alone")
    parser.add_argument("--trace", action="store_true", help="show what happens, line by line; with --seed")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="default: one per core")
    parser.add_argument("--stop-at", type=int, default=0, help="stop after this many violations (default: never)")
    parser.add_argument("--mutation", choices=MUTATIONS, help="break a rule on purpose, to see that it is found")
    return parser.parse_args()


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
