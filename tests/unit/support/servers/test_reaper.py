"""Tests that servers exit with the process that started them, even if that process is killed."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.attempts import is_alive
from tests.support.waiting import wait_until_sync

ROOT = Path(__file__).parents[4]
SCRIPT = """
import sys, time
from pathlib import Path
from tests.support.servers.process import ManagedProcess
directory = Path(sys.argv[1])
for number in range(2):
    command = ["sh", "-c", "setsid sleep 60 & sleep 60 & echo $! >> pids; wait"]
    ManagedProcess.start("server", command, log=directory / "log", cwd=directory)
print(flush=True)
time.sleep(60)
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_servers_exit_with_parent_process(tmp_path: Path, number: signal.Signals) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", SCRIPT, tmp_path], cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as parent:
        assert parent.stdout is not None
        parent.stdout.readline()
        wait_until_sync(lambda: len(pids(tmp_path)) == 2)
        assert all(map(is_alive, pids(tmp_path)))
        parent.send_signal(number)
    wait_until_sync(lambda: not any(map(is_alive, pids(tmp_path))))


def pids(directory: Path) -> list[int]:
    written = directory / "pids"
    return [int(pid) for pid in written.read_text().split()] if written.exists() else []
