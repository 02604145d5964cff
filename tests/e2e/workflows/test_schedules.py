"""The life cycle of a schedule through the CLI, from deployment to history."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow

BEAT = """\
workflow: beat
params: {at: {type: string}}
schedule: {every: 1s, zone: Asia/Kolkata, params: {at: "{{ logical }}"}}
tasks:
  note:
    argv: [sh, -c, 'echo "$0" >>LOG', "{{ params.at }}"]
"""
RANGE = ("beat", "--from", "2020-01-01", "--to", "2020-01-01T00:00:03")


def test_deployed_workflow_fires_and_can_be_backfilled(tmp_path: Path) -> None:
    terminal, log, file = Terminal.create(tmp_path), tmp_path / "log", tmp_path / "beat.yaml"
    file.write_text(BEAT.replace("LOG", str(log)))
    with terminal.run_up():
        assert "beat is deployed as version 1. It next fires on" in terminal.check_output("deploy", "beat.yaml")
        wait_until_sync(lambda: log.exists() and len(log.read_text().split()) >= 3)
        assert "IST" in terminal.check_output("workflows", "schedules", "next", "beat")
        terminal.check_output("pause", "schedule/beat", "--reason", "enough")
        assert "paused" in terminal.check_output("workflows", "schedules")
        assert "3 of 3 done." in terminal.check_output("workflows", "backfills", "create", *RANGE)
        assert "would start 0 runs" in terminal.check_output("workflows", "backfills", "create", *RANGE, "--dry-run")
        repeated = terminal.run("workflows", "backfills", "create", *RANGE, "--failed")
        assert "Submitted 0 runs of beat; 3 of its logical times have no failed run." in repeated.stderr
        assert "2019-12-31 18:30:02Z" in terminal.check_output("runs")
        assert "--yes" in terminal.run("workflows", "backfills", "create", *RANGE[:-1], "2020-01-01T01:00").stderr
        assert "succeeded" in terminal.check_output("workflows", "trigger", "beat", "-p", "at=007", "--watch")
        terminal.check_output("workflows", "trigger", "beat", "-p", "at=2020-01-01T00:00:04+05:30", "--watch")
        notices = terminal.run("workflows", "backfills", "create", *RANGE[:-1], "2020-01-01T00:00:06", "--dry-run")
        assert notices.stderr.startswith("Using version 1 of beat, deployed ")
        assert re.findall(r"(\S+) IST: run ", notices.stderr) == ["00:00:04"]
        file.write_text(file.read_text().replace("1s", "1h"))
        assert "~ schedule.every" in terminal.check_output("deploy", "beat.yaml")
        assert "enough" in terminal.check_output("workflows", "show", "beat")
        assert "did you mean 'beat'" in terminal.run("resume", "schedule/beet").stderr
        run = terminal.submit("beat.yaml", "-p", "at=never", "--in", "1h", "--expires", "5m").split()[0]
        assert "is scheduled to start at" in terminal.check_output("why", run)
        terminal.check_output("workflows", "undeploy", "beat")
        assert "triggered by" in terminal.check_output("workflows", "schedules", "history", "beat")
        occurrences = json.loads(
            terminal.check_output("workflows", "schedules", "history", "beat", "-n", "1000", "--json")
        )["occurrences"]
    noted = log.read_text().split()
    assert len(noted) == len({*noted}) == sum(occurrence["run"] is not None for occurrence in occurrences)
    assert {"007", "2020-01-01T00:00:02+05:30"} <= {*noted}


def test_backfill_is_listed_and_cancelled_by_its_tag(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    (tmp_path / "slow.yaml").write_text('workflow: slow\nschedule: "@yearly"\ntasks: {a: {argv: [sleep, "600"]}}')
    command = ("workflows", "backfills", "create", "slow", "--from", "2001-01-01", "--to", "2004-01-01", "--detach")

    def list_states() -> list[str]:
        runs = json.loads(terminal.check_output("runs", "--tag", tag, "--json"))["runs"]
        return [run["state"] for run in sorted(runs, key=lambda run: run["logical_time"])]

    with terminal.run_up():
        terminal.check_output("deploy", "slow.yaml")
        tag = terminal.run(*command).stdout.strip()
        assert terminal.run(*command).stdout.strip() == tag
        wait_until_sync(lambda: list_states() == ["running", "accepted", "accepted", "accepted"])
        terminal.check_output("cancel", "--tag", tag, "--wait")
        assert list_states() == ["cancelled"] * 4
