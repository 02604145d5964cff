"""Processes on this host, named for good, and the leftovers of dead runners."""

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


class Process(NamedTuple):
    """A process, named for good: its number alone may come again."""

    pid: int
    started: str
    boot: str


NOBODY = Process(0, "", "")
"""Stands in the record of an attempt that must never start."""


@cache
def this_process() -> Process:
    """Return this process. Raises OSError."""
    return Process(os.getpid(), _start_time(os.getpid()), boot())


async def ended(process: Process) -> None:
    """Wait until a process, child or not, has ended."""
    with opened(process) as pidfd:
        if pidfd is not None:
            await readable(pidfd)


@contextlib.contextmanager
def opened(process: Process) -> Iterator[int | None]:
    """Lend a descriptor of exactly this process; None if it is gone. Raises OSError if no descriptor is left."""
    if process.pid == 0 or process.boot != boot():
        yield None
        return
    try:
        pidfd = os.pidfd_open(process.pid)
    except ProcessLookupError:
        yield None
        return
    try:
        # Opened first, checked afterwards: if the number belongs to another process now, the start time differs.
        yield pidfd if _start_time(process.pid) == process.started else None
    finally:
        os.close(pidfd)


def tell(process: Process, number: signal.Signals) -> None:
    """Send a signal to exactly this process, if it still exists."""
    with opened(process) as descriptor:
        if descriptor is not None:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(descriptor, number)


def lives(process: Process) -> bool:
    """Tell whether exactly this process still runs. A zombie has ended."""
    with opened(process) as descriptor:
        if descriptor is None:
            return False
        asked = select.poll()
        asked.register(descriptor, select.POLLIN)
        return not asked.poll(0)


async def readable(descriptor: int) -> None:
    """Wait until a descriptor can be read, or its other side is closed."""
    loop = asyncio.get_running_loop()
    ready = loop.create_future()
    loop.add_reader(descriptor, _tell, ready)
    try:
        await ready
    finally:
        loop.remove_reader(descriptor)


def _tell(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)


def works_in(process: Process, folder: Path) -> bool:
    """Tell whether a folder is the working directory of a process."""
    try:
        return os.path.samestat(Path(f"/proc/{process.pid}/cwd").stat(), folder.stat())
    except OSError:
        return False


def end_leftovers(runner: Process, marks: AbstractSet[bytes], limit_mark: int) -> None:
    """Kill the processes that a dead runner has left, and wait up to 30 s until they are gone. Call it in a thread.

    Args:
        runner: The runner. All processes of its session are killed.
        marks: Environment entries, as `NAME=value`. Processes that have one of them are killed.
        limit_mark: Processes with this soft RLIMIT_LOCKS are killed.
    """
    give_up = time.monotonic() + 30
    while time.monotonic() < give_up:
        left = [pid for pid in _processes() if _belongs(pid, runner, marks, limit_mark)]
        if not left:
            return
        for pid in left:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _belongs(pid: int, runner: Process, marks: AbstractSet[bytes], limit_mark: int) -> bool:
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if fields[0] in b"ZX":
            return False
        if resource.prlimit(pid, RLIMIT_LOCKS)[0] == limit_mark or _in_session(int(fields[3]), runner):
            return True
        return not marks.isdisjoint(Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


def _in_session(session: int, runner: Process) -> bool:
    # While a session has members, its number belongs to no process but its first.
    return runner.pid > 0 and session == runner.pid and _start_time(session) in ("", runner.started)


def _processes() -> list[int]:
    names = (entry.name for entry in Path("/proc").iterdir())
    return [int(name) for name in names if name.isdecimal() and int(name) != os.getpid()]


def _start_time(pid: int) -> str:
    """Return the start time as a runner records it; empty if the process is gone. Raises OSError."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19].decode()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return ""


@cache
def boot() -> str:
    """Return the id of this host's boot. Raises OSError."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
