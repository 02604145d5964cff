"""The table in docs/explanation/reliability.md names a test of the standard tier for each guarantee."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/explanation/reliability.md").read_text()
ROWS = re.findall(r"(?m)^\| ([\d, ]+) \| \[\S+\]\(\.\./\.\./(\S+)\) \| `(\w+)` \|$", PAGE)


def test_every_guarantee_has_a_test() -> None:
    guarantees = set(re.findall(r"(?m)^(\d+)\. \*\*", PAGE))
    tested = {number for numbers, _, _ in ROWS for number in numbers.split(", ")}
    assert len(guarantees) == 11
    assert tested == guarantees


def test_every_named_test_is_in_the_standard_tier() -> None:
    files = sorted({file for _, file, _ in ROWS})
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--tier", "standard", "-m", "not flaky", *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr

    collected = {line.partition("[")[0] for line in done.stdout.splitlines()}
    named = {f"{file}::{test}" for _, file, test in ROWS}
    assert named - collected == set()
