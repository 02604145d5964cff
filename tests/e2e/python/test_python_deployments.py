"""Deployed Python workflows, and many of their runs on few slots."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.gateway import write_secret
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener.client.sync_client import Client

pytestmark = pytest.mark.slow

SALES = """
import os
from datetime import date
from pathlib import Path
from warrener import approve, current_run, task, workflow

@task(secrets={"VALUE": "db"}, produces="sales/{day}")
def load(day: date) -> int:
    assert not Path("broken").exists()
    return len(os.environ["VALUE"])

@workflow(schedule="0 0 1 1 *", logical_date="day")
def daily(day: date) -> list:
    state = current_run().state
    state["runs"] = state.get("runs", 0) + 1
    return [day.year, state["runs"], load(day)]

@task
def get_version() -> str:
    return "first"

@workflow(on="sales/{day}")
def report(day: date) -> list:
    approve("Go on?")
    return [day.year, get_version(), "first"]
"""
CHAIN = """
import os
from warrener import task, workflow

@task(limits="licence")
def add(n: int) -> int:
    return n + 1

@task
def locate(data: bytes) -> list:
    return [os.environ.get("WHERE"), data + b"!"]

@workflow
def inner(n: int) -> int:
    return add(n)

@workflow(max_parallel=1)
def chain(n: int) -> list[int]:
    return inner.map([add(n), n])

@workflow
def sites() -> list:
    there, data = locate(bytes(500_000))
    here, data = locate.options(target="local")(data)
    named, data = locate.options(target="hpc")(data)
    return [os.environ.get("WHERE"), there, here, named, len(data)]
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as name:
        write_secret(Path(name, "secrets/db"), "0123456789")
        (directory := Path(name, "project")).mkdir()
        terminal = Terminal.create(Path(name), WARRENER_SECRETS=f"{name}/secrets")
        with terminal.run_up("--slots", "1"):
            yield Terminal(directory, terminal.environment)


@pytest.fixture
def client(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", terminal.environment["WARRENER_STATE"])
    with Client() as connected:
        yield connected


def test_schedule_backfill_and_trigger(terminal: Terminal, client: Client) -> None:
    def get_latest(workflow: str) -> str:
        return wait_until_sync(lambda: client.list_runs(workflow=workflow).runs)[0].id

    (file := terminal.directory / "sales.py").write_text(SALES)
    terminal.check_output("deploy", "sales.py")
    terminal.check_output("workflows", "trigger", "daily", "-p", "day=2020-02-03", "--watch")
    assert client.get_run(get_latest("daily")).result(60) == [2020, 1, 10]

    report = get_latest("report")
    wait_until_sync(lambda: any(task.wait_type == "approval" for task in client.get_status(report).tasks))
    file.write_text(SALES.replace("first", "second"))
    assert "report is deployed as version 2" in terminal.check_output("deploy", "sales.py")
    client.approve(report, "approve")
    assert client.get_run(report).result(60) == [2020, "first", "first"]

    (terminal.directory / "broken").touch()
    terminal.run("workflows", "backfills", "create", "daily", "--from", "2010-01-01", "--to", "2010-06-01")
    (terminal.directory / "broken").unlink()
    backfilled = client.get_run(get_latest("daily"))
    backfilled.rerun()
    assert backfilled.result(60) == [2010, 2, 10]
    terminal.check_output("workflows", "trigger", "daily", "-p", "day=2021-02-03", "--watch")
    assert client.get_run(get_latest("daily")).result(60) == [2021, 2, 10]


def test_workflow_functions_leave_the_only_slot_to_their_calls(terminal: Terminal, client: Client) -> None:
    (file := terminal.directory / "chains.py").write_text(CHAIN)
    client.apply({"limits": {"licence": 1}, "policy": {"quotas": {"*": {"max_running": 1}}}})
    runs = client.submit_many(f"{file}:chain", [{"params": {"n": n}, "max_parallel": 1} for n in range(20)])
    assert [run.result(100) for run in runs] == [[n + 2, n + 1] for n in range(20)]


@pytest.mark.rabbitmq
@pytest.mark.ssh
def test_fleet_runs_the_workflow_function_outside_the_target_of_its_run(sshd: SshServer, tmp_path: Path) -> None:
    (tmp_path / "fleet_flows.py").write_text(CHAIN)
    settings = {"WARRENER_SLOTS": "1", "WARRENER_INHERIT_ENV": "true", "WARRENER_STAGE_ROOTS": str(tmp_path)}
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalInstallation(Path(directory), database="sqlite", settings=settings) as fleet,
        Client(f"unix:{fleet.state}/gateway.sock") as client,
    ):
        fleet.start("scheduler", "gateway", "job_submission")
        fleet.run(
            "hpc", fleet.command("job_submission"), WARRENER_TARGET_NAME="hpc", WHERE="hpc",
            WARRENER_SITE="east", WARRENER_SITE_ROOT=f"{directory}/east", WARRENER_SSH=str(sshd.client),
            WARRENER_OTHER_SITES=f"local=ssh://127.0.0.1:{sshd.port}{fleet.state}/site",
            WARRENER_OTHER_SITES_PYTHON=sys.executable,
        )  # fmt: skip
        wait_until_sync((fleet.state / "gateway.sock").exists, timeout_s=200)
        client.apply({"targets": {"hpc": {}}})
        run = client.submit(f"{tmp_path}/fleet_flows.py:sites", target="hpc")
        assert run.result(100) == [None, "hpc", None, "hpc", 500_003]
