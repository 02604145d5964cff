"""A fixed sample of the generated scenarios. `scripts/reference --seeds 5000` runs more of them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sampling import case_count

_SAMPLE_SIZE = case_count(50)


def run_python(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Run Python with the fixed hash seed of `scripts/reference`, and without coverage, which would double the time."""
    env = {name: value for name, value in os.environ.items() if name != "COVERAGE_PROCESS_START"}
    env |= {"PYTHONHASHSEED": "0", "PYTHONPATH": str(Path(__file__).parents[2])}
    return subprocess.run([sys.executable, *map(str, arguments)], env=env, capture_output=True, text=True, check=False)


def test_generated_scenarios_satisfy_all_properties():
    sample = run_python("-m", "tests.reference", "--processes", 1, "--seeds", _SAMPLE_SIZE)
    assert sample.returncode == 0, sample.stdout + sample.stderr
    assert "compared succeeded runs" in sample.stdout


@pytest.mark.slow
def test_seed_replays_same_actions():
    done = run_python("-m", "tests.reference", "--processes", 1, "--seed", 7, 8, 7)
    _, first, _, again = ("\n" + done.stdout.partition("\nactions: ")[0]).split("\nworkflow: ")
    assert "dispatched" in first
    assert first.strip() == again.strip()


def test_interpreter_imports_nothing_from_the_product():
    done = run_python(
        "-c", "import sys, tests.reference.interpreter; print([m for m in sys.modules if 'warrener' in m])"
    )
    assert "'warrener" not in done.stdout, done.stdout
    assert done.returncode == 0, done.stderr
