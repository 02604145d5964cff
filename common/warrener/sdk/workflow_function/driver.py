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

`warrener.messages.turns` describes the entries and the reports. The driver does no I/O, which it leaves to a `Host`.

`Driver` is what the function and the host talk to. It connects these modules, which share the records in `calls.py`:

    history.py          the position in the history, and what the next turn reports
    coroutines.py       which coroutine runs
    call_lifecycle.py   when a call starts, and what follows from its end
    call_names.py       the name of a call
    call_builder.py     its arguments, its signature and its task
    call_state.py       what it inherits from the function's process
    call_files.py       the files that it writes
    cleanup_calls.py    whether it cleans up
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import deepcopy
from datetime import datetime, timedelta, timezone
from functools import partial
from typing import Any, TypeVar

from warrener.sdk.exceptions import add_note, build_exception, is_group
from warrener.sdk.futures import CancelledError, CurrentRun, Future, Request, replace_futures
from warrener.sdk.workflow_function.call_builder import CallBuilder
from warrener.sdk.workflow_function.call_files import CallFiles
from warrener.sdk.workflow_function.call_lifecycle import CallLifecycle
from warrener.sdk.workflow_function.call_names import CallNames
from warrener.sdk.workflow_function.call_state import CallState
from warrener.sdk.workflow_function.call_values import CallValues, to_relative
from warrener.sdk.workflow_function.calls import (
    MAX_EDGES,
    Call,
    MapWindow,
    NotReadyError,
    WorkflowCoroutine,
    hash_call,
    hash_to_number,
)
from warrener.sdk.workflow_function.cleanup_calls import CleanupCalls
from warrener.sdk.workflow_function.coroutines import CoroutineScheduler
from warrener.sdk.workflow_function.fingerprints import Fingerprints
from warrener.sdk.workflow_function.history import History
from warrener.sdk.workflow_function.host import Host
from warrener.sdk.workflow_function.loop_iterations import LoopIterations
from warrener.sdk.workflow_function.outdated_originals import OutdatedOriginals
from warrener.sdk.workflow_function.task_fields import apply_defaults, expand_patterns, map_leaves, to_json

R = TypeVar("R")

_MAX_COROUTINES = 500
"""How many items of a map over a workflow are active at once. Each has a thread."""
_MIN_POLL_INTERVAL_S = 0.05
"""Keeps a loop that does nothing but poll from flooding the history."""
_MAX_TIMER_S = 3650 * 86_400
"""The longest delay that a task can have."""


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
        fingerprints: Those of the code package, unless it comes from version 0.3.
    """

    def __init__(
        self,
        host: Host,
        values: CallValues,
        run_id: str,
        software: Mapping[str, Any],
        fingerprints: Fingerprints | None = None,
    ) -> None:
        self._host = host
        self._values = values
        self._run_id = run_id
        self._calls: dict[str, Call] = {}
        self._polled_at_s = 0.0
        self._state: Future[Any] | None = None
        self._history = History(host, self._calls)
        self._coroutines = CoroutineScheduler(self._step, lambda: self._history.is_frozen, host.locate_caller)
        self._main = self._coroutines.main
        self._call_names = CallNames(
            self._calls, lambda: self._coroutines.get_current().prefix, self._resolve, self._history.lists_call
        )
        self._files = CallFiles(host)
        self._cleanups = CleanupCalls(Driver._execute.__code__)
        self._iterations = LoopIterations(Driver._execute.__code__)
        self._originals = OutdatedOriginals(
            lambda message: host.abort(f"{host.locate_caller() or self._main.location}: {message}")
        )
        state = CallState(host, values, fingerprints, lambda: self._main.defaults, self._files.is_output)
        self._builder = CallBuilder(
            host, values, software, state=state, files=self._files, originals=self._originals, resolve=self._resolve
        )
        self._lifecycle = CallLifecycle(
            self._history, self._coroutines, self._builder, self._files, execute=self._execute, get_error=self.get_error
        )
        values.provide_path = self._provide_path

    # ── The host's side ────────────────────────────────────────────────────────────────────────────────────

    def receive(self, entries: Iterable[Mapping[str, Any]], replayed: int) -> bool:
        """Take the next entries of the history. Return False if only a new process can continue from them.

        `replayed` is the number of entries that the latest accepted turn had, or -1 if there is none.
        """
        return self._history.receive(entries, replayed)

    @property
    def is_replaying(self) -> bool:
        """Whether an accepted turn has already executed what the function is doing now."""
        return self._history.is_replaying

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
        reason = f" with {error!r:.500}" if error is not None else ""  # It explains why a replay falls short.
        self._main.location = f"{workflow.__name__} has ended{reason}"
        while self._history.has_entries:
            self._step()
        self._host.set_replaying(is_replaying=False)
        if self._history.cancelled_at is not None or error is not None:
            errors = {*map(id, _iter_members(error))}
            origins = (call for call in self._calls.values() if id(call.error) in errors)
            failed = [one.n for call in origins for one in call.failed_with or [call] if one.n is not None]
            end = {"failed_calls": failed[:MAX_EDGES], "cleanup": self._cleanups.find_first(error)}
        elif self._cleanups.first_teardown:
            end["cleanup"] = self._cleanups.first_teardown
        return end, error

    def find_outputs(self, pattern: str) -> list[Call]:
        """Return the calls that declare an output at or below a path."""
        return self._files.find_outputs(pattern)

    def prepare_access(self, path: str, *, is_write: bool) -> None:
        """Provide a path or a pattern that the function is about to use. It must not change a command's output."""
        path = to_relative(path)
        if is_write:
            self._files.check_write(path)
        self._provide_path(path)

    def _provide_path(self, path: str) -> None:
        self._files.provide_path(path)

    # ── Making calls ───────────────────────────────────────────────────────────────────────────────────────

    def call(self, request: Request) -> Any:
        me = self._coroutines.get_current()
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
    def _enter_workflow(self, me: WorkflowCoroutine, workflow: Any) -> Iterator[None]:
        """Give the calls of a workflow that is called directly its name and its defaults."""
        prefix = me.prefix
        defaults = me.defaults
        is_async = me.is_async
        me.prefix = f"{self._call_names.make_name(workflow.name)}."
        me.defaults = apply_defaults(defaults, workflow.settings.get("defaults") or {})
        me.is_async = workflow.is_async
        try:
            yield
        finally:
            me.prefix = prefix
            me.defaults = defaults
            me.is_async = is_async

    def is_in_async_function(self) -> bool:
        return self._coroutines.get_current().is_async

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
            with self._enter_workflow(self._coroutines.get_current(), request.subject):
                args, kwargs = replace_futures((request.args, request.kwargs), lambda future: future.result())
                return await request.subject.function(*args, **kwargs)

        coroutine: Any = call_workflow() if request.kind == "workflow" else call_task()
        coroutine.__qualname__ = request.subject.__qualname__  # Python names it if it is never awaited.
        return coroutine  # type: ignore[no-any-return]

    async def map_async(self, submit_map: Callable[[], Sequence[Future[Any]]]) -> list[Any]:
        futures = submit_map()
        await self.wait_async([future.call for future in futures])
        return self.gather(futures)

    def submit(self, request: Request) -> Future[Any]:
        name = self._call_names.name_call(request)
        with self._originals.pause():
            return _CallFuture(self, self._add(request, name))

    def submit_map(self, requests: Sequence[Request], items: Sequence[Any]) -> list[Future[Any]]:
        if not requests:
            return []
        first = requests[0]
        me = self._coroutines.get_current()
        size = apply_defaults(me.defaults, first.options).get("max_parallel")
        size = _MAX_COROUTINES if first.kind == "workflow" else size
        if size is not None and (type(size) is not int or size < 1):
            raise ValueError(f"max_parallel must be a positive integer, got {size!r}")
        name = self._call_names.name_map(first)
        window = MapWindow(size) if size else None
        keys = self._call_names.list_keys(name, requests, items)
        calls = (
            self._add(request, self._call_names.make_item_name(name, key), name, window)
            for request, key in zip(requests, keys)  # noqa: B905 - Python 3.9
        )
        with self._originals.pause():
            return [_CallFuture(self, call) for call in calls]

    def get_run(self) -> CurrentRun:
        return CurrentRun(self._run_id, self._load_state)

    def _load_state(self) -> dict[str, Any]:
        if self._state is None:
            self._state = self.submit(Request("wait", {"wait": {"state": True}}, {"name": "state"}, (), {}))
        state: dict[str, Any] = self._state.result()
        return state

    def cancel(self, call: Call) -> None:
        """Stop a call. Whether it ends as cancelled is up to the scheduler, unless it is still held."""
        self._lifecycle.cancel(call)

    def _add(self, request: Request, name: str, group: str = "", window: MapWindow | None = None) -> Call:
        me = self._coroutines.get_current()
        call = Call(request, name, len(self._calls), me)
        call.group = group
        call.window = window
        call.location = self._host.locate_caller()
        is_item = group or "[" in me.prefix or "item" in request.options  # Its key already names its sample.
        iteration = None if is_item else me.iteration or self._iterations.find_current()
        if call.kind == "workflow":
            call.coroutine = WorkflowCoroutine(me)
            call.coroutine.iteration = iteration
            call.signature = name
            call.coroutine.prefix = f"{name}."
            call.coroutine.defaults = apply_defaults(me.defaults, request.subject.settings.get("defaults") or {})
        else:
            self._builder.prepare(call)
            if iteration is not None and call.kind != "wait":
                call.iteration = self._iterations.get_label(iteration, call.summary)
        self._cleanups.classify(call)
        self._calls[name] = call
        self._lifecycle.add(call)
        return call

    # ── Waiting ────────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, calls: Sequence[Call]) -> None:
        """Block until some calls have ended, and order the function's later calls after them."""
        me = self._coroutines.get_current()
        with self._originals.pause():
            self._coroutines.block_on(me, calls)
            self._follow(me, calls)

    def _follow(self, me: WorkflowCoroutine, calls: Sequence[Call]) -> None:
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
            self._originals.add(call.name, call.originals, call.changes, call.variables)
            call.originals = {}
            call.variables = {}
        me.awaited_files += (call for call in seen if call.source)
        for call in (call for call in calls[-1:] if call.fields.keys() != {"wait"}):  # The graph omits the clock.
            me.last = call.coroutine.last if call.coroutine else me.last if call.n is None else call
        self._files.replace_outdated(seen, is_replaying=self.is_replaying)

    def _count(self, me: WorkflowCoroutine, calls: Sequence[Call], *, is_early: bool) -> None:
        """Add some calls and their dependencies to `awaited`, once each.

        If it depends on timing which of them the function will see, and in which order, all count from the start.
        Otherwise a rerun would not recognize the later calls.
        """
        pending = [*calls]
        while pending:
            call = pending.pop()
            if me not in call.counted_by:
                call.counted_by.add(me)
                me.awaited += hash_to_number(call.signature) if is_early else hash_call(call)
                pending += call.coroutine.awaited_files if call.coroutine and not is_early else call.needs

    async def wait_async(self, calls: Sequence[Call]) -> None:
        """Wait until some calls have ended. If the asyncio task is cancelled, stop them, and then raise that."""
        import asyncio

        me = self._coroutines.get_current()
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

    def gather(self, futures: Sequence[Future[Any]]) -> list[Any]:
        calls = [future.call for future in futures]
        self.wait(calls)
        failed = [call for call in calls if not call.has_succeeded]
        for call in failed:
            call.is_retrieved = True
            call.failed_with = failed
        return [future.result() for future in futures]

    def as_completed(self, futures: Sequence[Future[R]], timeout: Any) -> Iterator[Future[R]]:
        me = self._coroutines.get_current()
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
            self._coroutines.wake(me)

        for future in pending:
            future.call.on_end.append(partial(on_end, future))
        for count in range(len(futures), 0, -1):
            self._coroutines.block_until(me, [], timer, lambda: bool(ended))
            if not ended:
                raise TimeoutError(f"{count} of {len(futures)} calls have not ended within the timeout")
            self.wait([ended[0].call])
            yield ended.popleft()

    def wait_for_futures(self, futures: Sequence[Future[R]], timeout: Any, return_when: str) -> set[Future[R]]:
        me = self._coroutines.get_current()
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
            self._coroutines.block_until(me, calls, timer, is_done)
            if timer is not None:
                self.cancel(timer)
        done = [future for future in futures if future.call.end]
        self.wait([future.call for future in done])
        return {*done}

    def poll(self, call: Call) -> bool:
        """Return whether a call has ended. A loop over many calls asks the scheduler only once in each pass."""
        me = self._coroutines.get_current()
        self._count(me, [call], is_early=True)
        if call.end is None and (me.polled is None or call in me.polled):
            self._coroutines.block_on(me, [self.start_poll()])
            me.polled = set()
        if call.end is not None:
            self.wait([call])
        elif me.polled is not None:
            me.polled.add(call)
        return call.end is not None

    @property
    def elapsed_s(self) -> float:
        """The time from the first entry of the history to the latest that has been applied."""
        return self._history.elapsed_s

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
        is_sleep = is_earliest and all(call.is_hidden for call in self._coroutines.current.outstanding)
        delay = to_json(delay) if isinstance(delay, timedelta) else delay
        if not isinstance(delay, str):
            if delay > _MAX_TIMER_S:
                return None
            delay = max(0.0, float(delay))
        return self._add_hidden("workflow-sleep" if is_sleep else "workflow-timer", {"wait": {}, "delay": delay})

    def _start_timeout(self, timeout: Any) -> Call | None:
        return None if timeout is None else self.start_poll() if timeout == 0 else self.start_timer(timeout)

    def _add_hidden(self, name: str, fields: dict[str, Any]) -> Call:
        call = self._add(Request("wait", fields, {"name": name}, (), {}), self._call_names.make_name(name))
        call.is_hidden = call.is_retrieved = True
        return call

    # ── Results ────────────────────────────────────────────────────────────────────────────────────────────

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

    def _resolve(self, future: Future[Any]) -> Any:
        """Return the value of a future for a placeholder. The paths that a command will write are known in advance."""
        call: Call = future.call
        if not (call.has_succeeded or call.has_known_value):
            raise NotReadyError
        return self.get_value(call)

    def _get_argument(self, name: str) -> tuple[bool, Any]:
        """Return whether the result of the call with this name is encoded, and that result."""
        call = self._calls[name]
        if call.kind != "task":
            return False, self.get_value(call)
        assert call.end is not None
        return True, call.end.get("output")

    # ── Executing the function ─────────────────────────────────────────────────────────────────────────────

    def _execute(self, workflow: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call a workflow function, and wait for the calls that it has started. None of them may fail unnoticed."""
        me = self._coroutines.current
        try:
            self._coroutines.block(me, lambda: True)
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

    def _run_async(self, me: WorkflowCoroutine, function: Callable[[], Any]) -> Any:
        from warrener.sdk.workflow_function.event_loop import WorkflowLoop

        awaited = me.awaited

        async def main() -> Any:
            nonlocal awaited
            me.is_async = True
            try:
                return await function()
            finally:
                awaited = me.awaited

        me.loop = WorkflowLoop(self, partial(self._coroutines.block, me), partial(self._coroutines.wake, me))
        try:
            return me.loop.run(main())
        finally:
            me.loop = None
            me.awaited = awaited

    def _step(self) -> None:
        """Apply the next entry of the history, or else end the turn."""
        if not self._history.has_entries:
            self._end_turn()
            return
        entry = self._history.take_entry()
        if "calls" in entry:
            self._history.acknowledge(entry, self._main.location)
        elif "cancelled_at" in entry:
            self._lifecycle.interrupt(self._main)
            for call in self._history.list_unrecorded():
                self._lifecycle.finish(call, {"state": "cancelled"})
        else:
            self._lifecycle.finish(self._calls[entry["name"]], entry)

    def _end_turn(self) -> None:
        is_simple = self._coroutines.count == 1 and not self._lifecycle.held_calls
        turn = self._history.build_turn(
            partial(self._builder.describe, get_argument=self._get_argument),
            missing_ends=self._main.missing_ends if is_simple else 0,
            keeps_process=self._lifecycle.keeping_calls > 0,
        )
        self._host.end_turn(turn)


def _add_effects(effects: list[Call], call: Call) -> list[Call]:
    """Return the `effects` of a coroutine after it has waited for a call."""
    assert call.end is not None
    has_result = call.outputs is not None or call.end.get("output") not in (None, {"exit_code": 0})
    new = call.coroutine.effects if call.coroutine else [] if has_result or call.n is None else [call]
    if not new or call.kind == "wait":
        return effects
    merged = [*dict.fromkeys([*effects, *new])]
    return [one for one in merged if not one.fields.get("cache")][-1:] or merged[-MAX_EDGES:]


def _has_ended(call: Call) -> bool:
    return call.end is not None


def _iter_members(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and, if it is a group such as that of a `TaskGroup`, all exceptions in it."""
    if error is not None:
        yield error
        for member in error.exceptions if is_group(type(error)) else ():  # type: ignore[attr-defined]
            yield from _iter_members(member)
