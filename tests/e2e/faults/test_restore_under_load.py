"""A backup is restored while jobs run: no run in the backup is lost, and no two attempts of a task overlap."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.sampling import sample
from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until_sync
from warrener import Client

pytestmark = [pytest.mark.rabbitmq, pytest.mark.slow]

STORES = ["sqlite", pytest.param("postgresql", marks=pytest.mark.postgresql)]
KNOWN, UNKNOWN = 8, 4
JOB = 'echo "$WARRENER_RUN $$ begins" >>{0}; sleep 3; echo "$WARRENER_RUN $$ ends" >>{0}'
"""The process ID identifies an attempt. Its number does not, because the backup lacks the attempts after it."""


@pytest.fixture(params=sample(STORES, 1))
def fleet(request: pytest.FixtureRequest) -> Iterator[LocalInstallation]:
    with tempfile.TemporaryDirectory(prefix="wr-") as directory:
        Path(directory).chmod(0o755)
        settings = {"WARRENER_SLOTS": "3", "WARRENER_LEASE": "6s", "WARRENER_TOKEN": ""}
        with LocalInstallation(Path(directory) / "fleet", database=request.param, settings=settings) as fleet:
            yield fleet


def run_cli(fleet: LocalInstallation, *args: str) -> None:
    done = subprocess.run(
        [str(Path(sys.executable).with_name("warrener")), *args],
        env=os.environ | fleet.settings, capture_output=True, text=True, timeout=90, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def test_runs_in_backup_finish_without_overlapping_attempts(fleet: LocalInstallation) -> None:
    job_log = fleet.directory / "ledger"
    job_log.touch()
    workflow = {"workflow": "w", "tasks": {"a": {"shell": JOB.format(job_log)}}}
    services = ("scheduler", "gateway")
    fleet.start(*services, "job_submission")
    fleet.wait_until("gateway", lambda: '"listening"' in fleet.read_log("gateway"))
    with Client(f"unix:{fleet.state}/gateway.sock") as client:
        known = {client.submit(workflow, key=f"known-{n}").id for n in range(KNOWN)}
        wait_until_sync(lambda: "ends" in job_log.read_text(), timeout_s=90)
        run_cli(fleet, "admin", "backup", str(fleet.directory / "backup"))
        unknown = {client.submit(workflow, key=f"unknown-{n}", priority=9).id for n in range(UNKNOWN)}
        wait_until_sync(lambda: any(run in job_log.read_text() for run in unknown), timeout_s=90)
        for name in services:
            fleet.stop(name)
        run_cli(fleet, "admin", "restore", str(fleet.directory / "backup"))
        for name in services:
            fleet.restart(name)
        fleet.wait_until("gateway", lambda: fleet.read_log("gateway").count('"listening"') == 2)
        wait_until_sync(lambda: {run.state for run in client.list_runs().runs} == {"succeeded"}, timeout_s=90)
        assert {run.id for run in client.list_runs().runs} == known
    assert find_overlapping_attempts(job_log) == []


def find_overlapping_attempts(job_log: Path) -> list[str]:
    """Return the log lines of attempts that ended after a later attempt of the same run had begun.

    An attempt that was stopped never logs its end.
    """
    wrong: list[str] = []
    latest: dict[str, str] = {}
    for line in job_log.read_text().splitlines():
        run, process, what = line.split()
        if what == "begins":
            latest[run] = process
        elif latest[run] != process:
            wrong.append(line)
    return wrong
