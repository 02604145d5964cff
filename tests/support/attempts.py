"""Helpers for the target tests, which start job attempts on a target and inspect them."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from warrener.core.errors import TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.targets import attempt_dir
from warrener.targets.base import Job, JobActive, JobHandle, JobLost, JobPostponed, JobStatus, JobStatusUnknown, Target
from warrener.targets.local import LocalTarget

REF = AttemptRef(RunId("0123456789abcdef"), 2, 1)
ENV = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}


def shell(script: str) -> tuple[str, str, str]:
    return ("/bin/sh", "-c", script)


def python(program: str) -> tuple[str, str, str]:
    return (sys.executable, "-c", program)


def get_deadline_s(seconds: float) -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME) + seconds


async def start(target, job, ref=REF, lease_s=60.0, note="note"):
    """Start a job, and retry for as long as the target postpones it."""
    while isinstance(
        begun := await target.start(ref, replace(job, lease_until_s=get_deadline_s(lease_s)), metadata=note),
        JobPostponed,
    ):
        await asyncio.sleep(begun.retry_after_s)
    return begun


def start_and_die(make_target: Callable[[], Target], job: Job) -> None:
    """Start a job and then kill the current process, to simulate a worker crash. Run this in a separate process."""
    asyncio.run(start(make_target(), job))
    os.kill(os.getpid(), signal.SIGKILL)


async def leave_unstarted_attempt(target, job, monkeypatch):
    """Leave an attempt in the state that results when a worker dies before the runner has started."""
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", "/no/such/python")
        with pytest.raises(TaskFailedError, match="no runner could be started"):
            await start(target, job)


async def wait_for_end(target, started):
    while isinstance(state := (await target.poll([started], 60))[started.ref], JobActive | JobStatusUnknown):
        pass
    return state


async def cancel_all(target: Target) -> None:
    """Kill and clean up all jobs that a test left on the target."""
    for left in await target.list_jobs():
        await target.kill(left, "cancelled")
        await wait_for_end(target, left)
        await target.clean_up(left)


def is_running(state: JobStatus) -> bool:
    return isinstance(state, JobActive) and state.phase == "running"


async def is_lost(target, started):
    return isinstance((await target.poll([started], 0))[started.ref], JobLost)


def output_file(target, started):
    return attempt_dir.get_output_path(target.get_attempt_dir(started.ref))


def read_text_or_empty(path: Path) -> str:
    return path.read_text() if path.exists() else ""


async def read_output(target: Target, started: JobHandle) -> dict[str, str]:
    """Return a job's output by stream: `stdout`, `stderr`, and `both` with the two interleaved in order."""
    record, text = target.open_output(started), {"stdout": "", "stderr": "", "both": ""}
    while pieces := await asyncio.to_thread(record.read, 100_000):
        for stream, data, missing in pieces:
            chunk = (f"[{missing}]" if missing else "") + data.decode("latin-1")
            text[stream] += chunk
            text["both"] += chunk
    return text


async def output_contains(target: Target, started: JobHandle, text: str) -> bool:
    return text in (await read_output(target, started))["stdout"]


async def wait_for_output(target: Target, started: JobHandle, text: str) -> None:
    """Wait until the job's standard output contains `text`."""
    await wait_until(lambda: output_contains(target, started, text))


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] not in "ZX"
    except FileNotFoundError:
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
