"""`Worker`, the long-running process for the tasks that have the option `worker`."""

from __future__ import annotations

import difflib
import inspect
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.ids import NAME_RULE, is_valid_name
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.files.run_files import SiteFiles
from warrener.sdk.encoding import drop_hidden_arguments
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions import progress  # noqa: F401 - `warrener.progress` looks it up
from warrener.worker.functions.call_files import CallFiles
from warrener.worker.functions.event_loops import FunctionEventLoop
from warrener.worker.functions.log_capture import capture_output, current_assignment
from warrener.worker.functions.process_pool import FunctionLoadError, FunctionProcessPool
from warrener.worker.functions.registry import RegisteredFunction, WorkerTask, register_functions
from warrener.worker.functions.subprocesses import ProcessDiedError
from warrener.worker.functions.thread_pool import FunctionThreadPool, run_in_thread
from warrener.worker.results import format_exception

log = structlog.get_logger("warrener.worker")

_FORCED_ISOLATION_NOTE = (
    "workers stopped responding during earlier attempts, "
    "so this attempt ran in its own process; set isolate=True to do that for every call"
)

_SOURCE_CHECK_INTERVAL_S = 1.0


class Worker:
    """Runs the `call` tasks of one app.

    Args:
        app: The name by which tasks refer to this worker. It may contain a-z, 0-9, `_` and `-`.
        tasks: Its functions. Those of other apps are ignored.
        modules: The modules in which a subprocess finds the same tasks.

    Raises:
        InvalidSettingsError: If the name is invalid, or if two functions have the same name.
    """

    def __init__(self, app: str, tasks: Iterable[WorkerTask], modules: Sequence[str] = ()) -> None:
        if not is_valid_name(app):
            raise InvalidSettingsError(f"the worker name {app!r} is not valid: {NAME_RULE}")
        self.app = app
        self.modules = modules
        self.functions = register_functions(app, tasks)

    async def serve(self, settings: Settings, broker: Broker | None = None) -> None:
        """Serve calls until cancelled.

        Args:
            settings: The worker's settings.
            broker: The broker to use. By default, the one in the settings is used.
        """
        from warrener.targets.site_files import open_site_files
        from warrener.worker.startup import get_site, run_worker

        threads = FunctionThreadPool(settings.slots)
        async with open_site_files(settings, get_site(settings)) as stores:
            executor = FunctionCallExecutor(self, threads, stores)
            try:
                with capture_output():
                    await run_worker(settings, broker, executor, apps=(self.app,))
            finally:
                executor.close()
                threads.shutdown()


class _SourceWatcher:
    """Notices when one of the modules of a worker is edited. The worker keeps running the code that it loaded."""

    def __init__(self, worker: Worker) -> None:
        modules = {*worker.modules, *(function.call.__module__ for function in worker.functions.values())}
        files = (getattr(sys.modules.get(name), "__file__", None) for name in modules)
        self._versions = {Path(file): _get_file_version(Path(file)) for file in files if file}
        self._next_check_s = 0.0
        self._warning = ""

    def get_warning(self) -> str:
        """Return a warning if a file has changed, or else an empty string. The files are checked once a second."""
        if not self._warning and (now_s := time.monotonic()) >= self._next_check_s:
            self._next_check_s = now_s + _SOURCE_CHECK_INTERVAL_S
            for path, version in self._versions.items():
                if _get_file_version(path) != version:
                    self._warning = f"{path.name} has changed since the worker started; restart the worker to use it"
                    log.warning("module has changed since the worker started; restart the worker", file=str(path))
        return self._warning


def _get_file_version(path: Path) -> tuple[int, int] | None:
    with suppress(OSError):
        stats = path.stat()
        return stats.st_mtime_ns, stats.st_size
    return None


class FunctionCallExecutor:
    """Executes `call` tasks with the functions of one `Worker`. Blocking functions run in `thread_pool`.

    `stores` has the large values of workflow functions. The default is the store in the worker's site directory.
    """

    kind = TaskKind.CALL

    def __init__(self, worker: Worker, thread_pool: FunctionThreadPool, stores: SiteFiles | None = None) -> None:
        self._stores = stores
        self._worker = worker
        self._thread_pool = thread_pool
        self._loop = FunctionEventLoop()
        self._processes = FunctionProcessPool(worker.app, worker.modules)
        self._sources = _SourceWatcher(worker)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        body = assignment.dispatch.body
        function = self._worker.functions.get(body.get("function", ""))
        if function is None:
            raise TaskFailedError(FailureCause.REJECTED, self._format_unknown_function(str(body.get("function", ""))))
        if warning := self._sources.get_warning():
            assignment.log("stderr", f"warning: {warning}\n")
            assignment.is_uncacheable = True  # The cache key may describe the new code.
        assignment.failure_note = warning
        if "reference" not in body:
            return await self._call(assignment, function, None)
        if changed := body.get("changed_variables"):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the workflow or its script has changed {changed}, but the worker {self._worker.app} serves many runs "
                "and keeps its own value; pass the value as an argument",
            )
        files = CallFiles(self._stores or SiteFiles(assignment.site), assignment)
        async with files.use():
            nodes = drop_hidden_arguments(body.get("args", {}))
            await files.place_arguments(await files.list_arguments(nodes.values()))
            return await self._call(assignment, function, files.directory)

    async def _call(self, assignment: AssignedAttempt, function: RegisteredFunction, directory: Path | None) -> Json:
        dispatch = assignment.dispatch
        warning = assignment.failure_note
        call = function.prepare(dispatch.body, dispatch.pickle_key, directory, is_item=dispatch.is_item)
        if function.isolate or assignment.dispatch.isolated:
            assignment.failure_note = warning if function.isolate else _FORCED_ISOLATION_NOTE
            try:
                return await self._run_isolated(assignment, directory)
            except FunctionLoadError:
                if function.isolate:
                    raise
                assignment.failure_note = warning
        try:
            if not function.is_async:
                result = await self._run_in_thread(assignment, call)
                if not inspect.isawaitable(result):
                    return result
                # A coroutine function behind a plain decorator, for example, returns an awaitable.
                call = partial(_await_value, result)
            return await self._loop.run(assignment, call)
        except (SystemExit, KeyboardInterrupt) as error:
            raise TaskFailedError(FailureCause.ERROR, format_exception(error)) from error

    async def _run_in_thread(self, assignment: AssignedAttempt, call: Callable[[], Any]) -> Any:
        context = copy_context()
        context.run(current_assignment.set, assignment)
        return await run_in_thread(
            self._thread_pool, partial(context.run, call), partial(setattr, assignment, "lingering_thread")
        )

    async def _run_isolated(self, assignment: AssignedAttempt, directory: Path | None) -> Json:
        """Call a function in a subprocess, and return its output.

        If the scheduler forced the isolation because earlier attempts killed their workers, and the subprocess dies
        too, the task fails with the cause `POISON` and is not retried.
        """
        try:
            return await self._processes.call(assignment, directory)
        except ProcessDiedError as error:
            if assignment.dispatch.isolated:
                raise TaskFailedError(FailureCause.POISON, str(error), exit_code=error.exit_code) from error
            raise

    def close(self) -> None:
        """Close the event loop of coroutine functions, and kill the processes of isolated functions."""
        self._loop.close()
        self._processes.close()

    def _format_unknown_function(self, name: str) -> str:
        near = difflib.get_close_matches(name, self._worker.functions, n=3)
        known = ", ".join(near or sorted(self._worker.functions)[:10]) or "(none)"
        hint = "did you mean" if near else "available functions:"
        return f"the worker {self._worker.app} has no function {name[:80]!r}; {hint} {known}"


async def _await_value(awaitable: Awaitable[Any]) -> Any:
    return await awaitable
