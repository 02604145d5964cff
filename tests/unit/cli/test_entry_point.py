"""Tests for which commands the `warrener` program hands over, and for what it imports to do that."""

from __future__ import annotations

import subprocess
import sys

import pytest

from warrener_services.cli.launch.entry_point import can_hand_over


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run flow.yaml -j 4 results/a.txt", True),
        ("validate flows/a.yml", True),
        ("runs", True),
        ("runs --json", True),
        ("logs last plot", True),
        ("", False),
        ("run flow.py --params values.yaml", False),
        ("run - --params values.yaml", False),
        ("run flow.yaml --params /dev/fd/63", False),
        ("run flow.yaml --target=ssh://hpc", False),
        ("run flow.yaml --profile cluster", False),
        ("--profile cluster status last", False),
        ("runs delete last", False),
        ("debug last", False),
    ],
)
def test_only_commands_without_prompts_or_user_code_are_handed_over(line: str, expected: bool) -> None:
    assert can_hand_over(line.split()) == expected


def test_handing_over_needs_few_modules() -> None:
    script = (
        "import sys; from warrener_services.cli.launch import entry_point; "
        "entry_point.describe_process(); print(*sys.modules)"
    )
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert len(loaded) <= 60, loaded
