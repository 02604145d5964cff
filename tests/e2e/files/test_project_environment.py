"""Tasks use the environment of a uv project, in which Warrener is not installed, and notice its upgrades."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.support.terminal import Terminal
from tests.support.wheels import write_wheel

pytestmark = pytest.mark.integration

PROJECT = """
[project]
name = "lab"
version = "1"
requires-python = ">=3.11"
[tool.uv]
no-index = true
find-links = ["{wheels}"]
"""
WORKFLOW = """
workflow: {name}
publish: [script.txt, shebang.txt]
tasks:
  script: {{outputs: script.txt, shell: python score.py > script.txt}}
  shebang: {{outputs: shebang.txt, shell: ./score.py > shebang.txt}}
  quoted: {{outputs: quoted.txt, shell: "echo 1 | xargs sh -c 'cd . && python -V' > quoted.txt"}}
  plain: {{outputs: plain.txt, shell: seq 3 > plain.txt}}
"""
FLOW = """
import scoring
from warrener import task, workflow

@task(cache=True)
def score():
    return scoring.VERSION

@workflow
def scores():
    return f"version {score()}"
"""


def run_uv(terminal: Terminal, *arguments: str) -> None:
    command = [find_uv_bin(), *arguments, "--quiet", "--python", sys.executable]
    subprocess.run(command, cwd=terminal.directory, env=terminal.environment, check=True)


@pytest.fixture
def lab(shared_server: Terminal, tmp_path: Path) -> Terminal:
    """Provide a terminal in a uv project whose index has two versions of `scoring`. Nothing is activated."""
    wheels = tmp_path / "wheels"
    directory = tmp_path / "lab"
    wheels.mkdir()
    directory.mkdir()
    for name, version in (("scoring", 1), ("scoring", 2), ("other", 1)):
        write_wheel(wheels, name, version)
    (directory / "pyproject.toml").write_text(PROJECT.format(wheels=wheels))
    (directory / "score.py").write_text("#!/usr/bin/env python3\nimport scoring\nprint(scoring.VERSION)\n")
    (directory / "score.py").chmod(0o755)
    (directory / "w.yaml").write_text(WORKFLOW.format(name=tmp_path.name))
    (directory / "flow.py").write_text(FLOW)
    variables = shared_server.environment | {"VIRTUAL_ENV": "", "CONDA_PREFIX": "", "COLUMNS": "200"}
    return replace(shared_server, directory=directory, environment=variables)


def read_results(lab: Terminal) -> list[str]:
    return [(lab.directory / "results" / name).read_text() for name in ("script.txt", "shebang.txt")]


@pytest.mark.parametrize("options", [(), ("--no-sync",)], ids=["its .venv", "built from its lock file"])
def test_upgrade_reruns_the_commands_that_use_the_environment(lab: Terminal, options: tuple[str, ...]) -> None:
    run_uv(lab, "add", "scoring==1", *options)
    lab.check_output("run", "w.yaml")
    assert read_results(lab) == ["1\n", "1\n"]

    run_uv(lab, "add", "other", *options)
    assert "0 to run, 4 cached" in lab.check_output("run", "w.yaml", "--dry-run")
    assert "4 cached" in lab.check_output("run", "w.yaml")

    run_uv(lab, "add", "scoring==2", *options)
    preview = lab.check_output("run", "w.yaml", "--dry-run")
    assert preview.count("will run: the package scoring changed from 1 to 2\n") == 3
    assert "3 ran, 1 cached" in lab.check_output("run", "w.yaml")
    assert read_results(lab) == ["2\n", "2\n"]


def test_upgrade_reruns_a_cached_function(lab: Terminal) -> None:
    run_uv(lab, "add", "scoring==1")
    assert "version 1" in lab.check_output("run", "flow.py")
    run_uv(lab, "add", "other")
    assert "1 cached" in lab.check_output("run", "flow.py")
    run_uv(lab, "add", "scoring==2")
    assert "version 2" in lab.check_output("run", "flow.py")


def test_run_is_not_repeated_with_an_earlier_lock_file(lab: Terminal) -> None:
    run_uv(lab, "add", "scoring==1", "--no-sync")
    run = json.loads(lab.check_output("run", "w.yaml", "--json"))["id"]
    run_uv(lab, "add", "scoring==2", "--no-sync")
    assert "the package scoring changed from 1 to 2 since run" in lab.run("rerun", run, "--from", "script").stderr


PAYMENT_FLOW = """
import os, time
from warrener import task, workflow

@task
def pay():
    import scoring
    with open("ledger.log", "a") as ledger:
        ledger.write(f"{scoring.VERSION} ")

@task
def hold():
    import scoring
    while not os.path.exists(b"go"):
        print("holding", flush=True)
        time.sleep(0.1)
    return scoring.VERSION

@workflow
def payment():
    pay()
    return hold()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "ledger"), [("keep-work", "1 "), ("repeat-work", "1 2 ")])
def test_resume_asks_after_the_lock_file_has_changed(lab: Terminal, choice: str, ledger: str) -> None:
    run_uv(lab, "add", "scoring==1", "--no-sync")
    (lab.directory / "flow.py").write_text(PAYMENT_FLOW)
    with lab.start_until("holding", "run", "flow.py") as (process, _):
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)
    (lab.directory / "go").touch()
    run_uv(lab, "add", "scoring==2", "--no-sync")
    assert "the package scoring changed from 1 to 2 since pay finished" in lab.run("run", "flow.py").stderr
    assert "Returned: 2" in lab.check_output("run", "flow.py", "--choose", choice)
    assert (lab.directory / "ledger.log").read_text() == ledger


def test_member_of_a_workspace_gets_its_own_packages(lab: Terminal) -> None:
    run_uv(lab, "init", "--bare", "member")
    run_uv(lab, "add", "--package", "member", "scoring==2", "--no-sync")
    member = replace(lab, directory=lab.directory / "member")
    for name in ("w.yaml", "score.py"):
        (lab.directory / name).rename(member.directory / name)
    member.check_output("run", "w.yaml")
    assert read_results(member) == ["2\n", "2\n"]


def test_outdated_lock_file_is_an_error(lab: Terminal) -> None:
    run_uv(lab, "add", "scoring==1")
    manifest = lab.directory / "pyproject.toml"
    manifest.write_text(manifest.read_text().replace("scoring==1", "scoring==2"))
    done = lab.run("run", "w.yaml")
    assert done.returncode == 2
    assert "uv.lock is out of date" in done.stderr
