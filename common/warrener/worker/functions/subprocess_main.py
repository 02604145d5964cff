"""The program of a process that runs isolated functions: one call at a time, as its worker says.

The process imports the user's modules as the worker did, and gets its calls by a socket: frames of JSON, each behind
its length. The output of a function and its child processes goes through pipes. A watcher, forked before all else, ends
the whole process group when the worker is gone, however that ended: the worker alone holds the other end of a pipe. The
watcher also does so when this process is gone, because forks of a function keep the socket open, and the worker would
wait for them.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import json
import logging
import os
import runpy
import select
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import IO, Any

from warrener.worker.functions import process_state

LENGTH = struct.Struct("!I")

MOST_GROWTH_BYTES = 256 * 1024 * 1024
"""A process whose memory has grown by more is replaced."""

TELL_EVERY_S = 1.0
"""How often a call says how far it is."""

_MAIN = "__warrener_main__"


def main(channel: int, alive: int) -> None:
    """Serve calls until the worker closes the socket."""
    _end_with_worker(alive)
    _offer_to_the_reaper()
    with socket.socket(fileno=channel) as line, line.makefile("rb") as given:
        _Calls(line, given).serve()


def _end_with_worker(alive: int) -> None:
    """Fork a watcher that needs no one to wait for it; it keeps only the pipe open."""
    served = os.getpid()
    first = os.fork()
    if first:
        os.waitpid(first, 0)
        os.close(alive)
        return
    if os.fork():
        os._exit(0)
    os.dup2(alive, 0)
    os.closerange(1, 4096)
    ends = select.poll()
    ends.register(0, select.POLLIN)
    with suppress(OSError):  # where that is forbidden, the worker's end is waited for
        ends.register(os.pidfd_open(served), select.POLLIN)
    ends.poll()
    os.killpg(0, signal.SIGKILL)


def _offer_to_the_reaper() -> None:
    """Have the kernel end this process before its worker when the host's memory is full."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("500")


class _Calls:
    def __init__(self, line: socket.socket, given: IO[bytes]) -> None:
        self._line, self._given = line, given
        self._owner = os.getpid()
        self._speaking = threading.Lock()
        self._told_s = 0.0
        self._runner = asyncio.Runner()

    def serve(self) -> None:
        for stream in (sys.stdout, sys.stderr):  # pipes to the worker, which makes a log of them
            assert isinstance(stream, io.TextIOWrapper)
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
        from warrener.worker.functions.log_capture import FORMAT

        try:
            worker = _load(self._read())
            logging.basicConfig(format=FORMAT, level=logging.INFO)  # unless the user's module has chosen another level
        except BaseException as error:  # noqa: BLE001 - it is the user's module
            from warrener.worker.results import told

            self.tell({"unable": told(error)})
            return
        self.tell({"ready": True})
        process_state.tell_progress = self._tell_progress
        first_bytes = _memory_bytes()
        while (asked := self._read()) is not None:
            ending = self._perform(worker, asked)
            worn = not _rest() or _memory_bytes() - first_bytes > MOST_GROWTH_BYTES
            self.tell(ending | {"worn": worn})

    def _perform(self, worker: Any, asked: dict[str, Any]) -> dict[str, Any]:
        from warrener.worker import results as endings

        process_state.last_line, process_state.reached = asked["progress"], None
        try:
            function = worker.functions[asked["function"]]
            args, kwargs = function.bind(asked["args"])
            output = function.call(*args, **kwargs)
            if inspect.isawaitable(output):
                output = self._runner.run(_awaited(output))
            ending = endings.succeeded(output, 0.0)
        except BaseException as error:  # noqa: BLE001 - whatever it is, it is the end of the call
            ending = endings.failed_by(error, 0.0)
        return {
            "outcome": ending.outcome, "cause": ending.cause, "message": ending.message, "output": ending.output,
            "exit_code": ending.exit_code, "blames_host": ending.blames_host, "progress": process_state.reached,
        }  # fmt: skip

    def _read(self) -> Any:
        head = self._given.read(LENGTH.size)
        if len(head) < LENGTH.size:
            return None
        return json.loads(self._given.read(*LENGTH.unpack(head)))

    def tell(self, what: dict[str, Any]) -> None:
        """Send a frame, but not from a process that a function has forked."""
        if os.getpid() == self._owner:
            raw = json.dumps(what).encode()
            with self._speaking:
                self._line.sendall(LENGTH.pack(len(raw)) + raw)

    def _tell_progress(self) -> None:
        """Say how far the call is, but not all the time: the answer has the last word."""
        now_s = time.monotonic()
        if now_s >= self._told_s + TELL_EVERY_S:
            self._told_s = now_s
            self.tell({"progress": process_state.reached})


async def _awaited(output: Any) -> Any:
    return await output


def _rest() -> bool:
    """Undo the effects of a call on the next one; return whether this process is still as good as new."""
    signal.alarm(0)
    try:
        sys.stdout.flush()
        sys.stderr.flush()
        os.fstat(1)
        os.fstat(2)
    except (OSError, ValueError):  # a function has closed them
        return False
    return True


def _load(given: dict[str, Any]) -> Any:
    """Import the modules of the worker, and find the worker with its functions."""
    process_state.is_apart = True
    sys.argv = given["argv"]
    if given["main_module"]:
        _run(partial(runpy.run_module, given["main_module"], run_name=_MAIN, alter_sys=True))
    elif given["main_path"]:
        _run(partial(runpy.run_path, given["main_path"], run_name=_MAIN))
    for name in given["modules"]:
        _run(partial(import_module, name))
    worker = process_state.workers.get(given["app"])
    if worker is None:
        raise LookupError(f"Worker({given['app']!r}) is not made at the top of {' or '.join(given['modules'])}")
    return worker


def _run(program: Callable[[], object]) -> None:
    with suppress(SystemExit):  # a `worker.run()` at the module's end: only the functions are wanted here
        program()


def _memory_bytes() -> int:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0
