"""The main module of a subprocess that runs isolated functions, one call at a time.

The process imports the user's modules in the same way as the worker did. It receives calls over a socket as
lines of JSON. The output of a function and its child processes goes through pipes.

A watchdog process is forked first. It kills the whole process group when the worker exits for any reason. It does the
same when this process exits, because processes that a function has forked keep the socket open.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import json
import logging
import os
import signal
import socket
import sys
import threading
import time
from typing import IO, Any

from warrener.core import system
from warrener.sdk import task_run
from warrener.sdk.worker_process import fork_watchdog
from warrener.worker import results
from warrener.worker.functions import progress
from warrener.worker.functions.log_capture import LOG_FORMAT
from warrener.worker.functions.registry import RegisteredFunction, list_worker_tasks, register_functions

MAX_MEMORY_GROWTH_BYTES = 256 * 1024 * 1024
"""A process whose memory usage has grown by more than this is replaced."""

PROGRESS_INTERVAL_S = 1.0
"""The minimum interval between progress messages."""


def main() -> None:
    """Serve calls until the worker closes the socket."""
    channel, liveness_fd = map(int, sys.argv[1:])
    fork_watchdog(liveness_fd)
    system.set_oom_score(b"500")  # The OOM killer should choose this process rather than its worker.
    with socket.socket(fileno=channel) as sock, sock.makefile("rb") as reader:
        _FunctionCallServer(sock, reader).serve()


class _FunctionCallServer:
    def __init__(self, sock: socket.socket, reader: IO[bytes]) -> None:
        self._socket = sock
        self._reader = reader
        self._owner_pid = os.getpid()
        self._send_lock = threading.Lock()
        self._progress: tuple[float | None, str] | None = None
        self._progress_sent_s = 0.0
        self._runner = asyncio.Runner()

    def serve(self) -> None:
        for stream in (sys.stdout, sys.stderr):  # These are pipes to the worker, which writes them to the task's log.
            assert isinstance(stream, io.TextIOWrapper)
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
        try:
            imports = self._read()
            sys.argv = imports["argv"]
            if not (functions := register_functions(imports["app"], list_worker_tasks(imports["modules"]))):
                raise LookupError("it is not at the top level of a module")  # noqa: TRY301 - reported like the others
            # This has no effect if the user's module has already configured logging.
            logging.basicConfig(format=LOG_FORMAT, level=logging.INFO)
        except BaseException as error:  # noqa: BLE001 - importing user code can raise anything
            self.send({"load_error": results.format_exception(error)})
            return
        self.send({"ready": True})
        progress.progress_callback = self._send_progress
        first_bytes = system.read_resident_bytes(os.getpid())
        while (request := self._read()) is not None:
            reply = self._execute(functions, request)
            needs_restart = (
                not _reset_process_state()
                or system.read_resident_bytes(os.getpid()) - first_bytes > MAX_MEMORY_GROWTH_BYTES
            )
            self.send(reply | {"needs_restart": needs_restart})

    def _execute(self, functions: dict[str, RegisteredFunction], request: dict[str, Any]) -> dict[str, Any]:
        progress.previous_progress_line = request["progress"]
        task_run.process_run = request["run"]
        self._progress = None
        try:
            function = functions[request["body"]["function"]]
            output = function.prepare(
                request["body"], request["pickle_key"], request["directory"], is_item=request["is_item"]
            )()
            if inspect.isawaitable(output):
                output = self._runner.run(_await_value(output))
            result = results.build_success(output, 0.0)
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            result = results.build_failure_from_error(error, 0.0)
        return {
            "outcome": result.outcome,
            "cause": result.cause,
            "message": result.message,
            "output": result.output,
            "exit_code": result.exit_code,
            "blames_host": result.blames_host,
            "progress": self._progress,
        }

    def _read(self) -> Any:
        line = self._reader.readline()
        return json.loads(line) if line.endswith(b"\n") else None

    def send(self, message: dict[str, Any]) -> None:
        """Send a message to the worker, unless this is a child process that a function has forked."""
        if os.getpid() == self._owner_pid:
            raw = json.dumps(message).encode()
            with self._send_lock:
                self._socket.sendall(raw + b"\n")

    def _send_progress(self, fraction: float | None, message: str) -> None:
        """Send the current progress, with a rate limit. The final reply always includes the latest value."""
        self._progress = fraction, message
        now_s = time.monotonic()
        if now_s >= self._progress_sent_s + PROGRESS_INTERVAL_S:
            self._progress_sent_s = now_s
            self.send({"progress": self._progress})


async def _await_value(output: Any) -> Any:
    return await output


def _reset_process_state() -> bool:
    """Reset state that a call could leave for the next one, and return whether the process can be reused."""
    signal.alarm(0)
    try:
        sys.stdout.flush()
        sys.stderr.flush()
        os.fstat(1)
        os.fstat(2)
    except (OSError, ValueError):  # The function has closed stdout or stderr.
        return False
    return True
