"""Setting and inspecting global concurrency limits from the CLI."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow

WORK = """\
workflow: work
tasks:
  each:
    for_each: [1, 2, 3, 4]
    limits: [licence]
    shell: 'echo + >>ALL; while [ ! -e GO ]; do sleep 0.1; done; echo - >>ALL'
"""


def test_limit_applies_across_runs_and_lists_its_holders(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    log, go = tmp_path / "all", tmp_path / "go"
    (tmp_path / "work.yaml").write_text(WORK.replace("ALL", str(log)).replace("GO", str(go)))
    with terminal.run_up("--slots", "6"):
        for command in ("validate", "submit"):
            assert "there is no limit licence" in terminal.run(command, "work.yaml").stderr
        terminal.check_output("admin", "set", "limit/licence", "2", "reason=two seats")
        runs = [terminal.submit("work.yaml").split()[0] for _ in range(2)]
        wait_until_sync(lambda: log.exists() and log.read_text().count("+") == 2)
        (limit,) = json.loads(terminal.check_output("admin", "get", "limits", "--json"))
        assert (limit["maximum"], limit["used"], limit["waiting"]) == (2, 2, 6)
        assert "its limit licence has 2 of 2 units in use" in terminal.check_output("why", runs[1])
        assert f"{runs[0]}/each" in terminal.check_output("admin", "get", "limit/licence")
        go.touch()
        for run in runs:
            assert "succeeded" in terminal.check_output("status", run, "--watch")
    lines, active, maximum = log.read_text().split(), 0, 0
    for line in lines:
        active += 1 if line == "+" else -1
        maximum = max(maximum, active)
    assert (len(lines), maximum) == (16, 2)
