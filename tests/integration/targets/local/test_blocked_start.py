"""A job can be stopped while the kernel is still loading its command, for example from a hung file server."""

from __future__ import annotations

import asyncio
import fcntl
import signal

import pytest

from tests.contract.suites.targets import start_job, wait_for_end
from tests.support.waiting import wait_until
from warrener.targets.base import CheckpointConfig


@pytest.fixture
def script(tmp_path):
    """Provide an open script with a file lease, which blocks every attempt to execute it for 45 s."""
    path = tmp_path / "script"
    path.write_text("#!/bin/sh\n: > ran\n")
    path.chmod(0o700)
    with path.open() as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # Unlike SIGIO, this signal is ignored by default.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield file


@pytest.mark.sampled
@pytest.mark.parametrize("timeout_s", [None, 300])
@pytest.mark.parametrize("reason", ["lease", "cancelled"])
async def test_blocked_command_is_stopped_and_never_runs(target, job, script, tmp_path, reason, timeout_s):  # noqa: PLR0917
    started = await start_job(target, job(script.name, timeout_s=timeout_s), lease_s=2 if reason == "lease" else 300)
    if reason == "cancelled":
        await wait_until(lambda: fcntl.fcntl(script, fcntl.F_GETLEASE) != fcntl.F_WRLCK)
        await target.kill(started, reason)
    assert (await asyncio.wait_for(wait_for_end(target, started), 15)).stop_reason == reason
    assert not (tmp_path / "ran").exists()


async def test_checkpoint_that_is_due_before_command_exists_does_not_kill_runner(target, job):
    started = await start_job(target, job("sleep", "300", checkpoint=CheckpointConfig("USR1", 1, 1e-6)))
    assert (await wait_for_end(target, started)).exit_code == -signal.SIGUSR1
