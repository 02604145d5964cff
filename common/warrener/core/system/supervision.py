"""Keeps child processes under the control of the process that has started them."""

from __future__ import annotations

import ctypes
import fcntl
import os

from warrener.core.system.base import IS_PORTABLE, LIBC, call_prctl

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

if IS_PORTABLE:
    import subprocess

SUPPORTS_FORK_SERVERS = not IS_PORTABLE
"""The system libraries of macOS can crash after a fork, and its kernel can close a socket that is being passed on."""
SHUTDOWN_EXIT_CODES = (-15, -1, 143, 129)
"""How a process ends in a shutdown of its host: by SIGTERM or SIGHUP, or with the code that a shell makes of them."""
SHUTDOWN_WAIT_S = 2.0
"""The longest expected time between the first and the last process that a shutdown signals."""
_prlimit: Callable[..., int]
if not IS_PORTABLE:
    _prlimit = LIBC.prlimit  # Otherwise every forked command would create this and the next again.
_Limits = ctypes.c_ulong * 2
_SIGKILL = 9
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_RLIMIT_LOCKS = 10
_WATCHDOG_SCRIPT = 'exec 3<&0; { read -r owner && { read -r _; kill -s KILL -- "$owner"; }; } <&3 &'


def set_subreaper(*, enabled: bool) -> None:
    """Choose whether orphaned descendants become children of this process."""
    call_prctl(_PR_SET_CHILD_SUBREAPER, int(enabled))


def exit_with_parent() -> None:
    """Make the kernel kill this process when its parent dies."""
    call_prctl(_PR_SET_PDEATHSIG, _SIGKILL)


def open_kill_pipe() -> tuple[int, int]:
    """Return a pipe that kills its owner (see `set_kill_pipe_owner`) when it is closed, or when this process dies.

    `exit_with_parent` alone would not reach the command's children. With O_ASYNC, closing one end of a pipe sends a
    signal to the owner of the other end. Both ends are prepared, because either may be closed first. On the
    portable path, a shell outside this process's session waits for the end of the pipe.
    """
    ends = os.pipe()
    if IS_PORTABLE:
        watchdog = ["/bin/sh", "-c", _WATCHDOG_SCRIPT]
        subprocess.run(watchdog, stdin=ends[0], cwd="/", env={}, start_new_session=True, check=True)  # noqa: S603
        return ends
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETSIG, _SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def set_kill_pipe_owner(ends: tuple[int, ...], pid: int) -> None:
    """Choose the process that a pipe from `open_kill_pipe` kills, or the process group if `pid` is negative."""
    if IS_PORTABLE:
        os.write(ends[1], b"%d\n" % pid)
        return
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETOWN, pid)


def kill_group_on_hangup(descriptor: int, *, enabled: bool) -> None:
    """Make the kernel kill this process's group when a socket becomes readable or is closed. This needs Linux."""
    fcntl.fcntl(descriptor, getattr(fcntl, "F_SETSIG"), _SIGKILL)  # noqa: B009 - macOS lacks it
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC if enabled else 0)


def set_process_marker(pid: int, marker: int) -> int:
    """Give a process a number that its descendants inherit, even with a new session and an empty environment.

    The number is the soft RLIMIT_LOCKS, which Linux does not enforce. Nothing happens if the hard limit is lower.
    PID 0 means this process, whose earlier number is returned.
    """
    if IS_PORTABLE:
        return 0
    limits = _read_lock_limits(0)
    earlier, limits[0] = limits[0], marker
    _prlimit(pid, _RLIMIT_LOCKS, limits, None)
    return int(earlier)


def has_process_marker(pid: int, marker: int) -> bool:
    """Return whether a process has a number from `set_process_marker`, which must not be 0."""
    return not IS_PORTABLE and bool(marker and _read_lock_limits(pid)[0] == marker)


def _read_lock_limits(pid: int) -> ctypes.Array[ctypes.c_ulong]:
    limits = _Limits()
    _prlimit(pid, _RLIMIT_LOCKS, None, limits)
    return limits
