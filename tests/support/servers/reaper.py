"""The reaper: a small process that kills the servers of its parent process once the parent has exited.

After Ctrl-C, a kill or a timeout, the parent may have no chance to stop its servers. The reaper reads session IDs from
a pipe, and kills those sessions when the pipe closes. It imports nothing from this project, so that it starts quickly.

Embedded servers are started by clients, so nobody registers their sessions. The reaper recognizes them by a variable
that they have inherited, which names the parent's temporary home directory.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

HOME_VARIABLE = "TEST_HOME"
_EMBEDDED_SERVER = b"warrener_services.cli.launch.embedded"
_MAX_POLLS = 20
_POLL_INTERVAL_S = 0.1
_STOP_TIMEOUT_S = 20


class ProcessInfo(NamedTuple):
    """Fields of /proc/PID/stat. `started` is in clock ticks, and distinguishes processes that have had the same ID."""

    parent: int
    session: int
    started: int


def register_session(leader: int) -> None:
    """Have the session of the newly started process `leader`, and its descendants, killed when this process exits."""
    seen = _read_process_info(leader)
    if seen is not None:
        with suppress(BrokenPipeError):  # The reaper has been killed.
            os.write(_get_reaper_pipe(os.getpid()), f"{leader} {seen.started}\n".encode())


def register_home(home: Path) -> None:
    """When this process exits, stop the embedded servers whose `HOME_VARIABLE` is `home`, and delete that directory."""
    os.write(_get_reaper_pipe(os.getpid()), b"home %s\n" % os.fsencode(home))


@cache
def _get_reaper_pipe(_pid: int) -> int:
    """Start the reaper for this process, and return the write end of its pipe."""
    write_fd, read_fd = os.pipe()[::-1]
    devnull_fd = os.open(os.devnull, os.O_WRONLY)
    files = [
        (os.POSIX_SPAWN_DUP2, read_fd, 0),
        (os.POSIX_SPAWN_DUP2, devnull_fd, 1),
        (os.POSIX_SPAWN_DUP2, devnull_fd, 2),
    ]
    os.posix_spawn(sys.executable, [sys.executable, "-I", "-S", __file__], {}, file_actions=files, setpgroup=0)
    os.close(read_fd)
    os.close(devnull_fd)
    return write_fd


def _read_process_info(pid: int) -> ProcessInfo | None:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return None
    return None if fields[0] == "Z" else ProcessInfo(int(fields[1]), int(fields[3]), int(fields[19]))


def list_survivors(leaders: dict[int, int]) -> set[int]:
    """Return the live processes of the sessions, and their descendants. `leaders` maps session IDs to start times."""
    seen = {int(name): one for name in os.listdir("/proc") if name.isdigit() and (one := _read_process_info(int(name)))}  # noqa: PTH208
    reused_pids = {pid for pid, started in leaders.items() if pid in seen and seen[pid].started != started}
    left = {pid for pid, item in seen.items() if item.session in leaders.keys() - reused_pids}
    while more := {pid for pid, item in seen.items() if item.parent in left} - left:
        left |= more
    return left


def _list_embedded_servers(home: str) -> dict[int, int]:
    """Return the start time of each embedded server that has inherited `home`, by process ID."""
    marker, servers = os.fsencode(f"{HOME_VARIABLE}={home}"), {}
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (
                _EMBEDDED_SERVER in (entry / "cmdline").read_bytes().split(b"\0")
                and marker in (entry / "environ").read_bytes().split(b"\0")
                and (seen := _read_process_info(int(entry.name)))
            ):
                servers[int(entry.name)] = seen.started
    return servers


def _stop_embedded_servers(home: str) -> dict[int, int]:
    """Let the embedded servers stop their jobs and remove their sockets. Return those that are still running."""
    for pid in _list_embedded_servers(home):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    deadline_s = time.monotonic() + _STOP_TIMEOUT_S
    while (servers := _list_embedded_servers(home)) and time.monotonic() < deadline_s:
        time.sleep(_POLL_INTERVAL_S)
    return servers


def main() -> None:
    """Wait for the parent process to exit, and then kill the processes that it left behind."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    entries = [line.removesuffix("\n").split(" ", 1) for line in sys.stdin]
    _kill_sessions({int(key): int(value) for key, value in entries if key != "home"})
    for home in [value for key, value in entries if key == "home"]:
        _kill_sessions(_stop_embedded_servers(home))
        shutil.rmtree(home, ignore_errors=True)


def _kill_sessions(leaders: dict[int, int]) -> None:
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
