"""The log of a call has everything that its function prints or logs: the context names the call.

While a worker of calls runs, `sys.stdout`, `sys.stderr` and a handler of `logging` ask the context which call prints.
All other output goes its usual way. The context follows a call into its thread, into asyncio tasks and
`asyncio.to_thread`; a `threading.Thread` of the function's own begins with an empty one.
"""

from __future__ import annotations

import asyncio
import io
import logging
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Literal, Self

from warrener.performer import Assignment

Stream = Literal["stdout", "stderr"]

printing: ContextVar[Assignment | None] = ContextVar("printing", default=None)
"""The attempt whose function runs in this context."""

FORMAT = "%(levelname)s %(name)s: %(message)s"

_MOST_WAITING = 1024 * 1024
"""How many characters may wait: beyond that, the thread that prints waits for the event loop."""
_PATIENCE_S = 5.0


class _Way:
    """The way from any thread in which a function prints to the log of its attempt, which lives on the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._waiting: list[tuple[Assignment, Stream, str]] = []
        self._size = 0
        self._changed = threading.Condition()

    def take(self, assignment: Assignment, stream: Stream, text: str) -> None:
        if threading.get_ident() == self._thread:
            assignment.log(stream, text)
            return
        with self._changed:
            if self._size > _MOST_WAITING:
                self._changed.wait(_PATIENCE_S)
            self._waiting.append((assignment, stream, text))
            self._size += len(text)
            if len(self._waiting) == 1:
                with suppress(RuntimeError):  # the loop is closed: no worker keeps the log any more
                    self._loop.call_soon_threadsafe(self._hand_over)

    def catch_up(self) -> None:
        if self._waiting and threading.get_ident() == self._thread:
            self._hand_over()

    def _hand_over(self) -> None:
        with self._changed:
            waiting, self._waiting, self._size = self._waiting, [], 0
            self._changed.notify_all()
        for assignment, stream, text in waiting:
            assignment.log(stream, text)


class _LogStream:
    """A stream that keeps the output of a call as its task's log.

    In all else it is the stream that was there before.
    """

    def __init__(self, way: _Way, name: Stream, real: Any) -> None:
        self._way, self._name, self._real = way, name, real

    def write(self, text: str) -> int:
        assignment = printing.get()
        if assignment is None or not isinstance(text, str):
            return int(self._real.write(text))
        if text:
            self._way.take(assignment, self._name, text)
        return len(text)

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stay open: others print here as well."""
        self._real.flush()

    @property
    def buffer(self) -> Any:
        return self._real.buffer if printing.get() is None else _Bytes(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


class _Bytes(io.RawIOBase):
    """Takes the bytes that a call writes."""

    def __init__(self, printed: _LogStream) -> None:
        super().__init__()
        self._printed = printed

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._printed.write(bytes(data).decode(errors="replace"))
        return len(data)


class _Logged(logging.Handler):
    """Writes the log records of a call into its task's log."""

    def __init__(self, way: _Way) -> None:
        super().__init__()
        self._way = way
        self.setFormatter(logging.Formatter(FORMAT))
        # Filters come before the lock, which a call may hold while it waits for the worker's loop.
        self.addFilter(lambda record: not _is_no_call(record))

    def emit(self, record: logging.LogRecord) -> None:
        assignment = printing.get()
        if assignment is not None:
            try:
                self._way.take(assignment, "stderr", f"{self.format(record)}\n")
            except Exception:  # noqa: BLE001 - as all handlers do with a record that cannot be written
                self.handleError(record)


def _is_no_call(_record: logging.LogRecord) -> bool:
    return printing.get() is None


class _Capture:
    """The stand-ins for the streams, in place while at least one worker of calls runs in this process."""

    def __init__(self) -> None:
        self.way: _Way | None = None
        self._users = 0
        self._real: tuple[Any, Any] = (None, None)
        self._handler: logging.Handler | None = None
        self._others: list[logging.Handler] = []

    def begin(self) -> None:
        self._users += 1
        if self._users > 1:
            return
        way = self.way = _Way()
        root = logging.getLogger()
        self._real = sys.stdout, sys.stderr
        sys.stdout, sys.stderr = _LogStream(way, "stdout", sys.stdout), _LogStream(way, "stderr", sys.stderr)
        self._others = list(root.handlers)
        for handler in self._others:
            handler.addFilter(_is_no_call)
        self._handler = _Logged(way)
        root.addHandler(self._handler)

    def end(self) -> None:
        self._users -= 1
        if self._users:
            return
        self.way = None
        sys.stdout, sys.stderr = self._real
        for handler in self._others:
            handler.removeFilter(_is_no_call)
        if self._handler is not None:
            logging.getLogger().removeHandler(self._handler)


_capture = _Capture()


def hear_out() -> None:
    """Put all that calls have printed so far into their logs; for the worker's loop, before it ends them."""
    if _capture.way is not None:
        _capture.way.catch_up()


@contextmanager
def kept_as_logs() -> Iterator[None]:
    """Keep the output of calls as their tasks' logs while the context lasts."""
    _capture.begin()
    try:
        yield
    finally:
        _capture.end()
