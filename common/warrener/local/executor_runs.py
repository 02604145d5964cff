"""The run behind a `warrener.Executor`.

A call is pickled as a function without arguments, and the calls that have been submitted together share a code package.
One thread uploads the packages and downloads the results. Another drives the run, so that no transfer delays its lease.
"""

from __future__ import annotations

import atexit
import logging
import re
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple, TypeVar

from warrener.api.runs import MAX_TASKS_PER_DRIVE
from warrener.api.tasks import TaskView
from warrener.core import system
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError, UnavailableError, WarrenerError
from warrener.core.task_queues import LOCAL_TARGET
from warrener.core.task_states import TaskState
from warrener.core.validation_messages import ValidationProblem, format_path
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.local.driven_runs import RETRY_DELAY_S, DrivenRun, RunResult
from warrener.local.embedded import connect
from warrener.local.results import load_call_result
from warrener.packaging.function_packages import FunctionPackage, find_project_root, pickle_function
from warrener.sdk.storage import ConstantStore
from warrener.sdk.task_fields import FieldBuilder, drop_empty
from warrener.workflows.loader import inline_software_files, set_directory
from warrener.workflows.planning.definition import WorkflowDefinition

T = TypeVar("T")

LEASE_S = 120.0
_DRIVER_TASK = "executor"
_MIN_POLL_S = 0.02
_MAX_POLL_S = 2.0
_MAX_BATCH_BYTES = 1024 * 1024
"""Every job of a batch gets all of its pickles, so a call that is larger has its own package."""
_REMOTE_PARALLELISM = 100

log = logging.getLogger("warrener.executor")


class _Call(NamedTuple):
    name: str
    function: str
    pickle: bytes
    package: FunctionPackage


class ExecutorRun:
    """Does the work of an `Executor`, which documents the arguments. It is thread-safe.

    Attributes:
        id: The ID of the run.
        parallelism: How many calls a library should have in flight.
    """

    def __init__(self, options: Mapping[str, Any], max_workers: int | None, **connect_options: Any) -> None:
        self._directory = Path.cwd()
        header = drop_empty({"workflow": options.get("name") or "executor", "max_parallel": max_workers})
        self._fields = self._build_fields(header, {**options, "target": None})
        with ExitStack() as stack:
            connection = stack.enter_context(
                connect(find_project_root(None), target=options.get("target"), slots=max_workers, **connect_options)
            )
            header = set_directory(header, self._directory)
            self._run = DrivenRun(
                connection,
                header,
                driver=_DRIVER_TASK,
                lease_s=LEASE_S,
                warn=log.warning,
                pilots_option="pilots=4 to the Executor",
            )
            self._stack = stack.pop_all()
            self._client = connection.client
            self.id = self._run.id
        is_local = connection.state_dir is not None and connection.target == LOCAL_TARGET
        self.parallelism = max_workers or (system.count_cpus() if is_local else _REMOTE_PARALLELISM)
        self._lock = threading.RLock()
        self._wakeup = threading.Event()
        self._futures: dict[str, Future[Any]] = {}
        """The futures that are not done, by the name of their task."""
        self._packages: dict[frozenset[str], FunctionPackage] = {}
        self._name_counts = Counter[str]()
        self._new_calls = deque[_Call]()
        self._transfers = SimpleQueue[Callable[[], None] | None]()
        self._commands = deque[Callable[[], None]]()
        """The work for each of the two threads."""
        self._result: RunResult | None = None
        """How the run is to end, once the executor has been shut down."""
        self._has_ended = threading.Event()
        for target in (self._run_transfers, self._drive):
            threading.Thread(target=target, name="warrener-executor", daemon=True).start()
        atexit.register(self._shut_down_at_exit)

    def _build_fields(self, header: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that all tasks have, or raise `InvalidWorkflowError`."""
        try:
            fields = {"cache": False, **FieldBuilder(options, {}, id).build_job_fields({})}
        except ValueError as error:
            raise InvalidWorkflowError([f"Executor: {error}"]) from None
        problems = list[ValidationProblem]()
        fields = inline_software_files({"defaults": fields}, ConfinedFileReader(self._directory), problems)["defaults"]
        if problems:
            raise InvalidWorkflowError([f"Executor: {problem.message}" for problem in problems])
        WorkflowDefinition.parse(
            {**header, "tasks": {"call": {"function": "module:function", **fields}}},
            locate=lambda path: f"Executor: {format_path(path[-1:])}",
        )
        return {**fields, "allow_failure": True}  # The program gets the exception, so nobody needs an alert.

    def submit(self, call: partial[Any]) -> Future[Any]:
        function, content, imports = pickle_function(call)
        base = re.sub(r"\W", "", getattr(call.func, "__name__", ""), flags=re.ASCII).strip("_")[:100] or "call"
        with self._lock:
            if self._result is not None:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if (package := self._packages.get(imports)) is None:
                package = self._packages[imports] = FunctionPackage(None, directory=self._directory, imports=imports)
            self._name_counts[base] += 1
            name = f"{base}-{self._name_counts[base]}"
            future = self._futures[name] = Future[Any]()
            future.add_done_callback(partial(self._forget, name))
            self._new_calls.append(_Call(name, function, content, package))
        self._transfers.put(self._upload)
        return future

    def shutdown(self, *, wait: bool, cancel_futures: bool) -> None:
        with self._lock:
            cancelled = [*self._futures.values()] if cancel_futures else []
            self._result = "cancelled" if cancelled else self._result or "succeeded"
        for future in cancelled:
            future.cancel()
        self._wakeup.set()
        try:
            if wait:
                self._has_ended.wait()
        except KeyboardInterrupt:
            if not cancel_futures:  # Otherwise the user gives up, and the server is left to stop the jobs.
                self.shutdown(wait=True, cancel_futures=True)
            atexit.unregister(self._shut_down_at_exit)
            raise

    def _shut_down_at_exit(self) -> None:
        self.shutdown(wait=True, cancel_futures=isinstance(getattr(sys, "last_value", None), KeyboardInterrupt))

    def _forget(self, name: str, future: Future[Any]) -> None:
        with self._lock:
            del self._futures[name]
        if future.cancelled():
            future.set_running_or_notify_cancel()  # Only this wakes `concurrent.futures.wait`.
            self._commands.append(partial(self._run.cancel, [name]))
        if future.cancelled() or not self._futures:
            self._wakeup.set()

    def _complete(self, name: str, value: Any, error: BaseException | None) -> None:
        if (future := self._futures.get(name)) is not None:
            with suppress(InvalidStateError):  # It has just been cancelled.
                future.set_result(value) if error is None else future.set_exception(error)

    # ── The thread that drives the run ──

    def _drive(self) -> None:
        try:
            with self._stack:
                try:
                    self._poll_until_shut_down()
                except Exception as error:  # noqa: BLE001 - the futures raise it
                    with self._lock:
                        self._result = "failed"
                        names = [*self._futures]
                    for name in names:
                        self._complete(name, None, error)
                self._run.finish(self._result or "failed", "its executor was shut down")
        except WarrenerError as error:
            log.warning("Cannot end Warrener run %s, so its jobs may still be running: %s", self.id, error)
        finally:
            self._transfers.put(None)
            self._has_ended.set()
            atexit.unregister(self._shut_down_at_exit)

    def _poll_until_shut_down(self) -> None:
        changed_at_s = time.monotonic()
        while self._result is None or self._futures:
            self._wakeup.clear()
            while self._commands:
                self._commands.popleft()()
                changed_at_s = time.monotonic()
            for name, end in self._run.poll().items():
                self._transfers.put(partial(self._collect, name, end))
                changed_at_s = time.monotonic()
            if self._result is None or self._futures:
                self._wakeup.wait(min(max((time.monotonic() - changed_at_s) / 10, _MIN_POLL_S), _MAX_POLL_S))

    def _add(self, tasks: Mapping[str, Any], code: Mapping[str, str]) -> None:
        self._run.add({name: fields for name, fields in tasks.items() if name in self._futures}, code)

    # ── The thread that transfers ──

    def _run_transfers(self) -> None:
        while (transfer := self._transfers.get()) is not None:
            transfer()

    def _upload(self) -> None:
        """Upload the first of the new calls, together with those after it that can share its package."""
        calls = list[_Call]()
        new = self._new_calls
        size_bytes = 0
        while new and len(calls) < MAX_TASKS_PER_DRIVE:
            size_bytes += len(new[0].pickle)
            if calls and (new[0].package is not calls[0].package or size_bytes > _MAX_BATCH_BYTES):
                break
            calls.append(new.popleft())
        if not (calls := [call for call in calls if call.name in self._futures]):
            return
        package = calls[0].package
        pickles = ConstantStore()
        pickles.files.update((call.function.replace(":", "/"), call.pickle) for call in calls)
        try:
            upload = package.build(pickles)
            self._retry(partial(self._client.upload, upload))
            fields = {**self._fields, "fingerprint": package.fingerprint}
        except Exception as error:  # noqa: BLE001 - the futures raise it
            for call in calls:
                self._complete(call.name, None, error)
            return
        tasks = {call.name: {**fields, "function": call.function} for call in calls}
        self._commands.append(partial(self._add, tasks, upload.code))
        self._wakeup.set()

    def _collect(self, name: str, end: TaskView | str) -> None:
        if isinstance(end, str):
            self._complete(name, None, TaskFailedError(FailureCause.REJECTED, f"{name}: {end}"))
        elif (future := self._futures.get(name)) is not None and end.state is TaskState.CANCELLED:
            future.cancel()
        elif future is not None:
            try:
                self._complete(name, *self._retry(partial(load_call_result, self._client, self.id, name)))
            except Exception as error:  # noqa: BLE001 - the future raises it
                self._complete(name, None, error)

    def _retry(self, request: Callable[[], T]) -> T:
        while True:
            try:
                return request()
            except UnavailableError:
                if self._has_ended.wait(RETRY_DELAY_S):
                    raise
