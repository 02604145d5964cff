"""The process in which the calls of `@task(worker=…)` run, apart from the worker that holds their leases.

The main thread prepares each call. Coroutine functions then share one event loop, and each other call gets a thread. An
isolated call has the process to itself, and runs in its main thread. The worker decides how many calls are active.

Each line on the socket is a JSON list of messages, each with the `id` of a call:

    the worker sends    {"request": …}           to make a call; see `ServedCall`
                        {"cancel": true}         to cancel a coroutine, or a call that has not started
    the process sends   {"started": true}        before it calls a function that has a timeout
                        {"stream": …, "text": …} for what the call prints through `sys.stdout` or `sys.stderr`
                        {"progress": …}          for `warrener.progress`
                        {"is_blocking": true}    if the call blocks the event loop
                        {"answer": …}            at the end, with its `result` or its `error`

When the worker closes the socket, the process exits as a script would. When the worker dies, a watchdog kills it.
`warrener.worker.functions.processes` is the other side.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import json
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

_PROGRESS_INTERVAL_S = 0.5
_MAX_TEXT_CHARS = 64 * 1024
_PROBE_INTERVAL_S = 1.0
_BLOCKED_AFTER_PROBES = 3
"""Probes are counted instead of seconds, so that a function is not blamed when the host is suspended."""

_dump = json.JSONEncoder(separators=(",", ":")).encode
current_call: ContextVar[ServedCall | None] = ContextVar("current_call", default=None)
isolated_calls: list[ServedCall] = []
"""The active call of a process that makes one at a time. All of its threads work for that call."""


def connect() -> Channel:
    """Prepare this process for calls, and return its channel. The last two arguments name the worker's descriptors."""
    channel_fd, liveness_fd = map(int, sys.argv[-2:])
    del sys.argv[1:]
    sys.stdout = _RoutedStream("stdout")
    sys.stderr = _RoutedStream("stderr")
    return open_channel(channel_fd, liveness_fd)


def open_channel(channel_fd: int, liveness_fd: int) -> Channel:
    """Start the watchdog of this process, and return its channel."""
    _fork_watchdog(liveness_fd)
    return Channel(channel_fd)


def _fork_watchdog(liveness_fd: int) -> None:
    """Start a process that kills this process group when this process exits, or when a pipe's other end is closed."""
    exit_fd, own_end = os.pipe()
    first = os.fork()
    if first:
        os.waitpid(first, 0)
        os.close(liveness_fd)
        os.close(exit_fd)
        # What a function forks must not keep the pipe open. The descriptor stays in use for the forks of that process.
        os.register_at_fork(after_in_child=partial(os.dup2, 0, own_end, inheritable=False))
        return
    if os.fork():  # With a double fork, nobody has to reap the watchdog.
        os._exit(0)
    os.dup2(liveness_fd, 0)
    os.dup2(exit_fd, 1)
    os.closerange(2, os.sysconf("SC_OPEN_MAX"))
    select.select([0, 1], [], [])
    os.killpg(0, signal.SIGKILL)


class Channel:
    """The socket to the worker."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)
        self.socket = socket.socket(fileno=descriptor)
        self._pid = os.getpid()
        self._lock = threading.RLock()  # A finalizer may print while its thread is sending.
        self._unsent: list[str] = []

    @property
    def is_open(self) -> bool:
        """False in a process that a function has forked."""
        return os.getpid() == self._pid

    def add(self, message: dict[str, Any]) -> bool:
        """Keep a message for the next `flush`, and return whether it is the first."""
        text = _dump(message)
        with self._lock:
            self._unsent.append(text)
            return len(self._unsent) == 1

    def flush(self) -> None:
        with self._lock, suppress(OSError):  # The worker has gone, and this process is about to end.
            texts, self._unsent = self._unsent, []
            if texts:
                self.socket.sendall(f"[{','.join(texts)}]\n".encode())

    def send(self, message: dict[str, Any]) -> None:
        self.add(message)
        self.flush()


class ServedCall:
    """A call that the worker has requested.

    Every request has `run`, `attempt`, `token`, `last_progress`, `is_isolated` and `has_timeout`.
    A subclass reads the rest.
    """

    def __init__(self, channel: Channel, number: int, request: dict[str, Any]) -> None:
        self.channel = channel
        self.number = number
        self.request = request
        self.is_cancelled = False
        self.has_ended = False
        self.task: asyncio.Task[Any] | None = None
        self.started_s: float | None = None
        self.progress: tuple[float | None, str] | None = None
        self._progress_sent_s = 0.0

    def send(self, **fields: Any) -> None:
        self.channel.send({"id": self.number, **fields})

    def report_progress(self, fraction: float | None, message: str) -> None:
        """Record the call's progress. The worker gets it at intervals, and the last value with the answer."""
        self.progress = fraction, message[:1_000]
        if time.monotonic() >= self._progress_sent_s + _PROGRESS_INTERVAL_S:
            self._progress_sent_s = time.monotonic()
            self.send(progress=self.progress)

    def load(self) -> Callable[[], Any]:
        """Return the function with its arguments."""
        raise NotImplementedError

    def encode_result(self, result: Any) -> Any:
        """Return the JSON form of what the function has returned."""
        raise NotImplementedError

    def describe_failure(self, error: BaseException) -> tuple[Mapping[str, Any], str]:
        """Return the answer for an exception, and the text for the call's log."""
        raise NotImplementedError

    def will_retry(self, error: BaseException) -> bool:  # noqa: ARG002
        """Return whether the call gets another attempt if it fails with an exception."""
        return False

    def end(self) -> None:
        """Do what remains before the answer is sent."""


class _RoutedStream:
    """Replaces `sys.stdout` or `sys.stderr`, and sends what a call writes to the log of that call."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._original = getattr(sys, name)

    def write(self, text: str) -> int:
        call = find_call()
        if call is None or not isinstance(text, str):
            return int(self._original.write(text))
        for start in range(0, len(text), _MAX_TEXT_CHARS):
            piece = text[start : start + _MAX_TEXT_CHARS].encode("utf-8", "backslashreplace").decode()
            call.send(stream=self._name, text=piece)
        return len(text)

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    @property
    def buffer(self) -> Any:
        return self._original.buffer if find_call() is None else _RoutedBuffer(self)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Do nothing, because other calls share the stream."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)


class _RoutedBuffer(io.RawIOBase):
    def __init__(self, stream: _RoutedStream) -> None:
        super().__init__()
        self._stream = stream

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return int(self._stream.fileno())

    def write(self, data: Any) -> int:
        self._stream.write(bytes(data).decode(errors="replace"))
        return len(data)


def find_call() -> ServedCall | None:
    """Return the call that is running in this context, if there is one."""
    call = current_call.get()
    return call if call is not None and not call.has_ended and call.channel.is_open else None


class _ThreadPool:
    """Runs each function at once, in an idle thread if there is one. The threads do not delay the exit."""

    def __init__(self) -> None:
        self._functions: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._idle = threading.Semaphore(0)

    def submit(self, function: Callable[[], None]) -> None:
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name="warrener-call", daemon=True).start()
        self._functions.put(function)

    def _serve(self) -> None:
        while True:
            self._functions.get()()
            self._idle.release()


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Run a loop for ever. Asyncio stops it when any task raises one of these, although the task has its exception."""
    while True:
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


class CallServer:
    """Makes the calls that arrive on a channel.

    Attributes:
        calls: The active calls, by their numbers.
    """

    def __init__(
        self,
        channel: Channel,
        create_call: Callable[[int, dict[str, Any]], ServedCall],
        create_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
    ) -> None:
        self.calls: dict[int, ServedCall] = {}
        self._channel = channel
        self._create_call = create_call
        self._create_loop = create_loop
        self._requested: SimpleQueue[list[ServedCall] | None] = SimpleQueue()
        self._threads = _ThreadPool()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_lock = threading.Lock()
        self._awaited: list[tuple[Any, ServedCall, Awaitable[Any]]] = []
        self._has_coroutines = threading.Event()

    def serve(self) -> None:
        """Make calls until the worker closes the socket."""
        threading.Thread(target=self._read_messages, name="warrener-reader", daemon=True).start()
        while (calls := self._requested.get()) is not None:
            for call in calls:
                copy_context().run(self._start, call)

    def _read_messages(self) -> None:
        with suppress(OSError, ValueError), self._channel.socket.makefile("rb") as lines:
            for messages in map(json.loads, lines):
                new = []
                for message in messages:
                    number = message["id"]
                    if "request" in message:
                        self.calls[number] = self._create_call(number, message["request"])
                        new.append(self.calls[number])
                    elif (call := self.calls.get(number)) is not None:
                        call.is_cancelled = True
                        if call.task is not None:
                            call.task.get_loop().call_soon_threadsafe(call.task.cancel)
                self._requested.put(new)
        self._requested.put(None)

    def _start(self, call: ServedCall) -> None:
        current_call.set(call)
        if call.request["is_isolated"]:
            isolated_calls[:] = [call]
        try:
            start = call.load()
            if call.is_cancelled:
                raise asyncio.CancelledError  # noqa: TRY301 - handled like a cancellation after the start
            if call.request["has_timeout"]:
                call.send(started=True)
            if call.request["is_isolated"] or inspect.iscoroutinefunction(start):
                self._run(call, start)
            else:
                self._threads.submit(partial(copy_context().run, self._run, call, start))
        except BaseException as error:  # noqa: BLE001 - an import can raise anything
            self._fail(call, error)

    def _run(self, call: ServedCall, start: Callable[[], Any]) -> None:
        call.started_s = time.perf_counter()
        try:
            result = start()
            if not inspect.isawaitable(result):
                self._answer(call, {"result": call.encode_result(result)})
                return
            with self._loop_lock:
                self._awaited.append((copy_context(), call, result))
                if len(self._awaited) == 1:  # Waking a thread costs more than a short call.
                    self._get_loop().call_soon_threadsafe(self._create_tasks)
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            self._fail(call, error)

    def _get_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = self._create_loop()
            threading.Thread(target=_run_loop, args=[self._loop], name="warrener-coroutines", daemon=True).start()
            threading.Thread(target=self._watch_loop, args=[self._loop], name="warrener-probe", daemon=True).start()
        if not self._has_coroutines.is_set():
            self._has_coroutines.set()
        return self._loop

    def _create_tasks(self) -> None:
        with self._loop_lock:
            awaited, self._awaited = self._awaited, []
        for context, call, awaitable in awaited:
            context.run(asyncio.create_task, self._await(call, awaitable))

    async def _await(self, call: ServedCall, awaitable: Awaitable[Any]) -> None:
        call.task = asyncio.current_task()
        call.started_s = time.perf_counter()
        if call.is_cancelled and call.task is not None:
            call.task.cancel()
        try:
            self._answer(call, {"result": call.encode_result(await awaitable)})
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            self._fail(call, error)

    def _watch_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Name the call that blocks the event loop, and send the answers that wait behind it."""
        has_answered = threading.Event()
        while self._has_coroutines.wait():
            has_answered.clear()
            loop.call_soon_threadsafe(has_answered.set)
            probes = 0
            while not (probes and has_answered.is_set()):
                time.sleep(_PROBE_INTERVAL_S)
                self._channel.flush()
                probes += 1
                task = asyncio.current_task(loop) if probes == _BLOCKED_AFTER_PROBES else None
                for call in [call for call in [*self.calls.values()] if task and call.task is task]:
                    call.send(is_blocking=not has_answered.is_set())
            with self._loop_lock:
                if not self.calls:
                    self._has_coroutines.clear()

    def _fail(self, call: ServedCall, error: BaseException) -> None:
        if not self._channel.is_open:  # This is a child that the function has forked.
            os._exit(error.code if isinstance(error, SystemExit) and isinstance(error.code, int) else 1)
        answer, details = call.describe_failure(error)
        if details and not call.is_cancelled:
            call.send(stream="stderr", text=details[-_MAX_TEXT_CHARS:].encode("utf-8", "replace").decode())
        self._answer(call, answer)

    def _answer(self, call: ServedCall, answer: Mapping[str, Any]) -> None:
        if not self._channel.is_open:
            os._exit(0)
        call.end()
        seconds = None if call.started_s is None else time.perf_counter() - call.started_s
        is_first = self._channel.add(
            {"id": call.number, "answer": answer, "progress": call.progress, "seconds": seconds}
        )
        call.has_ended = True
        del self.calls[call.number]
        if call.request["is_isolated"]:
            signal.alarm(0)  # The next call must not get it.
            isolated_calls.clear()
        if call.task is None or call.request["has_timeout"]:
            self._channel.flush()
        elif is_first:  # The coroutines that end together share a line.
            call.task.get_loop().call_soon(self._channel.flush)
