"""Executes a workflow function so that it survives the loss of its process at any line (durable replay).

The function runs as the *driver* task of its run, in *turns*. A turn lasts until the function cannot go on without the
result of a call. Its report has the new calls, which the scheduler appends to the run as ordinary tasks. The run's
*history* lists these calls and their ends in the order in which the scheduler has accepted them.

The driver applies one entry of the history at a time, and only while the function is blocked. Everything that it does
is therefore determined by the sequence of entries, and not by the turns in which they arrive. A new process gets the
whole history, executes the function from its start, and reaches the same state without starting any call again. If it
makes other calls than the history has, the run fails. The clock, waits and the state between runs are calls too.

A timeout is a *hidden* call, which sleeps and is cancelled when it is no longer needed. Asking whether a call has ended
is a hidden call without a task, whose end merely marks how far the history had come. Reruns ignore both.

The scheduler gets only calls that can start. One with a future among its arguments is held here until that has a value.
A workflow that is submitted or mapped is a *coroutine*: a thread that runs only while all others are blocked, in an
order that also follows from the history. If its function is async, it runs a `WorkflowLoop` in that thread.

The process lives until the function ends, so normally nothing is executed twice. The function *releases* its process
only if it waits for nothing but `sleep`, `approve` or `wait_for`, and has written no file. No duration takes part in
that decision, so a function behaves the same on quick test data.

`warrener.messages.turns` describes the entries and the reports. This module does no I/O, which it leaves to a `Host`.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import stat
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from copy import deepcopy
from datetime import datetime, timedelta, timezone
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar

from warrener.sdk.caller.random_streams import is_generator
from warrener.sdk.caller.state import Caller, format_variables
from warrener.sdk.encoding import (
    CHANGED_ARGUMENTS,
    CODE_ARGUMENT,
    STATE_ARGUMENT,
    VALUE,
    VARIABLES_ARGUMENT,
    SerializationError,
    get_tag,
)
from warrener.sdk.exceptions import add_note, build_exception, is_group
from warrener.sdk.futures import CancelledError, CurrentRun, Future, Request, replace_futures
from warrener.sdk.introspection.signatures import bind_arguments
from warrener.sdk.state_encryption import hash_variable
from warrener.sdk.watching.file_access import is_declared
from warrener.sdk.workflow_function.call_values import CallValues, OutputIndex, Source, ValueHost, to_relative
from warrener.sdk.workflow_function.fingerprints import Fingerprints
from warrener.sdk.workflow_function.outdated_originals import OutdatedOriginals, is_referenced
from warrener.sdk.workflow_function.path_names import PathName
from warrener.sdk.workflow_function.task_fields import (
    FieldBuilder,
    apply_defaults,
    describe,
    drop_empty,
    expand_patterns,
    get_program_name,
    has_pattern,
    iter_leaves,
    map_leaves,
    to_json,
)

if TYPE_CHECKING:
    from warrener.sdk.workflow_function.event_loop import WorkflowLoop

R = TypeVar("R")

DRIVER_TASK = "workflow"
"""The name of the task that executes the function of a Python workflow."""
MAX_TURN_CALLS = 200
MAX_CALL_BYTES = 400 * 1024
_MAX_TURN_BYTES = 100 * 1024
_MAX_EDGES = 1_000
_MAX_NAMED_VARIABLES = 100
_PROCESS_STATE = "the environment, the command line or the directory"
_MAX_COROUTINES = 500
"""How many items of a map over a workflow are active at once. Each has a thread."""
_MIN_POLL_INTERVAL_S = 0.05
"""Keeps a loop that does nothing but poll from flooding the history."""
_MAX_TIMER_S = 3650 * 86_400
"""The longest delay that a task can have."""
_MAX_NAME_LENGTH = 120
_INVALID_NAME_PATTERN = re.compile(r"[^A-Za-z0-9._-]+")
_MAX_OUTPUT_KEY_LENGTH = 70
_INVALID_OUTPUT_KEY_PATTERN = re.compile(r"[^A-Za-z0-9._/*-]+")
_ITEM_KEY_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")


class Host(ValueHost, Protocol):
    """Connects a driver to its run."""

    def end_turn(self, turn: dict[str, Any]) -> None:
        """Report a turn. Return after passing the next entries of the history to `Driver.receive`."""

    def abort(self, message: str) -> NoReturn:
        """Fail the run, without executing any more of the workflow function."""

    def set_replaying(self, *, is_replaying: bool) -> None:
        """Note whether the function is repeating what an earlier process has done."""

    def is_safe_to_replay(self) -> bool:
        """Return whether a replay would neither write a file again, nor find one changed so far."""

    def match_outputs(self, source: Source, pattern: str) -> list[str]:
        """Return the paths of a task's outputs that match a pattern."""

    def locate_caller(self) -> str:
        """Return the line of the user's code that is executing."""

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the fields that name a task's function, and any hidden arguments that its job needs for that."""

    def get_caller(self) -> Caller:
        """Return what captures the state of the function's process for its calls."""

    def choose_signature(self, own: str, digest: str) -> str:
        """Return the result of `warrener.sdk.workflow_function.omitted_calls.CallLog.choose_signature`."""

    def find_lost_file(self, call: Call) -> str:
        """Return a file that the same call has written in an earlier run, and that is no longer as it was, if any."""


class _NotReadyError(Exception):
    """A future has no value yet."""


class _Window:
    """Limits how many calls of a map are active."""

    def __init__(self, size: int) -> None:
        self.free = size
        self.waiting = deque[Call]()


class _TaskLocal(Generic[R]):
    """An attribute of a `_Coroutine` of which each of its asyncio tasks has a copy, which starts as its creator's."""

    _VALUES: ContextVar[Mapping[object, Any]] = ContextVar("warrener_task_values")

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, coroutine: _Coroutine, _: object = None) -> R:
        copies = {} if coroutine.loop is None else self._VALUES.get({})
        value: R = copies.get((coroutine, self._name), vars(coroutine)[self._name])
        return value

    def __set__(self, coroutine: _Coroutine, value: R) -> None:
        if coroutine.loop is None:
            vars(coroutine)[self._name] = value
        else:
            self._VALUES.set({**self._VALUES.get({}), (coroutine, self._name): value})


class _Coroutine:
    """One execution of a workflow function, with the workflows that it calls directly."""

    prefix = _TaskLocal[str]()
    defaults = _TaskLocal[dict[str, Any]]()
    awaited = _TaskLocal[int]()
    """Identifies the calls for which it has waited, in any order. Later calls may depend on their side effects."""
    is_async = _TaskLocal[bool]()
    """Whether the innermost workflow function is async."""

    def __init__(self, parent: _Coroutine | None) -> None:
        self.lineage: tuple[_Coroutine, ...] = (self, *(parent.lineage if parent else ()))
        self.loop: WorkflowLoop | None = None
        self.is_async = False
        self.prefix = parent.prefix if parent else ""
        self.defaults = parent.defaults if parent else {}
        self.follows_new_work: bool = parent is not None and parent.follows_new_work
        """Whether it has waited for a call that has really run. No later call can then take an earlier run's result."""
        self.awaited = parent.awaited if parent else 0
        self.effects: list[Call] = parent.effects if parent else []
        """The awaited calls that have no result but their side effects. One that is not cached stands for all."""
        self.last: Call | None = parent.last if parent else None
        """The task for which it has waited last."""
        self.outstanding: dict[Call, None] = {}
        self.polled: set[Call] | None = None
        """The calls that it has found unfinished since its latest poll, unless it has waited since."""
        self.failures = list[Call]()
        self.awaited_files = list[Call]()
        self.thread: threading.Thread | None = None
        self.baton = threading.Semaphore(0)
        self.is_queued = self.is_interrupted = self.has_returned = False
        self.missing_ends = 0
        self.location = ""


class Call:
    """A call that a workflow function has made.

    Attributes:
        end: Its `CallEnd`, or one that the driver has made up because the call needed no task.
        needs: The calls that must succeed before it starts.
        sources: Those whose files it gets.
        outputs: The paths of its declared outputs, in their shape.
        conflict: Why they cannot be used any more.
        originals: The arguments of a task that its caller may still use.
        changes: What the task has changed in its copies of them.
    """

    def __init__(self, request: Request, name: str, number: int, owner: _Coroutine) -> None:
        self.request = request
        self.name = name
        self.number = number
        self.owner = owner
        self.kind = request.kind
        self.group = ""
        self.signature = ""
        self.summary = ""
        self.location = ""
        self.fields: dict[str, Any] = {}
        self.arguments: dict[str, Any] = {}
        self.roots: frozenset[int] | None = None
        self.path_names: frozenset[PathName] = frozenset()
        self.originals: dict[str, Any] = {}
        self.changes: Sequence[Sequence[Any]] = ()
        self.needs = list[Call]()
        self.sources = list[Call]()
        self.after = list[Call]()
        self.previous = owner.last
        self.effects = owner.effects
        self.follows_new_work = owner.follows_new_work
        self.is_cleanup = False
        self.conflict = ""
        self.builder: FieldBuilder | None = None
        self.window: _Window | None = None
        self.coroutine: _Coroutine | None = None
        self.outputs: Any = None
        self.end: Mapping[str, Any] | None = None
        self.value: Any = None
        self.error: BaseException | None = None
        self.failed_with: Sequence[Call] = ()
        self.on_end: list[Callable[[], None]] = []
        self.seen_by: set[_Coroutine] = set()
        self.counted_by: set[_Coroutine] = set()
        self.is_hidden = False
        self.n: int | None = None
        self.is_started = self.is_cancelled = self.is_retrieved = False

    @property
    def has_succeeded(self) -> bool:
        return self.end is not None and self.end["state"] == "succeeded"

    @property
    def is_stopped(self) -> bool:
        """Whether it has ended because it, or a call that it needs, was cancelled."""
        return self.end is not None and (self.end["state"] == "cancelled" or isinstance(self.error, CancelledError))

    @property
    def has_known_value(self) -> bool:
        """Whether it is a command whose result is known before it runs."""
        return self.kind == "shell" and self.outputs is not None and not has_pattern(self.outputs)

    @property
    def keeps_process(self) -> bool:
        """Whether the function's process must live until it has ended. A workflow leaves that to its own calls."""
        if self.kind == "wait":
            return self.request.options["name"] not in ("sleep", "approve", "wait")
        return self.kind != "workflow"

    @property
    def source(self) -> Source | None:
        """Where the files and the stored values of a call that has ended are."""
        return (self.n, self.end["manifest"]) if self.n is not None and self.end and self.end.get("manifest") else None


class _CallFuture(Future[Any]):
    def __init__(self, driver: Driver, call: Call) -> None:
        self._driver = driver
        self.call = call
        self._values: list[Any] = []

    def __repr__(self) -> str:
        return f"<future of {self.call.name}>"

    def __hash__(self) -> int:
        return self.call.number  # A replay must iterate over a set of futures in the same order.

    def result(self, timeout: Any = None) -> Any:
        if (error := self.exception(timeout)) is not None:
            raise error
        if not self._values:
            self._values = [self._driver.get_value(self.call)]
            if self.call.kind == "workflow":  # A call that gets the future must not see changes to this.
                with suppress(Exception):
                    self._values = deepcopy(self._values)
        return self._values[0]

    def __await__(self) -> Generator[Any, None, Any]:
        yield from self._driver.wait_async([self.call]).__await__()
        return self.result()

    def done(self) -> bool:
        return self._driver.poll(self.call)

    def exception(self, timeout: Any = None) -> BaseException | None:
        if timeout is not None and not self._driver.wait_for_futures([self], timeout, "ALL_COMPLETED"):
            raise TimeoutError(f"{self.call.name} has not ended within the timeout")
        self._driver.wait([self.call])
        self.call.is_retrieved = True
        return self._driver.get_error(self.call)

    def cancel(self) -> bool:
        self._driver.cancel(self.call)
        return self.call.end is None or self.call.end["state"] == "cancelled"


class Driver:
    """The `Runner` of a workflow function that is a task of a run.

    Args:
        host: Its connection to the run.
        values: Encodes arguments, and decodes results.
        run_id: The ID of the run.
        software: The contents of the requirements files that software options name; see `get_software_key`.
    """

    def __init__(self, host: Host, values: CallValues, run_id: str, software: Mapping[str, Any]) -> None:
        self._pid = os.getpid()
        self._host = host
        self._values = values
        self._run_id = run_id
        self._software = software
        self._entries = deque[Mapping[str, Any]]()
        self._position = self._ends = 0
        """How many entries have been applied, and how many of them were ends."""
        self._replayed = -1
        """The position at which the latest accepted turn has ended."""
        self._cancelled_at: int | None = None
        self._is_frozen = False
        self._calls: dict[str, Call] = {}
        self._unrecorded = dict[Call, None]()
        self._to_cancel = dict[Call, None]()
        self._ended = deque[Call]()
        self._held = 0
        self._polled_at_s = 0.0
        self._first_entry_s: float | None = None
        self.elapsed_s = 0.0
        """The time from the first entry of the history to the latest that has been applied."""
        self._keeping_calls = 0
        """The number of outstanding calls with `keeps_process`."""
        self._name_counts = {DRIVER_TASK: 1}
        self._signature_counts = Counter[str]()
        self._item_counts = Counter[tuple[str, str]]()
        self._outputs = OutputIndex[Call]()
        self._delivery_lock = threading.RLock()
        self._delivered: dict[str, list[Call]] = {}
        """The paths that have been copied to the function's directory, each with the calls that had written it."""
        self._versions: dict[str, object] = {}
        self._main = self._current = _Coroutine(None)
        self._main.thread = threading.current_thread()
        self._runnable = deque[_Coroutine]()
        self._coroutine_count = 1
        self._state: Future[Any] | None = None
        self._generators: dict[int, object] = {}
        self._map_states: dict[tuple[str, bool], tuple[dict[str, Any], dict[str, Any]]] = {}
        self._task_roots: frozenset[int] | None = None
        self._named_environment: dict[str, str] = {}
        self.fingerprints: Fingerprints | None = None
        """The host sets this, unless the package comes from version 0.3."""
        self._worker_states: dict[str, dict[str, str]] = {}
        self._cleanups: list[tuple[BaseException, str]] = []
        self._first_teardown = ""
        self._originals = OutdatedOriginals(
            lambda message: host.abort(f"{host.locate_caller() or self._main.location}: {message}")
        )
        self._recent_tasks = deque[Call](maxlen=2)
        values.provide_path = self._provide_path

    # ── The host's side ─────────────────────────────────────────────────────────────────────────────────────

    def receive(self, entries: Iterable[Mapping[str, Any]], replayed: int) -> bool:
        """Take the next entries of the history. Return False if only a new process can continue from them.

        `replayed` is the number of entries that the latest accepted turn had, or -1 if there is none.
        """
        self._replayed = replayed
        for entry in entries:
            self._entries.append(entry)
            if "cancelled_at" in entry:
                self._cancelled_at = entry["cancelled_at"]
                if entry["cancelled_at"] < self._position:  # It has gone on in a turn that was not accepted.
                    return False
        self._host.set_replaying(is_replaying=self.is_replaying)
        return True

    @property
    def is_replaying(self) -> bool:
        """Whether an accepted turn has already executed what the function is doing now."""
        return self._position <= self._replayed

    def run(self, workflow: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[dict[str, Any], Any]:
        """Execute a workflow function. Return the `FunctionEnd`, and the exception if there is one."""
        self._main.defaults = dict(workflow.settings.get("defaults") or {})
        end: dict[str, Any] = {}
        error: BaseException | None = None
        try:
            result = self._execute(workflow, args, kwargs)
            end = self._values.encode_result(result)
            if self._state is not None and self._state.call.has_succeeded:
                end["state"] = self._values.encode_state(self._state.result())
        except BaseException as raised:  # noqa: BLE001 - the run fails with it
            error = raised
        self._main.location = f"{workflow.__name__} has ended"
        while self._entries:
            self._step()
        self._host.set_replaying(is_replaying=False)
        if self._cancelled_at is not None or error is not None:
            errors = {*map(id, _iter_members(error))}
            origins = (call for call in self._calls.values() if id(call.error) in errors)
            failed = [one.n for call in origins for one in call.failed_with or [call] if one.n is not None]
            chain = [*_iter_chain(error)]
            cleanup = next((name for handled, name in self._cleanups if any(handled is one for one in chain)), "")
            end = {"failed_calls": failed[:_MAX_EDGES], "cleanup": cleanup}
        elif self._first_teardown:
            end["cleanup"] = self._first_teardown
        return end, error

    def find_outputs(self, pattern: str) -> list[Call]:
        """Return the calls that declare an output at or below a path."""
        return self._outputs.find([pattern], [pattern])

    def prepare_access(self, path: str, *, is_write: bool) -> None:
        """Provide a path or a pattern that the function is about to use. It must not change a command's output."""
        path = to_relative(path)
        for call in self._list_writers(path) if is_write else ():
            if call.kind == "shell" and is_declared(path, _list_outputs([call])):
                raise RuntimeError(
                    f"the workflow function cannot change {path}, because later calls get it as {call.name} has "
                    "written it; use another path, or a task that has this one in its outputs"
                )
        self._provide_path(path)

    # ── The workflow function's side ────────────────────────────────────────────────────────────────────────

    def call(self, request: Request) -> Any:
        me = self._get_coroutine()
        if request.kind != "workflow":
            return self.submit(request).result()
        if request.subject.is_async:  # It needs a thread of its own, because this one may have an event loop.
            future = self.submit(request)
            if (error := future.exception()) is not None:
                raise error
            return future.call.value
        with self._enter_workflow(me, request.subject):
            args, kwargs = replace_futures((request.args, request.kwargs), lambda future: future.result())
            return request.subject.function(*args, **kwargs)

    @contextmanager
    def _enter_workflow(self, me: _Coroutine, workflow: Any) -> Iterator[None]:
        """Give the calls of a workflow that is called directly its name and its defaults."""
        prefix = me.prefix
        defaults = me.defaults
        is_async = me.is_async
        me.prefix = f"{self._make_name(workflow.name)}."
        me.defaults = apply_defaults(defaults, workflow.settings.get("defaults") or {})
        me.is_async = workflow.is_async
        try:
            yield
        finally:
            me.prefix = prefix
            me.defaults = defaults
            me.is_async = is_async

    def is_in_async_function(self) -> bool:
        return self._get_coroutine().is_async

    def call_async(self, request: Request) -> Coroutine[Any, Any, Any]:
        location = self._host.locate_caller()  # If it becomes an asyncio task, its stack will not have that line.

        async def call_task() -> Any:
            future = self.submit(request)
            future.call.location = location
            return await future

        async def call_workflow() -> Any:
            futures = list[Future[Any]]()
            replace_futures((request.args, request.kwargs), futures.append)
            for future in futures:
                await future
            with self._enter_workflow(self._get_coroutine(), request.subject):
                args, kwargs = replace_futures((request.args, request.kwargs), lambda future: future.result())
                return await request.subject.function(*args, **kwargs)

        coroutine: Any = call_workflow() if request.kind == "workflow" else call_task()
        coroutine.__qualname__ = request.subject.__qualname__  # Python names it if it is never awaited.
        return coroutine  # type: ignore[no-any-return]

    async def map_async(self, submit_map: Callable[[], Sequence[Future[Any]]]) -> list[Any]:
        futures = submit_map()
        await self.wait_async([future.call for future in futures])
        return self.gather(futures)

    async def wait_async(self, calls: Sequence[Call]) -> None:
        """Wait until some calls have ended. If the asyncio task is cancelled, stop them, and then raise that."""
        import asyncio

        me = self._get_coroutine()
        if me.loop is None:  # A plain workflow function has started an event loop of its own.
            return
        try:
            await me.loop.wait_for_calls(calls)
        except asyncio.CancelledError:
            self._count(me, calls, is_early=True)
            for call in reversed(calls):
                self.cancel(call)
            await me.loop.wait_for_calls(calls)
            raise
        if any(call.is_stopped for call in calls):
            for call in calls:
                call.is_retrieved = True
            raise asyncio.CancelledError

    def submit(self, request: Request) -> Future[Any]:
        base = self._get_base_name(request)
        key = "" if request.options.get("name") else self._get_output_key(request)
        name = self._make_item_name(self._qualify(base), key) if key else self._make_name(base)
        return _CallFuture(self, self._add(request, name))

    def submit_map(self, requests: Sequence[Request], items: Sequence[Any]) -> list[Future[Any]]:
        if not requests:
            return []
        first = requests[0]
        me = self._get_coroutine()
        size = apply_defaults(me.defaults, first.options).get("max_parallel")
        size = _MAX_COROUTINES if first.kind == "workflow" else size
        if size is not None and (type(size) is not int or size < 1):
            raise ValueError(f"max_parallel must be a positive integer, got {size!r}")
        name = self._make_name(self._get_base_name(first))
        window = _Window(size) if size else None
        keys = _list_item_keys(items) or [self._get_output_key(request) or str(n) for n, request in enumerate(requests)]
        calls = (
            self._add(request, self._make_item_name(name, key), name, window)
            for request, key in zip(requests, keys)  # noqa: B905 - Python 3.9
        )
        return [_CallFuture(self, call) for call in calls]

    def gather(self, futures: Sequence[Future[Any]]) -> list[Any]:
        calls = [future.call for future in futures]
        self.wait(calls)
        failed = [call for call in calls if not call.has_succeeded]
        for call in failed:
            call.is_retrieved = True
            call.failed_with = failed
        return [future.result() for future in futures]

    def as_completed(self, futures: Sequence[Future[R]], timeout: Any) -> Iterator[Future[R]]:
        me = self._get_coroutine()
        self._count(me, [future.call for future in futures], is_early=True)
        ended = deque(sorted((one for one in futures if one.call.end), key=lambda one: one.call.end["order"]))
        pending = {future for future in futures if not future.call.end}
        timer = self._start_timeout(timeout) if pending else None

        def on_end(future: Future[R]) -> None:
            pending.remove(future)
            if timer is None or timer.end is None:
                ended.append(future)
            if timer is not None and not pending:
                self.cancel(timer)
            self._wake(me)

        for future in pending:
            future.call.on_end.append(partial(on_end, future))
        for count in range(len(futures), 0, -1):
            self._block_until(me, [], timer, lambda: bool(ended))
            if not ended:
                raise TimeoutError(f"{count} of {len(futures)} calls have not ended within the timeout")
            self.wait([ended[0].call])
            yield ended.popleft()

    def wait_for_futures(self, futures: Sequence[Future[R]], timeout: Any, return_when: str) -> set[Future[R]]:
        me = self._get_coroutine()
        calls = [future.call for future in futures]
        self._count(me, calls, is_early=True)
        pending = deque(calls)

        def is_done() -> bool:
            while pending and pending[0].end is not None:
                pending.popleft()
            if not pending or return_when == "ALL_COMPLETED":
                return not pending
            if return_when == "FIRST_COMPLETED":
                return any(map(_has_ended, calls))
            return any(call.end and call.end["state"] not in ("succeeded", "cancelled") for call in calls)

        if not is_done():
            timer = self._start_timeout(timeout)
            self._block_until(me, calls, timer, is_done)
            if timer is not None:
                self.cancel(timer)
        done = [future for future in futures if future.call.end]
        self.wait([future.call for future in done])
        return {*done}

    def poll(self, call: Call) -> bool:
        """Return whether a call has ended. A loop over many calls asks the scheduler only once in each pass."""
        me = self._get_coroutine()
        self._count(me, [call], is_early=True)
        if call.end is None and (me.polled is None or call in me.polled):
            self._block_on(me, [self.start_poll()])
            me.polled = set()
        if call.end is not None:
            self.wait([call])
        elif me.polled is not None:
            me.polled.add(call)
        return call.end is not None

    def start_poll(self) -> Call:
        """Start a hidden call that ends as soon as the scheduler has sent everything that has happened before it."""
        if not self.is_replaying:
            time.sleep(max(0.0, self._polled_at_s + _MIN_POLL_INTERVAL_S - time.monotonic()))
            self._polled_at_s = time.monotonic()
        return self._add_hidden("workflow-poll", {})

    def start_timer(self, delay: Any, *, is_earliest: bool = False) -> Call | None:
        """Start a hidden call that ends after a duration. Return None if that is as good as infinite.

        If it `is_earliest` and the function waits for nothing but timers, its name lets a test skip the wait.
        """
        is_sleep = is_earliest and all(call.is_hidden for call in self._current.outstanding)
        delay = to_json(delay) if isinstance(delay, timedelta) else delay
        if not isinstance(delay, str):
            if delay > _MAX_TIMER_S:
                return None
            delay = max(0.0, float(delay))
        return self._add_hidden("workflow-sleep" if is_sleep else "workflow-timer", {"wait": {}, "delay": delay})

    def _start_timeout(self, timeout: Any) -> Call | None:
        return None if timeout is None else self.start_poll() if timeout == 0 else self.start_timer(timeout)

    def _add_hidden(self, name: str, fields: dict[str, Any]) -> Call:
        call = self._add(Request("wait", fields, {"name": name}, (), {}), self._make_name(name))
        call.is_hidden = call.is_retrieved = True
        return call

    def _block_until(
        self, me: _Coroutine, calls: Sequence[Call], timer: Call | None, is_done: Callable[[], bool]
    ) -> None:
        """Block until a condition on some calls holds, or a timer has ended."""
        wake = partial(self._wake, me)
        watched = [call for call in (*calls, timer) if call is not None and call.end is None]
        for call in watched:
            call.on_end.append(wake)
        try:
            self._block(me, lambda: is_done() or (timer is not None and timer.end is not None))
        finally:
            for call in (call for call in watched if wake in call.on_end):
                call.on_end.remove(wake)
        if timer is not None and timer.end is not None and timer.end["state"] == "invalid":
            raise ValueError(f"the timeout is invalid: {timer.end['message']}")

    def get_run(self) -> CurrentRun:
        return CurrentRun(self._run_id, self._load_state)

    def _load_state(self) -> dict[str, Any]:
        if self._state is None:
            self._state = self.submit(Request("wait", {"wait": {"state": True}}, {"name": "state"}, (), {}))
        state: dict[str, Any] = self._state.result()
        return state

    def wait(self, calls: Sequence[Call]) -> None:
        """Block until some calls have ended, and order the function's later calls after them."""
        me = self._get_coroutine()
        self._block_on(me, calls)
        calls = [call for call in calls if not call.is_hidden]
        self._count(me, calls, is_early=False)
        seen = list[Call]()
        pending = [*calls]
        while pending:
            call = pending.pop()
            if me not in call.seen_by:
                call.seen_by.add(me)
                seen.append(call)
                me.follows_new_work |= call.follows_new_work
                me.effects = _add_effects(me.effects, call)
                pending += call.coroutine.awaited_files if call.coroutine else filter(_has_ended, call.needs)
        for call in (call for call in seen if call.changes):
            self._originals.add(call.name, call.originals, call.changes)
            call.originals = {}
        self._originals.watch()
        me.awaited_files += (call for call in seen if call.source)
        for call in (call for call in calls[-1:] if call.fields.keys() != {"wait"}):  # The graph omits the clock.
            me.last = call.coroutine.last if call.coroutine else me.last if call.n is None else call
        # An older version could be mistaken for the new one. A replay finds the latest, unless it has gone back itself.
        is_outdated = self._delivered.__contains__ if self.is_replaying else os.path.lexists
        self._deliver(_list_outputs(call for call in seen if any(map(is_outdated, _list_outputs([call])))))

    def _count(self, me: _Coroutine, calls: Sequence[Call], *, is_early: bool) -> None:
        """Add some calls and their dependencies to `awaited`, once each.

        If it depends on timing which of them the function will see, and in which order, all count from the start.
        Otherwise a rerun would not recognize the later calls.
        """
        pending = [*calls]
        while pending:
            call = pending.pop()
            if me not in call.counted_by:
                call.counted_by.add(me)
                me.awaited += _hash_to_number(call.signature) if is_early else _fingerprint(call)
                pending += call.coroutine.awaited_files if call.coroutine and not is_early else call.needs

    def get_value(self, call: Call) -> Any:
        """Return the value of a call that has no exception."""
        if call.kind == "shell" and call.outputs is not None:
            if call.value is None:
                call.value = expand_patterns(call.outputs, partial(self._match_outputs, call))
            return map_leaves(call.value, self._values.create_path)
        assert call.end is not None
        output: Any = call.end.get("output")
        if call.kind in ("workflow", "shell"):
            return call.value if call.kind == "workflow" else output
        if call.kind == "task":
            return self._values.decode(output, call.source)
        if not call.has_succeeded or "fields" in call.fields["wait"]:  # An approval that was not given has no output.
            return output
        if call.fields["wait"].get("state"):
            return self._values.decode(output["state"], None)
        return {**output, "time": datetime.fromtimestamp(output["time"], timezone.utc)}  # noqa: UP017 - Python 3.9

    def _match_outputs(self, call: Call, pattern: str) -> list[str]:
        return self._host.match_outputs(call.source, to_relative(pattern)) if call.source else []

    def get_error(self, call: Call) -> BaseException | None:
        """Return the exception of a call that has ended, if it has one."""
        assert call.end is not None
        if call.error is None and call.end["state"] == "cancelled":
            call.error = CancelledError(f"{call.name} was cancelled")
        elif call.error is None and not call.has_succeeded and not (call.n and "approve" in call.fields):
            command = call.request.subject if call.kind == "shell" else ""
            manifest = call.end.get("exception_manifest")
            source = (call.n, manifest) if call.n is not None and manifest else None
            call.error = build_exception(call.end, command, partial(self._values.decode, source=source))
        return call.error

    def cancel(self, call: Call) -> None:
        """Stop a call. Whether it ends as cancelled is up to the scheduler, unless it is still held."""
        call.is_retrieved = True
        if call.end is not None or call.is_cancelled:
            return
        call.is_cancelled = True
        if not call.is_started:
            self._finish(call, {"state": "cancelled"})
        elif call.coroutine is not None:
            self._interrupt(call.coroutine)
        elif call.n is not None:
            self._to_cancel[call] = None

    def _provide_path(self, path: str) -> None:
        """Make sure that the function can read a path that a command has written, and that command's other outputs."""
        if (path := to_relative(path)) != "." and not path.startswith("/"):
            outputs = {*_list_outputs(call for call in self.find_outputs(path) if call.seen_by)}
            self._deliver(outputs if is_declared(path, outputs) else {path, *outputs})
            if (delivered := self._versions.get(path)) and _read_version(path) not in (delivered, None):
                raise RuntimeError(
                    f"another run or program has replaced {path} since a command of this run wrote it; "
                    "give runs that overlap their own paths, or set concurrency=1 in @workflow"
                )

    def _list_writers(self, path: str) -> list[Call]:
        """Return the calls that may have written a path, as far as the function has waited for them."""
        return [
            call for call in self._outputs.find([path], [path], with_undeclared=True) if call.seen_by and call.source
        ]

    def _deliver(self, paths: Iterable[str]) -> None:
        """Copy some paths to the function's directory, unless no call has written them since the last time."""
        with self._delivery_lock:
            found = {path: self._list_writers(path) for path in {*paths}}
            if new := {path: calls for path, calls in found.items() if calls != self._delivered.get(path, [])}:
                writers = sorted({call for calls in new.values() for call in calls}, key=lambda call: call.number)
                _check_conflicts(writers)
                self._host.deliver([call.source for call in writers if call.source], [*new], _list_patterns(writers))
                self._delivered |= new
                self._versions |= {path: _read_version(path) for path in new}

    # ── Making calls ────────────────────────────────────────────────────────────────────────────────────────

    def _get_coroutine(self) -> _Coroutine:
        if self._current.thread is not threading.current_thread() or os.getpid() != self._pid:
            raise RuntimeError(
                "a workflow cannot make calls from its own threads or processes, because their order could not be "
                "replayed; use submit or map"
            )
        return self._current

    def _get_base_name(self, request: Request) -> str:
        subject = request.subject
        if name := request.options.get("name"):
            return str(name)
        return str(get_program_name(subject) if request.kind == "shell" else getattr(subject, "name", subject.__name__))

    def _get_output_key(self, request: Request) -> str:
        """Return the first output of a command as a part of its name, or nothing if it is not known yet."""
        if request.kind == "shell":
            with suppress(_NotReadyError):
                for path in iter_leaves(
                    FieldBuilder(request.options, request.kwargs, self._resolve).get_files("outputs")
                ):
                    return _INVALID_OUTPUT_KEY_PATTERN.sub("-", to_relative(path))[-_MAX_OUTPUT_KEY_LENGTH:]
        return ""

    def _make_item_name(self, base: str, key: str) -> str:
        """Return `base[key]` for its first use, and then `base-2[key]` and so on."""
        name = f"{base}[{key}]"
        while name in self._calls:
            self._item_counts[base, key] += 1
            name = f"{base}-{self._item_counts[base, key] + 1}[{key}]"
        return name

    def _qualify(self, name: str) -> str:
        own = _INVALID_NAME_PATTERN.sub("-", name).strip("._-") or "task"
        return (self._get_coroutine().prefix + own)[-_MAX_NAME_LENGTH:]

    def _make_name(self, preferred: str) -> str:
        """Return `preferred` for its first use, and then add `-2`, `-3` and so on."""
        base = name = self._qualify(preferred)
        while name in self._name_counts:
            self._name_counts[base] += 1
            name = f"{base}-{self._name_counts[base]}"
        self._name_counts[name] = 1
        return name

    def _add(self, request: Request, name: str, group: str = "", window: _Window | None = None) -> Call:
        me = self._get_coroutine()
        call = Call(request, name, len(self._calls), me)
        call.group = group
        call.window = window
        call.location = self._host.locate_caller()
        if call.kind == "workflow":
            call.coroutine = _Coroutine(me)
            call.signature = name
            call.coroutine.prefix = f"{name}."
            call.coroutine.defaults = apply_defaults(me.defaults, request.subject.settings.get("defaults") or {})
        else:
            self._prepare(call)
        if (handled := sys.exc_info()[1]) is not None and call.kind != "wait":
            self._cleanups.append((handled, name))
            call.is_cleanup = True
        if not self._first_teardown and call.kind != "wait" and _is_in_teardown():
            self._first_teardown = name
        self._calls[name] = call
        me.outstanding[call] = None
        self._held += 1
        self._keeping_calls += call.keeps_process
        self._start_after(call, call.needs)
        return call

    def _prepare(self, call: Call) -> None:
        """Record a call's arguments as they are now, and find the futures among them."""
        request = call.request
        defaults = call.owner.defaults
        options = apply_defaults({} if call.kind == "wait" else defaults, request.options)
        needs = [*iter_leaves(options.pop("needs", None))]
        if not all(isinstance(need, Future) for need in needs):
            raise TypeError("needs= takes futures, as in needs=setup.submit(); a plain call has ended when it returns")
        values = given = request.kwargs
        if call.kind == "shell":
            self._add_changed_environment(call, options)
        if call.kind == "task":
            given, values = bind_arguments(request.subject.function, request.args, request.kwargs)
            self._check_generators(given)
            self._keep_originals(call, given, is_private=bool(options.get("private_arguments")))
        self._originals.check(given, f"passes the unchanged original to {call.name}")
        futures = list[Future[Any]]()
        call.arguments = self._values.encode_arguments(given, futures.append, is_stored=call.kind == "task")
        if call.kind == "task":
            self._add_caller_state(call, options)
            self._add_fingerprint(call, options, [future.call for future in futures])
            if self.fingerprints and call.roots is not None and not options.get("worker"):
                call.path_names = self.fingerprints.paths.list_for_call(
                    call.roots, request.subject.function, values, is_cached=bool(options.get("cache")), group=call.group
                )
            if self._named_environment and "fingerprint" in call.fields:
                text = json.dumps([call.fields["fingerprint"], self._named_environment])
                call.fields = {**call.fields, "fingerprint": hashlib.sha256(text.encode()).hexdigest()}
        replace_futures(options, futures.append)
        call.after = [need.call for need in needs]
        call.needs = [*dict.fromkeys([*(future.call for future in futures), *call.after])]
        call.sources = [*call.needs]
        subject = request.subject.__qualname__ if call.kind == "task" else request.subject
        subject = options["name"] if call.kind == "wait" else subject
        call.summary = f"{subject}({self._values.describe(call.arguments)})"[:200]
        earlier = call.owner.awaited + sum(map(_fingerprint, call.after))
        identity = [call.kind, subject, self._values.identify(call.arguments)]
        if call.needs:  # Its placeholders are filled in later.
            used = {name: one for name, one in values.items() if call.kind == "shell" or f"{{{name}" in repr(options)}
            options, values = deepcopy((options, used))
        call.builder = FieldBuilder(options, values, self._resolve)
        call.request = request._replace(options=options, args=(), kwargs={})  # type: ignore[arg-type]
        with suppress(_NotReadyError):
            self._register_outputs(call)
        if call.kind == "shell":
            files = {name: options.get(name) for name in ("inputs", "outputs")}
            identity.append(self._values.identify(self._values.encode_arguments(files, id, is_stored=False)))
        alone = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:24]
        identity.insert(3, earlier)  # The histories of unfinished runs have signatures in this form.
        digest = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:24]
        self._signature_counts[digest] += 1
        call.signature = self._host.choose_signature(f"{digest}-{self._signature_counts[digest]}", alone)

    def _keep_originals(self, call: Call, arguments: Mapping[str, Any], *, is_private: bool) -> None:
        """Remember a task's arguments until it has ended, unless nothing else refers to them soon after the call."""
        for earlier in (earlier for earlier in self._recent_tasks if not earlier.changes):
            kept = earlier.originals
            earlier.originals = {name: kept[name] for name in [name for name in kept if is_referenced(kept, name)]}
        call.originals = {} if is_private else {**arguments}
        self._recent_tasks.append(call)

    def _add_caller_state(self, call: Call, options: Mapping[str, Any]) -> None:
        """Give a task its function and its caller's state. The items of a map are made together, and share both."""
        key = (call.group, self._values.has_pickles(call.arguments))
        if not call.group or key not in self._map_states:
            task = call.request.subject
            pickled = self._host.get_caller().code
            start = len(pickled)
            fields, hidden = self._host.locate_function(task)
            roots = self.fingerprints.find_task(task.function, pickled[start:]) if self.fingerprints else None
            self._task_roots = roots
            own = {name: options.get(name) for name in ("env", "secrets")}
            self._named_environment = {}
            hidden |= self._host.get_caller().capture(
                task.function,
                own_variables=[name for variables in own.values() for name in variables or ()],
                has_own_environment=any(value != self._main.defaults.get(name) for name, value in own.items()),
                has_callbacks=key[1],
                named_environment=self._named_environment if options.get("cache") else None,
                later_imports=self.fingerprints.list_later_imports(roots) if self.fingerprints and roots else (),
            )
            self._map_states = {key: (fields, hidden)}
        call.fields, hidden = self._map_states[key]
        self._values.add_hidden_arguments(call.arguments, hidden)
        if worker := options.get("worker"):
            self._check_worker_state(worker, hidden.get(VARIABLES_ARGUMENT, {}))

    def _add_fingerprint(self, call: Call, options: Mapping[str, Any], producers: Sequence[Call]) -> None:
        """Give a task the fingerprint of what it can reach. `producers` are the calls of the futures that it gets."""
        if (fingerprints := self.fingerprints) is None or self._task_roots is None or "fingerprint" not in call.fields:
            return
        roots = self._task_roots | fingerprints.find(call.arguments["code"])
        roots = roots.union(*map(fingerprints.list_values, {one.roots for one in producers if one.kind != "shell"}))
        if options.get("worker"):  # The other calls of its process may have left any value there.
            roots |= fingerprints.list_values()
        digests = call.arguments["nodes"].get(VARIABLES_ARGUMENT, {})
        call.roots = fingerprints.add_variables(roots, digests)
        digest, argument = fingerprints.compute(call.roots, is_cached=bool(options.get("cache")))
        details = {"earlier": call.fields["fingerprint"], "unread": fingerprints.list_unread(call.roots, digests)}
        details["parts"] = argument["parts"] | {f"${name}": one[:8] for name, one in self._named_environment.items()}
        self._values.add_hidden_arguments(call.arguments, {CODE_ARGUMENT: {**argument, **drop_empty(details)}})
        call.fields = {**call.fields, "fingerprint": digest}

    def _check_worker_state(self, worker: str, digests: Mapping[str, str]) -> None:
        """Raise `RuntimeError` if a call needs another state than the earlier calls of its worker, which share it."""
        needed = {name: digest for name, digest in digests.items() if ":" in name}
        needed[_PROCESS_STATE] = digests.get("process", "")
        taken = self._worker_states.setdefault(worker, {})
        if changed := [name for name, digest in needed.items() if taken.get(name, digest) != digest]:
            raise RuntimeError(
                f"the workflow has changed {format_variables(changed)} since an earlier call of the worker {worker}, "
                "whose process takes its caller's state only once; pass the value as an argument"
            )
        taken.update(needed)

    def _add_changed_environment(self, call: Call, options: dict[str, Any]) -> None:
        """Give a command the environment variables that the function has set, or raise `RuntimeError`."""
        caller = self._host.get_caller()
        if caller.get_changed_directory():
            raise RuntimeError(
                "the workflow has changed its current directory, but the paths of a command are relative to the "
                "workflow's; change back before this call"
            )
        own = {*(options.get("env") or ()), *(options.get("secrets") or ())}
        changed = {name: value for name, value in caller.get_changed_environment().items() if name not in own}
        if removed := [name for name, value in changed.items() if value is None]:
            raise RuntimeError(
                f"the workflow has removed the environment variable {removed[0]}, which a command cannot be given; "
                "do that in the command"
            )
        # The worker must see the paths, because they are inputs or decide which programs the command finds.
        hidden = {name: value for name, value in changed.items() if value and not self._names_files(name, value)}
        if hidden:
            call.fields = {"caller_env": caller.encrypt_environment(hidden)}
        digests = {name: hash_variable(value, caller.directory) for name, value in hidden.items()}
        if changed:
            options["env"] = {**changed, **digests, **(options.get("env") or {})}

    def _names_files(self, variable: str, value: str) -> bool:
        return variable.endswith("PATH") or os.path.lexists(value) or bool(self._outputs.find([value], []))

    def _check_generators(self, arguments: Mapping[str, Any]) -> None:
        for name in (name for name, value in arguments.items() if is_generator(value)):
            if id(arguments[name]) in self._generators:
                raise ValueError(
                    f"an earlier call has got a copy of the random number generator {name}, so this one would draw the "
                    "same numbers; give each call a seed or a generator of its own, for example from rng.spawn(n)"
                )
            self._generators[id(arguments[name])] = arguments[name]

    def _resolve(self, future: Future[Any]) -> Any:
        """Return the value of a future for a placeholder. The paths that a command will write are known in advance."""
        call: Call = future.call
        if not (call.has_succeeded or call.has_known_value):
            raise _NotReadyError
        return self.get_value(call)

    def _register_outputs(self, call: Call) -> None:
        assert call.builder is not None
        if call.outputs is None and (outputs := call.builder.get_files("outputs")):
            call.outputs = outputs
            self._outputs.add(call, iter_leaves(outputs))

    def _start_after(self, call: Call, needs: Sequence[Call]) -> None:
        remaining = 1

        def count_down() -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining and call.end is None:
                self._release(call)

        for need in (need for need in needs if need.end is None):
            remaining += 1
            need.on_end.append(count_down)
        count_down()

    def _release(self, call: Call) -> None:
        """Start a call whose futures have ended, unless it must also wait for files or for a place in its map."""
        failed = [need for need in call.needs if not need.has_succeeded]
        for need in failed:
            need.is_retrieved = True
        try:
            if failed:
                return self._finish(call, {"state": "failed"}, self.get_error(failed[0]))
            if call.builder is not None:
                self._build_fields(call)
                return self._start_after(call, call.needs)
        except (ValueError, TypeError) as error:
            return self._finish(call, {"state": "failed"}, error)
        if call.window is None or call.window.free:
            return self._start(call)
        return call.window.waiting.append(call)

    def _build_fields(self, call: Call) -> None:
        """Complete a call's fields, and add the calls that write the files which it names."""
        assert call.builder is not None
        self._register_outputs(call)
        builder, request, call.builder = call.builder, call.request, None
        if call.kind == "wait":
            call.fields = {**to_json(request.subject), **builder.build_task_fields()}
            return
        if call.kind == "task" and request.options.get("worker"):
            call.fields = _build_worker_fields(builder, call)
        elif call.kind == "shell":
            call.fields |= {**builder.build_job_fields(self._software), "shell": builder.build_script(request.subject)}
        else:  # A function is cached only on request.
            fields = builder.build_job_fields(self._software)
            fields = drop_empty({"description": describe(request.subject), "cache": False, **fields})
            call.fields = {**fields, **call.fields, "gets_upstream": True}
        declared = [*iter_leaves(builder.get_files("inputs"))]
        words = [*builder.words, *self._values.list_words(call.arguments)]
        certain = {*self._outputs.find(words, declared)}
        # A word without an extension is more likely the name of a sample than that of a file.
        beside = self._outputs.find_companions([*declared, *(word for word in words if "." in word)])
        for other in dict.fromkeys([*self._outputs.find(words, words, with_undeclared=True), *beside]):
            is_awaited = not other.seen_by.isdisjoint(call.owner.lineage)
            if other.number < call.number and (other.has_succeeded if is_awaited else other in certain):
                call.sources.append(other)
                call.needs += [] if is_awaited else [other]
        _check_conflicts(call.sources)

    def _start(self, call: Call) -> None:
        call.is_started = True
        self._held = self._held - 1
        call.follows_new_work |= any(need.follows_new_work for need in call.needs)
        if call.window is not None:
            call.window.free -= 1
        if call.coroutine is None:
            self._unrecorded[call] = None
            return
        call.coroutine.thread = threading.Thread(target=copy_context().run, args=(self._run_child, call), daemon=True)
        self._coroutine_count += 1
        self._wake(call.coroutine)

    def _finish(self, call: Call, end: Mapping[str, Any], error: BaseException | None = None) -> None:
        call.end = {**end, "order": self._position}
        output: Any = end.get("output")
        if call.kind == "task" and get_tag(output) == "result" and CHANGED_ARGUMENTS in output:
            call.end = {**call.end, "output": output[VALUE]}
            call.changes = output[CHANGED_ARGUMENTS]
        elif call.kind == "task" and CHANGED_ARGUMENTS in (end.get("exception") or ()):
            call.changes = end["exception"][CHANGED_ARGUMENTS]
        else:
            call.originals = {}
        call.error = error
        call.arguments = {}
        call.path_names = frozenset()
        self._held -= not call.is_started
        self._keeping_calls -= call.keeps_process
        for pending in (call.owner.outstanding, self._unrecorded, self._to_cancel):
            pending.pop(call, None)
        if call.kind in ("task", "shell") and call.n is not None:  # A call that fails may have side effects too.
            call.follows_new_work |= not (end.get("is_reused") or end.get("is_repeated"))
        for path in end.get("written", ()):
            for other in self._list_writers(path):
                is_known = other in call.sources or is_declared(path, _list_outputs([call]))
                if other.kind == "shell" and not is_known and is_declared(path, _list_outputs([other])):
                    other.conflict = (
                        f"{call.name} has changed {path}, but later calls would get it as {other.name} has written it; "
                        f"add it to the outputs of {call.name}"
                    )
        if not call.has_succeeded:
            call.owner.failures.append(call)
        elif call.kind == "shell" and call.outputs is None and call.source:
            self._outputs.add(call, ["*"])
        self._ended.append(call)
        if len(self._ended) > 1:  # An outer call is at work, so a long chain of failures needs no recursion.
            return
        while self._ended:
            self._notify(self._ended[0])
            self._ended.popleft()

    def _notify(self, call: Call) -> None:
        if (window := call.window) is not None and call.is_started:
            window.free += 1
            while window.waiting and window.free:
                waiting = window.waiting.popleft()
                if waiting.end is None:
                    self._start(waiting)
        callbacks, call.on_end = call.on_end, []
        for callback in callbacks:
            callback()

    # ── Coroutines ──────────────────────────────────────────────────────────────────────────────────────────

    def _execute(self, workflow: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call a workflow function, and wait for the calls that it has started. None of them may fail unnoticed."""
        me = self._current
        try:
            self._block(me, lambda: True)
            args, kwargs = replace_futures((args, kwargs), lambda future: future.result())
            function = partial(workflow.function, *args, **kwargs)
            result = self._run_async(me, function) if workflow.is_async else function()
            result = replace_futures(result, lambda future: future.result())
            self._originals.check(result, "returns the unchanged original")
        finally:
            for call in [call for call in me.outstanding if call.is_hidden]:
                self.cancel(call)
            self.wait([*me.outstanding])
        failed = [call for call in me.failures if not call.is_retrieved]
        for call in failed:
            call.failed_with = failed
        if failed and (error := self.get_error(failed[0])) is not None:
            add_note(error, f"{failed[0].location}: the workflow has not asked for the result of {failed[0].name}")
            raise error
        return result

    def _run_async(self, me: _Coroutine, function: Callable[[], Any]) -> Any:
        from warrener.sdk.workflow_function.event_loop import WorkflowLoop

        awaited = me.awaited

        async def main() -> Any:
            nonlocal awaited
            me.is_async = True
            try:
                return await function()
            finally:
                awaited = me.awaited

        me.loop = WorkflowLoop(self, partial(self._block, me), partial(self._wake, me))
        try:
            return me.loop.run(main())
        finally:
            me.loop = None
            me.awaited = awaited

    def _run_child(self, call: Call) -> None:
        assert call.coroutine is not None
        error: BaseException | None = None
        try:
            call.value = self._execute(call.request.subject, call.request.args, call.request.kwargs)
        except BaseException as raised:  # noqa: BLE001 - its future raises it
            error = raised
        call.follows_new_work = call.coroutine.follows_new_work
        call.coroutine.has_returned = True
        self._coroutine_count -= 1
        self._finish(call, {"state": "succeeded" if error is None else "failed"}, error)
        self._pass_baton()

    def _wake(self, coroutine: _Coroutine) -> None:
        if not coroutine.is_queued:
            coroutine.is_queued = True
            self._runnable.append(coroutine)

    def _interrupt(self, coroutine: _Coroutine) -> None:
        coroutine.is_interrupted = True
        for call in reversed([*coroutine.outstanding]):
            self.cancel(call)
        self._wake(coroutine)

    def _block_on(self, me: _Coroutine, calls: Iterable[Call]) -> None:
        pending = {call for call in calls if call.end is None}

        def count_down(call: Call) -> None:
            pending.discard(call)
            me.missing_ends = len(pending)
            if not pending:
                self._wake(me)

        for call in pending:
            call.on_end.append(partial(count_down, call))
        me.missing_ends = len(pending)
        self._block(me, lambda: not pending)

    def _block(self, me: _Coroutine, is_done: Callable[[], bool]) -> None:
        """Let everything else run until a condition holds. If `me` is cancelled, raise that once its calls are over."""
        while not (me.is_interrupted or is_done()):
            me.location = self._host.locate_caller()
            me.polled = None
            if self._pass_baton() is not me:
                me.baton.acquire()
        me.missing_ends = 0
        if me.is_interrupted:
            me.is_interrupted = False
            self._block_on(me, [*me.outstanding])
            if me.loop is not None:
                me.loop.interrupt()
            raise CancelledError("the workflow was cancelled")

    def _pass_baton(self) -> _Coroutine:
        """Apply entries until a coroutine can go on, and let it."""
        while self._is_frozen or not self._runnable or self._runnable[0].has_returned:
            if self._is_frozen or not self._runnable:
                self._step()
            else:
                self._runnable.popleft()
        previous = self._current
        following = self._runnable.popleft()
        self._current = following
        following.is_queued = False
        assert following.thread is not None
        if following.thread.ident is None:
            following.thread.start()
        elif following is not previous:
            following.baton.release()
        return following

    # ── The history ─────────────────────────────────────────────────────────────────────────────────────────

    def _step(self) -> None:
        """Apply the next entry of the history, or else end the turn."""
        if not self._entries:
            self._host.end_turn(self._build_turn())
            return
        self._is_frozen |= self._position == self._cancelled_at
        entry = self._entries.popleft()
        self._position = self._position + 1
        self._host.set_replaying(is_replaying=self.is_replaying)
        if "time" in entry:
            self._first_entry_s = self._first_entry_s or entry["time"]
            self.elapsed_s = max(self.elapsed_s, entry["time"] - self._first_entry_s)
        if "calls" in entry:
            for recorded in entry["calls"]:
                self._acknowledge(*recorded)
        elif "cancelled_at" in entry:
            self._is_frozen = False
            self._interrupt(self._main)
            for call in [*self._unrecorded]:
                self._finish(call, {"state": "cancelled"})
        else:
            self._ends += 1
            self._finish(self._calls[entry["name"]], entry)

    def _acknowledge(
        self, name: str, signature: str, summary: str, n: int | None, variables: Mapping[str, str] | None = None
    ) -> None:
        call = self._calls.get(name)
        if call is None or call.signature != signature or call not in self._unrecorded:
            other = call if call is not None else next(iter(self._unrecorded), None)
            found = f"now it calls {other.summary}" if other else "now it does not"
            if other and other.summary == summary:
                different = _get_changed_variables(other).items() ^ (variables or {}).items()
                found += f" after a different change to {format_variables(dict(different))}" if different else ""
            self._host.abort(
                f"{other.location if other else self._main.location}: the workflow function does not repeat itself: "
                f"it first called {summary} as {name}, but {found}. The function is executed again after a crash, "
                "sleep, approve or wait_for, so read clocks with warrener.now(), and files, databases and random "
                "numbers in a task"
            )
        del self._unrecorded[call]
        call.n = n
        if call.is_cancelled and n is not None:
            self._to_cancel[call] = None

    def _build_turn(self) -> dict[str, Any]:
        calls = list[dict[str, Any]]()
        size_bytes = 0
        for call in self._unrecorded:
            if len(calls) == MAX_TURN_CALLS or size_bytes > _MAX_TURN_BYTES:
                break
            calls.append(self._describe(call))
            size_bytes += len(json.dumps([calls[-1].get("task"), calls[-1].get("variables")]))
        has_more = len(calls) < len(self._unrecorded) or len(self._to_cancel) > _MAX_EDGES
        is_simple = self._coroutine_count == 1 and not self._held
        return {
            "calls": calls,
            "cancels": [call.n for call in self._to_cancel][:_MAX_EDGES],
            "wake_at": self._ends if has_more else self._ends + max(1, is_simple * self._main.missing_ends),
            "is_kept": has_more or self._keeping_calls > 0 or not self._host.is_safe_to_replay(),
        }

    def _describe(self, call: Call) -> dict[str, Any]:
        """Return the `NewCall` for a call, with the `sources` and `values` from which its worker makes a manifest."""
        described: dict[str, Any] = {"name": call.name, "signature": call.signature, "summary": call.summary}
        if variables := _get_changed_variables(call):
            described["variables"] = variables
        if call.is_cleanup:
            described["is_cleanup"] = True
        if call.is_cancelled or not call.fields:  # The scheduler ends it at once.
            return described
        if call.is_hidden:
            return described | {"task": call.fields, "is_hidden": True}
        task = dict(call.fields)
        values = list[str]()
        try:
            if call.kind == "task":
                self._add_named_files(call)
                arguments, values = self._values.complete_arguments(call.arguments, self._get_argument)
                task |= {"call": {**task["call"], "args": arguments}} if "call" in task else {"kwargs": arguments}
        except SerializationError as error:
            return described | {"problem": str(error)}
        if (size_bytes := len(json.dumps(task))) > MAX_CALL_BYTES:
            problem = f"the call has {size_bytes:,} bytes (limit: {MAX_CALL_BYTES:,}); pass a path or a pattern instead"
            return described | {"problem": problem}
        sources = [one for need in call.sources for one in (need.coroutine.awaited_files if need.coroutine else [need])]
        if patterns := _list_patterns(sources)[:_MAX_EDGES] if task.keys() & {"shell", "function"} else ():
            task["upstream_outputs"] = patterns
        if "call" in task and any(one.kind == "shell" or one.outputs for one in sources):
            task["call"]["upstream_outputs"] = _list_patterns(sources)[:_MAX_EDGES]
        after = dict.fromkeys([*call.after, *(() if "cache" in task else call.effects)])
        predecessors = (need.coroutine.last if need.coroutine else need for need in (*call.needs, *call.sources))
        return described | {
            "task": task,
            "needs": [*{need.n for need in (*predecessors, call.previous) if need and need.n is not None}][:_MAX_EDGES],
            "after": [need.name for need in after if need.kind != "workflow" and need.outputs is None][:_MAX_EDGES],
            "may_reuse": not call.follows_new_work,
            "lost_file": self._host.find_lost_file(call),
            "sources": [one.source for one in sorted({*sources}, key=lambda one: one.number) if one.source],
            "values": values,
        }

    def _add_named_files(self, call: Call) -> None:
        """Give a task that can start the files that its code names. Its upstream tasks may have written them."""
        options = call.request.options
        if self.fingerprints and call.roots is not None and (call.path_names or options.get("cache")):
            declared = map(str, iter_leaves(options.get("inputs")))
            files = self.fingerprints.find_files(call.path_names, declared, is_cached=bool(options.get("cache")))
            nodes = call.arguments["nodes"]
            nodes[CODE_ARGUMENT] = {**nodes[CODE_ARGUMENT], **drop_empty({"files": files})}

    def _get_argument(self, name: str) -> tuple[bool, Any]:
        """Return whether the result of the call with this name is encoded, and that result."""
        call = self._calls[name]
        if call.kind != "task":
            return False, self.get_value(call)
        assert call.end is not None
        return True, call.end.get("output")


def _build_worker_fields(builder: FieldBuilder, call: Call) -> dict[str, Any]:
    """Return the fields of a call to a worker. So far, the call has those from `Host.locate_function`."""
    task = call.request.subject
    changed = call.arguments["nodes"].get(STATE_ARGUMENT, {}).get("values", ())
    fields = builder.build_call_fields(task.__name__)
    fields["call"] |= drop_empty({
        "reference": call.fields["function"],
        "fingerprint": call.fields.get("fingerprint"),
        "changed_variables": format_variables(changed) or None,
        "is_async": inspect.iscoroutinefunction(inspect.unwrap(task.function)) or None,
        "isolate": task.settings.get("isolate") or None,
    })  # fmt: skip
    return drop_empty({"description": describe(task), **fields, "cache": False})


def _get_changed_variables(call: Call) -> dict[str, str]:
    """Return the `variables` of a `NewCall`."""
    nodes = call.arguments.get("nodes", {})
    changed = nodes.get(STATE_ARGUMENT, {}).get("values", ())
    digests = nodes.get(VARIABLES_ARGUMENT, {})
    named = {name: digests[name] for name in sorted(digests) if name in changed or ":" not in name}
    if "process" in named:
        named[_PROCESS_STATE] = named.pop("process")
    return {name: named[name][-8:] for name in [*named][:_MAX_NAMED_VARIABLES]}


def _fingerprint(call: Call) -> int:
    """Return a number for a call's signature. It covers what a workflow has awaited, and the state that was read."""
    state = call.end.get("output") if call.end and call.fields.get("wait", {}).get("state") else None
    text = json.dumps([call.signature, call.coroutine and call.coroutine.awaited, state], sort_keys=True)
    return _hash_to_number(text)


def _hash_to_number(text: str) -> int:
    return int(hashlib.sha256(text.encode()).hexdigest()[:24], 16)


def _add_effects(effects: list[Call], call: Call) -> list[Call]:
    """Return the `effects` of a coroutine after it has waited for a call."""
    assert call.end is not None
    has_result = call.outputs is not None or call.end.get("output") not in (None, {"exit_code": 0})
    new = call.coroutine.effects if call.coroutine else [] if has_result or call.n is None else [call]
    if not new or call.kind == "wait":
        return effects
    merged = [*dict.fromkeys([*effects, *new])]
    return [one for one in merged if not one.fields.get("cache")][-1:] or merged[-_MAX_EDGES:]


def _read_version(path: str) -> object:
    """Return a value that changes when a regular file is replaced, or None if there is no such file."""
    with suppress(OSError):
        stats = os.lstat(path)
        if stat.S_ISREG(stats.st_mode):
            return stats.st_ino, stats.st_size, stats.st_mtime_ns
    return None


def _check_conflicts(writers: Iterable[Call]) -> None:
    for call in writers:
        if call.conflict:
            raise ValueError(call.conflict)


def _list_outputs(calls: Iterable[Call]) -> list[str]:
    return [to_relative(path) for call in calls for path in iter_leaves(call.outputs)]


def _list_patterns(calls: Iterable[Call]) -> list[str]:
    """Return the outputs of commands that have a `*`. What earlier runs have left in such a form does not count."""
    return sorted({path for path in _list_outputs(call for call in calls if call.kind == "shell") if "*" in path})


def _has_ended(call: Call) -> bool:
    return call.end is not None


def _is_in_teardown() -> bool:
    """Return whether the user's code is executing a `finally` block, or is leaving a `with` block."""
    frame: Any = sys._getframe(1)  # noqa: SLF001
    while frame is not None and frame.f_code is not Driver._execute.__code__:  # noqa: SLF001
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("warrener", "asyncio", "threading"):
            code = frame.f_code
            if code.co_name in ("__exit__", "__aexit__") or frame.f_lineno in _list_finally_lines(code.co_filename):
                return True
        frame = frame.f_back
    return False


@cache
def _list_finally_lines(filename: str) -> frozenset[int]:
    import ast
    import linecache

    source = "".join(linecache.getlines(filename))
    try:
        nodes = ast.walk(ast.parse(source if "finally" in source else ""))
    except (SyntaxError, ValueError):
        return frozenset()
    blocks = (block for node in nodes if (block := getattr(node, "finalbody", None)))
    return frozenset(line for block in blocks for line in range(block[0].lineno, block[-1].end_lineno + 1))


def _iter_chain(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(100):  # The chain can have a cycle.
        if error is not None:
            yield error
            error = error.__context__


def _iter_members(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and, if it is a group such as that of a `TaskGroup`, all exceptions in it."""
    if error is not None:
        yield error
        for member in error.exceptions if is_group(type(error)) else ():  # type: ignore[attr-defined]
            yield from _iter_members(member)


def _list_item_keys(items: Sequence[Any]) -> list[str]:
    """Return the text of each item of a map if all are short and distinct, and otherwise nothing."""
    names = (
        item.call.name.rpartition("[")[2][:-1] if isinstance(item, Future) and item.call.group else item
        for item in items
    )
    keys = [name if isinstance(name, str) and _ITEM_KEY_PATTERN.fullmatch(name) else "" for name in names]
    return keys if all(keys) and len({*keys}) == len(keys) else []
