"""Captures everything that a function prints or logs as the log of its task.

While a function worker is running, `sys.stdout`, `sys.stderr` and a `logging` handler use a context variable to find
out which call is writing. Output from outside any call goes to its usual destination. The context follows a call into
its thread, into asyncio tasks and into `asyncio.to_thread`. A `threading.Thread` that the function creates starts with
an empty context.

The output of an isolated function's process and of its children arrives through two pipes (see `SubprocessLogPipes`).
"""

from __future__ import annotations

import asyncio
import codecs
import io
import logging
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout, suppress
from contextvars import ContextVar
from typing import Any, Literal, Self

from warrener.worker.executor import AssignedAttempt, LogWriter

Stream = Literal["stdout", "stderr"]

current_assignment: ContextVar[AssignedAttempt | None] = ContextVar("current_assignment", default=None)
"""The attempt whose function is running in this context."""

LOG_FORMAT = "%(levelname)s %(name)s: %(message)s"

_MAX_BUFFERED_CHARS = 1024 * 1024
"""If more characters than this are buffered, a writing thread waits for the event loop to catch up."""
_BUFFER_WAIT_TIMEOUT_S = 5.0


class _LogForwarder:
    """Forwards output to the attempt's log in batches, and slows down a thread that prints faster than that."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._buffer: list[tuple[AssignedAttempt, Stream, str]] = []
        self._size = 0
        self._changed = threading.Condition()

    def write(self, assignment: AssignedAttempt, stream: Stream, text: str) -> None:
        if threading.get_ident() == self._thread:
            assignment.log(stream, text)
            return
        with self._changed:
            if self._size > _MAX_BUFFERED_CHARS:
                self._changed.wait(_BUFFER_WAIT_TIMEOUT_S)
            self._buffer.append((assignment, stream, text))
            self._size += len(text)
            if len(self._buffer) == 1:
                with suppress(RuntimeError):  # The loop is closed, so nothing collects the log any more.
                    self._loop.call_soon_threadsafe(self._drain_buffer)

    def flush(self) -> None:
        if self._buffer and threading.get_ident() == self._thread:
            self._drain_buffer()

    def _drain_buffer(self) -> None:
        with self._changed:
            waiting, self._buffer, self._size = self._buffer, [], 0
            self._changed.notify_all()
        for assignment, stream, text in waiting:
            assignment.log(stream, text)


class _CapturedStdStream:
    """Replaces stdout or stderr, and sends a call's output to its task's log.

    Everything else is delegated to the original stream.
    """

    def __init__(self, forwarder: _LogForwarder, name: Stream, real: Any) -> None:
        self._forwarder = forwarder
        self._name = name
        self._real = real

    def write(self, text: str) -> int:
        assignment = current_assignment.get()
        if assignment is None or not isinstance(text, str):
            return int(self._real.write(text))
        if text:
            self._forwarder.write(assignment, self._name, text)
        return len(text)

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Only flush the stream, because other calls share it."""
        self._real.flush()

    @property
    def buffer(self) -> Any:
        return self._real.buffer if current_assignment.get() is None else _CapturedBinaryStream(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


class _CapturedBinaryStream(io.RawIOBase):
    """The binary `buffer` of a `_CapturedStdStream`."""

    def __init__(self, stream: _CapturedStdStream) -> None:
        super().__init__()
        self._stream = stream

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._stream.write(bytes(data).decode(errors="replace"))
        return len(data)


class _TaskLogHandler(logging.Handler):
    """Writes a call's log records to its task's log."""

    def __init__(self, forwarder: _LogForwarder) -> None:
        super().__init__()
        self._forwarder = forwarder
        self.setFormatter(logging.Formatter(LOG_FORMAT))
        # Filters run before the handler's lock is taken. A call may hold that lock while it waits for the worker's
        # loop.
        self.addFilter(lambda record: not _is_outside_call(record))

    def emit(self, record: logging.LogRecord) -> None:
        assignment = current_assignment.get()
        if assignment is not None:
            try:
                self._forwarder.write(assignment, "stderr", f"{self.format(record)}\n")
            except Exception:  # noqa: BLE001 - the standard behaviour of logging handlers
                self.handleError(record)


def _is_outside_call(_record: logging.LogRecord) -> bool:
    return current_assignment.get() is None


class _OutputCapture:
    """Keeps the replacement streams installed while at least one function worker is running in this process."""

    def __init__(self) -> None:
        self.forwarder: _LogForwarder | None = None
        self._users = 0
        self._installed = ExitStack()

    def start(self) -> None:
        self._users += 1
        if self._users > 1:
            return
        forwarder = self.forwarder = _LogForwarder()
        root = logging.getLogger()
        self._installed.enter_context(redirect_stdout(_CapturedStdStream(forwarder, "stdout", sys.stdout)))
        self._installed.enter_context(redirect_stderr(_CapturedStdStream(forwarder, "stderr", sys.stderr)))
        for handler in root.handlers:
            handler.addFilter(_is_outside_call)
            self._installed.callback(handler.removeFilter, _is_outside_call)
        task_handler = _TaskLogHandler(forwarder)
        root.addHandler(task_handler)
        self._installed.callback(root.removeHandler, task_handler)

    def stop(self) -> None:
        self._users -= 1
        if not self._users:
            self.forwarder = None
            self._installed.close()


_capture = _OutputCapture()


def flush_captured_output() -> None:
    """Write all buffered output to the task logs. Call this on the worker's loop before finishing a call."""
    if _capture.forwarder is not None:
        _capture.forwarder.flush()


@contextmanager
def capture_output() -> Iterator[None]:
    """Capture the output of calls as their tasks' logs while the context is active."""
    _capture.start()
    try:
        yield
    finally:
        _capture.stop()


_READ_CHUNK_BYTES = 64 * 1024
_MAX_DRAIN_READS = 64
"""The maximum number of reads after a call has ended. A child process that it left behind may write forever."""


class SubprocessLogPipes:
    """The stdout and stderr pipes of a subprocess. Their output goes to the log of the current call."""

    def __init__(self) -> None:
        self._pipes: dict[int, tuple[Stream, codecs.IncrementalDecoder]] = {}
        self._log: LogWriter | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    @contextmanager
    def open_write_ends(self) -> Iterator[list[int]]:
        """Create the pipes and yield their write ends for the subprocess. The ends are closed here on exit."""
        ends: list[int] = []
        streams: tuple[Stream, Stream] = ("stdout", "stderr")
        try:
            for stream in streams:
                reading, writing = os.pipe()
                os.set_blocking(reading, False)
                self._pipes[reading] = stream, codecs.getincrementaldecoder("utf-8")("replace")
                ends.append(writing)
            yield ends
        finally:
            for end in ends:
                os.close(end)

    def redirect_to(self, log: LogWriter) -> None:
        """Send all further output to the given log."""
        self._log = log
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
            for pipe in self._pipes:
                self._loop.add_reader(pipe, self._read_chunk, pipe)

    def drain(self) -> None:
        """Read the output that a finished call has left in the pipes. Later output from its children is discarded."""
        for pipe in list(self._pipes):
            for _ in range(_MAX_DRAIN_READS):
                if not self._read_chunk(pipe):
                    break
        self._log = None

    def close(self) -> None:
        for pipe in list(self._pipes):
            self._close_pipe(pipe)

    def _read_chunk(self, pipe: int) -> bool:
        """Read one chunk from a pipe, and return whether there may be more."""
        if pipe not in self._pipes:
            return False
        stream, decoder = self._pipes[pipe]
        try:
            data = os.read(pipe, _READ_CHUNK_BYTES)
        except BlockingIOError:
            return False
        if not data:
            self._close_pipe(pipe)
        elif self._log is not None and (text := decoder.decode(data)):
            self._log(stream, text)
        return bool(data)

    def _close_pipe(self, pipe: int) -> None:
        del self._pipes[pipe]
        if self._loop is not None and not self._loop.is_closed():
            self._loop.remove_reader(pipe)
        os.close(pipe)
