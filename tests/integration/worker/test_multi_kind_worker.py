"""A multi-kind worker on a real RabbitMQ: each kind has its own slots, and after a drain it exits when idle."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until_sync
from warrener.api.admin import WorkerView
from warrener.client.sync_client import Client

pytestmark = [pytest.mark.rabbitmq, pytest.mark.slow]


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[LocalInstallation]:
    with LocalInstallation(tmp_path / "fleet", database="sqlite", settings={"WARRENER_SLOTS": "6"}) as fleet:
        fleet.start("scheduler", "gateway")
        fleet.wait_until("gateway", lambda: '"listening"' in fleet.read_log("gateway"))
        yield fleet


@pytest.fixture
def client(fleet: LocalInstallation) -> Iterator[Client]:
    with Client(f"unix:{fleet.state}/gateway.sock") as client:
        yield client


def serve(fleet: LocalInstallation, *options: str) -> None:
    command = [sys.executable, "-m", "warrener_services.cli", "serve", "worker", *options]
    fleet.run("several", command)


def jobs(number: int, seconds: str) -> dict[str, object]:
    return {"workflow": "w", "tasks": {f"t{n}": {"argv": ["sleep", seconds]} for n in range(number)}}


def until(client: Client, good: Callable[[dict[str, WorkerView]], bool], within_s: float = 40) -> dict[str, WorkerView]:
    return wait_until_sync(lambda: {worker.name: worker for worker in client.list_workers()}, good, timeout_s=within_s)


def test_each_kind_runs_tasks_in_its_own_slots(fleet: LocalInstallation, client: Client) -> None:
    serve(fleet, "--kinds", "env:1,stage:2,job")
    found = until(client, lambda found: len(found) == 3)
    assert {name: worker.slots for name, worker in found.items()} == {
        "env-several": 1, "stage-several": 2, "job-several": 6,
    }  # fmt: skip
    run = client.submit(jobs(8, "0"), key="a")
    assert run.wait(timeout=60).state == "succeeded"
    staging = client.submit(
        {"workflow": "s", "tasks": {f"t{n}": {"stage": [{"from": "file:/nowhere", "to": "x"}]} for n in range(3)}},
        key="b",
    )
    assert staging.wait(timeout=60).state == "failed"  # The tasks were executed, and found no file.


def test_drained_worker_exits_after_running_tasks_finish(fleet: LocalInstallation, client: Client) -> None:
    serve(fleet, "--kinds", "job")
    until(client, lambda found: len(found) == 1)
    run = client.submit(jobs(9, "3"), key="a")
    until(client, lambda _: client.get_status(run.id).counts.get("running") == 6)
    os.kill(fleet.pid("several"), signal.SIGUSR1)
    until(client, lambda found: found["job-several"].state == "gone")
    until(client, lambda _: not fleet.is_running("several"))
    assert fleet.returncode("several") == 0
    assert client.get_status(run.id).counts == {"succeeded": 6, "ready": 3}
    serve(fleet, "--kinds", "job")
    ended = run.wait(timeout=60)
    assert ended.state == "succeeded"
    assert {task.attempt for task in ended.tasks} == {1}
