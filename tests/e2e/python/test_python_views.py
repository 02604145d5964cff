"""Tests of what people see of a Python workflow's run, and of debugging it, with one shared server."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from warrener.client.sync_client import Client

FLOWS = """\
import os, sys, time, uuid
from warrener import approve, current_run, now, shell, task, workflow

class Model:
    size = 7

@task
def step(x):
    return x + 1

@task
def fit(x, model, rows):
    return (model.size + len(rows)) / x

@task(cache=True)
def list_samples():
    return sorted("ba")  # A literal name of a file would be an input.

@workflow
def handles():
    print("first")
    now()
    step.map([1, 2])
    for n in range(12):
        step(n)
    try:
        fit(0, Model(), [])
    except ZeroDivisionError:
        print("second", file=sys.stderr)
    step(0)
    if not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(3)
    print("third")

@workflow
def fails():
    return fit(0, Model(), list(range(50_000)))

@workflow
def asks():
    current_run().state.update(answer=approve("Publish?"))

@workflow
def files():
    try:
        parts = shell.submit_map("tr x y < {item} > {outputs}", list_samples(), outputs="{item}.out")
        step.submit(step.submit(1))
        return shell("cat {parts} > {outputs}", parts=parts, outputs="all.out").read_text()
    finally:
        open("cleaned", "w").close()

@workflow
def stops(n: int):
    breakpoint()
    return step(n), bool(time.time()), bool(uuid.uuid4())

@task
def parse(path):
    return int(text := path.read_text())

@workflow
def reads():
    return parse(shell("printf many > {outputs}", outputs="count.txt"))
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        Path(directory, "flows.py").write_text(FLOWS)
        with (created := Terminal.create(Path(directory))).run_up("--slots", "4"):
            yield created


@pytest.fixture
def client(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", terminal.environment["WARRENER_STATE"])
    with Client() as opened:
        yield opened


@pytest.mark.slow
def test_run_shows_calls_and_one_log_but_no_turns(terminal: Terminal, client: Client) -> None:
    lines = terminal.check_output("run", "flows.py:handles").splitlines()
    printed = ["first", "second", "third"]
    own = [line for line in lines if line.startswith("workflow") and "is executed again" not in line]
    assert own == [f"workflow | {text}" for text in printed]
    assert [line for line in lines if line.startswith(("now", "step-11", "step["))] == []
    assert sum(line.startswith("step succeeded") and line.endswith(": 2/2 done") for line in lines) == 1
    assert sum(line.endswith(": 15 ran, 0 cached, 1 failure handled.") for line in lines) == 1

    run, driver = client.get_status("last", progress=True), client.get_task("last", "workflow")
    assert (run.task_count, run.counts) == (16, {"succeeded": 15, "failed": 1})
    assert run.progress.model_dump() == {"succeeded": 15, "total": 16, "failed": 0, "running": 0, "handled": 1}
    assert (driver.attempt, driver.attempts) == (1, [])
    log = terminal.run("logs", "last", "workflow")
    assert (log.stdout, log.stderr.partition("note: ")[0]) == ("first\nthird\n", "second\n")
    assert [(group.name, group.size) for group in client.get_graph(run.id).groups[:2]] == [("step", 2), ("step-2", 1)]


@pytest.mark.slow
def test_failed_call_is_blamed_and_debugged_with_its_arguments_and_the_current_code(terminal: Terminal) -> None:
    shown = terminal.run("run", "flows.py:fails").stdout
    assert "\nTask fit failed: ZeroDivisionError: division by zero\n  | Traceback" in shown
    assert "\nCalled at: flows.py:38\n" in shown
    debugged = terminal.run("debug", "last/fit", typed="p x, model.size, len(rows)\nq\n")
    assert (debugged.returncode, "(Pdb) (0, 7, 50000)\n" in debugged.stdout) == (1, True)
    assert "--in-process" in terminal.run("debug", "last/workflow").stderr
    (terminal.directory / "flows.py").write_text(FLOWS.replace(") / x", ") * x"))
    fixed = terminal.run("debug", "last")
    (terminal.directory / "flows.py").write_text(FLOWS)
    assert (fixed.returncode, fixed.stderr) == (0, "fit has succeeded this time. The run has not changed.\n")


@pytest.mark.slow
def test_debugged_function_gets_its_upstream_files_and_a_command_gets_a_shell(terminal: Terminal) -> None:
    assert terminal.run("run", "flows.py:reads").returncode == 1
    (terminal.directory / "count.txt").unlink()
    debugged = terminal.run("debug", "last", typed="p text\nq\n")
    assert "(Pdb) 'many'\n" in debugged.stdout, debugged.stderr
    origin = json.loads(terminal.check_output("why", "count.txt", "--json"))
    assert origin["unchecked"] == ["edits to the workflow itself, which `warrener run --dry-run` shows"]
    assert terminal.run("debug", "last", origin["task"], typed="./.command.sh; cat *").stdout == "many"


@pytest.mark.slow
def test_question_is_shown_and_state_is_cleared_only_after_the_run(terminal: Terminal, client: Client) -> None:
    with terminal.start_until('It asks "Publish?"', "run", "flows.py:asks") as (process, _):
        assert "To answer: warrener tasks approve" in terminal.check_output("status", "last")
        assert "waiting for 1 call" in client.explain_task("last", "workflow").explanation
        assert "is using the state of asks" in terminal.run("workflows", "state", "asks", "--clear").stderr
        terminal.check_output("tasks", "approve", "last/approve", "--reject")
        assert ": 0 ran, 0 cached.\n" in process.communicate(timeout=60)[0]
    assert json.loads(terminal.check_output("workflows", "state", "asks")) == {"answer": False}
    client.clear_workflow_state("asks")
    assert client.get_workflow_state("asks").value == {}


@pytest.mark.slow
def test_dry_run_goes_as_far_as_results_are_known_and_skips_finally(terminal: Terminal) -> None:
    for name in "ab":
        (terminal.directory / name).write_text(name)
    assert terminal.check_output("run", "flows.py:files", "-n").endswith("it needs the result of list_samples\n")
    assert not (terminal.directory / "cleaned").exists()
    terminal.check_output("run", "flows.py:files")
    (terminal.directory / "b").write_text("changed")
    assert terminal.check_output("run", "flows.py:files", "-n").splitlines() == [
        "tr[b]         will run: b changed",
        "step          will run: not cacheable: a function is cached only if it has `cache`",
        "cat[all.out]  may run: depends on tr[b], which will run",
        "step-2        will run: not cacheable: a function is cached only if it has `cache`",
        "3 to run, 1 may run, 2 cached",
        "The rest of the workflow is not known yet: flows.py:49: it reads all.out",
    ]


@pytest.mark.slow
def test_breakpoint_works_in_process_and_validate_warns_of_clocks(terminal: Terminal) -> None:
    done = terminal.run("run", "flows.py:stops", "-p", "n=21", "--in-process", typed="p n * 2\nc\n")
    assert done.stdout.endswith("(Pdb) 42\n(Pdb) Returned: (22, True, True)\n")
    warnings = terminal.run("validate", "flows.py").stderr.splitlines()
    assert [line.split()[1:3] for line in warnings] == [
        ["flows.py:56:", "time.time()"],
        ["flows.py:56:", "uuid.uuid4()"],
    ]


@pytest.mark.slow
def test_error_in_a_notebook_shows_the_source_of_the_cell(terminal: Terminal) -> None:
    cell = "from warrener import *\n@task\ndef f(x):\n    return 1 / x\n@workflow\ndef w():\n    f(0)\nw.run()"
    script = f"import IPython; IPython.InteractiveShell.instance(colors='nocolor').run_cell({cell!r}, True)"
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=terminal.directory, capture_output=True, text=True, timeout=90, check=True,
        env=terminal.environment | {"IPYTHONDIR": str(terminal.directory / "ipython")},
    )  # fmt: skip
    assert '  |   File "<cell: f>", line 4, in f\n  |     return 1 / x\n' in done.stdout
