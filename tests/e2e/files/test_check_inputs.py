"""`--check-inputs` belongs to one run of a running server, and the line that it suggests ends stale cache hits."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.terminal import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.strace]

YAML = """\
workflow: w
publish: [out]
tasks:
  read: {inputs: [], outputs: out, shell: 'name=TOP/value; cat <> $name.csv > out'}
"""
PYTHON = """\
from pathlib import Path
import duckdb
from warrener import shell, task, workflow

@task
def write() -> Path:
    open("value.csv", "r+").close()
    Path("returned.txt").write_text("\\n")
    return Path("returned.txt")

@task(inputs=[], cache=True)
def read(path: Path) -> str:
    query = "SELECT * FROM read_csv('NAME', header=false)".replace("NAME", "vsc.eulav"[::-1])
    return duckdb.sql(query).fetchall()[0][0] + path.read_text()

@workflow(publish="out")
def flow():
    shell("echo {text} > out", text=read(write()).strip(), outputs="out")
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory), COLUMNS="300")
        with terminal.run_up():
            yield terminal


@pytest.mark.parametrize(("name", "text"), [("w.yaml", YAML), ("flow.py", PYTHON)], ids=["yaml", "python"])
def test_suggested_line_fixes_the_check_and_the_cache(terminal: Terminal, name: str, text: str) -> None:
    workflow, value = terminal.directory / name, terminal.directory / "value.csv"
    workflow.write_text(text.replace("TOP", str(terminal.directory)))
    value.write_text("old\n")
    terminal.check_output("run", name)
    for done in (terminal.run("run", name, "--check-inputs"), terminal.run("run", name, WARRENER_CHECK_INPUTS="true")):
        assert done.returncode == 1
        assert "read failed" in done.stdout + done.stderr
        assert 'add to its inputs: ["value.csv"]' in done.stdout + done.stderr
    terminal.check_output("run", name, "--force")

    workflow.write_text(workflow.read_text().replace("[]", '["value.csv"]'))
    assert "warning" not in terminal.check_output("run", name, "--check-inputs")
    value.write_text("new\n")
    terminal.check_output("run", name)
    assert (terminal.directory / "results/out").read_text() == "new\n"


def test_jobs_on_another_host_are_named_as_not_checked(sshd: Any, tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path, WARRENER_SSH=str(sshd.client), WARRENER_TARGET_PYTHON=sys.executable)
    (tmp_path / "w.yaml").write_text("{workflow: w, tasks: {t: {for_each: [A, B, C], shell: 'true'}}}")
    target = f"ssh://127.0.0.1:{sshd.port}{tmp_path}/remote"
    screen = terminal.check_output("run", "w.yaml", "--check-inputs", "--target", target)
    assert "t[A] and 2 more: warning: its inputs were not checked" in screen
    assert screen.count("| warning") == 1


@pytest.mark.slow
@pytest.mark.strace
def test_program_of_the_project_that_a_command_names_counts_without_being_declared(tmp_path: Path) -> None:
    (program := tmp_path / "bin/summarize").parent.mkdir()
    (tmp_path / "w.yaml").write_text("workflow: w\npublish: out\ntasks: {a: {outputs: out, shell: summarize > out}}")
    terminal = Terminal.create(tmp_path, PATH=f"{program.parent}:{os.environ['PATH']}", WARRENER_CHECK_INPUTS="true")
    for text in ("old", "new"):
        program.write_text(f"#!/bin/sh\necho {text}\n")
        program.chmod(0o755)

        terminal.check_output("run", "w.yaml")

        assert (tmp_path / "results/out").read_text() == f"{text}\n"
