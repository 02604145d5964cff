"""Calls from a client to a named worker with one slot, on RabbitMQ, PostgreSQL and separate services."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from importlib import import_module
from itertools import repeat
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until_sync
from warrener import Client, GatewayUnavailableError, TaskFailedError

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]

APP = """
import time
from warrener import task

VERSION = 1

class Model:
    pass

@task(worker="lab")
def note(path, n):
    with open(path, "a") as file:
        file.write(f"{n}\\n")
    return VERSION

@task(worker="lab")
def note_slowly(path, n):
    time.sleep(0.15)
    return note(path, n)

@task(worker="lab")
def double(value):
    return value * 2
"""
CALLER = """
import os, sys, warrener
client = warrener.Client(sys.argv[1])
for n in range(1_000):
    client.call("lab.note", path=sys.argv[2], n=n)
os.kill(os.getpid(), 9)
"""


@dataclass
class Fleet:
    client: Client
    address: str
    module: Path


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalInstallation(Path(directory)) as services,
        Client(address := f"unix:{services.state}/gateway.sock") as client,
    ):
        (module := Path(directory, "fleet_lab.py")).write_text(APP)
        services.start("scheduler", "gateway")
        command = [sys.executable, "-m", "warrener_services.cli", "serve", "app", "fleet_lab"]
        services.run("lab", command, PYTHONPATH=directory, WARRENER_SLOTS="1")
        wait_until_sync(client.get_health, lambda health: health.store, ignore=GatewayUnavailableError, timeout_s=200)
        assert client.call("lab.double", 1).result(200) == 2
        yield Fleet(client, address, module)


@pytest.fixture
def lab(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.syspath_prepend(fleet.module.parent)
    return import_module("fleet_lab")


def read_notes(path: Path) -> list[int]:
    return [*map(int, path.read_text().split())] if path.exists() else []


def test_calls_of_a_killed_caller_all_run_in_order(fleet: Fleet, tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    assert subprocess.run([sys.executable, "-c", CALLER, fleet.address, notes], check=False).returncode == -9
    wait_until_sync(lambda: len(read_notes(notes)) >= 1_000, timeout_s=200)
    assert read_notes(notes) == [*range(1_000)]


def test_calls_of_a_map_run_in_order(fleet: Fleet, tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    assert len([*fleet.client.map("lab.note", path=repeat(str(notes)), n=range(1_000))]) == 1_000
    assert read_notes(notes) == [*range(1_000)]


def test_functions_with_different_run_times_run_in_order(fleet: Fleet, tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    functions = ["lab.note_slowly", *["lab.note"] * 4] * 10
    for first in (0, 50):  # In the second round, the scheduler knows the run times.
        calls = [fleet.client.call(name, path=str(notes), n=n) for n, name in enumerate(functions, first)]
        for call in calls:
            call.result(200)
    assert read_notes(notes) == [*range(100)]


def test_argument_and_result_may_be_large(fleet: Fleet, lab: Any) -> None:
    assert fleet.client.call("lab.double", "é" * 900_000).result(200) == "é" * 1_800_000
    assert fleet.client.call(lab.double, b"\0" * 3_000_000).result(200) == b"\0" * 6_000_000


def test_pickled_argument_is_refused_with_advice(fleet: Fleet, lab: Any) -> None:
    with pytest.raises(TaskFailedError, match=r"is a pickle .* if you trust its source, set WARRENER_"):
        fleet.client.call(lab.double, [lab.Model()]).result(200)


def test_restart_under_load_loses_no_call(fleet: Fleet, tmp_path: Path) -> None:
    notes, is_restarted = tmp_path / "notes", Event()

    def submit() -> list[Any]:
        calls: list[Any] = []
        while not is_restarted.is_set() and len(calls) < 2_000:
            calls.append(fleet.client.call("lab.note", path=str(notes), n=len(calls)))
        calls.append(fleet.client.call("lab.note", path=str(notes), n=len(calls)))
        return calls

    with ThreadPoolExecutor(1) as threads:
        submitting = threads.submit(submit)
        try:
            wait_until_sync(notes.exists)
            fleet.module.write_text(APP.replace("VERSION = 1", "VERSION = 22"))
            command = [Path(sys.executable).with_name("warrener"), "workers", "restart", "lab"]
            subprocess.run(command, env=os.environ | {"WARRENER_GATEWAY": fleet.address}, check=True)
        finally:
            is_restarted.set()
    versions = [call.result(200) for call in submitting.result()]
    assert (versions[0], fleet.client.call("lab.note", os.devnull, 0).result(200)) == (1, 22)
    assert versions == sorted(versions)
    assert read_notes(notes) == [*range(len(versions))]
