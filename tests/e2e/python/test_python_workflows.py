"""Tests of workflows written with `@task` and `@workflow`, with a real server and real jobs."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest

import python_examples as examples
from python_examples import Mode, Site, Window
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client, TaskFailedError
from warrener.local.results import load_run_result

DOC_EXAMPLES = re.findall(
    r"^```python\n(.*?)^```$",
    (Path(__file__).parents[3] / "docs/reference/python.md").read_text(),
    re.MULTILINE | re.DOTALL,
)
CHAIN = DOC_EXAMPLES[0]
PRINTED = "[22, 11, 34, 17, 52, 26, 13, 40, 20, 10, 5, 16, 8, 4, 2, 1]\n"


@pytest.fixture
def client(shared_server: Terminal, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", shared_server.environment["WARRENER_STATE"])
    with Client() as opened:
        yield opened


@pytest.fixture
def project(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return Terminal(tmp_path, shared_server.environment)


def run_script(terminal: Terminal, text: str) -> subprocess.CompletedProcess[str]:
    (terminal.directory / "script.py").write_text(text)
    command = [sys.executable, "script.py"]
    return subprocess.run(
        command, cwd=terminal.directory, env=terminal.environment, capture_output=True, text=True, check=False
    )


def run_as_deployed(client: Client, workflow: Any, params: dict[str, Any]) -> Any:
    definition = client.prepare(workflow)
    run = client.submit(definition, params)
    run.result(timeout=100)
    return load_run_result(client, run.id)


@pytest.mark.slow
def test_script_runs_a_workflow_without_a_server(tmp_path: Path) -> None:
    assert len([line for line in CHAIN.splitlines() if line]) <= 15
    terminal = Terminal.create(tmp_path)
    del terminal.environment["WARRENER_STATE"]
    done = run_script(terminal, CHAIN)
    assert (done.returncode, done.stdout) == (0, PRINTED), done.stderr


@pytest.mark.slow
def test_script_without_a_guard_is_rejected_before_it_starts_a_run(tmp_path: Path) -> None:
    done = run_script(Terminal.create(tmp_path), CHAIN.replace('if __name__ == "__main__":\n    ', ""))
    assert re.search(r"script.py:\d+: this line runs .* move it under if __name__", done.stderr)
    assert not (tmp_path / "state").exists()


def test_maps_branches_and_parts_give_the_results_of_plain_python(client: Client) -> None:
    async def run_in_event_loop() -> Any:
        return examples.graph.run(n=3)

    assert asyncio.run(run_in_event_loop()) == {
        "numbers": [11, 12, 13],
        "total": 29,
        "parts": (f"row {2_999:040}", date(2026, 1, 1)),
        "branch": {"inner": 3},
        "constant": "{{ params.n }} {% if %}",
    }


@pytest.mark.slow
def test_single_run_and_deployment_see_the_same_parameters(client: Client) -> None:
    params = {
        "day": "2026-12-01",
        "moment": "2026-12-01T06:00Z",
        "window": {"start": "2026-01-02"},
        "site": {"name": "kiel"},
        "path": "a/b",
        "days": ["2026-01-03"],
    }
    day, moment = date(2026, 12, 1), datetime(2026, 12, 1, 6, tzinfo=UTC)
    values = [day, moment, Window(date(2026, 1, 2)), Site(name="KIEL"), Path("a/b"), Mode.FAST, 1.0, 2]
    values += [(date(2026, 1, 3),), None, "KIEL", 2]
    expected = [values, "2026-12-01/26/2026-12-01T06:00:00/1.0/fast/KIEL", day]
    assert repr(examples.typed_parameters.run(**params)) == repr(expected)
    assert repr(run_as_deployed(client, examples.typed_parameters, params)) == repr(expected)


def test_commands_and_functions_exchange_values_and_files(project: Terminal) -> None:
    call = """\nif __name__ == "__main__":\n    print(commands(["it's", "a b"]))\n"""
    done = run_script(project, Path(examples.__file__).read_text() + call)
    assert done.stdout == repr((["IT'S\nA B\nfrom python\n"], ["it's\n", "a b\n"])) + "\n", done.stderr


@pytest.mark.slow
def test_deployed_graph_gives_the_same_result(client: Client) -> None:
    assert run_as_deployed(client, examples.graph, {"n": 2}) == examples.graph.run(2)
    with pytest.raises(TaskFailedError, match="ValueError: chosen") as raised:
        examples.failing_branch.run()
    assert str(raised.value).count("Traceback (most recent call last)") == 1
    assert repr(raised.value.__cause__) == "ValueError('chosen')"


FAILING = """\
import subprocess
from warrener import task, workflow

@task
def tool():
    subprocess.run("seq 500000; exit 3", shell=True, check=True, capture_output=True)

@workflow
def flow():
    try:
        tool()
    except subprocess.CalledProcessError as error:
        raise LookupError("no table") from error
"""


def test_failed_run_raises_with_the_exceptions_of_its_function_and_its_task(tmp_path: Path, client: Client) -> None:
    (tmp_path / "failing.py").write_text(FAILING)
    with pytest.raises(TaskFailedError) as raised:
        client.submit(f"{tmp_path}/failing.py").result(timeout=100)
    own: Any = raised.value.__cause__
    assert (repr(own), own.__cause__.returncode, len(own.__cause__.stdout)) == ("LookupError('no table')", 3, 3_388_895)
    assert 'File "failing.py", line 13, in flow' in own.__notes__[0]
    assert 'File "failing.py", line 6, in tool' in own.__cause__.__notes__[0]


@pytest.mark.slow
@pytest.mark.parametrize("text", DOC_EXAMPLES[1:], ids=range(1, len(DOC_EXAMPLES)))
def test_documented_example_works(project: Terminal, text: str) -> None:
    (project.directory / "words.txt").write_text("pear\napple\n")
    (project.directory / "samples.csv").write_text("sample,lane,reads\nA,1,words.txt\n")
    done = run_script(project, text)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split("\n")[:-1] == re.findall(r"print\(.*\)  # (.*)", text)
    assert "is valid" in project.check_output("validate", "script.py")


def test_notebook_cell_can_define_and_run_a_workflow(project: Terminal) -> None:
    cell = CHAIN.replace('if __name__ == "__main__":\n    ', "")
    script = (
        f"from IPython.core.interactiveshell import InteractiveShell\nInteractiveShell.instance().run_cell({cell!r})"
    )
    assert run_script(project, script).stdout == PRINTED


ETL = """\
from datetime import date
from warrener import task, workflow

print("importing")

@task(produces="orders/{day}")
def load(day: date) -> str:
    return day.strftime("%A")

@task
def check(day: date) -> int:
    return 1 // 0

@workflow(schedule="0 2 1 1 *", logical_date="day")
def load_orders(day: date):
    return load(day)

@workflow(on="orders/{day}")
def check_orders(day: date):
    return check(day)
"""


@pytest.mark.slow
def test_commands_accept_python_files(project: Terminal, client: Client) -> None:
    (file := project.directory / "etl.py").write_text(ETL)
    assert len(json.loads(project.check_output("validate", "etl.py", "--json"))["workflows"]) == 2
    assert project.check_output("deploy", "etl.py").count("is deployed as version 1") == 2
    assert not client.deploy(f"{file}:load_orders", dry_run=True).changes
    run = client.get_run(project.submit("etl.py:load_orders", "-p", "day=2026-12-01"))
    assert run.result(timeout=100) == "Tuesday"
    wait_until_sync(lambda: client.list_runs(workflow="check_orders").runs, timeout_s=100)
    triggered = client.get_run(client.list_runs(workflow="check_orders").runs[0].id)
    assert triggered.wait(timeout=100).state == "failed"
    file.write_text(ETL.replace("1 // 0", "day.year"))
    project.check_output("rerun", triggered.id, "--with", "etl.py")
    assert client.get_run("last").result(timeout=100) == 2026
    assert client.submit(examples.add_two, {"n": 1}).result(timeout=100) == 3
