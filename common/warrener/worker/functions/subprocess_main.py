"""The main module of a subprocess that runs isolated functions, one call at a time.

The process imports the user's modules in the same way as the worker did. It receives calls over a socket as
length-prefixed JSON frames. The output of a function and its child processes goes through pipes.

A watchdog process is forked first. It kills the whole process group when the worker exits for any reason, which it
detects through a pipe whose other end only the worker holds. It does the same when this process exits, because
processes that a function has forked keep the socket open, and the worker would wait for them.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import json
import logging
import os
import select
import signal
import socket
import struct
import sys
import threading
import time
from typing import IO, Any

from warrener.core import system
from warrener.worker import results
from warrener.worker.functions import progress
from warrener.worker.functions.log_capture import LOG_FORMAT
from warrener.worker.functions.registry import RegisteredFunction, list_worker_tasks, register_functions

FRAME_LENGTH = struct.Struct("!I")

MAX_MEMORY_GROWTH_BYTES = 256 * 1024 * 1024
"""A process whose memory usage has grown by more than this is replaced."""

PROGRESS_INTERVAL_S = 1.0
"""The minimum interval between progress messages."""

_WATCHDOG_POLL_S = 0.25


def main(channel: int, alive: int) -> None:
    """Serve calls until the worker closes the socket."""
    _fork_watchdog(alive)
    system.set_oom_score(b"500")  # The OOM killer should choose this process rather than its worker.
    with socket.socket(fileno=channel) as sock, sock.makefile("rb") as reader:
        _FunctionCallServer(sock, reader).serve()


def _fork_watchdog(liveness_fd: int) -> None:
    """Start the watchdog with a double fork, so that nobody has to reap it. It keeps only the pipe open."""
    server = os.getpid(), system.ProcessStatus(os.getpid()).start_time
    first = os.fork()
    if first:
        os.waitpid(first, 0)
        os.close(liveness_fd)
        return
    if os.fork():
        os._exit(0)
    os.dup2(liveness_fd, 0)
    os.closerange(1, 4096)
    while system.is_running(*server) and not select.select([0], [], [], _WATCHDOG_POLL_S)[0]:
        pass
    os.killpg(0, signal.SIGKILL)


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
        self._progress = None
        try:
            output = functions[request["body"]["function"]].prepare(request["body"], request["pickle_key"])()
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
        head = self._reader.read(FRAME_LENGTH.size)
        if len(head) < FRAME_LENGTH.size:
            return None
        return json.loads(self._reader.read(*FRAME_LENGTH.unpack(head)))

    def send(self, message: dict[str, Any]) -> None:
        """Send a frame to the worker, unless this is a child process that a function has forked."""
        if os.getpid() == self._owner_pid:
            raw = json.dumps(message).encode()
            with self._send_lock:
                self._socket.sendall(FRAME_LENGTH.pack(len(raw)) + raw)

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
