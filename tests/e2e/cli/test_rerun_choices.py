"""A rerun uses no other values than the user thinks: after an edited configuration, or without a variable."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow

YAML = """
workflow: w
params: {cutoff: 1, depth: 1}
tasks:
  use: {shell: "test -e $OUT/ok; echo {{ params.cutoff }} {{ params.depth }} ${CUTOFF:-10} > $OUT/seen"}
"""
PYTHON = """
import os
from pathlib import Path
from warrener import task, workflow

@task
def use(cutoff, depth):
    assert Path("ok").exists()
    Path("seen").write_text(f"{cutoff} {depth} {os.environ.get('CUTOFF', 10)}")

@workflow
def w(cutoff: int = 1, depth: int = 1):
    use(cutoff, depth)
"""


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal.create(tmp_path, WARRENER_STATE=str(tmp_path / ".warrener"), WARRENER_IDLE_TIMEOUT="60")
    (tmp_path / "w.yaml").write_text(YAML.replace("$OUT", str(tmp_path)))
    (tmp_path / "w.py").write_text(PYTHON)
    yield terminal
    terminal.run("down")


def fail(terminal: Terminal, *arguments: str, **env: str) -> None:
    done = terminal.run("run", *arguments, **env)
    assert done.returncode == 1, done.stdout + done.stderr
    (terminal.directory / "ok").touch()


def list_offers(terminal: Terminal, *arguments: str) -> list[str]:
    done = terminal.run(*arguments)
    assert done.returncode == 2, done.stdout + done.stderr
    return re.findall(r"^  [^:]+: (.*)$", done.stderr, re.MULTILINE)


def rerun(terminal: Terminal, *arguments: str, **env: str) -> str:
    done = terminal.run("rerun", "last", "--watch", *arguments, **env)
    assert done.returncode == 0, done.stdout + done.stderr
    return (terminal.directory / "seen").read_text().strip()


@pytest.mark.parametrize("file", ["w.yaml", "w.py"])
def test_lost_variable_is_supplied_or_given_up(terminal: Terminal, file: str) -> None:
    fail(terminal, file, CUTOFF="3")
    terminal.check_output("down")
    assert list_offers(terminal, "rerun", "last") == [
        "warrener rerun last --choose without-variables",
        "CUTOFF=VALUE warrener rerun last",
    ]
    assert rerun(terminal, CUTOFF="3") == "1 1 3"
    assert rerun(terminal, "--from", "use", "--choose", "without-variables") == "1 1 10"
    assert rerun(terminal, "--from", "use") == "1 1 10"


@pytest.mark.parametrize("file", ["w.yaml", "w.py"])
def test_edited_params_file_needs_a_choice(terminal: Terminal, file: str) -> None:
    (params := terminal.directory / "lab.yaml").write_text("{cutoff: 2, depth: 2}")
    fail(terminal, file, "--params", "lab.yaml", "-p", "depth=7")
    params.write_text("{cutoff: 30, depth: 30}")
    assert list_offers(terminal, "rerun", "last", "--with", file) == [
        f"warrener rerun last --with {file} --choose old-config",
        f"warrener rerun last --with {file} --choose new-config",
    ]
    assert rerun(terminal, "--choose", "old-config") == "2 7 10"
    assert rerun(terminal, "--choose", "new-config") == "30 7 10"
    params.write_text("{cutoff: 4, depth: 4}")
    assert rerun(terminal, "--params", "lab.yaml") == "4 4 10"


def test_edited_config_is_read_again_with_the_workflow(terminal: Terminal) -> None:
    workflow = terminal.directory / "w.yaml"
    workflow.write_text(workflow.read_text() + "config: config.yaml\n")
    (config := terminal.directory / "config.yaml").write_text("cutoff: 2")
    fail(terminal, "w.yaml")
    config.write_text("cutoff: [")
    assert "is invalid" in terminal.run("rerun", "last").stderr
    config.write_text("cutoff: 30")
    assert rerun(terminal, "--choose", "new-config") == "30 1 10"
    config.write_text("cutoff: 40")
    assert rerun(terminal, "--with", "w.yaml") == "40 1 10"


def test_run_that_a_restart_has_paused_waits_for_its_variable(terminal: Terminal) -> None:
    workflow = terminal.directory / "w.yaml"
    workflow.write_text(workflow.read_text().replace("use: {", "use: {approve: true, "))
    (terminal.directory / "ok").touch()
    assert terminal.run("run", "w.yaml", "--detach", CUTOFF="3").returncode == 0
    terminal.check_output("down")
    assert "$CUTOFF from its command is no longer known" in terminal.run("resume", "last").stderr
    assert terminal.run("resume", "last", CUTOFF="3").returncode == 0
    terminal.check_output("tasks", "approve", "last", "use")
    terminal.check_output("status", "last", "--watch")
    assert (terminal.directory / "seen").read_text() == "1 1 3\n"
