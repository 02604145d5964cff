"""An installation whose services start before their servers, and whose broker carries malformed messages."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import aio_pika
import pytest
from pamqp import encode

from tests.support.servers.installation import LocalInstallation

SERVICES = ("scheduler", "job_submission", "gateway")
WORKFLOW = "workflow: w\ntasks: {a: {argv: ['true']}}\n"
NO_UTF8 = "no utf-8"

pytestmark = [pytest.mark.slow, pytest.mark.rabbitmq, pytest.mark.postgresql]


@pytest.fixture(scope="module")
def fleet() -> Iterator[LocalInstallation]:
    """Provide an installation whose services were started before the broker and the database."""
    # pytest's temporary directory is private to this user, and PostgreSQL runs as another user instead of root.
    with tempfile.TemporaryDirectory(prefix="warrener-fleet-") as directory:
        Path(directory).chmod(0o755)
        yield from _late_servers(Path(directory))


def _late_servers(directory: Path) -> Iterator[LocalInstallation]:
    with LocalInstallation(directory) as fleet:
        assert fleet.postgresql is not None
        fleet.rabbitmq.stop()
        fleet.postgresql.stop()
        fleet.start(*SERVICES)
        for name in SERVICES:
            fleet.wait_until(name, lambda name=name: "broker unreachable" in fleet.read_log(name))
        fleet.wait_until("scheduler", lambda: "waiting for the database" in fleet.read_log("scheduler"))
        fleet.postgresql.start()
        fleet.rabbitmq.start()
        for name in SERVICES:
            fleet.wait_until(name, lambda name=name: fleet.read_log(name).count("broker connection restored") == 2)
        yield fleet


def run_cli(fleet: LocalInstallation, *args: str, stdin: str = "") -> str:
    done = subprocess.run(
        [str(Path(sys.executable).with_name("warrener")), *args],
        env=os.environ | fleet.settings, input=stdin, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_services_started_before_their_servers_recover(fleet: LocalInstallation) -> None:
    assert "succeeded" in run_cli(fleet, "submit", "-", "--watch", stdin=WORKFLOW)
    for name in SERVICES:
        log = fleet.read_log(name)
        assert log.count('"broker unreachable, retrying"') <= 4, log  # Logged once per outage and connection.
        assert "rabbits" not in log
        assert "burrows" not in log


async def test_malformed_messages_are_dead_lettered_without_side_effects(
    fleet: LocalInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "succeeded" in run_cli(fleet, "submit", "-", "--watch", stdin=WORKFLOW)  # After this run, all queues exist.
    monkeypatch.setitem(encode.METHODS, "shortstr", _wrap_with_invalid_utf8(encode.METHODS["shortstr"]))
    async with await aio_pika.connect(fleet.rabbitmq.url) as connection:
        channel = await connection.channel()
        reports = await channel.get_exchange("warrener.reports", ensure=False)
        dispatches = await channel.get_exchange("warrener.dispatches", ensure=False)
        for kind, body in (("submit/1", b"{"), ("submit/2", b"{}"), ("n\0ul/1", b"{}"), (NO_UTF8, b"{}"), ("", b"")):
            await reports.publish(aio_pika.Message(body, type=kind, headers={"x": "\0"}), "submissions")
        await reports.publish(aio_pika.Message(b" " * 1_100_000, type="submit/1"), "submissions")
        await dispatches.publish(aio_pika.Message(b"{}", type="dispatches/1", headers={"signature": "00"}), "job")
    fleet.wait_until(
        "scheduler", lambda: len(json.loads(run_cli(fleet, "admin", "get", "dead-letters", "--json"))) >= 7
    )
    listed = run_cli(fleet, "admin", "get", "dead-letters")
    for reason in ("malformed", "this service supports submit/1", "n�ul/1", "???", "(none)", "(limit: ", "signed"):
        assert reason in listed
    assert "succeeded" in run_cli(fleet, "submit", "-", "--watch", stdin=WORKFLOW)
    assert fleet.is_running("scheduler")


def _wrap_with_invalid_utf8(right: Callable[[str], bytes]) -> Callable[[str], bytes]:
    """Wrap the AMQP string encoder so that it encodes `NO_UTF8` as invalid UTF-8."""
    return lambda token: b"\x03\xff\xfe\xfd" if token == NO_UTF8 else right(token)
