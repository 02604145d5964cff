"""Identifies, signals and waits for local processes safely despite PID reuse, and kills what dead runners leave."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Set as AbstractSet
from functools import cache
from typing import NamedTuple

from warrener.core.system.host import BOOT_ID
from warrener.core.system.processes import ProcessStatus, is_running, list_pids, read_environment
from warrener.core.system.supervision import has_process_marker

_MIN_POLL_S = 0.002
_MAX_POLL_S = 0.5


class ProcessIdentity(NamedTuple):
    """Uniquely identifies a process. The PID alone is not enough, because PIDs are reused."""

    pid: int
    start_time: str
    boot_id: str


NO_PROCESS = ProcessIdentity(0, "", "")
"""The placeholder in the runner record of an attempt that must never start."""


@cache
def get_current_process() -> ProcessIdentity:
    """Return the identity of this process."""
    return ProcessIdentity(os.getpid(), ProcessStatus(os.getpid()).start_time, BOOT_ID)


async def wait_for_exit(process: ProcessIdentity) -> None:
    """Wait until a process has exited. It does not have to be a child of this process."""
    pause_s = _MIN_POLL_S
    while is_alive(process):
        await asyncio.sleep(pause_s)
        pause_s = min(1.5 * pause_s, _MAX_POLL_S)


def send_signal(process: ProcessIdentity, number: signal.Signals) -> None:
    """Send a signal to exactly this process, if it still exists."""
    if is_alive(process):  # The kernel assigns PIDs in a cycle, so it does not reuse this one a moment later.
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


def is_alive(process: ProcessIdentity) -> bool:
    """Return whether exactly this process is still running. A zombie counts as exited."""
    return process.boot_id == BOOT_ID and is_running(process.pid, process.start_time)


async def wait_readable(descriptor: int) -> None:
    """Wait until a descriptor is readable or its other end is closed."""
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)


def kill_leftovers(runner: ProcessIdentity, env_markers: AbstractSet[bytes], marker: int) -> None:
    """Kill the processes that a dead runner left behind, and wait up to 30 s for them to exit. This function blocks.

    Args:
        runner: The dead runner. All processes in its session are killed.
        env_markers: Environment entries of the form `NAME=value`. Processes that have one of them are killed.
        marker: Processes with this number from `set_process_marker` are killed.
    """
    deadline_s = time.monotonic() + 30
    while time.monotonic() < deadline_s:
        remaining = [pid for pid in list_pids() if _is_leftover(pid, runner, env_markers, marker)]
        if not remaining:
            return
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _is_leftover(pid: int, runner: ProcessIdentity, env_markers: AbstractSet[bytes], marker: int) -> bool:
    status = ProcessStatus(pid)
    if pid == os.getpid() or not status.is_running:
        return False
    return (
        has_process_marker(pid, marker)
        or _is_in_session(status.session, runner)
        or not env_markers.isdisjoint(read_environment(pid))
    )


def _is_in_session(session: int, runner: ProcessIdentity) -> bool:
    # While a session has members, the kernel does not reuse its leader's PID.
    is_same_number = runner.boot_id == BOOT_ID and session == runner.pid
    return is_same_number and ProcessStatus(session).start_time in ("", runner.start_time)
