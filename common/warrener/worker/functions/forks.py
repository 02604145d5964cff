"""Starts the processes of a site as forks of the one that has imported it, which makes no call itself.

A fork is ready in milliseconds, shares its memory, and has the same version of the code. The worker sends the marker
of the new process, and five descriptors: its socket, the pipe for its watchdog, its two output streams, and a status
pipe. That pipe brings the ID of the process, and later its exit code.
"""

from __future__ import annotations

import gc
import os
import select
import signal
import socket
import struct
import sys
import threading
import warnings
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

MARKER_ENV_VAR = "WARRENER_FUNCTION"
"""A variable that all descendants of a function's process inherit, so that even detached ones can be found."""
_NUMBER = struct.Struct("i")
_FORK_TIMEOUT_S = 10.0
_MAX_MARKER_BYTES = 64


class ForkedProcess:
    """The worker's handle for a fork, with the methods of `subprocess.Popen` that it needs.

    Raises:
        OSError: If the parent has ended, or does not answer.
    """

    def __init__(self, parent: socket.socket, marker: str, descriptors: Sequence[int]) -> None:
        self._exit_code: int | None = None
        self._lock = threading.Lock()
        read_end, write_end = os.pipe()
        self._status = os.fdopen(read_end, "rb", buffering=0)
        try:
            try:
                socket.send_fds(parent, [marker.encode()], [*descriptors, write_end])
            finally:
                os.close(write_end)
            if not (self._is_readable(_FORK_TIMEOUT_S) and (data := self._status.read(_NUMBER.size))):
                raise ProcessLookupError(0, "the process that has imported the site does not answer")
        except OSError:
            self._status.close()
            raise
        self.pid: int = _NUMBER.unpack(data)[0]

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is running. Without its parent, it counts as killed."""
        with self._lock:
            if self._exit_code is None and self._is_readable(0):
                data = self._status.read(_NUMBER.size)
                self._exit_code = _NUMBER.unpack(data)[0] if data else -signal.SIGKILL
            return self._exit_code

    def wait(self) -> None:
        """Block until the process has ended, and release the handle. Call this only once."""
        self._is_readable(None)
        self.poll()
        self._status.close()

    def _is_readable(self, timeout_s: float | None) -> bool:
        poller = select.poll()
        poller.register(self._status, select.POLLIN)
        return bool(poller.poll(None if timeout_s is None else timeout_s * 1000))


class Fork(NamedTuple):
    """What a new process has got from the worker. Its output streams are in place already."""

    marker: str
    channel_fd: int
    liveness_fd: int


def serve_forks(requests: socket.socket) -> Fork:
    """Fork for each request of the worker. This returns only in a new process, and exits when the worker has gone."""
    status_pipes: dict[int, int] = {}

    wakeups, wakeup_end = socket.socketpair()
    wakeup_end.setblocking(False)
    signal.set_wakeup_fd(wakeup_end.fileno(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    gc.freeze()  # The collector would otherwise copy the pages that the forks share.
    while True:
        readable, _, _ = select.select([requests, wakeups], [], [])
        if wakeups in readable:
            wakeups.recv(4096)
            _report_exits(status_pipes)
        if requests not in readable:
            continue
        marker, descriptors, _, _ = socket.recv_fds(requests, _MAX_MARKER_BYTES, 5)
        if not marker:
            sys.exit(0)
        channel_fd, liveness_fd, stdout, stderr, status_pipe = descriptors
        pid = _fork()
        if pid == 0:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.setsid()
            _write_number(status_pipe, os.getpid())  # From now on, the worker can kill its group.
            os.dup2(stdout, 1)
            os.dup2(stderr, 2)
            for descriptor in (stdout, stderr, status_pipe, *status_pipes.values()):
                os.close(descriptor)
            for own in (requests, wakeups, wakeup_end):
                own.close()
            return Fork(marker.decode(), channel_fd, liveness_fd)
        if pid is not None:
            status_pipes[pid] = descriptors.pop()
        for descriptor in descriptors:
            os.close(descriptor)


def _report_exits(status_pipes: dict[int, int]) -> None:
    for pid in [*status_pipes]:
        has_ended, status = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            pipe = status_pipes.pop(pid)
            _write_number(pipe, os.waitstatus_to_exitcode(status))
            os.close(pipe)


def _fork() -> int | None:
    """Return the result of `os.fork`, or None if the host has no room for another process."""
    with suppress(OSError), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return os.fork()  # It warns if a library has started a thread, as under any prefork server.
    return None


def _write_number(pipe: int, number: int) -> None:
    with suppress(OSError):  # The worker has gone.
        os.write(pipe, _NUMBER.pack(number))
