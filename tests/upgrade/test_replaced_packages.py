"""An upgrade of Warrener replaces packages in the environment that it shares with a project."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

FLOW = """
import os
from warrener import task, workflow

def note(word):
    with open(os.environ["LEDGER"], "a") as ledger:
        print(word, file=ledger)

@task(cache=True)
def compute():
    note("computed")

@task
def pay():
    note("paid")

@task
def send():
    assert os.path.exists(os.environ["LEDGER"] + ".repaired")

@workflow
def order():
    compute()
    pay()
    send()
"""


@pytest.mark.integration
def test_rerun_keeps_its_finished_calls_but_a_new_run_takes_no_result_of_the_old_packages(tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    (project := tmp_path / "project").mkdir()
    (project / "flow.py").write_text(FLOW)
    terminal = Terminal.create(project, LEDGER=str(ledger))
    with terminal.run_up():
        assert terminal.run("run", "flow.py").returncode == 1
    (history,) = project.glob("state/site/packages/*.json")
    ((generation_id, change, packages),) = json.loads(history.read_text())
    history.write_text(json.dumps([[generation_id, change, packages | {"pamqp": "4.0.1"}]]))
    ledger.with_suffix(".repaired").touch()

    with terminal.run_up():
        terminal.check_output("rerun", "last", "--watch")
        assert ledger.read_text().split() == ["computed", "paid"]
        terminal.check_output("run", "flow.py")
    assert ledger.read_text().split() == ["computed", "paid", "computed", "paid"]
