"""What `warrener init` writes runs as its first lines say, beside `warrener up`."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    """Lend a terminal in a folder with the files of all templates, beside `warrener up`."""
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        for template in ("pipeline", "sweep", "files", "calls"):
            terminal.check_output("init", template)
        with terminal.run_up("--app", "prices", "--slots", "2"):
            yield terminal


@pytest.mark.parametrize(
    ("template", "description"), [("pipeline", "The sum is 500500, the largest is 1000."), ("calls", "23.80 €")]
)
def test_a_workflow_runs(terminal: Terminal, template: str, description: str) -> None:
    run = json.loads(terminal.check_output("submit", f"{template}.yaml", "--watch", "--json"))
    assert run["state"] == "succeeded"
    reported = (
        terminal.check_output("logs", run["id"], "report")
        if template == "pipeline"
        else json.dumps(run, ensure_ascii=False)
    )
    assert description in reported


def test_a_pipeline_runs_anew_from_its_first_task(terminal: Terminal) -> None:
    run = json.loads(terminal.check_output("submit", "pipeline.yaml", "--watch", "--json"))["id"]
    terminal.check_output("rerun", run, "--from", "table")  # as its first lines say: the clean-up has removed the table
    again = wait_until_sync(
        lambda: json.loads(terminal.check_output("status", run, "--json")),
        lambda seen: seen["state"] == "succeeded" and all(task["attempt"] == 2 for task in seen["tasks"]),
        timeout_s=60,
    )
    assert len(again["tasks"]) == 5


def test_a_task_runs_for_each_file(terminal: Terminal) -> None:
    assert json.loads(terminal.check_output("submit", "files.yaml", "--watch", "--json"))["state"] == "succeeded"
    assert (terminal.directory / "counts.txt").read_text() == "6\n5\n"


def test_each_row_runs_once(terminal: Terminal) -> None:
    args = ("submit", "sweep.yaml", "--param-file", "rates.csv", "--tag", "sweep")
    assert terminal.check_output(*args) == "4 rows: 4 new runs.\n"
    assert terminal.check_output(*args).startswith("4 rows: 0 new runs and 4 known")
    wait_until_sync(
        lambda: json.loads(terminal.check_output("runs", "--tag", "sweep", "--state", "succeeded", "--json"))["runs"],
        lambda runs: len(runs) == 4,
        timeout_s=60,
    )
    assert len(json.loads(terminal.check_output("runs", "--param", "rate=0.5", "--json"))["runs"]) == 2
