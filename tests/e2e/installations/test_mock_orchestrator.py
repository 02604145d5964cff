"""The mock orchestrator accounts for every run, for each workflow shape."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

ON_A_CLUSTER = pytest.param(
    "slurm", marks=[pytest.mark.slurm, pytest.mark.ssh, pytest.mark.rabbitmq, pytest.mark.postgresql]
)


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["branches", "classes", "maps", ON_A_CLUSTER])
def test_every_run_is_accounted_for(shape: str) -> None:
    command = [
        sys.executable,
        "-m",
        "tests.chaos.mock_orchestrator",
        "--on",
        "embedded",
        "--runs",
        "5",
        "--shape",
        shape,
    ]
    done = subprocess.run([*command, "--fail", "0.5"], capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    sums = json.loads(done.stdout.splitlines()[-1])
    assert (sums["accepted"], sums["lost"], sums["duplicated"]) == (5, 0, 0)
    assert sums["succeeded"] + sums["failed"] == 5


@pytest.mark.slow
def test_every_occurrence_announcement_and_run_is_accounted_for() -> None:
    command = [
        sys.executable,
        "-m",
        "tests.chaos.mock_orchestrator",
        "--on",
        "embedded",
        "--runs",
        "4",
        "--shape",
        "datasets",
    ]
    command += ["--fail", "0.5", "--twice", "1", "--timeout", "60"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    sums = json.loads(done.stdout.splitlines()[-1])
    assert [sums[name] for name in ("occurrences", "events", "announcements", "succeeded", "failed")] == [
        2,
        10,
        14,
        10,
        2,
    ]
