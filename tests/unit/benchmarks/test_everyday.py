"""Tests for the benchmark of everyday commands: the checks of results, and the tables."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.everyday.results import format_tables
from benchmarks.orchestrators.results import Result
from benchmarks.publishing import CHECKOUT

# A project stops all descendants of its process, so it cannot run in pytest's.
MEASURE = """
import sys
from pathlib import Path
from benchmarks.everyday.project import Project

project = Project("pool", Path(sys.executable), Path(sys.argv[1]), 60)
(project.directory / "flow.py").write_text(sys.argv[2])
print(project.run_program("", 1, 42).problem)
"""
RUN_TASK = "import os; print(file=open(os.environ['BENCH_LEDGER'], 'a'), flush=True); "


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("program", "problem"),
    [
        (RUN_TASK + "print(42)", ""),
        (RUN_TASK + "print(421)", "wrong result"),
        (RUN_TASK + "print(42); exit(3)", "exit code 3"),
        ("print(42)", "0 tasks ran instead of 1"),
    ],
)
def test_command_counts_only_if_it_has_done_the_work(tmp_path: Path, program: str, problem: str) -> None:
    output = subprocess.check_output([sys.executable, "-c", MEASURE, tmp_path, program], cwd=CHECKOUT, text=True)
    assert output.strip() == problem


def test_both_modes_are_compared_with_snakemake() -> None:
    times_ms = {"make": 5, "snakemake": 1000, "warm": 500, "cold": 2000}
    tables = format_tables([Result("files-1000/unchanged", on, median_ms=time) for on, time in times_ms.items()])
    assert "| Warrener, no server running | Warrener, server running | Snakemake | make |" in tables
    assert "1,000 samples, nothing changed | **2.00 s, 2.0× slower** | 500 ms, 2.0× faster | 1.00 s | 5 ms |" in tables
