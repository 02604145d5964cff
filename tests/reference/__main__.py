"""The command `scripts/reference`."""

from __future__ import annotations

import argparse
import gc
import logging
import os
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context

import structlog

from tests.reference.properties import ViolationError
from tests.reference.scenario import Scenario


@dataclass
class Outcome:
    """The outcome of one scenario. `rule` is None if every property held."""

    seed: int
    rule: str | None
    message: str
    log: list[str]
    counts: Counter[str]
    cpu_s: float


def run_scenario(seed: int, ignored: frozenset[str]) -> Outcome:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    started_s = time.process_time()
    scenario, rule, message = Scenario(seed, ignored), None, ""
    try:
        scenario.run()
    except ViolationError as violation:
        rule, message = violation.rule, str(violation)
    except Exception:  # noqa: BLE001 - A crash of the scheduler is reported like any other violation.
        rule, message = "crash", traceback.format_exc(limit=-6)
    return Outcome(seed, rule, message, scenario.log, scenario.counts, time.process_time() - started_s)


def main() -> int:
    options = _parse_options()
    seeds = options.seed or range(options.first, options.first + options.seeds)
    run = partial(run_scenario, ignored=frozenset(options.ignore))
    gc.freeze()  # Full collections would otherwise rescan the imported modules again and again.
    gc.set_threshold(50_000)
    violations: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    cpu_s = 0.0
    with ProcessPoolExecutor(options.processes, get_context("fork")) as pool:
        for outcome in pool.map(run, seeds, chunksize=10) if options.processes > 1 else map(run, seeds):
            counts += outcome.counts
            cpu_s += outcome.cpu_s
            if options.seed or (outcome.rule and not violations and not options.brief):
                _print("\n".join(outcome.log))
            if outcome.rule:
                violations[outcome.rule] += 1
                _print(f"seed {outcome.seed}: {outcome.message}\n    replay: scripts/reference --seed {outcome.seed}")
    _print("actions: " + ", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    _print(f"{len(seeds)} scenarios in {cpu_s:.0f} s of CPU: {violations.total()} violations {dict(violations) or ''}")
    return 1 if violations else 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="reference", description="Run generated scenarios, and compare them with the reference interpreter."
    )
    parser.add_argument("--seeds", type=int, default=1000, help="the number of scenarios (default: 1000)")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--seed", type=int, nargs="+", help="replay these seeds, and print their workflows and actions")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="default: one per core")
    parser.add_argument("--brief", action="store_true", help="do not print the actions of the first failed scenario")
    parser.add_argument("--ignore", nargs="+", default=[], metavar="CHECK", help="for example, dispatch/limit")
    return parser.parse_args()


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
