"""Jobs on the local target: how their runners start and finish, and what other processes can see of them."""

from __future__ import annotations

import threading
from pathlib import Path

from tests.contract.suites.targets import ENV, REF, get_deadline_s, read_output, shell, start_job, wait_for_end
from tests.support.attempts import get_runner_pid, is_alive, leave_unstarted_attempt, read_text_or_empty
from tests.support.waiting import wait_until
from warrener.model.ids import AttemptRef
from warrener.targets import attempt_dir, local
from warrener.targets.base import Job, JobActive
from warrener.targets.local import LocalTarget


class TestStartErrors:
    async def test_error_names_missing_command(self, target, job):
        ended = await wait_for_end(target, await start_job(target, job("no-such-command-here")))
        assert ended.error == "the command no-such-command-here cannot be started: there is no such file"

    async def test_non_executable_command_reports_permission_denied(self, target, job, tmp_path):
        (tmp_path / "plain").write_text("hello")
        (tmp_path / "plain").chmod(0o600)
        ended = await wait_for_end(target, await start_job(target, job("./plain")))
        assert "permission denied" in ended.error

    async def test_missing_script_interpreter_is_reported(self, target, job, tmp_path):
        (tmp_path / "from-windows").write_bytes(b"#!/bin/sh\r\necho hello\r\n")
        (tmp_path / "from-windows").chmod(0o700)
        ended = await wait_for_end(target, await start_job(target, job("./from-windows")))
        assert "the file exists, but its interpreter does not" in ended.error

    async def test_missing_working_directory_is_reported(self, target, tmp_path, monkeypatch):
        work = Job(argv=["true"], directory=tmp_path / "away", env=ENV)
        await leave_unstarted_attempt(target, work, monkeypatch)
        (tmp_path / "away").rmdir()
        ended = await wait_for_end(target, await start_job(target, work))
        assert "away cannot be entered: there is no such file" in ended.error


class TestPolling:
    async def test_slow_cleanup_of_one_job_does_not_delay_poll(self, target, job, monkeypatch):
        """A job may leave so much behind that cleaning up after it takes a long time."""
        settle, cleared, slow = attempt_dir.resolve_final_state, threading.Event(), AttemptRef(REF.run, 0, 1)

        def settled(directory, process):
            if directory == target.get_attempt_dir(slow):
                cleared.wait(20)
            return settle(directory, process)

        monkeypatch.setattr(local.disk, "resolve_final_state", settled)
        first, second = (
            await start_job(target, job(*shell("kill -9 $PPID")), ref=slow),
            await start_job(target, job("true")),
        )
        await wait_until(lambda: not is_alive(get_runner_pid(target, first)))
        seen = await target.poll([first, second], 60)
        cleared.set()
        assert (seen[first.ref], seen[second.ref].exit_code) == (JobActive("running"), 0)
        await wait_for_end(target, first)

    async def test_unstarted_attempt_is_reported_as_waiting(self, target, job, monkeypatch):
        await leave_unstarted_attempt(target, job("true"), monkeypatch)
        [found] = await target.list_jobs()
        assert (await target.poll([found], 0))[REF].phase == "queued"
        assert (await wait_for_end(target, await start_job(target, job("true")))).exit_code == 0


class TestUnstartedAttempts:
    async def test_recorded_attempt_without_runner_can_be_started(self, target, job, tmp_path, monkeypatch):
        work = job(*shell("echo ran >> count"))
        await leave_unstarted_attempt(target, work, monkeypatch)
        (found,) = await LocalTarget(tmp_path / "attempts").list_jobs()
        assert found.ref == REF
        ended = await wait_for_end(target, await start_job(target, work))
        assert ended.exit_code == 0
        assert read_text_or_empty(tmp_path / "count") == "ran\n"

    async def test_attempt_killed_before_start_never_starts(self, target, job, tmp_path, monkeypatch):
        work = job(*shell("echo ran >> count"))
        await leave_unstarted_attempt(target, work, monkeypatch)
        [found] = await target.list_jobs()
        await target.kill(found, "cancelled")
        assert "never started" in (await wait_for_end(target, found)).reason
        assert "never started" in (await wait_for_end(target, await start_job(target, work))).reason
        assert read_text_or_empty(tmp_path / "count") == ""


class TestCleanup:
    async def test_clean_up_removes_all_files_and_is_idempotent(self, target, job, tmp_path):
        started = await start_job(target, job("true"))
        await wait_for_end(target, started)
        await target.clean_up(started)
        assert await target.list_jobs() == []
        assert list((tmp_path / "attempts").iterdir()) == []
        await target.clean_up(started)
        await target.extend_lease(started, get_deadline_s(5))
        await target.kill(started, "cancelled")

    async def test_no_zombie_is_left(self, target, job):
        started = await start_job(target, job("true", secrets={"A": "b"}))  # This runner is not reused.
        pid = get_runner_pid(target, started)
        await wait_for_end(target, started)
        await wait_until(lambda: not Path(f"/proc/{pid}").exists())


class TestSecrets:
    async def test_secrets_reach_only_command(self, target, job, tmp_path):
        script = 'echo "$PASSWORD" > new; mv new told; while [ ! -e go ]; do sleep 0.02; done'
        started = await start_job(target, job(*shell(script), secrets={"PASSWORD": "canary-7261"}))
        await wait_until((tmp_path / "told").exists)
        assert read_text_or_empty(tmp_path / "told") == "canary-7261\n"
        runner = Path(f"/proc/{get_runner_pid(target, started)}")
        assert b"canary" not in (runner / "cmdline").read_bytes() + (runner / "environ").read_bytes()
        (tmp_path / "go").touch()
        await wait_for_end(target, started)
        for path in filter(Path.is_file, target.get_attempt_dir(started.ref).rglob("*")):
            assert b"canary" not in path.read_bytes(), path

    async def test_attempt_directory_is_private(self, target, job):
        started = await start_job(target, job("true"))
        await wait_for_end(target, started)
        assert target.get_attempt_dir(started.ref).stat().st_mode & 0o777 == 0o700

    async def test_command_does_not_inherit_worker_environment(self, target, job, monkeypatch):
        monkeypatch.setenv("WARRENER_BROKER", "amqp://user:canary@host")
        started = await start_job(target, job("env"))
        await wait_for_end(target, started)
        assert "canary" not in str(await read_output(target, started))
