"""Attempts of jobs on a target, as its tests start them and look at them."""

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

from tests.support.waiting import until
from warrener.core.errors import TaskFailed
from warrener.core.ids import AttemptRef, RunId
from warrener.targets import attempt_dir
from warrener.targets.base import CannotTell, Job, Lost, Postponed, Seen, Started, State, Target
from warrener.targets.local import LocalTarget

REF = AttemptRef(RunId("0123456789abcdef"), 2, 1)
ENV = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}


def shell(script: str) -> tuple[str, str, str]:
    return ("/bin/sh", "-c", script)


def python(program: str) -> tuple[str, str, str]:
    return (sys.executable, "-c", program)


def soon(seconds: float) -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME) + seconds


async def start(target, job, ref=REF, lease_s=60.0, note="note"):
    """Start a job as soon as the target takes it."""
    while isinstance(begun := await target.start(ref, replace(job, lease_until_s=soon(lease_s)), note=note), Postponed):
        await asyncio.sleep(begun.again_s)
    return begun


def start_and_die(again: Callable[[], Target], job: Job) -> None:
    """Be a worker, in a process of its own, that is killed when it has started a job."""
    asyncio.run(start(again(), job))
    os.kill(os.getpid(), signal.SIGKILL)


async def mean_to_start(target, job, monkeypatch):
    """Leave an attempt as a worker does that dies before a runner has it."""
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", "/no/such/python")
        with pytest.raises(TaskFailed, match="no runner could be started"):
            await start(target, job)


async def end_of(target, started):
    while isinstance(state := (await target.look([started], 60))[started.ref], Seen | CannotTell):
        pass
    return state


async def end_all(target: Target) -> None:
    """End and forget whatever a test has left."""
    for left in await target.found():
        await target.end(left, "cancelled")
        await end_of(target, left)
        await target.forget(left)


def is_running(state: State) -> bool:
    return isinstance(state, Seen) and state.phase == "running"


async def is_lost(target, started):
    return isinstance((await target.look([started], 0))[started.ref], Lost)


def output_file(target, started):
    return attempt_dir.output_of(target.folder_of(started.ref))


def text_of(path: Path) -> str:
    return path.read_text() if path.exists() else ""


async def printed(target: Target, started: Started) -> dict[str, str]:
    """Return what a job printed: each stream, and `both` in their common order."""
    record, text = target.recorded(started), {"stdout": "", "stderr": "", "both": ""}
    while pieces := await asyncio.to_thread(record.read, 100_000):
        for stream, data, missing in pieces:
            said = (f"[{missing}]" if missing else "") + data.decode("latin-1")
            text[stream] += said
            text["both"] += said
    return text


async def has_said(target: Target, started: Started, text: str) -> bool:
    return text in (await printed(target, started))["stdout"]


async def has_printed(target: Target, started: Started, text: str) -> None:
    """Wait until a job has printed a text."""
    await until(lambda: has_said(target, started, text))


def alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] not in "ZX"
    except FileNotFoundError:
        return False


def carrying(mark: str) -> list[int]:
    """The living processes with a text in their environment."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdecimal() and mark.encode() in (entry / "environ").read_bytes():
                found.append(int(entry.name))
        except OSError:
            continue
    return [pid for pid in found if alive(pid)]


def runner_of(target: LocalTarget, started: Started) -> int:
    return int((target.folder_of(started.ref) / "runner").read_text().split()[0])


def command_of(folder: Path) -> int:
    """Return the process of a job's command, by the attempt's folder; 0 before its runner has started it."""
    runner = text_of(folder / "runner").partition(" ")[0]
    return int((text_of(Path(f"/proc/{runner}/task/{runner}/children")) or "0").split()[0])
