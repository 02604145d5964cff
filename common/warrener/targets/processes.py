"""Identifies, signals and waits for local processes safely despite PID reuse, and kills what dead runners leave."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import select
import signal
import time
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from functools import cache
from pathlib import Path
from typing import NamedTuple

from warrener.targets.runner import RLIMIT_LOCKS


class ProcessIdentity(NamedTuple):
    """Uniquely identifies a process. The PID alone is not enough, because PIDs are reused."""

    pid: int
    start_time: str
    boot_id: str


NO_PROCESS = ProcessIdentity(0, "", "")
"""The placeholder in the runner record of an attempt that must never start."""


@cache
def get_current_process() -> ProcessIdentity:
    """Return the identity of this process. Raises `OSError` if `/proc` cannot be read."""
    return ProcessIdentity(os.getpid(), _read_start_time(os.getpid()), get_boot_id())


async def wait_for_exit(process: ProcessIdentity) -> None:
    """Wait until a process has exited. It does not have to be a child of this process."""
    with open_pidfd(process) as pidfd:
        if pidfd is not None:
            await wait_readable(pidfd)


@contextlib.contextmanager
def open_pidfd(process: ProcessIdentity) -> Iterator[int | None]:
    """Yield a pidfd for exactly this process, or `None` if it no longer exists.

    Raises:
        OSError: If no file descriptor is available.
    """
    if process.pid == 0 or process.boot_id != get_boot_id():
        yield None
        return
    try:
        pidfd = os.pidfd_open(process.pid)
    except ProcessLookupError:
        yield None
        return
    try:
        # Open first and verify afterwards. If the PID has been reused, the start time differs.
        yield pidfd if _read_start_time(process.pid) == process.start_time else None
    finally:
        os.close(pidfd)


def send_signal(process: ProcessIdentity, number: signal.Signals) -> None:
    """Send a signal to exactly this process, if it still exists."""
    with open_pidfd(process) as descriptor:
        if descriptor is not None:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(descriptor, number)


def is_alive(process: ProcessIdentity) -> bool:
    """Return whether exactly this process is still running. A zombie counts as exited."""
    with open_pidfd(process) as descriptor:
        if descriptor is None:
            return False
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        return not poller.poll(0)


async def wait_readable(descriptor: int) -> None:
    """Wait until a descriptor is readable or its other end is closed."""
    loop = asyncio.get_running_loop()
    ready = loop.create_future()
    loop.add_reader(descriptor, _set_ready, ready)
    try:
        await ready
    finally:
        loop.remove_reader(descriptor)


def _set_ready(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)


def has_working_dir(process: ProcessIdentity, directory: Path) -> bool:
    """Return whether a directory is the working directory of a process."""
    try:
        return os.path.samestat(Path(f"/proc/{process.pid}/cwd").stat(), directory.stat())
    except OSError:
        return False


def kill_leftovers(runner: ProcessIdentity, env_markers: AbstractSet[bytes], rlimit_marker: int) -> None:
    """Kill the processes that a dead runner left behind, and wait up to 30 s for them to exit. This function blocks.

    Args:
        runner: The dead runner. All processes in its session are killed.
        env_markers: Environment entries of the form `NAME=value`. Processes that have one of them are killed.
        rlimit_marker: Processes with this soft RLIMIT_LOCKS value are killed.
    """
    deadline_s = time.monotonic() + 30
    while time.monotonic() < deadline_s:
        remaining = [pid for pid in _list_pids() if _is_leftover(pid, runner, env_markers, rlimit_marker)]
        if not remaining:
            return
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _is_leftover(pid: int, runner: ProcessIdentity, env_markers: AbstractSet[bytes], rlimit_marker: int) -> bool:
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if fields[0] in b"ZX":
            return False
        if resource.prlimit(pid, RLIMIT_LOCKS)[0] == rlimit_marker or _is_in_session(int(fields[3]), runner):
            return True
        return not env_markers.isdisjoint(Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


def _is_in_session(session: int, runner: ProcessIdentity) -> bool:
    # While a session has members, the kernel does not reuse its leader's PID.
    return runner.pid > 0 and session == runner.pid and _read_start_time(session) in ("", runner.start_time)


def _list_pids() -> list[int]:
    names = (entry.name for entry in Path("/proc").iterdir())
    return [int(name) for name in names if name.isdecimal() and int(name) != os.getpid()]


def _read_start_time(pid: int) -> str:
    """Return a process's start time in the format that runners record, or an empty string if it does not exist.

    Raises:
        OSError: If `/proc` cannot be read for another reason.
    """
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19].decode()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return ""


@cache
def get_boot_id() -> str:
    """Return the kernel's boot ID, which changes with every reboot. Raises `OSError` if it cannot be read."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
