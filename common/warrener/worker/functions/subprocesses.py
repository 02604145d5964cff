"""A subprocess that executes functions, with a socket for its messages and two pipes for its output.

Each such process leads a process group. The whole group is killed together, and so are the processes that have left it.
If the parent dies instead, the process's watchdog kills the group; see `warrener.sdk.call_server`.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import signal
import socket
import subprocess
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.memory import read_resident_bytes
from warrener.core.system.supervision import set_process_marker
from warrener.formats.json_utils import dump_json
from warrener.fs.locks import close_on_fork
from warrener.targets.processes import NO_PROCESS, kill_leftovers
from warrener.worker.functions.forks import MARKER_ENV_VAR, ForkedProcess
from warrener.worker.functions.log_pipes import SubprocessLogPipes

_EXIT_TIMEOUT_S = 2.0
_MAX_MESSAGE_BYTES = 256 * 1024 * 1024


class ProcessDiedError(TaskFailedError):
    """The function's process exited or was killed by the host."""

    def __init__(self, code: int | None) -> None:
        shell_code = code if code is None or code >= 0 else 128 - code  # Report signals as shells do.
        super().__init__(FailureCause.EXIT, _describe_exit(code), exit_code=shell_code)


class FunctionSubprocess:
    """Starts a process, and exchanges lines of JSON with it.

    Args:
        argv: Its command. It gets two more arguments: the descriptors of its socket and of the pipe for its watchdog.
        env: Its environment variables.
        directory: Its working directory, unless that is the parent's.
        has_pipes: Whether its descriptors 1 and 2 are the `log_pipes`, and not those of the parent.
        stdin: Its standard input, unless that is empty.
        parent: A process in `serve_forks`. With it, the new one is its fork, and the command is not executed.

    Raises:
        TaskFailedError: If it cannot be started.
    """

    def __init__(
        self, argv: Sequence[str], env: Mapping[str, str], directory: Path | None = None, *,
        has_pipes: bool = True, stdin: IO[bytes] | None = None, parent: FunctionSubprocess | None = None,
    ) -> None:  # fmt: skip
        marker = secrets.token_hex(16)
        self._env_marker = f"{MARKER_ENV_VAR}={marker}".encode()
        self.log_pipes = SubprocessLogPipes()
        self._writer: asyncio.StreamWriter | None = None
        self._process: subprocess.Popen[bytes] | ForkedProcess
        with ExitStack() as own_ends, ExitStack() as child_ends:
            own_ends.callback(self.log_pipes.close)
            try:
                self._socket, child_socket = socket.socketpair()
                own_ends.enter_context(self._socket)
                child_ends.enter_context(child_socket)
                liveness_fd, own_end = os.pipe()
                own_ends.enter_context(close_on_fork(own_end))
                child_ends.callback(os.close, liveness_fd)
                out, err = child_ends.enter_context(self.log_pipes.open_write_ends()) if has_pipes else (None, None)
                descriptors = (child_socket.fileno(), liveness_fd)
                if parent is not None and out is not None and err is not None:
                    self._process = ForkedProcess(parent._socket, marker, [*descriptors, out, err])  # noqa: SLF001
                else:
                    self._process = subprocess.Popen(  # noqa: S603 - runs Warrener's own code
                        [*argv, *map(str, descriptors)],
                        stdin=stdin or subprocess.DEVNULL,
                        stdout=out,
                        stderr=err,
                        pass_fds=descriptors,
                        start_new_session=True,
                        cwd=directory,
                        env={**env, MARKER_ENV_VAR: marker},
                    )
            except OSError as error:
                message = f"cannot start a subprocess for the function: {error.strerror}"
                raise TaskFailedError(FailureCause.ERROR, message, blames_host=True) from error
            self._own_ends = own_ends.pop_all()
        self._is_killed = False
        self._rlimit_marker = int(marker[:14], 16)
        # There is no race, because the process runs no function until it gets a request.
        set_process_marker(self._process.pid, self._rlimit_marker)

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def read_memory_bytes(self) -> int:
        """Return the resident memory of the process."""
        return read_resident_bytes(self._process.pid)

    def receive_first(self) -> list[dict[str, Any]]:
        """Block until a process that then waits for a request has sent a line, or raise `ProcessDiedError`."""
        with suppress(OSError), self._socket.makefile("rb") as lines:
            if (line := lines.readline()).endswith(b"\n"):
                return list(json.loads(line))
        assert isinstance(self._process, subprocess.Popen)
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_EXIT_TIMEOUT_S)
        raise ProcessDiedError(self._process.poll())

    async def connect(self) -> None:
        """Prepare for `send` and `receive`, or raise `ProcessDiedError`."""
        if self._is_killed:
            raise ProcessDiedError(None)
        # The event loop gets its own descriptor, because uvloop aborts if `kill` closes one that it is connecting.
        self._reader, self._writer = await asyncio.open_connection(sock=self._socket.dup(), limit=_MAX_MESSAGE_BYTES)

    def send(self, messages: Sequence[Mapping[str, Any]]) -> None:
        """Send some messages. If the process has ended, `receive` says so."""
        assert self._writer is not None
        if not self._writer.is_closing():
            self._writer.write(dump_json(messages).encode() + b"\n")

    async def receive(self) -> list[dict[str, Any]]:
        """Return the next messages, or raise `ProcessDiedError`."""
        try:
            messages: list[dict[str, Any]] = json.loads(await self._reader.readuntil())
        except (EOFError, ConnectionError):
            raise ProcessDiedError(await self._wait_for_exit()) from None
        return messages

    async def stop(self) -> None:
        """Give the process a moment to exit by itself, and then kill what is left of it."""
        try:
            if self._writer is not None and not self._writer.is_closing():
                with suppress(OSError):
                    self._writer.write_eof()
                await self._wait_for_exit()
        finally:
            self.kill()

    async def _wait_for_exit(self) -> int | None:
        deadline_s = asyncio.get_running_loop().time() + _EXIT_TIMEOUT_S
        while self.is_alive and asyncio.get_running_loop().time() < deadline_s:  # noqa: ASYNC110 - polls a subprocess
            await asyncio.sleep(0.01)
        return self._process.poll()

    def kill(self) -> None:
        """Kill the process and all of its descendants."""
        if self._writer is not None:
            self._writer.close()
        if self._is_killed:
            return
        self._is_killed = True
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._own_ends.close()
        with suppress(RuntimeError):  # If no thread can be started, Python reaps the process later.
            threading.Thread(target=self._reap, name="warrener-reaper", daemon=True).start()

    def _reap(self) -> None:
        """Wait for the process to exit, and kill the descendants that have left its group.

        This runs in a thread, because freeing the memory of a large process takes seconds.
        """
        self._process.wait()
        kill_leftovers(NO_PROCESS, {self._env_marker}, self._rlimit_marker)


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "the function's process closed its connection to the worker and was killed"
    if code >= 0:
        return f"the function's process ended with exit code {code} before the function returned"
    if -code == signal.SIGKILL:
        return "the function's process was killed (SIGKILL), possibly because the host ran out of memory"
    return f"the function's process crashed ({signal.Signals(-code).name})"
