"""What `warrener init` writes runs as its first lines say, beside `warrener up`."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import until_now

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    """Lend a terminal in a folder with the files of all templates, beside `warrener up`."""
    with tempfile.TemporaryDirectory(prefix="warrener-") as folder:
        terminal = Terminal.at(Path(folder))
        for template in ("pipeline", "sweep", "files", "calls"):
            terminal.gets("init", template)
        with terminal.beside_up("--app", "prices", "--slots", "2"):
            yield terminal


@pytest.mark.parametrize(
    ("template", "says"), [("pipeline", "The sum is 500500, the largest is 1000."), ("calls", "23.80 €")]
)
def test_a_workflow_runs(terminal: Terminal, template: str, says: str) -> None:
    run = json.loads(terminal.gets("submit", f"{template}.yaml", "--watch", "--json"))
    assert run["state"] == "succeeded"
    told = terminal.gets("logs", run["id"], "report") if template == "pipeline" else json.dumps(run, ensure_ascii=False)
    assert says in told


def test_a_pipeline_runs_anew_from_its_first_task(terminal: Terminal) -> None:
    run = json.loads(terminal.gets("submit", "pipeline.yaml", "--watch", "--json"))["id"]
    terminal.gets("rerun", run, "--from", "table")  # as its first lines say: the clean-up has removed the table
    again = until_now(
        lambda: json.loads(terminal.gets("status", run, "--json")),
        lambda seen: seen["state"] == "succeeded" and all(task["attempt"] == 2 for task in seen["tasks"]),
        within_s=60,
    )
    assert len(again["tasks"]) == 5


def test_a_task_runs_for_each_file(terminal: Terminal) -> None:
    assert json.loads(terminal.gets("submit", "files.yaml", "--watch", "--json"))["state"] == "succeeded"
    assert (terminal.folder / "counts.txt").read_text() == "6\n5\n"


def test_each_row_runs_once(terminal: Terminal) -> None:
    words = ("submit", "sweep.yaml", "--param-file", "rates.csv", "--tag", "sweep")
    assert terminal.gets(*words) == "4 rows: 4 new runs.\n"
    assert terminal.gets(*words).startswith("4 rows: 0 new runs and 4 known")
    until_now(
        lambda: json.loads(terminal.gets("runs", "--tag", "sweep", "--state", "succeeded", "--json"))["runs"],
        lambda runs: len(runs) == 4,
        within_s=60,
    )
    assert len(json.loads(terminal.gets("runs", "--param", "rate=0.5", "--json"))["runs"]) == 2
