"""Tests that the number of temporary files in the store depends on the slots, and not on the samples."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.terminal import Terminal

SIZE_BYTES = 54_321
"""Only the temporary files have this size."""


@pytest.fixture(scope="module")
def terminal(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    terminal = Terminal.create(tmp_path_factory.mktemp("temporary"))
    with terminal.run_up("--slots", "2"):
        yield terminal


@pytest.mark.parametrize("options", [[], ["--jobs", "2"]])
def test_two_slots_need_at_most_four_temporary_files(terminal: Terminal, tmp_path: Path, options: list[str]) -> None:
    counts = tmp_path / "counts"
    env = {"COUNTS": str(counts), "SITE": str(terminal.directory / "state/site")}
    count = f'find "$SITE"/store -type f -size {SIZE_BYTES}c 2>/dev/null | wc -l >> "$COUNTS" || true'
    write = f"echo {{{{ outputs }}}} > {{{{ outputs }}}}; truncate -s {SIZE_BYTES} {{{{ outputs }}}}; {count}"
    short = {"env": env, "expected_duration": "10ms"}
    temporary = {**short, "temporary": True, "shell": write}
    tasks = {
        "a": {**temporary, "for_each": [*range(10)], "outputs": "a/{{ item }}"},
        "b": {**temporary, "inputs": "a/{{ item }}", "outputs": "b/{{ item }}"},
        "c": {
            **short,
            "inputs": "b/{{ item }}",
            "outputs": "c/{{ item }}",
            "shell": f"{count}; touch {{{{ outputs }}}}",
        },
        "merge": {"inputs": "c/*", "outputs": "all", "shell": "cat {{ inputs }} > {{ outputs }}"},
    }
    for version in range(2):  # After the edit, the deleted files have to be created again.
        tasks["c"]["shell"] += f" # {version}"
        (terminal.directory / "w.yaml").write_text(yaml.safe_dump({"workflow": "w", "tasks": tasks}))
        terminal.check_output("run", "w.yaml", *options)
    assert 1 <= max(map(int, counts.read_text().split())) <= 4
