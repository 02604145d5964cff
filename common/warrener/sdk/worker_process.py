"""The process that executes the calls of `@task(worker=…)` for one run, unless the user runs that worker.

It is started like a function job, but makes many calls, so it imports each module once. The main thread imports the
modules and decodes the arguments. Coroutine functions then share one event loop, and each other call gets a thread. The
server decides how many calls are active. They exchange lines of JSON through a socket, each with the `id` of a call:

    the server sends    {"request": …}           to make a call, with the fields that `warrener.sdk.job` describes
                        {"cancel": true}         to cancel a coroutine, or a call that has not started
    the process sends   {"started": true}        before it calls a function that has a timeout
                        {"stream": …, "text": …} for what the call prints through `sys.stdout` or `sys.stderr`
                        {"progress": …}          for `warrener.progress`
                        {"answer": …}            at the end, with the answer of a job

The process takes its caller's state once: each variable when the first call reads it, and the rest with the first call.
Its calls then share their own changes, as in plain Python. The driver rejects a call that would need another state.

When the server closes the socket, the process exits as a script would. When the server dies, a watchdog kills it.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from types import ModuleType
from typing import Any, NoReturn

from warrener.sdk import variables
from warrener.sdk.audit_events import Access, subscribe
from warrener.sdk.caller_state import (
    ImportValues,
    apply_changes,
    format_own_variables,
    format_variables,
    take_import_values,
)
from warrener.sdk.encoding import (
    FUNCTION_ARGUMENT,
    STATE_ARGUMENT,
    TAG,
    VALUE,
    VARIABLES_ARGUMENT,
    SerializationError,
    drop_hidden_arguments,
)
from warrener.sdk.file_access import iter_paths
from warrener.sdk.job import FunctionCall, add_changes, bind_positional, configure_logging
from warrener.sdk.job_effects import JOB_EVENTS, WorkerCallEffects
from warrener.sdk.preload import finalize
from warrener.sdk.previews import add_previews
from warrener.sdk.random_streams import separate_streams
from warrener.sdk.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, Encoder
from warrener.sdk.side_effects import UNKNOWN_CALL
from warrener.sdk.state_encryption import get_job_key
from warrener.sdk.storage import ValueStore

_PROGRESS_INTERVAL_S = 0.5
_MAX_TEXT_CHARS = 64 * 1024

_current_call: ContextVar[_Call | None] = ContextVar("current_call", default=None)


def fork_watchdog(liveness_fd: int) -> None:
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


class _Channel:
    """The socket to the server."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)
        self.socket = socket.socket(fileno=descriptor)
        self._pid = os.getpid()
        self._lock = threading.RLock()  # A finalizer may print while its thread is sending.

    @property
    def is_open(self) -> bool:
        """False in a process that a function has forked."""
        return os.getpid() == self._pid

    def send(self, message: dict[str, Any]) -> None:
        line = json.dumps(message, separators=(",", ":")).encode() + b"\n"
        with self._lock, suppress(OSError):  # The server has gone, and this process is about to end.
            self.socket.sendall(line)


class _Call(FunctionCall):
    """A call that the server has requested."""

    def __init__(
        self, channel: _Channel, number: int, request: dict[str, Any], refuse: Callable[[str], NoReturn]
    ) -> None:
        super().__init__(request)
        self.effects = WorkerCallEffects(request, self.locate_caller, refuse)
        self.channel = channel
        self.number = number
        self.request = request
        self.is_cancelled = False
        self.has_ended = False
        self.task: asyncio.Task[Any] | None = None
        self.progress: tuple[float | None, str] | None = None
        self.progress_sent_s = 0.0

    def send(self, **fields: Any) -> None:
        self.channel.send({"id": self.number, **fields})

    def load(self, process: _ProcessState) -> Callable[[], Any]:
        """Return the function with its arguments, after importing it and taking the state that it needs."""
        self.effects.check_packaged_files(has_run=False)
        if process.first is self:
            self._prepare_imports(process.note_import)
            self.take_constants_from(self.find_callers_imports())
        self._origins = process.first._origins  # noqa: SLF001
        nodes = self.request["kwargs"]
        key = json.dumps([self.request["function"], nodes.get(FUNCTION_ARGUMENT)])
        if key not in process.functions:
            process.functions[key] = self.load_function(), self._location
            configure_logging()
        function, self._location = process.functions[key]
        self._take_state(process, function)
        kwargs = {name: self._decode_argument(None, name, node) for name, node in drop_hidden_arguments(nodes).items()}
        self._watch_arguments(None, kwargs)
        self.effects.start_call([], [*map(os.path.abspath, iter_paths(kwargs))])
        args = bind_positional(function, getattr(inspect.unwrap(function), "__code__", None), kwargs)
        return partial(function, *args, **kwargs)

    def _take_state(self, process: _ProcessState, function: Any) -> None:
        """Take the caller's values of the variables that no earlier call has read. The driver checks the others."""
        digests = self.decode_hidden_argument(VARIABLES_ARGUMENT)
        new = {name: digest for name, digest in digests.items() if name not in process.taken}
        if process.has_state and not new:
            return
        state = self.decode_hidden_argument(STATE_ARGUMENT)
        values = {name: value for name, value in state.get("values", {}).items() if name in new}
        imported = {name: digest for name, digest in new.items() if name not in values and not process.is_rebound(name)}
        source = ImportValues(state["imports"]) if state.get("imports") else None
        try:
            taken = take_import_values(imported, source, self.request["directory"])
            if own := [name for name, has_value in taken.items() if not has_value]:
                self.send(stream="stderr", text=f"warning: {format_own_variables(format_variables(own))}\n")
            apply_changes({"values": values} if process.has_state else state, is_private=False)
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None
        if not process.has_state:
            separate_streams(self.request["task"].partition("/")[2], self._list_variables(function))
        process.has_state = True
        process.taken.update(new)

    def encode_result(self, result: Any) -> Any:
        try:
            node = encode_result(result, self._store, self.request["pickle_key"], is_item=self.request["is_item"])
            return add_changes(node, self._list_changed_arguments())
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None


class _ProcessState:
    """What the calls of this process share.

    Attributes:
        first: The first call, which has prepared the imports.
        functions: The functions that have been loaded, each with its location.
        has_state: Whether the process has taken the caller's environment, directory and seeds.
        taken: The variables for which it has taken the caller's value.
    """

    def __init__(self, first: _Call) -> None:
        self.first = first
        self.functions: dict[str, tuple[Any, str]] = {}
        self.has_state = False
        self.taken: set[str] = set()
        self._imported_ids: dict[str, int] = {}

    def note_import(self, module: ModuleType) -> None:
        self._imported_ids.update((one.name, id(one.value)) for one in variables.iter_variables(module))

    def is_rebound(self, name: str) -> bool:
        """Return whether a call has assigned a variable, such as a model that it has loaded for later calls."""
        return name in self._imported_ids and self._imported_ids[name] != id(variables.read(name))


def encode_result(result: Any, store: ValueStore, pickle_key: str, *, is_item: bool) -> Any:
    """Return the JSON form of what a worker's function has returned to a workflow, and store its large parts."""

    def capture_path(path: Any) -> dict[str, Any] | None:
        """Keep the copy of a file that the function has got, because that is removed after the call."""
        full = Path(path).resolve()
        attempt_dir = Path(store.directory).resolve().parents[1]
        is_copy = attempt_dir in full.parents and full.exists()
        return {TAG: "file", VALUE: store.add_path(str(full), link=True)} if is_copy else None

    limit = INLINE_ITEM_BYTES if is_item else INLINE_BYTES
    encoder = Encoder(store, capture_path=capture_path, pickle_key=pickle_key, secret_key=get_job_key())
    node = encoder.encode(result, limit, name="result")
    if isinstance(node, (list, dict)):
        add_previews(node, result, limit // 4)
    return node


class _RoutedStream:
    """Replaces `sys.stdout` or `sys.stderr`, and sends what a call writes to the log of that call."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._original = getattr(sys, name)

    def write(self, text: str) -> int:
        call = _find_call()
        if call is None or not isinstance(text, str):
            return int(self._original.write(text))
        for start in range(0, len(text), _MAX_TEXT_CHARS):
            piece = text[start : start + _MAX_TEXT_CHARS].encode("utf-8", "backslashreplace").decode()
            call.send(stream=self._name, text=piece)
        return len(text)

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    def close(self) -> None:
        """Do nothing, because other calls share the stream."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)


def _find_call() -> _Call | None:
    call = _current_call.get()
    return call if call is not None and not call.has_ended and call.channel.is_open else None


def report_call_progress(fraction: float | None, message: str) -> bool:
    """Record the progress of the call that is running in this context, and return whether there is one."""
    call = _find_call()
    if call is None:
        return False
    call.progress = fraction, message[:1_000]
    if time.monotonic() >= call.progress_sent_s + _PROGRESS_INTERVAL_S:  # The answer has the last value.
        call.progress_sent_s = time.monotonic()
        call.send(progress=call.progress)
    return True


def get_previous_call_progress() -> str | None:
    """Return the last progress line of the previous attempt, or `None` outside a call."""
    call = _find_call()
    return None if call is None else str(call.request["last_progress"])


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


class _CallServer:
    def __init__(self, channel: _Channel) -> None:
        self._channel = channel
        self._calls: dict[int, _Call] = {}
        self._requested: SimpleQueue[_Call | None] = SimpleQueue()
        self._process: _ProcessState | None = None
        self._other_effects: WorkerCallEffects | None = None
        """Watches the threads that the user's code has started, in which the call is not known."""
        self._threads = _ThreadPool()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_lock = threading.Lock()

    def serve(self) -> None:
        """Make calls until the server closes the socket."""
        subscribe(JOB_EVENTS, self._pass_on)
        threading.Thread(target=self._read_messages, name="warrener-reader", daemon=True).start()
        while (call := self._requested.get()) is not None:
            _current_call.set(call)
            try:
                self._start(call)
            except BaseException as error:  # noqa: BLE001 - an import can raise anything
                self._fail(call, error)
        _current_call.set(None)
        finalize()
        if self._other_effects is not None:
            self._other_effects.end_call()

    def _pass_on(self, access: Access) -> None:
        call = _current_call.get()
        effects = self._other_effects if call is None or call.has_ended else call.effects
        if effects is not None:
            effects.receive(access)

    def _refuse(self, message: str) -> NoReturn:
        """Fail all calls at once, because an import is about to destroy a file."""
        for call in [*self._calls.values()]:
            call.send(answer={"error": message, "retry": False})
        os._exit(1)

    def _read_messages(self) -> None:
        with suppress(OSError), self._channel.socket.makefile("rb") as lines:
            for message in map(json.loads, lines):
                number = message["id"]
                if "request" in message:
                    self._calls[number] = _Call(self._channel, number, message["request"], self._refuse)
                    self._requested.put(self._calls[number])
                elif (call := self._calls.get(number)) is not None:
                    call.is_cancelled = True
                    if call.task is not None:
                        call.task.get_loop().call_soon_threadsafe(call.task.cancel)
        self._requested.put(None)

    def _start(self, call: _Call) -> None:
        self._process = self._process or _ProcessState(call)
        start = call.load(self._process)
        if self._other_effects is None:
            request = {**call.request, "attempt": f"{call.request['attempt']}-threads", "writer": UNKNOWN_CALL}
            effects = WorkerCallEffects(request, call.locate_caller, self._refuse)
            effects.start_call([], [])
            self._other_effects = effects
        if call.is_cancelled:
            raise asyncio.CancelledError
        if call.request["has_timeout"]:
            call.send(started=True)
        if call.request["is_isolated"] or inspect.iscoroutinefunction(start):
            self._run(call, start)
        else:
            self._threads.submit(partial(copy_context().run, self._run, call, start))

    def _run(self, call: _Call, start: Callable[[], Any]) -> None:
        try:
            result = start()
            if inspect.isawaitable(result):
                asyncio.run_coroutine_threadsafe(self._await(call, result), self._get_loop())
            else:
                self._succeed(call, result)
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            self._fail(call, error)

    async def _await(self, call: _Call, awaitable: Awaitable[Any]) -> None:
        call.task = asyncio.current_task()
        if call.is_cancelled and call.task is not None:
            call.task.cancel()
        try:
            self._succeed(call, await awaitable)
        except BaseException as error:  # noqa: BLE001 - any exception is the call's result
            self._fail(call, error)

    def _get_loop(self) -> asyncio.AbstractEventLoop:
        with self._loop_lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._loop.run_forever, name="warrener-coroutines", daemon=True).start()
            return self._loop

    def _succeed(self, call: _Call, result: Any) -> None:
        self._answer(call, {"result": call.encode_result(result)})

    def _fail(self, call: _Call, error: BaseException) -> None:
        if not self._channel.is_open:  # This is a child that the function has forked.
            os._exit(error.code if isinstance(error, SystemExit) and isinstance(error.code, int) else 1)
        answer, details = call.describe_failure(error)
        if not call.is_cancelled:
            call.send(stream="stderr", text=details[-_MAX_TEXT_CHARS:].encode("utf-8", "replace").decode())
        self._answer(call, answer)

    def _answer(self, call: _Call, answer: dict[str, Any]) -> None:
        if not self._channel.is_open:
            os._exit(0)
        call.effects.check_packaged_files(has_run=True)
        with suppress(OSError):  # The journal then says that its files may still be changing.
            call.effects.end_call()
        call.has_ended = True
        del self._calls[call.number]
        call.send(answer=answer, progress=call.progress)


def main() -> NoReturn:
    """Serve the calls of the server that has started this process, and exit."""
    channel_fd, liveness_fd = map(int, sys.argv[2:])
    del sys.argv[1:]
    fork_watchdog(liveness_fd)
    sys.stdout = _RoutedStream("stdout")
    sys.stderr = _RoutedStream("stderr")
    try:
        _CallServer(_Channel(channel_fd)).serve()
    finally:
        os._exit(0)
