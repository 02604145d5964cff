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

FRAME_LENGTH = struct.Struct("!I")

MAX_MEMORY_GROWTH_BYTES = 256 * 1024 * 1024
"""A process whose memory has grown by more is replaced."""

PROGRESS_INTERVAL_S = 1.0
"""How often a call says how far it is."""

_MAIN = "__warrener_main__"


def main(channel: int, alive: int) -> None:
    """Serve calls until the worker closes the socket."""
    _fork_watchdog(alive)
    _raise_oom_score()
    with socket.socket(fileno=channel) as sock, sock.makefile("rb") as reader:
        _CallServer(sock, reader).serve()


def _fork_watchdog(alive: int) -> None:
    """Fork a watcher that needs no one to wait for it; it keeps only the pipe open."""
    server_pid = os.getpid()
    first = os.fork()
    if first:
        os.waitpid(first, 0)
        os.close(alive)
        return
    if os.fork():
        os._exit(0)
    os.dup2(alive, 0)
    os.closerange(1, 4096)
    poller = select.poll()
    poller.register(0, select.POLLIN)
    with suppress(OSError):  # where that is forbidden, the worker's end is waited for
        poller.register(os.pidfd_open(server_pid), select.POLLIN)
    poller.poll()
    os.killpg(0, signal.SIGKILL)


def _raise_oom_score() -> None:
    """Have the kernel end this process before its worker when the host's memory is full."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("500")


class _CallServer:
    def __init__(self, sock: socket.socket, reader: IO[bytes]) -> None:
        self._socket, self._reader = sock, reader
        self._owner_pid = os.getpid()
        self._send_lock = threading.Lock()
        self._progress_sent_s = 0.0
        self._runner = asyncio.Runner()

    def serve(self) -> None:
        for stream in (sys.stdout, sys.stderr):  # pipes to the worker, which makes a log of them
            assert isinstance(stream, io.TextIOWrapper)
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
        from warrener.worker.functions.log_capture import LOG_FORMAT

        try:
            worker = _load_worker(self._read())
            logging.basicConfig(
                format=LOG_FORMAT, level=logging.INFO
            )  # unless the user's module has chosen another level
        except BaseException as error:  # noqa: BLE001 - it is the user's module
            from warrener.worker.results import format_exception

            self.send({"unable": format_exception(error)})
            return
        self.send({"ready": True})
        process_state.progress_callback = self._send_progress
        first_bytes = _get_memory_bytes()
        while (request := self._read()) is not None:
            reply = self._execute(worker, request)
            needs_restart = not _reset_process_state() or _get_memory_bytes() - first_bytes > MAX_MEMORY_GROWTH_BYTES
            self.send(reply | {"worn": needs_restart})

    def _execute(self, worker: Any, request: dict[str, Any]) -> dict[str, Any]:
        from warrener.worker import results

        process_state.previous_progress_line, process_state.current_progress = request["progress"], None
        try:
            function = worker.functions[request["function"]]
            args, kwargs = function.bind(request["args"])
            output = function.call(*args, **kwargs)
            if inspect.isawaitable(output):
                output = self._runner.run(_await_value(output))
            result = results.build_success(output, 0.0)
        except BaseException as error:  # noqa: BLE001 - whatever it is, it is the end of the call
            result = results.build_failure_from_error(error, 0.0)
        return {
            "outcome": result.outcome,
            "cause": result.cause,
            "message": result.message,
            "output": result.output,
            "exit_code": result.exit_code,
            "blames_host": result.blames_host,
            "progress": process_state.current_progress,
        }

    def _read(self) -> Any:
        head = self._reader.read(FRAME_LENGTH.size)
        if len(head) < FRAME_LENGTH.size:
            return None
        return json.loads(self._reader.read(*FRAME_LENGTH.unpack(head)))

    def send(self, message: dict[str, Any]) -> None:
        """Send a frame, but not from a process that a function has forked."""
        if os.getpid() == self._owner_pid:
            raw = json.dumps(message).encode()
            with self._send_lock:
                self._socket.sendall(FRAME_LENGTH.pack(len(raw)) + raw)

    def _send_progress(self) -> None:
        """Say how far the call is, but not all the time: the answer has the last word."""
        now_s = time.monotonic()
        if now_s >= self._progress_sent_s + PROGRESS_INTERVAL_S:
            self._progress_sent_s = now_s
            self.send({"progress": process_state.current_progress})


async def _await_value(output: Any) -> Any:
    return await output


def _reset_process_state() -> bool:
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


def _load_worker(import_spec: dict[str, Any]) -> Any:
    """Import the modules of the worker, and find the worker with its functions."""
    process_state.is_subprocess = True
    sys.argv = import_spec["argv"]
    if import_spec["main_module"]:
        _run_ignoring_exit(partial(runpy.run_module, import_spec["main_module"], run_name=_MAIN, alter_sys=True))
    elif import_spec["main_path"]:
        _run_ignoring_exit(partial(runpy.run_path, import_spec["main_path"], run_name=_MAIN))
    for name in import_spec["modules"]:
        _run_ignoring_exit(partial(import_module, name))
    worker = process_state.workers.get(import_spec["app"])
    if worker is None:
        raise LookupError(
            f"Worker({import_spec['app']!r}) is not made at the top of {' or '.join(import_spec['modules'])}"
        )
    return worker


def _run_ignoring_exit(load: Callable[[], object]) -> None:
    with suppress(SystemExit):  # a `worker.run()` at the module's end: only the functions are wanted here
        load()


def _get_memory_bytes() -> int:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0
