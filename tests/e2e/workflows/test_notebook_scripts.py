"""A Jupyter notebook runs as a `script`."""

from __future__ import annotations

import json
import os
import re
import sys
import venv
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.support.notebooks import code_cell, format_notebook
from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow

CELLS = [
    code_cell("snakemake = 'of an earlier job'", "snakemake-job-properties"),
    "%precision 2\nfrom scripts.common import RATE\nvalue = RATE * snakemake.params.n * int(open('factor.txt').read())",
    "print(value, file=open(snakemake.output[0], 'w'), flush=True)\nprint('value', value)",
]
FILES = {"scripts/common.py": "RATE = 2", "factor.txt": "5", "notebooks/a.ipynb": format_notebook(*CELLS)}
TASK = {"script": "notebooks/a.ipynb", "params": {"n": 3}, "outputs": ["out"]}
STALE_OUTPUT = {"outputs": [{"output_type": "stream", "name": "stdout", "text": "snakemake.config"}]}


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return replace(shared_server, directory=tmp_path)


def write_project(terminal: Terminal, files: dict[str, str], task: dict[str, object], **fields: object) -> None:
    """Write a workflow with one task, whose Python is that of the tests unless it has its own `env`."""
    env = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    name = terminal.directory.name.lower().replace("_", "-")
    workflow = {"workflow": name, "tasks": {"a": {"env": env, **task}}, **fields}
    for path, text in {**files, "w.yaml": json.dumps(workflow)}.items():
        (terminal.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (terminal.directory / path).write_text(text)


def list_outputs(path: Path) -> list[list[str]]:
    import nbformat

    notebook = nbformat.read(path, as_version=4)
    nbformat.validate(notebook)
    return [[output.get("text") or output.ename for output in cell.outputs] for cell in notebook.cells]


def run_failing(terminal: Terminal) -> str:
    result = terminal.run("run", "w.yaml")
    assert result.returncode == 1
    return " ".join((result.stdout + result.stderr).split())


@pytest.mark.parametrize("workdir", ["private", "project"])
def test_notebook_runs_again_only_for_its_code_modules_and_files(terminal: Terminal, workdir: str) -> None:
    task = TASK | {"workdir": workdir, "log": {"notebook": "logs/a.ipynb"}}
    place = {"private": "results/logs/a.ipynb", "project": "logs/a.ipynb"}[workdir]
    write_project(terminal, FILES, task, publish={"private": ["out", "logs"], "project": ["out"]}[workdir])
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out").read_text() == "30\n"
    assert list_outputs(terminal.directory / place) == [[], ["value 30\n"]]
    assert (terminal.directory / "notebooks/a.ipynb").read_text() == FILES["notebooks/a.ipynb"]

    saved = format_notebook(CELLS[1], code_cell(CELLS[2]) | STALE_OUTPUT)
    (terminal.directory / "notebooks/a.ipynb").write_text(saved)
    assert "out of date" not in terminal.run("why", "results/out").stdout
    assert "1 cached" in terminal.check_output("run", "w.yaml")

    edits = {"notebooks/a.ipynb": format_notebook(*CELLS, "pass"), "scripts/common.py": "RATE = 7", "factor.txt": "1"}
    for name, text in edits.items():
        (terminal.directory / name).write_text(text)
    changes = "factor.txt changed, notebooks/a.ipynb changed, scripts/common.py changed"
    assert changes in terminal.check_output("run", "w.yaml", "-n")
    assert changes in terminal.run("why", "results/out").stdout


def test_executed_copy_is_kept_and_its_place_is_in_the_log(terminal: Terminal) -> None:
    write_project(terminal, FILES, TASK)
    terminal.check_output("run", "w.yaml")
    logs = terminal.run("logs", "last/a")
    assert "value 30" in logs.stdout
    [directory] = re.findall(r"kept a\.executed\.ipynb in (\S+)", logs.stdout + logs.stderr)
    assert list_outputs(Path(directory, "a.executed.ipynb")) == [[], ["value 30\n"]]


@pytest.mark.parametrize("workdir", ["private", "project"])
def test_failure_names_the_cell_and_keeps_the_copy(terminal: Terminal, shared_server: Terminal, workdir: str) -> None:
    notebook = format_notebook("print('before')", "1 / 0", code_cell("print('after')") | STALE_OUTPUT)
    task = {"script": f"{workdir}.ipynb", "outputs": ["out"], "workdir": workdir}
    write_project(terminal, {f"{workdir}.ipynb": notebook}, task)
    output = run_failing(terminal)
    assert f"cell 2 of {workdir}.ipynb has failed" in output
    assert "ZeroDivisionError: division by zero" in output
    root = {"private": shared_server.directory / "state", "project": terminal.directory / ".warrener/notebooks/a"}
    [copy] = root[workdir].rglob(f"{workdir}.executed.ipynb")
    assert list_outputs(copy) == [["before\n"], ["ZeroDivisionError"], []]


@pytest.mark.parametrize(
    ("notebook", "message"),
    [
        ("not JSON", "a.ipynb is not a valid notebook"),
        (format_notebook("x <- 1", language="R"), "a.ipynb is a notebook in R"),
        (format_notebook("1", "import os; os._exit(9)"), "the kernel has died in cell 2 of a.ipynb"),
    ],
    ids=["invalid", "r", "crash"],
)
def test_notebook_that_cannot_be_executed_says_why(terminal: Terminal, notebook: str, message: str) -> None:
    write_project(terminal, {"a.ipynb": notebook}, {"script": "a.ipynb"})
    assert message in run_failing(terminal)


def test_timeout_keeps_the_copy_and_ends_the_kernel(terminal: Terminal) -> None:
    notebook = format_notebook("import os, time; print(os.getpid())", "time.sleep(600)")
    task = {"script": "a.ipynb", "workdir": "project", "timeout": "15s", "log": {"notebook": "copy.ipynb"}}
    write_project(terminal, {"a.ipynb": notebook}, task)
    run_failing(terminal)
    [[pid], []] = list_outputs(terminal.directory / "copy.ipynb")
    assert not psutil.pid_exists(int(pid))


def test_missing_packages_are_named(terminal: Terminal, tmp_path_factory: pytest.TempPathFactory) -> None:
    venv.create(empty := tmp_path_factory.mktemp("empty"), symlinks=True)
    write_project(terminal, FILES, TASK | {"env": {"PATH": f"{empty}/bin:{os.defpath}"}})
    assert "lacks nbclient and ipykernel; add nbclient and ipykernel to" in run_failing(terminal)


def test_notebook_runs_on_a_host_without_warrener(tmp_path: Path, sshd: SshServer) -> None:
    (project := tmp_path / "project").mkdir()
    terminal = Terminal.create(project, WARRENER_SSH=str(sshd.client), WARRENER_TARGET_PYTHON=sys.executable)
    write_project(terminal, FILES, TASK, publish=["out"])
    terminal.check_output("run", "w.yaml", f"--target=ssh://127.0.0.1:{sshd.port}{tmp_path}/there")
    assert (project / "results/out").read_text() == "30\n"


def test_params_replace_the_defaults_with_their_types(terminal: Terminal) -> None:
    notebook = format_notebook(
        code_cell("n = day = rate = None", "parameters"), "print([n, day, rate], file=open('out', 'w'), flush=True)"
    )
    params = {"n": 7, "day": "{{ params.day }}", "rate": "{{ params.rate }}"}
    files = {"a.ipynb": notebook, "config.yaml": "{day: 2026-03-01, rate: .inf}"}
    task = {"script": "a.ipynb", "outputs": ["out"], "params": params, "log": {"notebook": "copy.ipynb"}}
    write_project(terminal, files, task, config="config.yaml", publish=["out", "copy.ipynb"])
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out").read_text() == "[7, '2026-03-01', inf]\n"
    assert list_outputs(terminal.directory / "results/copy.ipynb") == [[], [], []]


@pytest.mark.parametrize("code", ["raise SystemExit(0)", "exit()"])
def test_exit_code_0_ends_the_notebook(terminal: Terminal, code: str) -> None:
    notebook = format_notebook("!echo early >out", f"{code}\n!echo late >out", "!echo later >out")
    write_project(terminal, {"a.ipynb": notebook}, {"script": "a.ipynb", "outputs": ["out"]}, publish=["out"])
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out").read_text() == "early\n"


def test_another_exit_code_fails_the_notebook(terminal: Terminal) -> None:
    write_project(terminal, {"a.ipynb": format_notebook("exit(3)")}, {"script": "a.ipynb"})
    assert "SystemExit: 3" in run_failing(terminal)


def test_command_that_fails_fails_its_cell(terminal: Terminal) -> None:
    allowed = [code_cell(code, "raises-exception") for code in ("lines = !false | cat", "!echo $UNSET 2>/dev/null")]
    local = "def show(word):\n    lines = !echo {word}\n    !test $word = {lines[0]}\n    print(lines)\nshow('a')"
    notebook = format_notebook("!false || true", local, *allowed, "!false | cat", "print('after')")
    task = {"script": "a.ipynb", "workdir": "project", "log": {"notebook": "copy.ipynb"}}
    write_project(terminal, {"a.ipynb": notebook}, task)
    assert "`false | cat` ended with exit code 1; if that is acceptable, append `|| true`" in run_failing(terminal)
    last_outputs = [outputs[-1:] for outputs in list_outputs(terminal.directory / "copy.ipynb")]
    assert last_outputs == [[], ["['a']\n"], ["ShellCommandError"], ["ShellCommandError"], ["ShellCommandError"], []]
