"""Smoke tests for the `submit` benchmark. It must print a line of JSON; the figures are not checked."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("args", "by"), [("--by rest", "rest"), ("--by rest --plain", "rest, plain"), ("--by amqp", "amqp")]
)
def test_submit_benchmark_prints_result_for_each_transport(args: str, by: str) -> None:
    command = [sys.executable, "-m", "benchmarks", "submit", *args.split(), "--clients", "3", "--tasks", "7"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stderr
    (line,) = done.stdout.splitlines()
    text = json.loads(line)
    assert [text[name] for name in ("bench", "on", "by", "clients", "runs")] == ["submit", "embedded", by, 3, 7]
    assert min(text[name] for name in ("runs_per_s", "accepted_per_s", "cpu_ms_per_run", "p50_ms", "p99_ms")) > 0
