"""`Worker`, which lets workflows call Python functions by name.

    worker = Worker("images")

    @worker.function
    def thumbnail(path: str, size: int = 128) -> dict: ...

    worker.run()

A workflow then calls `images.thumbnail` with keyword arguments. Only registered functions can be called, and a message
never causes code to be imported or evaluated.
"""

from __future__ import annotations

import asyncio
import difflib
import inspect
import re
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, overload

import structlog

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.ids import NAME_RULE, is_valid_name
from warrener.core.json_utils import Json
from warrener.core.task_kinds import REGISTRATION_ATTRIBUTE, TaskKind
from warrener.worker.executor import AssignedAttempt, Cancellable
from warrener.worker.functions import process_globals, progress  # noqa: F401 - `warrener.progress` looks it up
from warrener.worker.functions.event_loops import CompletionCallback, EventLoopPool
from warrener.worker.functions.log_capture import capture_output, current_assignment
from warrener.worker.functions.process_pool import FunctionLoadError, FunctionProcessPool, ProcessDiedError
from warrener.worker.functions.thread_pool import DedicatedLoopCall, FunctionThreadPool, run_in_thread
from warrener.worker.results import format_exception

if TYPE_CHECKING:
    from warrener.worker.startup import SlotSharingWorkerGroup

F = TypeVar("F", bound=Callable[..., Any])

log = structlog.get_logger("warrener.worker")

_BLOCKING_ADVICE = "await its slow operations, or make it a plain `def`"

_FORCED_ISOLATION_NOTE = (
    "workers stopped responding during earlier attempts, "
    "so this attempt ran in its own process; set isolate=True to do that for every call"
)

_SOURCE_CHECK_INTERVAL_S = 1.0

_FUNCTION_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}(?:\.[A-Za-z_][A-Za-z0-9_]{0,127}){0,7}")


@dataclass(frozen=True, slots=True)
class RegisteredFunction:
    """A function registered on a `Worker`. Coroutine functions run on an event loop, and all others in a thread."""

    name: str
    call: Callable[..., Any]
    signature: inspect.Signature
    is_async: bool
    keyword_parameters: frozenset[str]
    """The parameters that can be passed by keyword."""
    required: frozenset[str]
    """The parameters that have no default."""
    isolate: bool = False
    """Whether the function runs in a subprocess."""

    def bind(self, args: Json) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Check a task's arguments against the signature, and return them as positional and keyword arguments.

        Only the names or the number of the arguments are checked. As usual in Python, type annotations are not
        enforced, and values are passed exactly as the workflow gives them.

        Raises:
            TaskFailedError: If the arguments do not match. The cause is `REJECTED`, and the message names the mismatch.
        """
        if isinstance(args, dict) and self.required <= args.keys() <= self.keyword_parameters:
            return (), args
        try:
            if isinstance(args, Mapping):
                self.signature.bind(**args)
                return (), dict(args)
            if isinstance(args, Sequence) and not isinstance(args, str):
                self.signature.bind(*args)
                return tuple(args), {}
        except TypeError as error:
            raise TaskFailedError(FailureCause.REJECTED, self._format_binding_error(args, error)) from error
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"{self.name}: args must be an object of keyword arguments or a list, not {args!r:.80}",
        )

    def _format_binding_error(self, args: Json, error: TypeError) -> str:
        known = self.signature.parameters
        given = set(args) if isinstance(args, Mapping) else set()
        unknown = sorted(given - set(known))
        missing = [name for name in known if isinstance(args, Mapping) and name in self.required - given]
        faults = [f"unknown argument {name!r}" for name in unknown] + [f"{name!r} is missing" for name in missing]
        return f"{self.name}{self.signature} cannot be called with these arguments: {', '.join(faults) or error}"


class Worker:
    """A worker that runs Python functions for `call` tasks.

    Register functions with the `function` decorator, and then call `run`.

    Args:
        app: The name by which workflows refer to this worker. It may contain a-z, 0-9, `_` and `-`.
        isolate: Whether functions run in subprocesses by default. An isolated function can be killed, and if it
            crashes, only its own process is affected.

    Raises:
        InvalidSettingsError: If the app name is invalid.
    """

    def __init__(self, app: str, *, isolate: bool = False) -> None:
        if not is_valid_name(app):
            raise InvalidSettingsError(f"the app name {app!r} is not valid: {NAME_RULE}")
        self.app = app
        self.isolate = isolate
        frame = inspect.currentframe()
        self.module: str = frame.f_back.f_globals.get("__name__", "") if frame and frame.f_back else ""
        """The module that created this worker. A subprocess imports it to find the functions."""
        process_globals.workers[app] = self
        self.functions: dict[str, RegisteredFunction] = {}
        """The registered functions, by their full name `app.function`."""

    def list_modules(self) -> list[str]:
        """Return the modules that a subprocess must import to register the same functions."""
        return list(dict.fromkeys([self.module, *(function.call.__module__ for function in self.functions.values())]))

    @overload
    def function(self, call: F) -> F: ...
    @overload
    def function(self, *, name: str | None = None, isolate: bool | None = None) -> Callable[[F], F]: ...
    def function(
        self, call: F | None = None, *, name: str | None = None, isolate: bool | None = None
    ) -> F | Callable[[F], F]:
        """Register a function. Use this as a decorator, with or without arguments.

        Args:
            call: The function, which may be a coroutine function. It is returned without being wrapped.
            name: The name to register. The default is the function's own name.
            isolate: Whether the function runs in a subprocess. The default is the worker's setting.

        Raises:
            InvalidSettingsError: If the name is invalid or already registered, or if the function is a generator.
        """
        if call is None:
            return partial(self._register, name=name, isolate=isolate)
        return self._register(call)

    # always passed by keyword
    def _register(self, call: F, name: str | None = None, isolate: bool | None = None) -> F:  # noqa: FBT001
        short_name = name or str(getattr(call, "__name__", ""))
        if not _FUNCTION_NAME.fullmatch(short_name):
            raise InvalidSettingsError(
                f"{short_name!r} is not a valid name for a function of {self.app}; "
                "set one with @worker.function(name=...)"
            )
        full_name = f"{self.app}.{short_name}"
        if full_name in self.functions:
            raise InvalidSettingsError(f"{full_name} is registered twice; give one of them another name")
        if inspect.isasyncgenfunction(call) or inspect.isgeneratorfunction(call):
            raise InvalidSettingsError(
                f"{full_name} is a generator; a worker function must return its output instead of yielding it"
            )
        # detects objects with `async def __call__`
        is_async = inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(getattr(call, "__call__", None))  # noqa: B004
        isolated = self.isolate if isolate is None else isolate
        self.functions[full_name] = _build_registered_function(full_name, call, is_async=is_async, isolate=isolated)
        with suppress(AttributeError, TypeError):  # Functions implemented in C do not accept attributes.
            setattr(call, REGISTRATION_ATTRIBUTE, (full_name, call))
        return call

    def run(self) -> None:
        """Connect to the broker in `WARRENER_BROKER`, serve until SIGTERM or Ctrl-C, and then exit the process."""
        if process_globals.is_subprocess:
            sys.exit()
        from warrener.runtime.service import run_service

        sys.exit(run_service(self.serve, name=f"worker {self.app}", prepare_settings=self._require_external_broker))

    def _require_external_broker(self, settings: Settings) -> Settings:
        """Reject an in-process broker, because no other service could reach the worker through it."""
        if settings.has_memory_broker and not settings.join:
            module = Path(sys.argv[0]).stem if self.module == "__main__" else self.module
            raise InvalidSettingsError(
                "WARRENER_BROKER is not set, and a standalone worker needs a broker: set it to "
                f"amqps://user:password@host/vhost; on a single machine, run `warrener up --app {module}` instead"
            )
        return settings

    async def serve(
        self, settings: Settings, broker: Broker | None = None, slot_group: SlotSharingWorkerGroup | None = None
    ) -> None:
        """Serve calls until cancelled.

        Args:
            settings: The worker's settings.
            broker: The broker to use. By default, the one in the settings is used.
            slot_group: If given, this worker shares its slots with the other workers in that group.
        """
        from warrener.worker.startup import run_worker

        threads = FunctionThreadPool(settings.slots)
        executor = FunctionCallExecutor(self, threads)
        try:
            with capture_output():
                await run_worker(settings, broker, executor, apps=(self.app,), slot_group=slot_group)
        finally:
            executor.close()
            threads.shutdown()


def _build_registered_function(
    name: str, call: Callable[..., Any], *, is_async: bool, isolate: bool
) -> RegisteredFunction:
    signature = inspect.signature(call)
    parameters = signature.parameters.values()
    keyword_parameters = [
        parameter.name
        for parameter in parameters
        if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
    ]
    required = [
        parameter.name
        for parameter in parameters
        if parameter.default is parameter.empty
        and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]
    return RegisteredFunction(
        name, call, signature, is_async, frozenset(keyword_parameters), frozenset(required), isolate
    )


class _SourceWatcher:
    """Notices when one of the modules of a worker is edited. The worker keeps running the code that it loaded."""

    def __init__(self, worker: Worker) -> None:
        files = (getattr(sys.modules.get(name), "__file__", None) for name in worker.list_modules())
        self._versions = {Path(file): _get_file_version(Path(file)) for file in files if file}
        self._next_check_s, self._warning = 0.0, ""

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
        return (stats := path.stat()).st_mtime_ns, stats.st_size
    return None


class FunctionCallExecutor:
    """Executes `call` tasks with the functions of one `Worker`. Blocking functions run in `thread_pool`."""

    kind = TaskKind.CALL

    def __init__(self, worker: Worker, thread_pool: Executor) -> None:
        self._worker = worker
        self._thread_pool = thread_pool
        self._blocking: set[str] = set()
        """The coroutine functions that have blocked the shared loop. Each of their calls now gets its own loop."""
        self._loops = EventLoopPool(self._on_loop_blocked)
        self._processes = FunctionProcessPool(worker.app, worker.list_modules)
        self._sources = _SourceWatcher(worker)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        body = assignment.dispatch.body
        function = self._worker.functions.get(body.get("function", ""))
        if function is None:
            raise TaskFailedError(FailureCause.REJECTED, self._format_unknown_function(str(body.get("function", ""))))
        if warning := self._sources.get_warning():
            assignment.log("stderr", f"warning: {warning}\n")
        assignment.failure_note = warning
        args, kwargs = function.bind(body.get("args", {}))
        if function.isolate or assignment.dispatch.isolated:
            assignment.failure_note = warning if function.isolate else _FORCED_ISOLATION_NOTE
            try:
                return await self._run_isolated(assignment, function.name, body.get("args", {}))
            except FunctionLoadError:
                if function.isolate:
                    raise
                assignment.failure_note = warning
        call = partial(function.call, *args, **kwargs)
        try:
            if not function.is_async:
                result = await self._run_in_thread(assignment, call)
                if not inspect.isawaitable(result):
                    return result
                # A coroutine function behind a plain decorator, for example, returns an awaitable.
                call = partial(_await_value, result)
            if function.name in self._blocking:
                return await self._run_on_dedicated_loop(assignment, function.name, call)
            return await self._loops.run(assignment, call)
        except (SystemExit, KeyboardInterrupt) as error:
            raise TaskFailedError(FailureCause.ERROR, format_exception(error)) from error

    def start(self, assignment: AssignedAttempt, ended: CompletionCallback) -> Cancellable | None:
        """Start a call of a coroutine function on the shared loop.

        Returns `None` if the call needs `execute` instead.
        """
        body = assignment.dispatch.body
        function = self._worker.functions.get(body.get("function", ""))
        if function is None or not function.is_async or function.isolate or assignment.dispatch.isolated:
            return None
        if function.name in self._blocking or self._sources.get_warning():
            return None
        try:
            args, kwargs = function.bind(body.get("args", {}))
        except TaskFailedError:
            return None
        return self._loops.submit(assignment, partial(function.call, *args, **kwargs), ended)

    async def _run_in_thread(self, assignment: AssignedAttempt, call: Callable[[], Any]) -> Any:
        context = copy_context()
        context.run(current_assignment.set, assignment)
        return await run_in_thread(
            self._thread_pool, partial(context.run, call), partial(setattr, assignment, "lingering_thread")
        )

    async def _run_on_dedicated_loop(self, assignment: AssignedAttempt, name: str, call: Callable[[], Any]) -> Any:
        assignment.failure_note = (
            f"{name} has blocked its event loop before, so each call runs on a dedicated loop; {_BLOCKING_ADVICE}"
        )
        own_loop = DedicatedLoopCall(call)
        try:
            return await self._run_in_thread(assignment, own_loop)
        except asyncio.CancelledError:
            own_loop.cancel()
            raise

    async def _run_isolated(self, assignment: AssignedAttempt, name: str, args: Json) -> Json:
        """Call a function in a subprocess, and return its output.

        If the scheduler forced the isolation because earlier attempts killed their workers, and the subprocess dies
        too, the task fails with the cause `POISON` and is not retried.
        """
        try:
            return await self._processes.call(assignment, name, args)
        except ProcessDiedError as error:
            if assignment.dispatch.isolated:
                raise TaskFailedError(FailureCause.POISON, str(error), exit_code=error.exit_code) from error
            raise

    def close(self) -> None:
        """Close the event loops of coroutine functions, and kill the processes of isolated functions."""
        self._loops.close()
        self._processes.close()

    def _on_loop_blocked(self, assignment: AssignedAttempt) -> None:
        name = str(assignment.dispatch.body["function"])
        self._blocking.add(name)
        assignment.failure_note = f"{name} blocks its event loop; {_BLOCKING_ADVICE}"
        log.warning("function blocks its event loop, future calls will use a dedicated loop", function=name)

    def _format_unknown_function(self, name: str) -> str:
        near = difflib.get_close_matches(name, self._worker.functions, n=3)
        known = ", ".join(near or sorted(self._worker.functions)[:10]) or "(none)"
        hint = "did you mean" if near else "available functions:"
        return f"the worker {self._worker.app} has no function {name[:80]!r}; {hint} {known}"


async def _await_value(awaitable: Awaitable[Any]) -> Any:
    return await awaitable
