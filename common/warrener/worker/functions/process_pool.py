"""Runs isolated functions in subprocesses, where they can be killed and cannot crash the worker.

A process handles one call at a time and is reused, so only its first call waits for it to start. It is killed when a
call is stopped, and when it is no longer needed.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.scheduling.attempt_progress import update_progress
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.subprocesses import FunctionSubprocess, ProcessDiedError

IDLE_TIMEOUT_S = 60.0
"""How long an idle process is kept for reuse."""

_BOOTSTRAP_CODE = (
    "import sys; sys.path[:] = {path!r}; from warrener.worker.functions.subprocess_main import main; main()"
)

log = structlog.get_logger("warrener.worker")


class FunctionLoadError(TaskFailedError):
    """The function cannot be imported in a subprocess."""

    def __init__(self, reason: str) -> None:
        super().__init__(FailureCause.ERROR, f"the function cannot be loaded in its subprocess: {reason}")


class FunctionProcessPool:
    """The subprocesses of one worker. There is at most one busy process per call."""

    def __init__(self, app: str, modules: Sequence[str]) -> None:
        """Create the pool. `modules` are the names of the modules that have the app's functions."""
        self._imports = {"app": app, "argv": sys.argv, "modules": modules}
        self._idle: list[_IsolatedProcess] = []

    async def call(self, assignment: AssignedAttempt, directory: Path | None) -> Json:
        """Call a function in a subprocess. Raises `TaskFailedError` if the function fails or the process dies.

        `directory` is that of the call's stored values; see `RegisteredFunction.prepare`.
        """
        process = self._take_idle() or _IsolatedProcess(self._imports)
        reusable = False
        try:
            request = assignment.dispatch.model_dump(include={"body", "pickle_key", "progress", "is_item", "run"})
            request["directory"] = directory and str(directory)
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

    def _take_idle(self) -> _IsolatedProcess | None:
        """Return an idle process that is still alive, so that a new call is not blamed for an earlier crash."""
        while self._idle:
            process = self._idle.pop()
            if process.is_alive:
                return process
            process.kill()
        return None

    def _return_to_pool(self, process: _IsolatedProcess) -> None:
        self._idle.append(process)
        process.idle_timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self._expire_idle, process)

    def _expire_idle(self, process: _IsolatedProcess) -> None:
        if process in self._idle:
            self._idle.remove(process)
            process.kill()


class _IsolatedProcess(FunctionSubprocess):
    def __init__(self, imports: dict[str, Any]) -> None:
        super().__init__([sys.executable, "-c", _BOOTSTRAP_CODE.format(path=sys.path)], os.environ)
        self._imports = imports
        self._is_prepared = False
        self.idle_timer: asyncio.TimerHandle | None = None

    async def call(self, assignment: AssignedAttempt, request: dict[str, Any]) -> dict[str, Any]:
        """Run one call in the process, and send its output to the attempt's log."""
        if self.idle_timer is not None:
            self.idle_timer.cancel()
        self.log_pipes.redirect_to(assignment.log)
        try:
            if not self._is_prepared:
                await self._prepare()
            self.send(request)
            reply: dict[str, Any] = {}
            while "outcome" not in reply:  # A message without an outcome is a progress update.
                reply = await self.receive()
                _record_progress(assignment, reply["progress"])
        except ProcessDiedError as error:
            log.warning(
                "function subprocess exited unexpectedly", attempt=str(assignment.ref), exit_code=error.exit_code
            )
            raise
        finally:
            self.log_pipes.drain()
        return reply

    async def _prepare(self) -> None:
        await self.connect()
        self.send(self._imports)
        reply = await self.receive()
        if "load_error" in reply:
            raise FunctionLoadError(reply["load_error"])
        self._is_prepared = True

    def kill(self) -> None:
        if self.idle_timer is not None:
            self.idle_timer.cancel()
        super().kill()


def _record_progress(assignment: AssignedAttempt, progress: tuple[float | None, str] | None) -> None:
    """Record a progress update from a call."""
    if progress is not None:
        assignment.progress = update_progress(assignment.progress, *progress, time.monotonic())
