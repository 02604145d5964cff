"""Smoke tests for the workloads that use the client and the CLI. The workloads check their own results."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from benchmarks.metrics import EXIT_GOAL_MISSED
from benchmarks.orchestrators.systems import SYSTEMS

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def run_bench(*args: str) -> list[dict]:
    command = [sys.executable, "-m", "benchmarks", *args]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode in (0, EXIT_GOAL_MISSED), done.stderr
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]


@pytest.mark.parametrize(
    "on", ["embedded", pytest.param("fleet", marks=[pytest.mark.rabbitmq, pytest.mark.postgresql])]
)
def test_every_workload_prints_result(on: str) -> None:
    lines = run_bench(*SYSTEMS[on].workloads, "--on", on, "--tasks", "2")
    assert [(line["bench"], line["on"]) for line in lines] == [(name, on) for name in SYSTEMS[on].workloads]


@pytest.mark.timeout(900)  # It runs about thirty commands, and half of them start a server.
def test_everyday_commands_give_correct_results_with_and_without_running_server(tmp_path: Path) -> None:
    groups = ["files-2", "task-one", "file-guard", "task-guard"]
    lines = run_bench("everyday", *groups, "--peers", "pool", "--rounds", "1", "--plot", str(tmp_path / "chart.svg"))
    assert Counter(line["on"] for line in lines) == {"cold": 12, "warm": 12, "pool": 1}
