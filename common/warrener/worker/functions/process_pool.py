"""Runs isolated functions in subprocesses, where they can be killed and cannot crash the worker.

A process handles one call at a time and is reused, so only its first call waits for it to start. Each process leads a
process group. When a call is stopped, the whole group is killed, together with any processes that have left the group.
The same happens when a process is no longer needed.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.system import set_process_marker
from warrener.scheduling.attempt_progress import update_progress
from warrener.targets.processes import NO_PROCESS, kill_leftovers
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.log_capture import SubprocessLogPipes
from warrener.worker.functions.subprocess_main import FRAME_LENGTH

IDLE_TIMEOUT_S = 60.0
"""How long an idle process is kept for reuse."""

_EXIT_TIMEOUT_S = 2.0
_MARKER_ENV_VAR = "WARRENER_FUNCTION"
"""A variable that all descendants of a subprocess inherit, so that even detached ones can be found."""
_BOOTSTRAP_CODE = (
    "import sys; sys.path[:] = {path!r}; from warrener.worker.functions.subprocess_main import main; "
    "main({channel}, {alive})"
)

log = structlog.get_logger("warrener.worker")


class ProcessDiedError(TaskFailedError):
    """The function's process exited or was killed by the host."""

    def __init__(self, code: int | None) -> None:
        shell_code = code if code is None or code >= 0 else 128 - code  # Report signals as shells do.
        super().__init__(FailureCause.EXIT, _describe_exit(code), exit_code=shell_code)


class FunctionLoadError(TaskFailedError):
    """The function cannot be imported in a subprocess."""

    def __init__(self, reason: str) -> None:
        super().__init__(FailureCause.ERROR, f"the function cannot be loaded in its subprocess: {reason}")


class FunctionProcessPool:
    """The subprocesses of one worker. There is at most one busy process per call."""

    def __init__(self, app: str, modules: Sequence[str]) -> None:
        """Create the pool. `modules` are the names of the modules that have the app's functions."""
        self._imports = {"app": app, "argv": sys.argv, "modules": modules}
        self._idle: list[_FunctionSubprocess] = []
        self._liveness_pipe: tuple[int, int] | None = None

    async def call(self, assignment: AssignedAttempt) -> Json:
        """Call a function in a subprocess. Raises `TaskFailedError` if the function fails or the process dies."""
        process = self._take_idle() or self._spawn()
        reusable = False
        try:
            request = assignment.dispatch.model_dump(include={"body", "pickle_key", "progress"})
            reply = await process.call(assignment, request)
            reusable = not reply["needs_restart"]
        finally:
            if reusable:
                self._return_to_pool(process)
            else:
                process.kill()
        if reply["outcome"] == "succeeded":
            output: Json = reply["output"]
            return output
        error = TaskFailedError(
            FailureCause(reply["cause"]),
            reply["message"],
            exit_code=reply["exit_code"],
            blames_host=reply["blames_host"],
        )
        error.exception = reply["output"]
        raise error

    def close(self) -> None:
        """Kill all processes."""
        for process in self._idle:
            process.kill()
        self._idle.clear()
        if self._liveness_pipe is not None:
            for end in self._liveness_pipe:
                os.close(end)
            self._liveness_pipe = None

    def _take_idle(self) -> _FunctionSubprocess | None:
        """Return an idle process that is still alive, so that a new call is not blamed for an earlier crash."""
        while self._idle:
            process = self._idle.pop()
            if process.is_alive:
                return process
            process.kill()
        return None

    def _spawn(self) -> _FunctionSubprocess:
        if self._liveness_pipe is None:
            self._liveness_pipe = os.pipe()
        return _FunctionSubprocess(self._imports, self._liveness_pipe[0])

    def _return_to_pool(self, process: _FunctionSubprocess) -> None:
        self._idle.append(process)
        process.idle_timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self._expire_idle, process)

    def _expire_idle(self, process: _FunctionSubprocess) -> None:
        if process in self._idle:
            self._idle.remove(process)
            process.kill()


class _FunctionSubprocess:
    def __init__(self, imports: dict[str, Any], alive: int) -> None:
        parent_socket, child_socket = socket.socketpair()
        marker = secrets.token_hex(16)
        self._env_marker = f"{_MARKER_ENV_VAR}={marker}".encode()
        self._log_pipes = SubprocessLogPipes()
        with child_socket, self._log_pipes.open_write_ends() as (out, err):
            code = _BOOTSTRAP_CODE.format(path=sys.path, channel=child_socket.fileno(), alive=alive)
            try:
                self._process = subprocess.Popen(  # noqa: S603 - runs Warrener's own code
                    [sys.executable, "-c", code],
                    stdin=subprocess.DEVNULL,
                    stdout=out,
                    stderr=err,
                    pass_fds=(child_socket.fileno(), alive),
                    start_new_session=True,
                    env=os.environ | {_MARKER_ENV_VAR: marker},
                )
            except OSError as error:
                parent_socket.close()
                self._log_pipes.close()
                raise TaskFailedError(
                    FailureCause.ERROR,
                    f"cannot start a subprocess for the function: {error.strerror}",
                    blames_host=True,
                ) from error
        self._rlimit_marker = int(marker[:14], 16)
        # There is no race, because the process runs no function until it gets a request.
        set_process_marker(self._process.pid, self._rlimit_marker)
        self._socket = parent_socket
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._imports = imports
        self.idle_timer: asyncio.TimerHandle | None = None

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    async def call(self, assignment: AssignedAttempt, request: dict[str, Any]) -> dict[str, Any]:
        """Run one call in the process, and send its output to the attempt's log."""
        if self.idle_timer is not None:
            self.idle_timer.cancel()
        self._log_pipes.redirect_to(assignment.log)
        try:
            if self._streams is None:
                await self._prepare()
            reply = await self._send_request(request)
            while "outcome" not in reply:  # A message without an outcome is a progress update.
                _record_progress(assignment, reply["progress"])
                reply = await self._read_reply()
            _record_progress(assignment, reply["progress"])
        except (EOFError, ConnectionError):
            raise await self._build_exit_error(assignment) from None
        finally:
            self._log_pipes.drain()
        return reply

    async def _prepare(self) -> None:
        self._streams = await asyncio.open_connection(sock=self._socket)
        reply = await self._send_request(self._imports)
        if "load_error" in reply:
            raise FunctionLoadError(reply["load_error"])

    async def _send_request(self, request: dict[str, Any]) -> dict[str, Any]:
        assert self._streams is not None
        writer = self._streams[1]
        raw = json.dumps(request).encode()
        writer.write(FRAME_LENGTH.pack(len(raw)) + raw)
        await writer.drain()
        return await self._read_reply()

    async def _read_reply(self) -> dict[str, Any]:
        assert self._streams is not None
        reader = self._streams[0]
        (size,) = FRAME_LENGTH.unpack(await reader.readexactly(FRAME_LENGTH.size))
        reply: dict[str, Any] = json.loads(await reader.readexactly(size))
        return reply

    async def _build_exit_error(self, assignment: AssignedAttempt) -> ProcessDiedError:
        """Wait briefly for the process, which has closed its socket, and return an error that describes its exit."""
        deadline_s = asyncio.get_running_loop().time() + _EXIT_TIMEOUT_S
        # polls a subprocess
        while self._process.poll() is None and asyncio.get_running_loop().time() < deadline_s:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        code = self._process.poll()
        log.warning("function subprocess exited unexpectedly", attempt=str(assignment.ref), exit_code=code)
        return ProcessDiedError(code)

    def kill(self) -> None:
        """Kill the process and all of its descendants."""
        if self.idle_timer is not None:
            self.idle_timer.cancel()
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        if self._streams is not None:
            self._streams[1].close()
        else:
            self._socket.close()
        self._log_pipes.close()
        with suppress(RuntimeError):  # If no thread can be started, Python reaps the process later.
            threading.Thread(target=self._reap, name="warrener-reaper", daemon=True).start()

    def _reap(self) -> None:
        """Wait for the process to exit, and kill the descendants that have left its group.

        This runs in a thread, because freeing the memory of a large process takes seconds.
        """
        self._process.wait()
        kill_leftovers(NO_PROCESS, {self._env_marker}, self._rlimit_marker)


def _record_progress(assignment: AssignedAttempt, progress: tuple[float | None, str] | None) -> None:
    """Record a progress update from a call."""
    if progress is not None:
        assignment.progress = update_progress(assignment.progress, *progress, time.monotonic())


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "the function's process closed its connection to the worker and was killed"
    if code >= 0:
        return f"the function's process ended with exit code {code} before the function returned"
    if -code == signal.SIGKILL:
        return "the function's process was killed (SIGKILL), possibly because the host ran out of memory"
    return f"the function's process crashed ({signal.Signals(-code).name})"
