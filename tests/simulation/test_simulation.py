"""Run the deterministic simulation on a few seeds, and check that replays are exact and that mutations are detected.

`scripts/simulate --seeds 1000` runs more seeds. `scripts/simulate --seed N --trace` shows what happens in one of them.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from tests.simulation.mutations import MUTATIONS
from tests.support.sampling import case_count

SEEDS = int(os.environ.get("SIMULATIONS") or case_count(5))
FIRST = int(os.environ.get("FIRST_SEED", "0"))
MUTATION_SEEDS = 400
_MEASURE = "COVERAGE_PROCESS_START"
"""The variable that enables coverage in subprocesses. Coverage doubles a simulation's run time and shows nothing new.
"""

_WITH_A_RACING_CLOCK = """
import itertools, runpy, time
time.monotonic = itertools.count(1000.0, 1000.0).__next__
runpy.run_module("tests.simulation", run_name="__main__")
"""
"""Runs the simulation with a real clock that jumps, as on an overloaded machine. A replay must not depend on it."""


def simulate(
    *arguments: object, program: Sequence[str] = ("-m", "tests.simulation")
) -> subprocess.CompletedProcess[str]:
    """Run the simulation as `scripts/simulate` does, with a fixed hash seed so that the order of sets is stable."""
    root = Path(__file__).parents[2]
    process = subprocess.Popen(
        [sys.executable, *program, *map(str, arguments)],
        env={name: value for name, value in os.environ.items() if name != _MEASURE}
        | {"PYTHONHASHSEED": "0", "PYTHONPATH": str(root)},
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
    )  # fmt: skip
    try:
        out, err = process.communicate()
    finally:
        with suppress(ProcessLookupError):
            # The simulation starts one process per core, and they would outlive an interrupted test.
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


@pytest.mark.timeout(300 + 5 * SEEDS)
def test_invariants_hold_under_all_faults():
    done = simulate("--first", FIRST, "--seeds", SEEDS)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("seed", [7, 11])
@pytest.mark.slow
def test_seed_replays_identically(seed):
    once, again = simulate("--seed", seed), simulate("--seed", seed, program=("-c", _WITH_A_RACING_CLOCK))
    assert "trace" in once.stdout, once.stderr
    assert once.stdout == again.stdout


@pytest.mark.mutation
@pytest.mark.timeout(900)
@pytest.mark.parametrize("mutation", MUTATIONS)
def test_mutation_is_detected(mutation):
    done = simulate("--mutation", mutation, "--seeds", MUTATION_SEEDS, "--stop-at", 1)
    assert done.returncode == 1, f"{MUTATION_SEEDS} seeds did not find it\n{done.stdout}{done.stderr}"
    assert "replay" in done.stdout, done.stderr


_REGRESSION_SEEDS = {"a task is corrupted while it waits for its callback": 59}
"""Seeds that have found a fault. Delete one when a change to the generators gives it another scenario."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", _REGRESSION_SEEDS.values(), ids=list(_REGRESSION_SEEDS))
def test_regression_seed_has_no_violation(seed: int) -> None:
    assert "no violation" in simulate("--seed", seed).stdout
