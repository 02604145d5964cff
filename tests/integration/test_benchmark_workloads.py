"""Smoke tests for the workloads that use the client and the CLI. The workloads check their own results."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.metrics import EXIT_GOAL_MISSED
from benchmarks.orchestrators.systems import SYSTEMS

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


def run_bench(*args: str) -> list[dict]:
    command = [sys.executable, "-m", "benchmarks", *args]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=200)
    assert done.returncode in (0, EXIT_GOAL_MISSED), done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.mark.parametrize(
    "on", ["embedded", "decorators", pytest.param("fleet", marks=[pytest.mark.rabbitmq, pytest.mark.postgresql])]
)
def test_every_workload_prints_result(on: str) -> None:
    lines = run_bench(*SYSTEMS[on].workloads, "--on", on, "--tasks", "2")
    assert [(line["bench"], line["on"]) for line in lines] == [(name, on) for name in SYSTEMS[on].workloads]


def test_cold_run_uses_no_running_server() -> None:
    (line,) = run_bench("cold-run")
    assert (line["on"], line["size"]) == ("run", 1)
