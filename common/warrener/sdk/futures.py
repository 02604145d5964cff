"""What a workflow function uses besides its tasks: futures, durable waits, and the facts about its run.

Everything here goes through the `Runner` of the current context. On a worker, that is a
`warrener.sdk.workflow_function.driver.Driver`. Anywhere else, it is a `DirectRunner`, which does the work at once in
this process.
"""

from __future__ import annotations

import sys
from collections import namedtuple
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import cache
from importlib import import_module
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, NoReturn, Protocol, TypeVar, overload

from warrener.sdk.task_run import find_task_attempt, find_task_run

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
    from datetime import datetime

    from warrener.sdk.options import Condition, Duration, TaskOptions

    _Value = Any  # A future may take the place of any argument, which a `ParamSpec` cannot express.
else:
    _Value = type("_Value", (), {})

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class CancelledError(BaseException):
    """The run, or the call whose result was requested, has been cancelled.

    Like `KeyboardInterrupt`, it is not an `Exception`, so only `finally` and `with` see it unless you name it.
    An `await` raises `asyncio.CancelledError` instead.
    """


class Future(Awaitable[R_co], _Value, Generic[R_co]):  # type: ignore[misc]
    """The result of a call that was started with `submit`. A task that gets a future as an argument gets its value."""

    def result(self, timeout: Duration | None = None) -> R_co:
        """Wait for the call, and return its value or raise its exception.

        Raises:
            TimeoutError: If the call has not ended within `timeout`. It is not cancelled.
        """
        raise NotImplementedError

    def exception(self, timeout: Duration | None = None) -> BaseException | None:
        """Wait for the call, and return its exception, or None if it has succeeded. See `result` for `timeout`."""
        raise NotImplementedError

    def done(self) -> bool:
        """Return whether the call has ended, without waiting for that. A replay gets the same answers."""
        raise NotImplementedError

    def cancel(self) -> bool:
        """Stop the call unless it has ended, even if it is running. `result` then raises `CancelledError`.

        Returns:
            False if the call is known to have succeeded or failed, and otherwise True. A running call may still
            end before the request reaches it; `cancelled` tells that once it has ended.
        """
        raise NotImplementedError

    def cancelled(self) -> bool:
        """Return whether the call has ended because it was cancelled."""
        return self.done() and isinstance(self.exception(), CancelledError)

    def __await__(self) -> Generator[Any, None, R_co]:
        """Do what `result` does, but let other asyncio tasks go on. Cancelling the waiting task cancels the call."""
        raise NotImplementedError

    def __bool__(self) -> bool:
        raise TypeError("a future is neither true nor false; use its .result()")

    def __format__(self, _: str) -> str:
        raise TypeError("a future cannot be formatted; use its .result()")

    def _reject_as_number(self, *_: object) -> NoReturn:
        raise TypeError("a future is not a number; use its .result(), or call the task without .submit")

    __add__ = __sub__ = __mul__ = __truediv__ = __floordiv__ = __mod__ = __pow__ = _reject_as_number
    __radd__ = __rsub__ = __rmul__ = __rtruediv__ = __rfloordiv__ = __rmod__ = __rpow__ = _reject_as_number
    __lt__ = __le__ = __gt__ = __ge__ = _reject_as_number
    __neg__ = __abs__ = __round__ = __int__ = __float__ = _reject_as_number

    def __deepcopy__(self, _: object) -> Future[R_co]:
        return self

    def __reduce__(self) -> Any:
        raise TypeError("a future can be passed only by itself, or in a list, tuple, dictionary or dataclass")


if TYPE_CHECKING:

    class FutureList(Sequence[Future[R_co]], _Value):  # type: ignore[misc]
        """A `list` of futures, which type checkers also accept in place of a list of their values."""


if TYPE_CHECKING:

    class DoneAndNotDone(NamedTuple, Generic[R]):
        """The result of `wait`."""

        done: set[Future[R]]
        not_done: set[Future[R]]

else:
    DoneAndNotDone = namedtuple("DoneAndNotDone", "done not_done")  # noqa: PYI024 - it cannot be generic in Python 3.9


class Request(NamedTuple):
    """One call that a workflow function makes.

    Attributes:
        kind: `task`, `workflow`, `shell` or `wait`.
        subject: The task, the workflow, the command, or the fields of the wait.
        options: The options of the call.
        args: Its positional arguments.
        kwargs: Its keyword arguments.
    """

    kind: str
    subject: Any
    options: TaskOptions
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Runner(Protocol):
    """Carries out the calls of a workflow function."""

    def call(self, request: Request) -> Any:
        """Make a call, and return its value or raise its exception."""

    def is_in_async_function(self) -> bool:
        """Return whether the calls of `async def` tasks and workflows must return coroutines."""

    def call_async(self, request: Request) -> Coroutine[Any, Any, Any]:
        """Return a coroutine that does what `call` does, for an `async def` task or workflow."""

    def map_async(self, submit_map: Callable[[], Sequence[Future[Any]]]) -> Coroutine[Any, Any, list[Any]]:
        """Return a coroutine that starts the calls of a map, and then does what `gather` does."""

    def submit(self, request: Request) -> Future[Any]:
        """Start a call."""

    def submit_map(self, requests: Sequence[Request], items: Sequence[Any]) -> list[Future[Any]]:
        """Start the calls of a map, which has one request for each item."""

    def gather(self, futures: Sequence[Future[Any]]) -> list[Any]:
        """Wait for all futures, and return their values or raise the exception of the first that has one."""

    def as_completed(self, futures: Sequence[Future[R]], timeout: Duration | None) -> Iterator[Future[R]]:
        """Yield futures in the order in which they end."""

    def wait_for_futures(
        self, futures: Sequence[Future[R]], timeout: Duration | None, return_when: str
    ) -> set[Future[R]]:
        """Wait as `wait` does, and return the futures that have ended."""

    def get_run(self) -> CurrentRun:
        """Return the facts about the run."""


ACTIVE_RUNNER: ContextVar[Runner | None] = ContextVar("warrener_runner", default=None)
"""The runner of the workflow function that is executing, if there is one."""
PROCESS_RUNNER: list[Runner] = []
"""The runner of a process that exists only for one workflow function. It also gets the calls of other threads."""


def find_runner() -> Runner | None:
    """Return the runner of the workflow function that is executing, or None outside a workflow."""
    return PROCESS_RUNNER[0] if PROCESS_RUNNER else ACTIVE_RUNNER.get()


def get_runner() -> Runner:
    """Return the result of `find_runner`, or else a runner that makes plain calls."""
    return find_runner() or DirectRunner()


@cache
def load_launcher(name: Literal["workflow", "executor", "direct_call", "delay"]) -> Callable[..., Any]:
    """Return a function that starts work outside a run. Raise `RuntimeError` where only the SDK is present.

    Jobs get only the SDK, so it cannot depend on the client. A full installation registers these as entry points.
    """
    from importlib.metadata import entry_points

    if not (found := entry_points(group="warrener_sdk.launchers", name=name)):
        raise RuntimeError("Warrener is not installed in this Python; install it, or make this call in a workflow")
    launcher: Callable[..., Any] = found[name].load()
    return launcher


class CurrentRun:
    """The run of the workflow function or the task that is executing.

    Attributes:
        id: The ID of the run, which is empty if the function is called directly.
        attempt: In a task, the number of its attempt, which starts at 1.
    """

    def __init__(self, run_id: str, load_state: Callable[[], dict[str, Any]], attempt: int = 1) -> None:
        self.id = run_id
        self.attempt = attempt
        self._load_state = load_state

    @property
    def state(self) -> dict[str, Any]:
        """The values that the workflow keeps between its runs, such as a watermark.

        Changes are saved only if the run succeeds, and never by a backfill. A run that uses the state waits until no
        other run of the workflow is using it.
        """
        return self._load_state()


def current_run() -> CurrentRun:
    """Return the run of the workflow function or the task that is executing."""
    if find_runner() is None and (run_id := find_task_run()):
        return CurrentRun(run_id, _refuse_state, find_task_attempt())
    return get_runner().get_run()


def _refuse_state() -> dict[str, Any]:
    raise RuntimeError("only the workflow function can use current_run().state; pass the value to the task")


def as_completed(futures: Iterable[Future[R]], timeout: Duration | None = None) -> Iterator[Future[R]]:
    """Yield each of some futures when its call has ended, whether it has succeeded or not.

    Raises:
        TimeoutError: If some have not ended within `timeout`, counted from the request for the first one.
    """
    return get_runner().as_completed([*dict.fromkeys(futures)], timeout)


def wait(
    futures: Iterable[Future[R]], timeout: Duration | None = None, return_when: str = "ALL_COMPLETED"
) -> DoneAndNotDone[R]:
    """Wait for some futures, like `concurrent.futures.wait`.

    Args:
        futures: The futures.
        timeout: The maximum time to wait. When it expires, nothing is raised or cancelled.
        return_when: `ALL_COMPLETED`, `FIRST_COMPLETED` or `FIRST_EXCEPTION`, as text or from `concurrent.futures`.

    Returns:
        The set of the futures whose calls have ended, and the set of the others.
    """
    if return_when not in ("ALL_COMPLETED", "FIRST_COMPLETED", "FIRST_EXCEPTION"):
        raise ValueError(f"return_when must be ALL_COMPLETED, FIRST_COMPLETED or FIRST_EXCEPTION, got {return_when!r}")
    listed = [*dict.fromkeys(futures)]
    done = get_runner().wait_for_futures(listed, timeout, return_when)
    return DoneAndNotDone(done, {*listed} - done)


def now() -> datetime:
    """Return the current time in UTC. Unlike `datetime.now`, it gives the same time when the function is replayed."""
    time: datetime = _wait("now", {})["time"]
    return time


def sleep(duration: Duration) -> None:
    """Wait for a `timedelta`, a number of seconds, or text such as `"2h"`.

    Unless other calls are active, or the workflow function has written a file, used a connection or started a program,
    the wait holds no process, however short it is. The function is then replayed.
    """
    _wait("sleep", {"delay": duration})


@overload
def approve(question: str, *, timeout: Duration | None = None) -> bool: ...
@overload
def approve(question: str, *, fields: type[R], timeout: Duration | None = None) -> R | None: ...
@overload
def approve(question: str, *, fields: Mapping[str, Any], timeout: Duration | None = None) -> dict[str, Any] | None: ...
def approve(question: str, *, fields: Any = None, timeout: Duration | None = None) -> Any:
    """Wait until a person has answered in the web UI or with `warrener tasks approve`.

    Args:
        question: What they are asked.
        fields: The values that they must give, as a dataclass or as a mapping such as `{"threshold": float}`. The
            types are those that the parameters of a workflow can have.
        timeout: How long to wait. If nobody answers in time, that counts as a rejection.

    Returns:
        Without `fields`, whether they have approved. With `fields`, their values as an instance of the dataclass or
        as a dictionary, or None after a rejection.
    """
    form = None if fields is None else import_module("warrener.sdk.values.parameter_types").ApprovalFields(fields)
    wait = {"question": question, "fields": None if form is None else form.declare()}
    output = _wait("approve", {"approve": {"timeout": timeout}, "wait": wait})
    if form is None:
        return output is not None
    return None if output is None else form.convert(output)


def wait_for(*conditions: Condition) -> list[Any]:
    """Wait until all conditions are met: each is a `File`, a `Dataset`, a URL, or an entry of `awaits` as a mapping.

    Returns:
        What has met each condition. For a `File`, that is a dictionary whose entry `files` lists the matches.

    Raises:
        TimeoutError: If the `timeout` of a condition expires.
    """
    values: list[Any] = _wait("wait", {}, awaits=conditions)["awaited"]
    return values


def _wait(name: str, fields: dict[str, Any], **options: Any) -> Any:
    return get_runner().call(Request("wait", {"wait": {}, **fields}, {"name": name, **options}, (), {}))  # type: ignore[typeddict-item]


def replace_futures(value: Any, replace: Callable[[Future[Any]], Any]) -> Any:
    """Return a value with each future replaced. Only the containers on the way to a future are copied."""

    def visit(item: Any, outer: frozenset[int]) -> Any:
        if isinstance(item, Future):
            return replace(item)
        is_record = hasattr(type(item), "__dataclass_fields__") and hasattr(item, "__dict__")
        if not (is_record or isinstance(item, (list, tuple, dict))) or id(item) in outer:
            return item
        parts = vars(item) if is_record else item
        inner = outer | {id(item)}
        pairs = parts.items() if isinstance(parts, dict) else enumerate(parts)
        changed = {key: new for key, part in pairs if (new := visit(part, inner)) is not part}
        if not changed:
            return item
        if isinstance(item, tuple):
            return tuple.__new__(type(item), [changed.get(n, part) for n, part in enumerate(item)])
        copy = import_module("copy").copy(item)
        for key, new in changed.items():
            (vars(copy) if is_record else copy)[key] = new
        return copy

    return visit(value, frozenset())


_IS_ASYNC: ContextVar[bool | None] = ContextVar("warrener_is_async", default=None)
"""Whether the workflow function that is executing is async. It is None outside a workflow, and in a task."""


class _FinishedFuture(Future[Any]):
    def __init__(self, value: Any, error: Exception | None) -> None:
        self._value = value
        self.error = error
        self.is_retrieved = False

    def result(self, timeout: object = None) -> Any:  # noqa: ARG002
        if (error := self.exception()) is not None:
            raise error
        return self._value

    def exception(self, timeout: object = None) -> BaseException | None:  # noqa: ARG002
        self.is_retrieved = True
        return self.error

    def done(self) -> bool:
        return True

    def __await__(self) -> Generator[Any, None, Any]:
        yield from ()
        return self.result()

    def cancel(self) -> bool:
        self.is_retrieved = True
        return False


class DirectRunner:
    """A `Runner` without retries, caching, environments or durability. The workflow starts without a state."""

    def __init__(self) -> None:
        self._state = dict[str, Any]()
        self._futures = list[_FinishedFuture]()

    def call(self, request: Request) -> Any:
        options = replace_futures(request.options, _get_result)
        args, kwargs = replace_futures((request.args, request.kwargs), _get_result)
        if request.kind in ("shell", "wait"):  # These need more of Warrener than the host of a job may have.
            return load_launcher("direct_call")(request._replace(options=options, kwargs=kwargs))
        context = copy_context()
        first = len(self._futures)
        context.run(ACTIVE_RUNNER.set, self if request.kind == "workflow" else None)
        context.run(_IS_ASYNC.set, request.subject.is_async if request.kind == "workflow" else None)
        result = context.run(request.subject.function, *args, **kwargs)
        if isinstance(result, CoroutineType):
            import asyncio
            from concurrent.futures import ThreadPoolExecutor

            with ThreadPoolExecutor(1) as pool:  # A notebook has an event loop in this thread.
                result = pool.submit(context.run, asyncio.run, result).result()
        return self._finish_workflow(result, first) if request.kind == "workflow" else result

    def _finish_workflow(self, result: Any, first: int) -> Any:
        """Return the result of a workflow, unless one of the futures from the index `first` has failed unnoticed."""
        result = replace_futures(result, _get_result)
        self.gather([future for future in self._futures[first:] if not future.is_retrieved])
        return result

    def is_in_async_function(self) -> bool:
        if (is_async := _IS_ASYNC.get()) is not None:
            return is_async
        with suppress(KeyError, RuntimeError):
            return sys.modules["asyncio"].get_running_loop() is not None
        return False

    async def call_async(self, request: Request) -> Any:
        args, kwargs = replace_futures((request.args, request.kwargs), _get_result)
        is_workflow = request.kind == "workflow"
        runner = ACTIVE_RUNNER.get()
        was_async = _IS_ASYNC.get()
        ACTIVE_RUNNER.set(self if is_workflow else None)
        _IS_ASYNC.set(True if is_workflow else None)
        try:
            result = await request.subject.function(*args, **kwargs)
        finally:
            ACTIVE_RUNNER.set(runner)
            _IS_ASYNC.set(was_async)
        return self._finish_workflow(result, 0) if is_workflow and runner is not self else result

    async def map_async(self, submit_map: Callable[[], Sequence[Future[Any]]]) -> list[Any]:
        return self.gather(submit_map())

    def submit(self, request: Request) -> Future[Any]:
        try:
            future = _FinishedFuture(self.call(request), None)
        except Exception as error:  # noqa: BLE001 - the future raises it
            future = _FinishedFuture(None, error)
            self._futures.append(future)
        return future

    def submit_map(self, requests: Sequence[Request], items: Sequence[Any]) -> list[Future[Any]]:  # noqa: ARG002
        return [self.submit(request) for request in requests]

    def gather(self, futures: Sequence[Future[Any]]) -> list[Any]:
        for future in futures:
            future.exception()
        return [future.result() for future in futures]

    def as_completed(self, futures: Sequence[Future[R]], timeout: object) -> Iterator[Future[R]]:  # noqa: ARG002
        return iter(futures)

    def wait_for_futures(self, futures: Sequence[Future[R]], timeout: object, return_when: str) -> set[Future[R]]:  # noqa: ARG002
        return {*futures}

    def get_run(self) -> CurrentRun:
        return CurrentRun("", lambda: self._state)


def _get_result(future: Future[Any]) -> Any:
    return future.result()
