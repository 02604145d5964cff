"""Black-box tests of how a service process handles signals, errors and crash points."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from warrener.core.errors import InvalidSettingsError
from warrener.runtime import crash_points
from warrener_services import job_submission

SERVICE_SCRIPT = """
import asyncio, sys
from datetime import timedelta
from warrener.core.errors import InvalidSettingsError, BrokerUnavailableError
from warrener.runtime.crash_points import crash_point
from warrener.runtime.service import run_until_stopped
import structlog

async def main():
    print("up", flush=True)
    {body}

sys.exit(run_until_stopped(main, name="program", stop_timeout=timedelta(seconds={seconds})))
"""


def start(body: str, seconds: float = 20, **env: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", SERVICE_SCRIPT.format(body=body, seconds=seconds)],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env={**os.environ, **env},
    )  # fmt: skip


def ended(process: subprocess.Popen[str]) -> tuple[int, str]:
    _, errors = process.communicate(timeout=30)
    return process.returncode, errors


def started(body: str, seconds: float = 20) -> subprocess.Popen[str]:
    process = start(body, seconds)
    assert process.stdout is not None
    assert process.stdout.readline() == "up\n"
    return process


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_first_signal_stops_service_gracefully(number: signal.Signals) -> None:
    process = started("await asyncio.Event().wait()")
    process.send_signal(number)
    assert ended(process)[0] == 0


FORKING = """
    import multiprocessing, time
    def function():
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
        child.start()
        child.terminate()
        child.join(10)
        return child.exitcode
    print(await asyncio.to_thread(function), flush=True)
    await asyncio.sleep(0.2)
    print("still up", flush=True)
"""


@pytest.mark.slow
def test_signal_to_forked_child_does_not_stop_service() -> None:
    output, errors = start(FORKING.strip()).communicate(timeout=30)
    assert output == "up\n-15\nstill up\n", errors


STUBBORN = """
    while True:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            print("no", flush=True)
"""


@pytest.mark.slow
def test_second_signal_forces_exit_unless_it_immediately_follows_first() -> None:
    process = started(STUBBORN.strip())
    process.send_signal(signal.SIGTERM)
    assert process.stdout is not None
    assert process.stdout.readline() == "no\n"
    process.send_signal(signal.SIGTERM)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.6)
    process.send_signal(signal.SIGTERM)
    code, errors = ended(process)
    assert code == 1
    assert "received a second signal" in errors


@pytest.mark.slow
def test_service_exits_when_stop_timeout_expires() -> None:
    process = started(STUBBORN.strip(), seconds=0.2)
    process.send_signal(signal.SIGTERM)
    code, errors = ended(process)
    assert code == 1
    assert "the stop timeout expired" in errors


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "code"),
    [
        ('raise InvalidSettingsError("WARRENER_KEYS: no such directory")', 2),
        ('raise BrokerUnavailableError("WARRENER_KEYS: no such directory")', 1),
    ],
)
def test_expected_error_is_printed_as_one_line(body: str, code: int) -> None:
    assert ended(start(body)) == (code, "program: WARRENER_KEYS: no such directory\n")


@pytest.mark.slow
def test_unexpected_error_is_logged_as_json_with_traceback_without_passwords() -> None:
    code, errors = ended(start('raise ZeroDivisionError("amqp://me:secret@host/")'))
    assert code == 1
    [line] = errors.splitlines()
    record = json.loads(line)
    assert record["event"] == "service failed"
    assert "ZeroDivisionError" in record["exception"]
    assert "secret" not in line


@pytest.mark.slow
def test_armed_crash_point_kills_process_on_requested_pass() -> None:
    body = 'for n in range(3): print(n, flush=True); crash_point("worker.spooled")'
    process = start(body, WARRENER_CRASH_AT="worker.spooled:2")
    output, _ = process.communicate(timeout=30)
    assert (process.returncode, output) == (137, "up\n0\n1\n")
    code, errors = ended(start("pass", WARRENER_CRASH_AT="worker.spoiled"))
    assert code == 2
    assert "no crash point 'worker.spoiled'" in errors


def test_every_registered_worker_crash_point_is_used_in_code() -> None:
    places = Path(crash_points.__file__).parents[1] / "worker", Path(job_submission.__file__).parent
    source = "".join(path.read_text() for place in places for path in place.rglob("*.py"))
    for name in crash_points.CRASH_POINTS:
        if name.startswith("worker."):
            assert f'crash_point("{name}")' in source
    with pytest.raises(InvalidSettingsError):
        crash_points.arm("worker.spooled:x")
