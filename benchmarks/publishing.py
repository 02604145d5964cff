"""The results files from which `scripts/generate` writes the tables and charts of the documentation."""

from __future__ import annotations

import os
import platform
import subprocess
from datetime import UTC, datetime
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[1]
EVERYDAY_RESULTS = CHECKOUT / "benchmarks/results/everyday.jsonl"
ORCHESTRATOR_RESULTS = CHECKOUT / "benchmarks/results/orchestrators.jsonl"
QUEUE_RESULTS = CHECKOUT / "benchmarks/results/queues.jsonl"


def describe_conditions() -> str:
    """Return the date, the commit and the machine, as the end of a sentence that starts with "Measured"."""
    git = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], cwd=CHECKOUT, capture_output=True, text=True, check=False
    )
    return (
        f"on {datetime.now(UTC):%Y-%m-%d} at commit {git.stdout.strip() or 'unknown'},"
        f" with {len(os.sched_getaffinity(0))} cores and Python {platform.python_version()}"
    )


def read_json_lines(path: Path) -> list[str]:
    """Return the lines of JSON in a results file, or in the complete output of a comparison."""
    return [line for line in path.read_text().splitlines() if line.startswith("{")]


def publish(path: Path, lines: list[str]) -> None:
    """Replace a results file, and regenerate the documentation from it."""
    path.write_text("".join(f"{line}\n" for line in lines))
    subprocess.run([CHECKOUT / "scripts/generate", "performance", "performance_chart", "everyday_chart"], check=True)
