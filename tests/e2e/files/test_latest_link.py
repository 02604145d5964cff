"""Tests that `.warrener/latest` does not keep showing old files after a run for which no command waits."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    terminal = Terminal.create(tmp_path)
    del terminal.environment["WARRENER_STATE"]
    terminal.check_output("run", write_workflow(terminal, "echo first > word.txt"))
    return terminal


def write_workflow(terminal: Terminal, command: str, fields: str = "") -> str:
    (terminal.directory / "w.yaml").write_text(f"workflow: w\n{fields}\ntasks:\n  write:\n    shell: {command}\n")
    return "w.yaml"


def wait_for_removal(terminal: Terminal) -> None:
    wait_until_sync(lambda: not (terminal.directory / ".warrener/latest").is_symlink())


def read_word(terminal: Terminal) -> str:
    return (terminal.directory / ".warrener/latest/word.txt").read_text()


def test_detached_run_removes_the_link_until_its_summary_is_shown(terminal: Terminal) -> None:
    terminal.check_output("run", write_workflow(terminal, "echo second > word.txt"), "--detach")
    wait_for_removal(terminal)
    assert "Run directory: .warrener/latest\n" in terminal.check_output("status", "last", "--watch")
    assert read_word(terminal) == "second\n"


def test_scheduled_run_removes_the_link(terminal: Terminal) -> None:
    with terminal.run_up():
        terminal.check_output("deploy", write_workflow(terminal, "echo second > word.txt", "schedule: {every: 2s}"))
        wait_for_removal(terminal)


def test_rerun_removes_the_link(terminal: Terminal) -> None:
    terminal.check_output("run", write_workflow(terminal, "sleep 1; echo $RANDOM > word.txt"))
    terminal.check_output("rerun", "last", "--only", "write")
    wait_for_removal(terminal)


def test_link_stays_while_a_newer_run_is_unfinished(terminal: Terminal) -> None:
    terminal.check_output("run", write_workflow(terminal, "sleep 600"), "--detach")
    terminal.check_output("down")
    terminal.check_output("runs")
    assert read_word(terminal) == "first\n"
