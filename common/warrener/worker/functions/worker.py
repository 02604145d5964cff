"""A user's own worker: functions, registered by name, that workflows call.

    worker = Worker("images")

    @worker.function
    def thumbnail(path: str, size: int = 128) -> dict: ...

    worker.run()

A workflow calls `images.thumbnail` with arguments by name. Only registered functions can be called. No message has
anything imported or evaluated.
"""

from __future__ import annotations

import asyncio
import difflib
import inspect
import re
import sys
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
from warrener.core.errors import Cause, InvalidSettings, TaskFailed
from warrener.core.ids import is_name
from warrener.core.json_utils import Json
from warrener.core.kinds import REGISTERED, Kind
from warrener.worker.executor import Assignment, Stoppable
from warrener.worker.functions import process_state
from warrener.worker.functions.event_loops import CallLoops, Ended
from warrener.worker.functions.log_capture import kept_as_logs, printing
from warrener.worker.functions.process_pool import CallProcesses, CannotLoad, ProcessDied
from warrener.worker.functions.thread_pool import OwnLoop, in_thread
from warrener.worker.results import told

if TYPE_CHECKING:
    from warrener.worker.multi_kind import Several

F = TypeVar("F", bound=Callable[..., Any])

log = structlog.get_logger("warrener.worker")

_ADVICE = "it should await its long steps, or be a plain `def`"

_SET_APART = (
    "workers fell silent during earlier attempts, so this one had a process of its own;"
    " isolate=True gives each of its calls one"
)

_FUNCTION_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}(?:\.[A-Za-z_][A-Za-z0-9_]{0,127}){0,7}")


@dataclass(frozen=True, slots=True)
class Function:
    """A registered function. A coroutine function runs on an event loop for users' calls, any other in a thread."""

    name: str
    call: Callable[..., Any]
    signature: inspect.Signature
    on_loop: bool
    by_name: frozenset[str]
    """Parameters that can be given by name."""
    required: frozenset[str]
    """Parameters that must be given."""
    isolate: bool = False
    """Whether it runs in a process of its own."""

    def bind(self, args: Json) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Check the names of arguments, or their number; raises TaskFailed(REFUSED), which names the fault.

        Annotations are for people and tools, as everywhere in Python: a value arrives as the workflow has it.
        """
        if isinstance(args, dict) and self.required <= args.keys() <= self.by_name:
            return (), args
        try:
            if isinstance(args, Mapping):
                self.signature.bind(**args)
                return (), dict(args)
            if isinstance(args, Sequence) and not isinstance(args, str):
                self.signature.bind(*args)
                return tuple(args), {}
        except TypeError as error:
            raise TaskFailed(Cause.REFUSED, self._wrong(args, error)) from error
        raise TaskFailed(
            Cause.REFUSED, f"{self.name}: args must be an object of arguments by name, or a list, not {args!r:.80}"
        )

    def _wrong(self, args: Json, error: TypeError) -> str:
        known = self.signature.parameters
        given = set(args) if isinstance(args, Mapping) else set()
        unknown = sorted(given - set(known))
        missing = [name for name in known if isinstance(args, Mapping) and name in self.required - given]
        faults = [f"no argument {name!r}" for name in unknown] + [f"{name!r} is missing" for name in missing]
        return f"{self.name}{self.signature} cannot be called like this: {', '.join(faults) or error}"


class Worker:
    """A worker of calls.

    `app` is its name in workflows: lower-case letters, digits and dashes.

    With `isolate`, its functions run in processes of their own unless they say otherwise. Such a function can be
    stopped, and a crash ends only its own process.
    """

    def __init__(self, app: str, *, isolate: bool = False) -> None:
        if not is_name(app):
            raise InvalidSettings(f"the app name {app!r} must have 1 to 64 of a-z, 0-9 and -, without - at its ends")
        self.app = app
        self.isolate = isolate
        maker = inspect.currentframe()
        self.module: str = maker.f_back.f_globals.get("__name__", "") if maker and maker.f_back else ""
        """The module that made it: another process imports this to have its functions."""
        process_state.workers[app] = self
        self.functions: dict[str, Function] = {}
        """By their full name, `app.function`."""

    def modules(self) -> list[str]:
        """Return the modules that another process imports to have the same functions."""
        return list(dict.fromkeys([self.module, *(one.call.__module__ for one in self.functions.values())]))

    @overload
    def function(self, call: F) -> F: ...
    @overload
    def function(self, *, name: str | None = None, isolate: bool | None = None) -> Callable[[F], F]: ...
    def function(
        self, call: F | None = None, *, name: str | None = None, isolate: bool | None = None
    ) -> F | Callable[[F], F]:
        """Register a function, under its own name unless told otherwise; the function itself stays as it is.

        `isolate`: whether it runs in a process of its own; by default as the worker says.
        """
        if call is None:
            return partial(self._register, name=name, isolate=isolate)
        return self._register(call)

    def _register(self, call: F, name: str | None = None, isolate: bool | None = None) -> F:  # noqa: FBT001 - by name
        own = name or str(getattr(call, "__name__", ""))
        if not _FUNCTION_NAME.fullmatch(own):
            raise InvalidSettings(f"{own!r} cannot name a function of {self.app}; say @worker.function(name=...)")
        full = f"{self.app}.{own}"
        if full in self.functions:
            raise InvalidSettings(f"{full} is registered twice; give one of them another name")
        if inspect.isasyncgenfunction(call) or inspect.isgeneratorfunction(call):
            raise InvalidSettings(f"{full} is a generator; a function of a worker returns its output at once")
        on_loop = inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(getattr(call, "__call__", None))  # noqa: B004 - callable objects with `async def __call__`
        apart = self.isolate if isolate is None else isolate
        self.functions[full] = _function(full, call, on_loop=on_loop, isolate=apart)
        with suppress(AttributeError, TypeError):  # one of C takes no attributes
            setattr(call, REGISTERED, (full, call))
        return call

    def run(self) -> None:
        """Serve until SIGTERM or Ctrl-C, on the broker of `WARRENER_BROKER`; ends the process with its exit code."""
        if process_state.is_apart:
            sys.exit()
        from warrener.runtime.service import serve_program

        sys.exit(serve_program(self.serve, name=f"worker {self.app}", prepared=self._of_a_fleet))

    def _of_a_fleet(self, settings: Settings) -> Settings:
        """Refuse a broker within this process: no other program could meet the worker there."""
        if settings.broker.startswith("memory:") and not settings.join:
            module = Path(sys.argv[0]).stem if self.module == "__main__" else self.module
            raise InvalidSettings(
                "WARRENER_BROKER is not set, and programs of a fleet meet at a broker: set it to"
                f" amqp://user:password@host/vhost; on one machine, `warrener up --app {module}` serves these functions"
            )
        return settings

    async def serve(self, settings: Settings, broker: Broker | None = None, several: Several | None = None) -> None:
        """Serve until cancelled, on this broker or that of the settings; as one of `several` it shares their slots."""
        from warrener.worker.functions.thread_pool import CallThreads
        from warrener.worker.startup import run_worker

        threads = CallThreads(settings.slots)
        performer = CallPerformer(self, threads)
        try:
            with kept_as_logs():
                await run_worker(settings, broker, performer, apps=(self.app,), several=several)
        finally:
            performer.close()
            threads.shutdown()


def _function(name: str, call: Callable[..., Any], *, on_loop: bool, isolate: bool) -> Function:
    signature = inspect.signature(call)
    parameters = signature.parameters.values()
    by_name = [one.name for one in parameters if one.kind in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY)]
    required = [
        one.name for one in parameters
        if one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    ]  # fmt: skip
    return Function(name, call, signature, on_loop, frozenset(by_name), frozenset(required), isolate)


class CallPerformer:
    """Performs calls: functions of one `Worker`. Blocking ones run in the given executor."""

    kind = Kind.CALL

    def __init__(self, worker: Worker, executor: Executor) -> None:
        self._worker = worker
        self._executor = executor
        self._blocking: set[str] = set()
        """Coroutine functions that have blocked the shared loop: each of their calls has a loop of its own."""
        self._loops = CallLoops(self._note_block)
        self._processes = CallProcesses(worker.app, worker.modules)

    async def perform(self, assignment: Assignment) -> Json:
        body = assignment.order.body
        function = self._worker.functions.get(body.get("function", ""))
        if function is None:
            raise TaskFailed(Cause.REFUSED, self._unknown(str(body.get("function", ""))))
        args, kwargs = function.bind(body.get("args", {}))
        if function.isolate or assignment.order.isolated:
            assignment.remark = "" if function.isolate else _SET_APART
            try:
                return await self._apart(assignment, function.name, body.get("args", {}))
            except CannotLoad:
                if function.isolate:
                    raise
                assignment.remark = ""
        call = partial(function.call, *args, **kwargs)
        try:
            if not function.on_loop:
                result = await self._in_thread(assignment, call)
                if not inspect.isawaitable(result):
                    return result
                call = partial(_awaited, result)  # so it is, for example, behind a decorator
            if function.name in self._blocking:
                return await self._on_own_loop(assignment, function.name, call)
            return await self._loops.run(assignment, call)
        except (SystemExit, KeyboardInterrupt) as error:
            raise TaskFailed(Cause.ERROR, told(error)) from error

    def begin(self, assignment: Assignment, ended: Ended) -> Stoppable | None:
        """Begin a call of a coroutine function that shares its loop with others."""
        body = assignment.order.body
        function = self._worker.functions.get(body.get("function", ""))
        if function is None or not function.on_loop or function.isolate or assignment.order.isolated:
            return None
        if function.name in self._blocking:
            return None
        try:
            args, kwargs = function.bind(body.get("args", {}))
        except TaskFailed:
            return None
        return self._loops.begin(assignment, partial(function.call, *args, **kwargs), ended)

    async def _in_thread(self, assignment: Assignment, call: Callable[[], Any]) -> Any:
        context = copy_context()
        context.run(printing.set, assignment)
        return await in_thread(self._executor, partial(context.run, call), partial(setattr, assignment, "runs_on"))

    async def _on_own_loop(self, assignment: Assignment, name: str, call: Callable[[], Any]) -> Any:
        assignment.remark = f"{name} has blocked its event loop before, so each call has one of its own; {_ADVICE}"
        own_loop = OwnLoop(call)
        try:
            return await self._in_thread(assignment, own_loop)
        except asyncio.CancelledError:
            own_loop.cancel()
            raise

    async def _apart(self, assignment: Assignment, name: str, args: Json) -> Json:
        """Call a function in a process of its own. If this process dies as well, the function is to blame."""
        try:
            return await self._processes.call(assignment, name, args)
        except ProcessDied as error:
            if assignment.order.isolated:
                raise TaskFailed(Cause.POISON, str(error), exit_code=error.exit_code) from error
            raise

    def close(self) -> None:
        """End the loops of coroutine functions and the processes of isolated ones."""
        self._loops.close()
        self._processes.close()

    def _note_block(self, assignment: Assignment) -> None:
        name = str(assignment.order.body["function"])
        self._blocking.add(name)
        assignment.remark = f"{name} blocks its event loop; {_ADVICE}"
        log.warning("a function blocks its event loop; from now on it gets one of its own", function=name)

    def _unknown(self, name: str) -> str:
        near = difflib.get_close_matches(name, self._worker.functions, n=3)
        known = ", ".join(near or sorted(self._worker.functions)[:10]) or "(none)"
        hint = "did you mean" if near else "it has"
        return f"the worker {self._worker.app} has no function {name[:80]!r}; {hint} {known}"


async def _awaited(what: Awaitable[Any]) -> Any:
    return await what
