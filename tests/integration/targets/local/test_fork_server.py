"""The fork server that starts runners may hang, fail or die at any time, and runners inherit nothing from it."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.contract.suites.targets import REF, read_output, shell, start_job, wait_for_end
from tests.support.attempts import get_runner_pid, is_alive
from tests.support.waiting import wait_until
from warrener.core.errors import TaskFailedError
from warrener.model.ids import AttemptRef
from warrener.targets import local, runner_pool

NEXT = AttemptRef(REF.run, REF.n, REF.attempt + 1)
BREAKS = f"""
import _socket, sys
sys.path.append({str(runner_pool.RUNNER_SCRIPT.parents[2])!r})
from warrener.runner import fork_server, job
def claim_attempt():
    raise ValueError("no such luck")
fork_server.claim_attempt = claim_attempt
fork_server.serve(_socket.socket(fileno=0), None, lambda: True)
"""


def read_stat_field(pid: int, number: int) -> int:
    """Return a field of /proc/PID/stat, numbered as in proc(5)."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[number - 3])


def get_fork_server_pid(target, started) -> int:
    return read_stat_field(get_runner_pid(target, started), 4)


class TestForkServer:
    async def test_killed_fork_server_is_replaced_and_its_runners_continue(self, target, job, tmp_path):
        first = await start_job(target, job(*shell("while [ ! -e go ]; do sleep 0.02; done; exit 3")))
        killed = get_fork_server_pid(target, first)
        os.kill(killed, signal.SIGKILL)
        await wait_until(lambda: not is_alive(killed))
        second = await start_job(target, job("true"), ref=NEXT)
        assert (await wait_for_end(target, second)).exit_code == 0
        (tmp_path / "go").touch()
        assert (await wait_for_end(target, first)).exit_code == 3
        assert not Path(f"/proc/{killed}").exists()

    async def test_frozen_fork_server_is_replaced(self, target, job, monkeypatch):
        first = await start_job(target, job("sleep", "60"))
        os.kill(get_fork_server_pid(target, first), signal.SIGSTOP)
        with monkeypatch.context() as patch:
            patch.setattr(local, "START_TIMEOUT_S", 0.3)
            with pytest.raises(TaskFailedError, match=r"did not start within 0\.3 s"):
                await start_job(target, job("true"), ref=NEXT)
        assert "never started" in (await wait_for_end(target, await start_job(target, job("true"), ref=NEXT))).reason
        third = await start_job(target, job("true"), ref=AttemptRef(REF.run, 7, 1))
        assert (await wait_for_end(target, third)).exit_code == 0

    async def test_fork_server_start_failure_is_reported(self, target, job, tmp_path, monkeypatch):
        monkeypatch.setattr(runner_pool, "RUNNER_SCRIPT", tmp_path / "missing.py")
        with pytest.raises(TaskFailedError, match="no runner could be started"):
            await start_job(target, job("true"))

    async def test_immediate_runner_crash_is_reported_with_reason(self, target, job, tmp_path, monkeypatch):
        (tmp_path / "breaks.py").write_text(BREAKS)
        monkeypatch.setattr(runner_pool, "RUNNER_SCRIPT", tmp_path / "breaks.py")
        with pytest.raises(TaskFailedError, match=r"(?s)exited immediately: .*no such luck"):
            await start_job(target, job("true"))


class TestRunner:
    async def test_runner_inherits_nothing_from_fork_server(self, target, job):
        started = await start_job(target, job("sleep", "60"))
        runner, directory = get_runner_pid(target, started), target.get_attempt_dir(started.ref)
        await wait_until((directory / "log.0").exists)
        process = Path(f"/proc/{runner}")
        # The runner leads its own session.
        assert (read_stat_field(runner, 6), process.joinpath("cwd").resolve()) == (runner, directory)
        assert (process / "environ").read_bytes() == b""
        assert (process / "cmdline").read_bytes().rstrip(b"\0") == b"runner " + os.fsencode(directory)
        opened = {path.name: os.path.realpath(path) for path in (process / "fd").iterdir()}
        # The only socket is the runner's own connection to the worker.
        assert [number for number, name in opened.items() if "socket:" in name or "memfd" in name] == ["3"]

    async def test_command_gets_default_signals_and_only_standard_streams(self, target, job):
        script = "grep -E 'Sig(Blk|Ign)' /proc/self/status; ls /proc/self/fd"
        started = await start_job(target, job(*shell(script)))
        await wait_for_end(target, started)
        text = (await read_output(target, started))["stdout"].split()
        assert [int(mask, 16) & 0x7FFFFFFF for mask in text[1:4:2]] == [0, 0]
        assert text[4:] == ["0", "1", "2", "3"]  # `ls` itself opened the last descriptor.
