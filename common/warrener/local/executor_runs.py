"""The run behind a `warrener.Executor`.

Calls wait in this process, and only as many are sent to the server as can start. A future is marked as running before
its call is sent, as in `ProcessPoolExecutor`. Cancelling therefore involves no server, and cannot race with a worker.

Three threads do the work, so that no transfer and no callback delays the run's lease. The *sender* sends the code and
the stored values of each call. The *driver* then adds it to the run, and polls for its end. The *collector* forwards
its output, downloads its result and completes its future.

A request costs the server more than a short call does. The driver therefore replaces all calls that have ended with one
request, and waits a moment for the sender to prepare them. Its poll also brings their values, so the collector needs no
request for a call that has succeeded silently with a small value.

If the program has been stopped for longer than the lease, the server has ended the run, but has let the running calls
finish. The driver collects those, and continues with the others in a new run.
"""

from __future__ import annotations

import atexit
import logging
import shutil
import sys
import threading
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError, Future, InvalidStateError
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from tempfile import mkdtemp
from typing import Any, Literal, TypeVar

from warrener.api.tasks import TaskResultView, TaskView
from warrener.client.caller_key import get_caller_key
from warrener.client.sync_client import Client
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError, UnavailableError, WarrenerError
from warrener.core.system.host import count_cpus
from warrener.formats.validation_messages import ValidationProblem, format_path
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.fs.python_projects import find_project_root
from warrener.local.driven_runs import RETRY_DELAY_S, DrivenRun, RunResult
from warrener.local.embedded import connect
from warrener.local.executor_arguments import CallEncoder, EncodedCall, ValueSender
from warrener.local.results import load_call_result, load_value
from warrener.messages.reports import MAX_LOG_HEAD_CHARS
from warrener.model.task_queues import LOCAL_TARGET
from warrener.model.task_states import TaskState
from warrener.sdk.executor_calls import InitializerError
from warrener.sdk.workflow_function.task_fields import FieldBuilder
from warrener.workflows.loader import inline_software_files, set_directory
from warrener.workflows.planning.definition import WorkflowDefinition

T = TypeVar("T")

LEASE_S = 120.0
_DRIVER_TASK = "executor"
_MIN_POLL_S = 0.02
_MAX_POLL_S = 2.0
_SENDER_WAIT_S = 0.02
_OUTPUT_POLL_S = 0.25
"""The time between two requests for the output of running calls, which take turns."""
_VALUE_RENEWAL_S = 5.0
"""How often the values of waiting calls are renewed. A cleanup spares those of the last ten seconds."""
_REMOTE_PARALLELISM = 100
_LOOK_AHEAD_S = 0.3
"""Without `max_workers`, as many calls may wait as have ended in this time, so short ones form lists."""
_CRASH_CAUSES = (FailureCause.EXIT, FailureCause.OOM, FailureCause.LOST, FailureCause.ERROR)

log = logging.getLogger("warrener.executor")


_STREAMS: tuple[Literal["stdout", "stderr"], ...] = ("stdout", "stderr")


class OutputForwarder:
    """Forwards the log of one task, and remembers how far it has got. Only one thread may use it."""

    def __init__(self, client: Client, run: str, task: str) -> None:
        self._client = client
        self._run = run
        self._task = task
        self._attempt = 1
        self._offsets = dict.fromkeys(map(str, _STREAMS), 0)

    def forward(self, latest_attempt: int, *, has_ended: bool) -> None:
        """Write the new output of all attempts up to the latest. Raise `WarrenerError` if it cannot be read."""
        while self._attempt < latest_attempt:
            self._forward_attempt(has_ended=True)
            self._attempt += 1
            self._offsets = dict.fromkeys(self._offsets, 0)
        if self._attempt == latest_attempt:
            self._forward_attempt(has_ended=has_ended)

    def _forward_attempt(self, *, has_ended: bool) -> None:
        has_more = True
        while has_more:
            page = self._client.get_log_page(
                self._run,
                self._task,
                attempt=self._attempt,
                stdout_start=self._offsets["stdout"],
                stderr_start=self._offsets["stderr"],
            )
            for chunk in page.chunks:
                is_past_head = sum(self._offsets.values()) + len(chunk.text) > MAX_LOG_HEAD_CHARS
                if chunk.missing or is_past_head:  # The pages leave out the middle of a long log.
                    if has_ended:
                        self._forward_full_log()
                    return
                self._write(chunk.stream, chunk.text)
            has_more = page.has_more

    def _forward_full_log(self) -> None:
        for stream in _STREAMS:
            text = self._client.get_logs(self._run, self._task, stream=stream, attempt=self._attempt)
            self._write(stream, text[self._offsets[stream] :])

    def _write(self, stream: str, text: str) -> None:
        self._offsets[stream] += len(text)
        file = sys.stdout if stream == "stdout" else sys.stderr
        if file is not None:
            with suppress(OSError, ValueError):  # The program may have closed the stream.
                file.write(text)
                file.flush()


@dataclass
class _Call:
    """A call whose future is not done. `output` is set once it has been added to a run."""

    name: str
    encoded: EncodedCall
    future: Future[Any]
    output: OutputForwarder | None = None


class ExecutorRun:
    """Does the work of an `Executor`, which documents the arguments. It is thread-safe.

    Attributes:
        parallelism: How many calls a library should have in flight.
    """

    def __init__(
        self,
        options: Mapping[str, Any],
        max_workers: int | None,
        initializer: Callable[..., object] | None,
        initargs: Sequence[Any],
        **connect_options: Any,
    ) -> None:
        directory = Path.cwd()
        header = {"workflow": options.get("name") or "executor"}
        self._fields = _build_fields(header, {**options, "target": None}, directory)
        with ExitStack() as stack:
            connection = stack.enter_context(
                connect(find_project_root(None), target=options.get("target"), slots=max_workers, **connect_options)
            )
            self._client = connection.client
            is_own_server = connection.state_dir is not None
            imports_dir = mkdtemp(
                prefix="warrener-imports-"
            )  # A `TemporaryDirectory` may be removed at exit too early.
            stack.callback(shutil.rmtree, imports_dir, ignore_errors=True)
            key = get_caller_key(directory)
            self._encoder = CallEncoder(
                initializer,
                initargs,
                key=key,
                imports_dir=imports_dir,
                own_variables=[*(options.get("env") or ()), *(options.get("secrets") or ())],
                is_own_server=is_own_server,
                is_cached=bool(options.get("cache")),
            )
            self._start_run = partial(
                DrivenRun,
                connection,
                set_directory({**header, "state_key": self._client.seal_state_key(key)}, directory),
                driver=_DRIVER_TASK,
                lease_s=LEASE_S,
                warn=log.warning,
                pilots_option="pilots=4 to the Executor",
                keeps_results=True,
            )
            self._runs = [self._start_run()]
            """The last one gets the new calls. The others have expired."""
            self._sender = ValueSender(connection, self._client.get_status(self.id, tasks=False).project)
            self._stack = stack.pop_all()
        is_local = is_own_server and connection.target == LOCAL_TARGET
        self.parallelism = max_workers or (count_cpus() if is_local else _REMOTE_PARALLELISM)
        self._max_workers = max_workers
        self._lock = threading.RLock()
        self._name_counts = Counter[str]()
        self._pending = OrderedDict[str, _Call]()
        """The calls that can still be cancelled. Whoever removes one must call `set_running_or_notify_cancel`."""
        self._active: dict[str, _Call] = {}
        """The calls whose futures are running."""
        self._sent = set[str]()
        """The names of those that have not ended on the server."""
        self._attempts: dict[str, int] = {}
        """The attempt of each of those that a worker is executing."""
        self._end_times_s = deque[float](maxlen=_REMOTE_PARALLELISM)
        """When the latest calls have succeeded."""
        self._is_shut_down = False
        self._abort_result: RunResult | None = None
        """How the run is to end without waiting for its calls."""
        self._broken_by: tuple[str, BaseException] | None = None
        self._notes = set[str | None]()
        """The warnings of calls that have been shown."""
        self._to_send = SimpleQueue[_Call | None]()
        self._unprepared = 0
        """The number of calls that the sender has yet to pass on."""
        self._prepared = threading.Condition(self._lock)
        self._to_add = deque[_Call]()
        self._to_collect = SimpleQueue[Callable[[], None] | None]()
        self._wakeups = SimpleQueue[None]()  # Unlike an event, it can be used by a finalizer.
        self._has_ended = threading.Event()
        self._threads = [
            threading.Thread(target=target, name="warrener-executor", daemon=True)
            for target in (self._run_sender, self._run_driver, self._run_collector)
        ]
        for thread in self._threads:
            thread.start()
        atexit.register(self._shut_down_at_exit)

    @property
    def id(self) -> str:
        """The ID of the run that gets the new calls."""
        return self._runs[-1].id

    def submit(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Future[Any]:
        self._check_open()
        future = Future[Any]()
        try:
            encoded = self._encoder.encode(function, args, kwargs)
        except Exception as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)
            return future
        with self._lock:
            self._check_open()
            self._name_counts[encoded.name] += 1
            name = f"{encoded.name}-{self._name_counts[encoded.name]}"
            self._pending[name] = _Call(name, encoded, future)
            future.add_done_callback(partial(self._forget_cancelled, name))
            self._start_calls()
        return future

    def shutdown(self, *, wait: bool, cancel_futures: bool) -> None:
        with self._lock:
            self._is_shut_down = True
            cancelled = self._take_pending() if cancel_futures else []
        for future in cancelled:
            future.cancel()
            future.set_running_or_notify_cancel()
        self._wakeups.put(None)
        if not wait or threading.current_thread() in self._threads:  # A callback must not wait for itself.
            return
        try:
            self._has_ended.wait()
        except KeyboardInterrupt:
            atexit.unregister(self._shut_down_at_exit)
            if self._abort_result is None:  # Otherwise the user gives up, and the server is left to stop the jobs.
                self.interrupt()
            raise

    def interrupt(self) -> None:
        """Shut down, stop the running calls, and wait for that."""
        with self._lock:
            self._abort_result = self._abort_result or ("cancelled" if self._active else "succeeded")
        self.shutdown(wait=True, cancel_futures=True)

    def release(self) -> None:
        """End the run after its calls. This takes no lock, because the garbage collector calls it."""
        self._is_shut_down = True
        self._wakeups.put(None)

    def _shut_down_at_exit(self) -> None:
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
            self.interrupt()
        else:
            self.shutdown(wait=True, cancel_futures=False)

    def _check_open(self) -> None:
        if self._broken_by is not None:
            raise _build_broken_error(*self._broken_by)
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _start_calls(self) -> None:
        """Send as many pending calls as can start. Without `max_workers`, only the waiting ones are limited."""
        with self._lock:
            limit = self._max_workers or len(self._sent.intersection(self._attempts)) + self._count_waiting_places()
            while self._pending and len(self._sent) < limit and self._abort_result is None:
                _, call = self._pending.popitem(last=False)
                if call.future.set_running_or_notify_cancel():
                    self._active[call.name] = call
                    self._sent.add(call.name)
                    self._queue_for_sender(call)

    def _count_waiting_places(self) -> int:
        while self._end_times_s and self._end_times_s[0] < time.monotonic() - _LOOK_AHEAD_S:
            self._end_times_s.popleft()
        return max(self.parallelism, len(self._end_times_s))

    def _queue_for_sender(self, call: _Call) -> None:
        with self._lock:
            self._unprepared += 1
            self._to_send.put(call)

    def _take_pending(self) -> list[Future[Any]]:
        futures = [call.future for call in self._pending.values()]
        self._pending.clear()
        return futures

    def _forget_cancelled(self, name: str, future: Future[Any]) -> None:
        with self._lock:
            call = self._pending.pop(name, None)
        if call is not None and future.cancelled():
            future.set_running_or_notify_cancel()  # Only this wakes `concurrent.futures.wait`.
            self._wakeups.put(None)

    def _complete(self, call: _Call, value: Any, error: BaseException | None) -> None:
        with suppress(InvalidStateError):  # The executor has just been interrupted.
            if error is None:
                call.future.set_result(value)
            else:
                call.future.set_exception(error)
        with self._lock:
            self._active.pop(call.name, None)
            self._sent.discard(call.name)
            self._start_calls()
        if self._is_shut_down:
            self._wakeups.put(None)

    def _break(self, reason: str, cause: BaseException) -> None:
        """Fail the pending calls, and reject new ones."""
        with self._lock:
            self._broken_by = self._broken_by or (reason, cause)
            futures = self._take_pending()
        for future in futures:
            if future.set_running_or_notify_cancel():
                future.set_exception(_build_broken_error(reason, cause))

    def _retry(self, request: Callable[[], T]) -> T:
        while True:
            try:
                return request()
            except UnavailableError:
                if self._abort_result is not None or self._has_ended.wait(RETRY_DELAY_S):
                    raise

    # ── The sender ──

    def _run_sender(self) -> None:
        renewed_at_s = time.monotonic()
        while self._send_next():
            if time.monotonic() - renewed_at_s >= _VALUE_RENEWAL_S:
                self._renew_values()
                renewed_at_s = time.monotonic()

    def _send_next(self) -> bool:
        """Send a call if one arrives in time, and return whether more can follow."""
        try:
            call = self._to_send.get(timeout=_VALUE_RENEWAL_S)
        except Empty:
            return True
        if call is None:
            return False
        try:
            self._retry(partial(self._sender.send, [call.encoded]))
        except Exception as error:  # noqa: BLE001 - the future raises it
            self._to_collect.put(partial(self._complete, call, None, error))
        else:
            self._to_add.append(call)
        with self._lock:
            self._unprepared -= 1
            self._prepared.notify()
        self._wakeups.put(None)
        return True

    def _renew_values(self) -> None:
        with self._lock:
            waiting = [self._active[name].encoded for name in self._sent.difference(self._attempts)]
        with suppress(WarrenerError, OSError):  # A call whose values are gone says so itself.
            self._sender.send(waiting)

    # ── The driver ──

    def _run_driver(self) -> None:
        try:
            with self._stack:
                try:
                    self._poll_until_shut_down()
                except Exception as error:  # noqa: BLE001 - the futures raise it
                    self._abort_result = self._abort_result or "failed"
                    self._break("it cannot use its server", error)
                for run in self._runs:
                    run.finish(self._abort_result or "succeeded", "its executor was shut down")
        except WarrenerError as error:
            log.warning("Cannot end Warrener run %s, so its jobs may still be running: %s", self.id, error)
        finally:
            self._abandon_calls()
            self._to_send.put(None)
            self._to_collect.put(None)
            self._has_ended.set()
            atexit.unregister(self._shut_down_at_exit)

    def _abandon_calls(self) -> None:
        with self._lock:
            calls = [*self._active.values()]
        for call in calls:
            if self._abort_result == "failed" and self._broken_by is not None:
                self._complete(call, None, _build_broken_error(*self._broken_by))
            else:
                self._complete(call, None, CancelledError(f"{call.name} was stopped by Ctrl-C"))

    def _has_work(self) -> bool:
        with self._lock:
            return self._abort_result is None and bool(self._pending or self._active or not self._is_shut_down)

    def _poll_until_shut_down(self) -> None:
        changed_at_s = time.monotonic()
        while self._has_work():
            if self._poll():
                changed_at_s = time.monotonic()
            with suppress(Empty):
                self._wakeups.get(timeout=min(max((time.monotonic() - changed_at_s) / 10, _MIN_POLL_S), _MAX_POLL_S))
                while True:
                    self._wakeups.get_nowait()

    def _poll(self) -> bool:
        """Pass on the calls that have ended, add new ones to the run, and return whether there were any."""
        has_changed = self._exchange(DrivenRun.receive)
        with self._lock:
            self._prepared.wait_for(lambda: not self._unprepared, _SENDER_WAIT_S)
        while self._to_add:
            self._add(self._to_add.popleft())
            has_changed = True
        return self._exchange(DrivenRun.send) or has_changed

    def _exchange(self, step: Callable[[DrivenRun], Mapping[str, TaskView | str]]) -> bool:
        """Take a step in each run, fill the places that are free afterwards, and return whether a call has ended."""
        has_changed = False
        for run in [*self._runs]:
            for name, end in step(run).items():
                self._handle_end(run, self._active[name], end)
                has_changed = True
        self._runs = [run for run in self._runs if run.has_tasks or run is self._runs[-1]]
        self._attempts = {name: attempt for run in self._runs for name, attempt in run.attempts.items()}
        self._start_calls()
        return has_changed

    def _add(self, call: _Call) -> None:
        call.output = OutputForwarder(self._client, self.id, call.name)
        self._runs[-1].add({call.name: {**self._fields, **call.encoded.fields}}, call.encoded.code.code)

    def _handle_end(self, run: DrivenRun, call: _Call, end: TaskView | str) -> None:
        was_refused = isinstance(end, str) or end.state is TaskState.CANCELLED
        if was_refused and self._retry(run.has_expired):
            if run is self._runs[-1]:
                self._runs.append(self._retry(self._start_run))
                log.info("Run %s has expired while the program was stopped, so run %s continues it.", run.id, self.id)
            self._queue_for_sender(call)
            return
        if not isinstance(end, str) and end.state is TaskState.SUCCEEDED:
            with self._lock:  # A failure keeps its place until it is collected, because it may break the executor.
                self._sent.discard(call.name)
                self._end_times_s.append(time.monotonic())
        self._to_collect.put(partial(self._collect, run.id, call, end, run.results.pop(call.name, None)))

    # ── The collector ──

    def _run_collector(self) -> None:
        turns = deque[str]()
        while self._collect_next(turns):
            pass

    def _collect_next(self, turns: deque[str]) -> bool:
        """Collect a call that has ended, or else forward the output of one that runs. Return whether to go on."""
        try:
            work = self._to_collect.get(timeout=_OUTPUT_POLL_S)
        except Empty:
            self._forward_next_output(turns)
            return True
        if work is not None:
            work()
        return work is not None

    def _forward_next_output(self, turns: deque[str]) -> None:
        attempts = self._attempts
        if not turns:
            turns.extend(attempts)
        while turns:
            call = self._active.get(turns.popleft())
            if call is not None and call.name in attempts and call.output is not None:
                with suppress(WarrenerError):  # The output is read again later.
                    call.output.forward(attempts[call.name], has_ended=False)
                return

    def _collect(self, run: str, call: _Call, end: TaskView | str, result: TaskResultView | None) -> None:
        if isinstance(end, str):
            self._complete(call, None, TaskFailedError(FailureCause.REJECTED, f"{call.name}: {end}"))
            return
        is_silent = result is not None and not result.has_log and end.attempt == 1
        try:
            if call.output is not None and not (end.cache_hit or is_silent):
                self._retry(partial(call.output.forward, end.attempt, has_ended=True))
        except WarrenerError as problem:
            log.warning("Cannot read the output of %s/%s: %s", run, call.name, problem)
        if end.has_note and end.message not in self._notes:
            self._notes.add(end.message)
            log.warning("Task %s: %s", call.name, end.message)
        value = error = None
        try:
            if result is None:
                value, error = self._retry(partial(load_call_result, self._client, run, call.name))
            else:
                value = self._retry(partial(load_value, self._client, run, result.output))
            if error is not None:
                error = self._convert_error(run, end, error)
        except BaseException as problem:  # noqa: BLE001 - the future raises it, and unpickling can raise anything
            error = problem
        self._complete(call, value, error)

    def _convert_error(self, run: str, end: TaskView, error: BaseException) -> BaseException:
        """Return the exception with which `ProcessPoolExecutor` would report a failure."""
        if isinstance(error, InitializerError):
            cause = error.__cause__ or error
            log.critical("The initializer of %s has failed: %s", end.name, "".join(getattr(error, "__notes__", ())))
            self._break("its initializer has failed", cause)
            return _build_broken_error("its initializer has failed", cause)
        if end.state is TaskState.CANCELLED:
            return CancelledError(f"{end.name} was cancelled on the server: {end.message}")
        if end.cause in _CRASH_CAUSES and self._retry(partial(self._client.get_task, run, end.name)).exception is None:
            crash = BrokenProcessPool(f"the process of {end.name} has ended without a result: {end.message}")
            crash.__cause__ = error
            return crash
        return error


def _build_broken_error(reason: str, cause: BaseException) -> BrokenProcessPool:
    error = BrokenProcessPool(f"the executor cannot be used any more, because {reason}: {cause!r}")
    error.__cause__ = cause
    return error


def _build_fields(header: Mapping[str, Any], options: Mapping[str, Any], directory: Path) -> dict[str, Any]:
    """Return the fields that all tasks have, or raise `InvalidWorkflowError`."""
    try:
        fields = {"cache": False, **FieldBuilder(options, {}, id).build_job_fields({})}
    except ValueError as error:
        raise InvalidWorkflowError([f"Executor: {error}"]) from None
    problems = list[ValidationProblem]()
    fields = inline_software_files({"defaults": fields}, ConfinedFileReader(directory), problems)["defaults"]
    if problems:
        raise InvalidWorkflowError([f"Executor: {problem.message}" for problem in problems])
    WorkflowDefinition.parse(
        {**header, "tasks": {"call": {"function": "module:function", **fields}}},
        locate=lambda path: f"Executor: {format_path(path[-1:])}",
    )
    return {**fields, "allow_failure": True}  # The program gets the exception, so nobody needs an alert.
