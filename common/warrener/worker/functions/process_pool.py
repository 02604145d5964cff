"""Processes for isolated functions: such a function can be ended, and can end only its own process.

A process serves one call at a time and is used again, so that only the first call waits for its start. Each process
leads a process group. When a call is stopped, the whole group is killed, with the processes that have left it. The same
happens after the last call.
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
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import structlog

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.scheduling.progress import reach
from warrener.targets.processes import NOBODY, end_leftovers
from warrener.targets.runner import set_mark
from warrener.worker.executor import Assignment
from warrener.worker.functions.log_capture import LogPipes
from warrener.worker.functions.subprocess_main import LENGTH

IDLE_S = 60.0
"""How long an idle process is kept."""

_EXIT_S = 2.0
_MARK = "WARRENER_FUNCTION"
"""This variable is in the environment of all that such a process starts, detached processes included."""
_PROGRAM = "import sys; sys.path[:] = {path!r}; from warrener.worker.functions.subprocess_main import main; main({channel}, {alive})"

log = structlog.get_logger("warrener.worker")


class ProcessDied(TaskFailed):
    """The process of the function ended, by itself or by the host."""

    def __init__(self, code: int | None) -> None:
        shown = code if code is None or code >= 0 else 128 - code  # as shells count
        super().__init__(Cause.EXIT, _how(code), exit_code=shown)


class CannotLoad(TaskFailed):
    """This function cannot be loaded in another process."""

    def __init__(self, why: str) -> None:
        super().__init__(Cause.ERROR, f"the process for this function cannot load it: {why}")


class CallProcesses:
    """The processes of one worker; never more are at work than there are calls."""

    def __init__(self, app: str, modules: Callable[[], Sequence[str]]) -> None:
        """`modules` returns the modules that have the functions of the app."""
        self._app, self._modules = app, modules
        self._idle: list[_Process] = []
        self._alive: tuple[int, int] | None = None

    async def call(self, assignment: Assignment, function: str, args: Json) -> Json:
        """Call a function in a process; raises TaskFailed, also if the process dies."""
        process = self._rested() or self._begin()
        again = False
        try:
            asked = {"function": function, "args": args, "progress": assignment.order.progress}
            answer = await process.call(assignment, asked)
            again = not answer["worn"]
        finally:
            if again:
                self._keep(process)
            else:
                process.end()
        if answer["outcome"] == "succeeded":
            output: Json = answer["output"]
            return output
        raise TaskFailed(
            Cause(answer["cause"]), answer["message"], exit_code=answer["exit_code"], blames_host=answer["blames_host"]
        )

    def close(self) -> None:
        """End all processes."""
        for process in self._idle:
            process.end()
        self._idle.clear()
        if self._alive is not None:
            for end in self._alive:
                os.close(end)
            self._alive = None

    def _rested(self) -> _Process | None:
        """Return an idle process that still lives: a new call is not to blame for an earlier death."""
        while self._idle:
            process = self._idle.pop()
            if process.lives:
                return process
            process.end()
        return None

    def _begin(self) -> _Process:
        if self._alive is None:
            self._alive = os.pipe()
        return _Process(_imports(self._app, self._modules()), self._alive[0])

    def _keep(self, process: _Process) -> None:
        self._idle.append(process)
        process.idle = asyncio.get_running_loop().call_later(IDLE_S, self._let_go, process)

    def _let_go(self, process: _Process) -> None:
        if process in self._idle:
            self._idle.remove(process)
            process.end()


class _Process:
    def __init__(self, imports: dict[str, Any], alive: int) -> None:
        ours, theirs = socket.socketpair()
        mark = secrets.token_hex(16)
        self._mark = f"{_MARK}={mark}".encode()
        self._printed = LogPipes()
        with theirs, self._printed.writing() as (out, err):
            program = _PROGRAM.format(path=sys.path, channel=theirs.fileno(), alive=alive)
            try:
                self._process = subprocess.Popen(  # noqa: S603 - our own program
                    [sys.executable, "-c", program], stdin=subprocess.DEVNULL, stdout=out, stderr=err,
                    pass_fds=(theirs.fileno(), alive), start_new_session=True, env=os.environ | {_MARK: mark},
                )  # fmt: skip
            except OSError as error:
                ours.close()
                self._printed.close()
                raise TaskFailed(
                    Cause.ERROR, f"no process can be started for it: {error.strerror}", blames_host=True
                ) from error
        self._limit_mark = int(mark[:14], 16)
        set_mark(self._process.pid, self._limit_mark)  # the process runs no function before it is asked to
        self._socket: socket.socket | None = ours
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._imports = imports
        self.idle: asyncio.TimerHandle | None = None

    @property
    def lives(self) -> bool:
        return self._process.poll() is None

    async def call(self, assignment: Assignment, what: dict[str, Any]) -> dict[str, Any]:
        """Have the process do one call; its output goes to the log of the attempt."""
        if self.idle is not None:
            self.idle.cancel()
        self._printed.go_to(assignment.log)
        try:
            if self._streams is None:
                await self._prepare()
            answer = await self._ask(what)
            while "outcome" not in answer:  # it says how far it is
                _note(assignment, answer["progress"])
                answer = await self._answer()
            _note(assignment, answer["progress"])
        except (EOFError, ConnectionError):
            raise await self._death(assignment) from None
        finally:
            self._printed.take_rest()
        return answer

    async def _prepare(self) -> None:
        self._streams = await asyncio.open_connection(sock=self._socket)
        answer = await self._ask(self._imports)
        if "unable" in answer:
            raise CannotLoad(answer["unable"])

    async def _ask(self, what: dict[str, Any]) -> dict[str, Any]:
        assert self._streams is not None
        writer = self._streams[1]
        raw = json.dumps(what).encode()
        writer.write(LENGTH.pack(len(raw)) + raw)
        await writer.drain()
        return await self._answer()

    async def _answer(self) -> dict[str, Any]:
        assert self._streams is not None
        reader = self._streams[0]
        (size,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
        answer: dict[str, Any] = json.loads(await reader.readexactly(size))
        return answer

    async def _death(self, assignment: Assignment) -> ProcessDied:
        """Say how the process ended; it has closed its socket, so its end is near."""
        ends_s = asyncio.get_running_loop().time() + _EXIT_S
        while self._process.poll() is None and asyncio.get_running_loop().time() < ends_s:  # noqa: ASYNC110 - a process
            await asyncio.sleep(0.01)
        code = self._process.poll()
        log.warning("a function ended its process", attempt=str(assignment.ref), exit_code=code)
        return ProcessDied(code)

    def end(self) -> None:
        """Kill the process with everything that it has started."""
        if self.idle is not None:
            self.idle.cancel()
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        if self._streams is not None:
            self._streams[1].close()
        elif self._socket is not None:
            self._socket.close()
        self._socket = None
        self._printed.close()
        with suppress(RuntimeError):  # no thread can be started: Python reaps the process later
            threading.Thread(target=self._bury, name="warrener-reaper", daemon=True).start()

    def _bury(self) -> None:
        """Wait for the end of the process, and end the processes that have left its group.

        The memory of a large one takes seconds to go.
        """
        self._process.wait()
        end_leftovers(NOBODY, {self._mark}, self._limit_mark)


def _note(assignment: Assignment, said: tuple[float | None, str] | None) -> None:
    """Note how far a call is."""
    if said is not None:
        assignment.progress = reach(assignment.progress, *said, time.monotonic())


def _how(code: int | None) -> str:
    if code is None:
        return "its process closed the line to its worker, and was killed"
    if code >= 0:
        return f"its process ended with exit code {code} before the function returned"
    if -code == signal.SIGKILL:
        return "its process was killed (SIGKILL), as a host does when its memory is full"
    return f"its process crashed ({signal.Signals(-code).name})"


def _imports(app: str, modules: Sequence[str]) -> dict[str, Any]:
    """Return the instructions by which another process imports these modules."""
    is_main = "__main__" in modules
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None) if is_main else None
    return {
        "app": app,
        "argv": sys.argv,
        "modules": [name for name in modules if name and name != "__main__"],
        "main_module": spec.name if spec is not None else None,
        "main_path": getattr(main, "__file__", None) if is_main and spec is None else None,
    }
