"""The guard: a small process that ends the servers of a program once that program is gone, however it went.

Ctrl-C, a kill and a time-out leave no moment to stop servers. The guard reads the sessions to end from a pipe, and acts
when the pipe closes. It has no imports of ours, so that it is there at once.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

_MAX_POLLS = 20
_POLL_INTERVAL_S = 0.1


class ProcessInfo(NamedTuple):
    """A process as the kernel shows it; `started` is in the kernel's ticks, and tells processes of one id apart."""

    parent: int
    session: int
    started: int


def register_session(leader: int) -> None:
    """End a session, and whatever descends from it, after the end of this program. `leader` was just started."""
    seen = _read_process_info(leader)
    if seen is not None:
        with suppress(BrokenPipeError):  # somebody has killed the guard
            os.write(_get_reaper_pipe(os.getpid()), f"{leader} {seen.started}\n".encode())


@cache
def _get_reaper_pipe(_of: int) -> int:
    """Start the guard of this process, and return where it reads."""
    ours, its = os.pipe()[::-1]
    nowhere = os.open(os.devnull, os.O_WRONLY)
    files = [(os.POSIX_SPAWN_DUP2, its, 0), (os.POSIX_SPAWN_DUP2, nowhere, 1), (os.POSIX_SPAWN_DUP2, nowhere, 2)]
    os.posix_spawn(sys.executable, [sys.executable, "-I", "-S", __file__], {}, file_actions=files, setsid=True)
    os.close(its)
    os.close(nowhere)
    return ours


def _read_process_info(pid: int) -> ProcessInfo | None:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return None
    return None if fields[0] == "Z" else ProcessInfo(int(fields[1]), int(fields[3]), int(fields[19]))


def list_survivors(leaders: dict[int, int]) -> set[int]:
    """Return the processes that live of these sessions (their leaders, with their starts), and their descendants."""
    seen = {int(name): one for name in os.listdir("/proc") if name.isdigit() and (one := _read_process_info(int(name)))}  # noqa: PTH208
    taken = {pid for pid, started in leaders.items() if pid in seen and seen[pid].started != started}
    left = {pid for pid, one in seen.items() if one.session in leaders.keys() - taken}
    while more := {pid for pid, one in seen.items() if one.parent in left} - left:
        left |= more
    return left


def main() -> None:
    """Wait for the end of the program that started this one; then end what it left."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    leaders = {int(pid): int(started) for pid, started in map(str.split, sys.stdin)}
    for _ in range(_MAX_POLLS):
        left = list_survivors(leaders)
        if not left:
            return
        for pid in left:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(_POLL_INTERVAL_S)


if __name__ == "__main__":
    main()
