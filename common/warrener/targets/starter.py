"""The starter: a process beside each worker, from which the runners of its jobs are forked."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
import weakref
from pathlib import Path

PROGRAM = Path(__file__).with_name("starter_program.py")


class Starter:
    """Has runners forked. Its process begins with the first one, and anew whenever it has ended."""

    def __init__(self, attempts: Path) -> None:
        self._attempts = attempts
        self._asking: socket.socket | None = None
        self._pids: set[int] = set()

    def fork(self, folder: Path, given: int, told: int) -> None:
        """Have a runner forked for an attempt. It reads secrets from `given`, and writes its record to `told`.

        Both are closed without a word if the process ends first. Raises OSError.
        """
        message = [os.fsencode(folder)], [given, told]
        if self._asking is not None:
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # then it has ended
                socket.send_fds(self._asking, *message)
                return
            self._hang_up()
        self._asking = self._begin()
        socket.send_fds(self._asking, *message)

    def kill(self) -> None:
        """End a process that hangs. Those who wait for it learn that by their descriptors."""
        self._hang_up()
        self._reap()
        for pid in self._pids:
            os.kill(pid, signal.SIGKILL)  # it was not waited for: the number is still its own

    def _hang_up(self) -> None:
        if self._asking is not None:
            self._asking.close()
            self._asking = None

    def _begin(self) -> socket.socket:
        self._reap()
        ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        weakref.finalize(self, ours.close)
        with its:
            ours.setblocking(False)
            pid = os.posix_spawn(
                sys.executable,
                [sys.executable, "-I", "-S", str(PROGRAM), str(self._attempts)],
                {},  # no variable of the worker: one may hold a password
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, its.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                ],
                setsid=True,
                setsigmask=[],
                setsigdef=[signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGCHLD],
            )
        self._pids.add(pid)
        return ours

    def _reap(self) -> None:
        for pid in tuple(self._pids):
            try:
                gone = os.waitpid(pid, os.WNOHANG)[0]
            except ChildProcessError:
                gone = pid
            if gone:
                self._pids.discard(pid)
