"""Tests that measuring coverage does not deadlock a multithreaded process that forks."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

FORKS = """
import functools, os, signal, site, sys, coverage
os.register_at_fork(after_in_child=functools.partial(signal.alarm, 20))  # ends a child that hangs
site.addsitedir("scripts")
import warrener.fs.safe_io
with coverage.Coverage.current()._collector.data_lock:
    if os.fork() == 0:
        os.execvp("true", ["true"])
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.slow
def test_child_forked_while_tracer_lock_is_held_does_not_hang(tmp_path: Path) -> None:
    measured = {"COVERAGE_PROCESS_START": "pyproject.toml", "COVERAGE_FILE": str(tmp_path / "coverage")}
    subprocess.run([sys.executable, "-c", FORKS], cwd=ROOT, env=os.environ | measured, check=True)
