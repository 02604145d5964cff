"""A job that dies with its host is told apart from one that is killed while its host goes on."""

from __future__ import annotations

import os
import signal

import pytest

from tests.contract.suites.targets import shell, start_job, wait_for_end
from tests.support.attempts import get_command_pid, get_runner_pid, is_alive
from tests.support.waiting import wait_until
from warrener.runner.protocol import EXTERNAL_STOP_MESSAGE
from warrener.targets.base import AfterCommand

WAITS = "echo up; while :; do sleep 0.05; done"


async def start_and_signal(target, job, number: signal.Signals):
    """Start a job, signal its processes, and return its handle and its runner's process ID once they have ended."""
    started = await start_job(target, job)
    await wait_until(lambda: target.open_output(started).read(100))
    command = get_command_pid(target.get_attempt_dir(started.ref))
    os.killpg(command, number)
    await wait_until(lambda: not is_alive(command))
    return started, get_runner_pid(target, started)


@pytest.mark.parametrize(
    ("script", "number"),
    [
        (WAITS, signal.SIGTERM),
        (WAITS, signal.SIGHUP),
        (f"trap 'exit 143' TERM; {WAITS}", signal.SIGTERM),
        (f"trap 'exit 129' HUP; {WAITS}", signal.SIGHUP),
    ],
    ids=["SIGTERM", "SIGHUP", "143", "129"],
)
async def test_job_that_dies_just_before_its_runner_was_stopped_from_outside(target, job, tmp_path, script, number):
    after = AfterCommand(["touch", str(tmp_path / "after")])
    started, runner_pid = await start_and_signal(target, job(*shell(script), after=after), number)
    os.kill(runner_pid, number)
    assert (await wait_for_end(target, started)).error == EXTERNAL_STOP_MESSAGE
    assert not (tmp_path / "after").exists()


@pytest.mark.parametrize("code", [0, 1])
async def test_any_exit_code_is_void_if_the_runner_had_the_signal_by_then(target, job, code):
    started = await start_job(target, job(*shell(f"trap 'exit {code}' TERM; {WAITS}")))
    await wait_until(lambda: target.open_output(started).read(100))
    runner_pid = get_runner_pid(target, started)
    command = get_command_pid(target.get_attempt_dir(started.ref))
    os.kill(runner_pid, signal.SIGSTOP)  # It then learns of both events at once.
    os.killpg(command, signal.SIGTERM)
    await wait_until(lambda: not is_alive(command))
    os.kill(runner_pid, signal.SIGTERM)
    os.kill(runner_pid, signal.SIGCONT)
    assert (await wait_for_end(target, started)).error == EXTERNAL_STOP_MESSAGE


async def test_job_that_dies_just_before_its_worker_stops_it_has_that_reason(target, job):
    started, _ = await start_and_signal(target, job(*shell(WAITS)), signal.SIGTERM)
    await target.kill(started, "revoked")
    assert (await wait_for_end(target, started)).stop_reason == "revoked"


async def test_job_that_is_killed_while_its_host_goes_on_fails(target, job):
    started, _ = await start_and_signal(target, job(*shell(WAITS)), signal.SIGTERM)
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.stop_reason, ended.error) == (-signal.SIGTERM, None, None)
