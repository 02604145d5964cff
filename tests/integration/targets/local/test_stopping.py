"""Stopping a job on the local target leaves no processes behind, whatever the job does to its runner."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import psutil
import pytest

from tests.contract.suites.targets import get_deadline_s, shell, start_job, wait_for_end
from tests.support.attempts import (
    find_pids_with_env,
    get_command_pid,
    get_runner_pid,
    is_alive,
    is_lost,
    output_file,
    python,
    read_text_or_empty,
)
from tests.support.waiting import wait_until
from warrener.targets.base import JobLost
from warrener.targets.local import LocalTarget


class TestStops:
    async def test_job_killed_before_start_never_runs(self, target, job, tmp_path):
        started = await start_job(target, job(*shell("echo ran >> count")), lease_s=-1)
        await wait_for_end(target, started)
        for name in ("runner", "exit.json"):
            (target.get_attempt_dir(started.ref) / name).unlink()
        (target.get_attempt_dir(started.ref) / "unstarted").touch()
        target = LocalTarget(tmp_path / "attempts")
        await target.kill(started, "cancelled")
        assert (await wait_for_end(target, await start_job(target, job("true")))).stop_reason == "cancelled"
        assert read_text_or_empty(tmp_path / "count") == ""

    async def test_lease_expiry_stops_job_without_worker(self, target, job):
        started = await start_job(target, job("sleep", "60"), lease_s=0.3)
        await wait_until((target.get_attempt_dir(started.ref) / "exit.json").exists)
        assert (await wait_for_end(target, started)).stop_reason == "lease"
        assert find_pids_with_env(str(output_file(target, started))) == []

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("is_extended", "end", "text"), [(True, (0, None), "done\n"), (False, (-9, "revoked"), "")]
    )
    async def test_job_is_suspended_until_a_scheduler_decides(self, target, job, tmp_path, *, is_extended, end, text):
        waits = "trap 'echo late >count' TERM; echo $$ >pid; until [ -e go ]; do sleep 0.05; done; echo done >count"
        started = await start_job(
            target, job("setsid", "-fw", *shell(waits), timeout_s=6, max_suspension_s=600), lease_s=3
        )
        process = psutil.Process(int(await wait_until(lambda: read_text_or_empty(tmp_path / "pid"))))
        await wait_until(lambda: process.status() in (psutil.STATUS_STOPPED, psutil.STATUS_DISK_SLEEP))  # Or in vfork.
        await wait_until(lambda: get_deadline_s(0) > started.lease_until_s + 3.5)  # This outlasts the timeout.
        (tmp_path / "go").touch()
        await (target.extend_lease(started, get_deadline_s(60)) if is_extended else target.kill(started, "revoked"))
        ended = await wait_for_end(target, started)
        assert ((ended.exit_code, ended.stop_reason), read_text_or_empty(tmp_path / "count")) == (end, text)

    @pytest.mark.slow
    async def test_lease_that_was_lifted_can_be_set_again(self, target, job):
        started = await start_job(target, job("sleep", "60"), lease_s=3)
        await wait_until(lambda: get_command_pid(target.get_attempt_dir(started.ref)))
        await target.extend_lease(started, float("inf"))
        await wait_until(lambda: get_deadline_s(0) > started.lease_until_s + 0.5)
        assert not (target.get_attempt_dir(started.ref) / "exit.json").exists()
        await target.extend_lease(started, get_deadline_s(0))
        assert (await wait_for_end(target, started)).stop_reason == "lease"

    async def test_job_with_expired_lease_does_not_start(self, target, job, tmp_path):
        started = await start_job(target, job(*shell("echo ran >> count")), lease_s=-1)
        assert (await wait_for_end(target, started)).stop_reason == "lease"
        assert read_text_or_empty(tmp_path / "count") == ""

    async def test_job_that_ignores_sigterm_is_killed(self, target, job, tmp_path):
        started = await start_job(
            target, job(*shell("trap '' TERM; touch set; sleep 60 & wait; sleep 60"), grace_s=0.3)
        )
        await wait_until((tmp_path / "set").exists)
        await target.kill(started, "cancelled")
        ended = await wait_for_end(target, started)
        assert (ended.stop_reason, ended.exit_code) == ("cancelled", -signal.SIGKILL)
        assert find_pids_with_env(str(output_file(target, started))) == []

    async def test_frozen_command_is_stopped(self, target, job):
        started = await start_job(target, job(*shell("kill -STOP $$; sleep 60"), grace_s=0.5))
        command = await wait_until(lambda: get_command_pid(target.get_attempt_dir(started.ref)))
        await wait_until(lambda: Path(f"/proc/{command}/stat").read_text().rpartition(")")[2].split()[0] == "T")
        await target.kill(started, "cancelled")
        assert (await wait_for_end(target, started)).stop_reason == "cancelled"

    async def test_job_that_froze_its_runner_is_stopped(self, target, job):
        started = await start_job(target, job(*shell("kill -STOP $PPID; sleep 60"), grace_s=0.5))
        await wait_until(lambda: get_runner_state(target, started) == "T")
        await target.kill(started, "cancelled")
        assert (await wait_for_end(target, started)).stop_reason == "cancelled"

    async def test_job_that_keeps_freezing_its_runner_is_killed(self, target, job, monkeypatch):
        monkeypatch.setattr("warrener.targets.local.STOP_TIMEOUT_S", 1.0)
        script = "trap '' TERM; while :; do kill -STOP $PPID; done"
        started = await start_job(target, job(*shell(script), grace_s=60))
        await wait_until(lambda: get_runner_state(target, started) == "T")
        await target.kill(started, "cancelled")
        assert "the runner died" in (await wait_for_end(target, started)).reason
        assert find_pids_with_env(str(output_file(target, started))) == []


def get_runner_state(target, started):
    runner = int(read_text_or_empty(target.get_attempt_dir(started.ref) / "runner").split()[0])
    return Path(f"/proc/{runner}/stat").read_text().rpartition(")")[2].split()[0]


DAEMON = """
import os, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        for fd in (0, 1, 2):
            os.close(fd)
        open("daemon.new", "w").write(str(os.getpid()))
        os.rename("daemon.new", "daemon")
        os.execve("/bin/sleep", ["sleep", "300"], {})
    os._exit(0)
while not os.path.exists("daemon"):
    time.sleep(0.01)
"""


STORM = """
import os, time
for _ in range(40):
    if os.fork() == 0:
        os.setsid()
        break
end = time.monotonic() + 20
open("storm", "w").close()
while time.monotonic() < end:
    try:
        if os.fork():
            os._exit(0)
    except OSError:
        pass
    if os.getpid() % 3 == 0:
        os.setsid() if os.getpid() != os.getpgrp() else None
"""


class TestProcessCleanup:
    async def test_daemon_is_killed_when_command_exits(self, target, job, tmp_path):
        ended = await wait_for_end(target, await start_job(target, job(*python(DAEMON))))
        assert ended.exit_code == 0
        assert not is_alive(int(read_text_or_empty(tmp_path / "daemon")))

    async def test_daemon_is_killed_when_job_is_stopped(self, target, job, tmp_path):
        started = await start_job(target, job(*python(DAEMON + "\ntime.sleep(60)"), grace_s=0.2))
        daemon = int(await wait_until(lambda: read_text_or_empty(tmp_path / "daemon")))
        await target.kill(started, "cancelled")
        await wait_for_end(target, started)
        assert not is_alive(daemon)

    @pytest.mark.slow
    async def test_rapidly_forking_processes_are_all_killed(self, target, job, tmp_path):
        started = await start_job(target, job(*python(STORM), grace_s=0.1))
        await wait_until(
            lambda: (tmp_path / "storm").exists() or (target.get_attempt_dir(started.ref) / "exit.json").exists()
        )
        await target.kill(started, "cancelled")
        ended = await wait_for_end(target, started)
        assert ended.error is None
        assert find_pids_with_env(str(output_file(target, started))) == []

    async def test_processes_are_killed_when_runner_is_killed(self, target, job, tmp_path):
        script = "setsid sleep 300 & sleep 300 & echo $$ > pid; mv pid shell; wait"
        started = await start_job(target, job(*shell(script)))
        await wait_until((tmp_path / "shell").exists)
        os.kill(get_runner_pid(target, started), signal.SIGKILL)
        ended = await wait_for_end(target, started)
        assert "the runner died" in ended.reason
        assert find_pids_with_env(str(output_file(target, started))) == []

    async def test_process_with_new_session_and_empty_environment_is_killed(self, target, job, tmp_path):
        escapes = "setsid env -i /bin/sh -c 'echo $$ > pid; exec /bin/sleep 300' &"
        started = await start_job(
            target, job(*shell(f"{escapes} until [ -s pid ]; do sleep 0.01; done; kill -9 $PPID"))
        )
        assert isinstance(await wait_for_end(target, started), JobLost)
        assert not is_alive(int(read_text_or_empty(tmp_path / "pid")))

    async def test_processes_of_lost_job_are_killed(self, target, job, tmp_path):
        started = await start_job(target, job(*shell("setsid sleep 300 & touch there; wait")))
        await wait_until((tmp_path / "there").exists)
        assert not await is_lost(target, started)
        os.kill(get_runner_pid(target, started), signal.SIGKILL)
        assert isinstance(await wait_for_end(target, started), JobLost)
        assert find_pids_with_env(str(output_file(target, started))) == []

    @pytest.mark.parametrize("timeout_s", [None, 300])
    async def test_command_dies_with_runner_without_worker(self, target, job, tmp_path, timeout_s):
        started = await start_job(target, job(*shell("echo up; exec sleep 300"), timeout_s=timeout_s))
        await wait_until(lambda: target.open_output(started).read(100))
        command = get_command_pid(target.get_attempt_dir(started.ref))
        target.close()
        os.kill(get_runner_pid(target, started), signal.SIGKILL)
        await wait_until(lambda: not is_alive(command))
        assert "the runner died" in (await wait_for_end(LocalTarget(tmp_path / "attempts"), started)).reason

    @pytest.mark.parametrize("timeout_s", [None, 600])
    async def test_pipeline_dies_with_runner_without_worker(self, target, job, timeout_s):
        script = "sleep 300 | { echo up; sleep 300; }"
        started = await start_job(target, job(*shell(script), timeout_s=timeout_s))
        await wait_until(lambda: target.open_output(started).read(100))
        target.close()
        os.kill(get_runner_pid(target, started), signal.SIGKILL)
        await wait_until(lambda: not find_pids_with_env(str(output_file(target, started))))

    async def test_sigterm_to_runner_from_other_process_is_reported_as_error(self, target, job):
        started = await start_job(target, job("sleep", "300"))
        await wait_until(lambda: get_command_pid(target.get_attempt_dir(started.ref)))
        os.kill(get_runner_pid(target, started), signal.SIGTERM)
        ended = await wait_for_end(target, started)
        assert "a process other than its worker" in ended.error
        assert ended.stop_reason is None
