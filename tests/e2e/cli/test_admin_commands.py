"""Administrative commands in a project's directory, with its embedded server."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from tests.support.terminal import WARRENER, Terminal, type_into

pytestmark = pytest.mark.slow


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    (tmp_path / "warrener.toml").touch()
    terminal = Terminal.create(tmp_path)
    del terminal.environment["WARRENER_STATE"]
    return terminal


@pytest.mark.parametrize("command", ["targets check --job", "migrate", "users bootstrap ada"])
def test_first_command_in_a_project_leaves_a_private_state_directory(terminal: Terminal, command: str) -> None:
    terminal.run("admin", *command.split())
    state = terminal.directory / ".warrener"
    assert stat.S_IMODE(state.stat().st_mode) == 0o700
    assert (state / ".gitignore").exists()


@pytest.mark.parametrize(("answer", "exit_code", "is_kept"), [("n", 1, True), ("y", 0, False)])
def test_apply_asks_on_a_terminal_before_it_deletes(
    terminal: Terminal, answer: str, exit_code: int, *, is_kept: bool
) -> None:
    terminal.check_output("admin", "set", "limit/gpu", "4")
    (terminal.directory / "limits.yaml").write_text("limits: {}")
    command = [WARRENER, "admin", "apply", "limits.yaml"]
    code, screen = type_into(command, "[y/N]", [answer], cwd=terminal.directory, env=terminal.environment)
    assert "limit/gpu" in screen
    assert code == exit_code
    assert ("gpu" in terminal.check_output("admin", "get", "limits", "--json")) is is_kept
