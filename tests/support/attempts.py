"""Helpers for the target tests, which start job attempts on a target and inspect them."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.contract.suites.targets import start_job
from warrener.core.errors import TaskFailedError
from warrener.targets import attempt_creation
from warrener.targets.base import JobHandle, JobLost
from warrener.targets.local import LocalTarget


def python(program: str) -> tuple[str, str, str]:
    return (sys.executable, "-c", program)


async def leave_unstarted_attempt(target, job, monkeypatch):
    """Leave an attempt in the state that results when a worker dies before the runner has started."""
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", "/no/such/python")
        with pytest.raises(TaskFailedError, match="no runner could be started"):
            await start_job(target, job)


async def is_lost(target, started):
    return isinstance((await target.poll([started], 0))[started.ref], JobLost)


def output_file(target, started):
    return attempt_creation.get_output_path(target.get_attempt_dir(started.ref))


def read_text_or_empty(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):  # The second means that it ended while it was read.
        return False


def find_pids_with_env(marker: str) -> list[int]:
    """Return the IDs of the live processes whose environment contains `marker`."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdecimal() and marker.encode() in (entry / "environ").read_bytes():
                found.append(int(entry.name))
        except OSError:
            continue
    return [pid for pid in found if is_alive(pid)]


def get_runner_pid(target: LocalTarget, started: JobHandle) -> int:
    return int((target.get_attempt_dir(started.ref) / "runner").read_text().split()[0])


def get_command_pid(directory: Path) -> int:
    """Return the process ID of the command in an attempt directory, or 0 if the runner has not started it yet."""
    runner = read_text_or_empty(directory / "runner").partition(" ")[0]
    return int((read_text_or_empty(Path(f"/proc/{runner}/task/{runner}/children")) or "0").split()[0])
