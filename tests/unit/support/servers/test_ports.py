"""Tests for allocating ports to the servers that tests start."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers.process import find_free_port

SAME_SEED_SCRIPT = """
import random
from tests.support.servers.process import find_free_port
random.SystemRandom = lambda: random.Random(1)
print(find_free_port())
"""


def test_allocated_port_is_not_given_to_other_process_before_it_is_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(random, "SystemRandom", lambda: random.Random(1))
    ours = find_free_port()
    other = subprocess.run(
        [sys.executable, "-c", SAME_SEED_SCRIPT], cwd=Path(__file__).parents[4], capture_output=True, check=True
    )
    assert int(other.stdout) != ours
