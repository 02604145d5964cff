"""The templates that `warrener workflows init` writes run on `warrener up` as their header comments describe."""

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
    """Provide a terminal in a directory that contains every template, with `warrener up` running."""
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        for template in ("pipeline", "sweep", "files", "calls"):
            terminal.check_output("workflows", "init", template)
        with terminal.run_up("--app", "prices", "--slots", "2"):
            yield terminal


@pytest.mark.parametrize(
    ("template", "description"), [("pipeline", "The sum is 500500, the largest is 1000."), ("calls", "23.80 €")]
)
def test_template_workflow_succeeds(terminal: Terminal, template: str, description: str) -> None:
    run = json.loads(terminal.check_output("submit", f"{template}.yaml", "--watch", "--json"))
    assert run["state"] == "succeeded"
    output = (
        terminal.check_output("logs", run["id"], "report")
        if template == "pipeline"
        else json.dumps(run, ensure_ascii=False)
    )
    assert description in output


def test_files_template_runs_task_per_file(terminal: Terminal) -> None:
    assert json.loads(terminal.check_output("submit", "files.yaml", "--watch", "--json"))["state"] == "succeeded"
    assert (terminal.directory / "counts.txt").read_text() == "6\n5\n"


def test_sweep_template_runs_each_row_once(terminal: Terminal) -> None:
    args = ("submit", "sweep.yaml", "--param-file", "rates.csv", "--tag", "sweep")
    assert terminal.check_output(*args) == "4 rows: 4 new runs.\n"
    assert terminal.check_output(*args).startswith("4 rows: 0 new runs and 4 already submitted")
    wait_until_sync(
        lambda: json.loads(terminal.check_output("runs", "--tag", "sweep", "--state", "succeeded", "--json"))["runs"],
        lambda runs: len(runs) == 4,
        timeout_s=60,
    )
    assert len(json.loads(terminal.check_output("runs", "--param", "rate=0.5", "--json"))["runs"]) == 2
