"""Workflows as plain Python: `@task`, `@workflow` and `shell`.

    @task(retries=2)
    def extract(day: date) -> list[dict]: ...

    @workflow(schedule="0 2 * * *", logical_date="day")
    def daily_sales(day: date) -> None:
        if rows := extract(day):
            load(day, rows)

A workflow means what the same code means without its decorators. Its function runs on a worker, and each call of a task
becomes a task of the run, whose value or exception it gets. `warrener.sdk.workflow_function.driver` explains how that
survives crashes.

Every function job imports this module, also on hosts where Warrener is not installed, so it uses only the standard
library.
"""

from __future__ import annotations

import os
import sys
from functools import partial, update_wrapper
from importlib import import_module
from itertools import islice
from types import FunctionType
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast, overload

from warrener.sdk.futures import Future, Request, find_runner, get_runner, load_launcher
from warrener.sdk.introspection.signatures import read_signature
from warrener.sdk.options import COMMON_OPTIONS, MAX_TASKS, WORKER_OPTIONS, TaskOptions, WorkflowOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping
    from typing import ParamSpec, Self, Unpack

    from warrener.client.sync_client import Call, Run
    from warrener.sdk.caller.state import Baseline
    from warrener.sdk.futures import FutureList, Runner
    from warrener.sdk.options import Files

    P = ParamSpec("P")
else:
    P = TypeVar("P")  # The Python of a cluster may be too old for ParamSpec.

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)

# These flags of code objects are also in `inspect`, which takes longer to import than a short task takes to run.
_GENERATOR_FLAG = 0x20
_COROUTINE_FLAG = 0x80
_ASYNC_GENERATOR_FLAG = 0x200
_PROJECT_OPTIONS = ("publish", "inputs", "driver")


class _Mappable(Protocol[T_contra, R_co]):
    """Gives `map` the type of a function's first parameter. Mypy cannot infer that from `Concatenate` in `self`."""

    def submit(self, item: T_contra, /, *args: Any, **kwargs: Any) -> Future[R_co]: ...


class DecoratedFunction(Generic[P, R_co]):
    """What tasks and workflows have in common.

    Attributes:
        function: The undecorated function.
        is_async: Whether it is defined with `async def`, or wraps such a function.
    """

    __name__: str
    __qualname__: str
    settings: Any
    _instance: tuple[Any, ...] = ()
    """The first argument of a method that has been looked up on an object."""

    def __init__(self, function: Callable[..., Any], settings: Any) -> None:
        update_wrapper(self, function)  # type: ignore[arg-type]
        self.function = function
        self.settings = settings
        self.is_async = _is_async(function)

    @property
    def bound_arguments(self) -> tuple[Any, ...]:
        """What every call gets as its first arguments: the object of a method, or nothing."""
        return self._instance

    def __get__(self, instance: object, owner: object = None) -> Any:
        """Bind a method to its object, of which each call gets a copy."""
        return self if instance is None or self._instance else _bind(self, (instance,))

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Pickle this by its name if another process can import it, and otherwise by its function."""
        if self._instance:
            return _bind, (type(self)(self.function, self.settings), self._instance)
        is_importable = getattr(sys.modules.get(self.__module__), self.__qualname__, None) is self
        if is_importable and self.__module__ != "__main__":
            return self.__qualname__
        return type(self), (self.function, self.settings)

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Future[R_co]:
        """Start a call, and return its future without waiting. Outside a workflow, the call is made at once."""
        return get_runner().submit(self._build_request(*self._copy((args, kwargs))))

    def map(self: _Mappable[T, R], items: Iterable[T], /, **kwargs: Any) -> list[R]:
        """Make one call for each item, in parallel, and wait for all of them.

        Args:
            items: Values or futures. Each is passed as the first argument that is not in `kwargs`.
            **kwargs: The arguments that are the same for all items.

        Returns:
            The results in the order of the items. In an async workflow, await them if the function is async too.

        Raises:
            Exception: That of the first item that has failed, once all items have ended.
        """
        this: Any = self
        runner = get_runner()
        submit_map = partial(this._submit_map, items, kwargs)  # noqa: SLF001
        if this.is_async and runner.is_in_async_function():
            return cast("Any", runner.map_async(submit_map))  # type: ignore[no-any-return]
        return runner.gather(submit_map())

    def submit_map(self: _Mappable[T, R], items: Iterable[T], /, **kwargs: Any) -> FutureList[R]:
        """Start the calls of `map`, and return a list of futures. A call starts as soon as its own item is ready."""
        this: Any = self
        this._check_submission("submit_map")  # noqa: SLF001
        futures: FutureList[R] = this._submit_map(*this._copy((_list_items(items), kwargs)))  # noqa: SLF001
        return futures

    def delay_on_commit(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call `delay` once Django's current transaction is committed, or at once if there is none.

        The arguments are checked and copied now. A rollback stores nothing.

        Raises:
            TypeError: See `delay`.
        """
        store = self._prepare_delay(args, kwargs)
        import_module("django.db.transaction").on_commit(store)

    def _prepare_delay(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Callable[[], Any]:
        if find_runner() is not None:
            raise TypeError(f"a workflow cannot use delay; write {self.__name__}.submit(…)")
        store: Callable[[], Any] = load_launcher("delay")(self, args, kwargs)
        return store

    def _call(self, runner: Runner, request: Request) -> Any:
        is_awaited = self.is_async and runner.is_in_async_function()
        return runner.call_async(request) if is_awaited else runner.call(request)

    def _check_submission(self, method: str) -> None:
        """Raise `TypeError` if a method that returns futures cannot be used here."""

    def _copy(self, arguments: T) -> T:
        """Protect arguments from what the caller does next. Those of a task are encoded at once, and need no copy."""
        return arguments

    def _submit_map(self, items: Iterable[Any], kwargs: dict[str, Any]) -> list[Future[Any]]:
        parameters = [*read_signature(self.function).parameters.values()][len(self._instance) :]
        free = (one for one in parameters if one.name not in kwargs and one.kind is not one.VAR_KEYWORD)
        if (parameter := next(free, None)) is None:
            raise TypeError(f"{self.__name__} has no parameter left for the items; leave out a keyword argument")
        is_named = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
        listed = _list_items(items)
        calls = [((), {parameter.name: item, **kwargs}) if is_named else ((item,), kwargs) for item in listed]
        return get_runner().submit_map([self._build_request(*call) for call in calls], listed)

    def _build_request(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        raise NotImplementedError


class TaskFunction(DecoratedFunction[P, R_co]):
    """A function that is decorated with `@task`.

    Attributes:
        settings: The options from the decorator and from `options`.
    """

    settings: TaskOptions

    def __repr__(self) -> str:
        return f"<task {self.__qualname__}>"

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """In a workflow, run the task and wait for its value or its exception. Anywhere else, call the function."""
        runner = find_runner()
        request = self._build_request(args, kwargs)
        result: R_co = self.function(*request.args, **kwargs) if runner is None else self._call(runner, request)
        return result

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Future[R_co]:
        """Start a call, and return its future without waiting. Outside a workflow, the call is made at once.

        Raises:
            TypeError: Outside a workflow, if the task has a `worker`, because the call could be meant for that.
        """
        self._check_submission("submit")
        return super().submit(*args, **kwargs)

    def _check_submission(self, method: str) -> None:
        if self.settings.get("worker") and find_runner() is None:
            name = self.__name__
            raise _build_error(
                f"{name}.{method} is for workflows; write {name}.delay(…) to send a call to its worker, or {name}(…) "
                "to make it in this process"
            )

    def delay(self, /, *args: P.args, **kwargs: P.kwargs) -> Call[R_co]:
        """Store a call for the task's `worker`, and return its `Call`, as `Client().submit_call` does.

        Raises:
            TypeError: If the task has no `worker`, or in a workflow function, whose replay would repeat the call.
        """
        call: Call[R_co] = self._prepare_delay(args, kwargs)()
        return call

    def options(self, **options: Unpack[TaskOptions]) -> TaskFunction[P, R_co]:
        """Return the same task with other options, as in `load.options(retries=5)(rows)`.

        Raises:
            TypeError: If there is no such option.
        """
        validate_option_names(options, TaskOptions)
        if "isolate" in options:
            raise _build_error("the worker decides whether a function is isolated; set isolate in @task")
        for name in options.keys() & {"soft_timeout", "schedule"}:
            raise _build_error(f"{name} cannot differ between calls; set it in @task")
        return _bind(TaskFunction(self.function, _check_option_kinds({**self.settings, **options})), self._instance)

    def _build_request(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        return Request("task", self, self.settings, (*self._instance, *args), kwargs)


class WorkflowFunction(DecoratedFunction[P, R_co]):
    """A function that is decorated with `@workflow`.

    Attributes:
        settings: The options from the decorator.
        name: The name of the workflow.
        run_options: The arguments of `options`.
        baseline: The variables of the user's modules when the workflow was defined, unless that was in a job.
        scheduled_task: The task whose `schedule` this workflow only stands for.
    """

    settings: WorkflowOptions

    def __init__(self, function: Callable[..., Any], settings: WorkflowOptions) -> None:
        super().__init__(function, settings)
        self.name: str = settings.get("name") or function.__name__.strip("_").lower()
        self.run_options: dict[str, Any] = {}
        self.baseline: Baseline | None = None
        self.scheduled_task: TaskFunction[..., Any] | None = None

    def __repr__(self) -> str:
        return f"<workflow {self.name}>"

    def _copy(self, arguments: T) -> T:
        copy: T = import_module("copy").deepcopy(arguments)
        return copy

    def options(
        self,
        *,
        target: str | None = None,
        batch_options: str | None = None,
        pilots: int | str | Mapping[str, object] | None = None,
        on: str | None = None,
        profile: str | None = None,
        jobs: int | None = None,
        force: bool | None = None,
        check_inputs: bool | None = None,
        in_process: bool | None = None,
        choose: str | list[str] | None = None,
    ) -> Self:
        """Return the same workflow with options of `warrener run`, as in `sweep.options(target="slurm").run(10)`.

        They apply to `run`, and not to a call from another workflow or to `Client.submit`.

        Args:
            target: Where jobs run: `local`, `slurm`, `sge`, `htcondor`, `kubernetes`, or a URL like `slurm+ssh://HOST`.
            batch_options: Options for every submission to the batch system, such as `--partition=long`.
            pilots: The maximum number of pilot jobs, or their keys, such as `{"max": 4, "cpus": 32}`.
            on: The SSH host that keeps the run, so that it continues without this machine.
            profile: The profile of `warrener.toml` to use.
            jobs: The maximum number of tasks that run at once.
            force: Whether to start a new run, and ignore cached results.
            check_inputs: Whether to run every task under `strace`, and fail those that use undeclared files.
            in_process: Whether to make all calls in this process, one after another, so that breakpoints and mocks
                work. Nothing is recorded.
            choose: What to do if resuming an interrupted run has two readings, such as `keep-work` or `repeat-work`.
        """
        given: dict[str, object] = {"target": target, "batch_options": batch_options, "pilots": pilots, "jobs": jobs}
        given |= {"on": on, "profile": profile, "force": force, "check_inputs": check_inputs, "in_process": in_process}
        given["choose"] = choose
        result = _bind(self, self._instance)
        result.run_options = self.run_options | {name: value for name, value in given.items() if value is not None}
        return result

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """In a workflow, call this one as a part of the same run. Anywhere else, this is the same as `run`.

        An `async def` workflow returns a coroutine instead, unless the caller is a plain workflow function.
        """
        result: R_co
        if (runner := find_runner()) is not None:
            result = self._call(runner, self._build_request(args, kwargs))
        else:
            result = load_launcher("workflow")(self, (*self._instance, *args), kwargs, is_awaited=self.is_async)
        return result

    def run(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run the workflow to its end, and return its result.

        The run uses the configured or running server, and otherwise starts an embedded one. This method blocks, and
        also works while an event loop is running.

        Raises:
            InvalidWorkflowError: If the workflow or an argument is invalid.
            TaskFailedError: If the run fails or is cancelled. Its `__cause__` is the exception of the task or of the
                workflow function, with the traceback as a note.
            UnavailableError: If the configured server cannot be reached.
        """
        result: R_co
        if (runner := find_runner()) is not None:
            result = runner.call(self._build_request(args, kwargs))
        else:
            result = load_launcher("workflow")(self, (*self._instance, *args), kwargs)
        return result

    def delay(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R_co]:
        """Store a run, and return its `Run` without waiting, as `Client().submit` does.

        Raises:
            TypeError: If the arguments do not fit, or in a workflow function, whose replay would repeat the run.
            InvalidWorkflowError: If the workflow or an argument is invalid.
        """
        run: Run[R_co] = self._prepare_delay(args, kwargs)()
        return run

    def _build_request(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        return Request("workflow", self, {}, (*self._instance, *args), kwargs)


if TYPE_CHECKING:

    class AsyncTaskFunction(TaskFunction[P, R_co]):
        """The static type of a task that is defined with `async def`."""

        def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...  # type: ignore[override]
        def map(self: _Mappable[T, R], items: Iterable[T], /, **kwargs: Any) -> Coroutine[Any, Any, list[R]]: ...  # type: ignore[override]
        def options(self, **options: Unpack[TaskOptions]) -> AsyncTaskFunction[P, R_co]: ...

    class AsyncWorkflowFunction(WorkflowFunction[P, R_co]):
        """The static type of a workflow that is defined with `async def`."""

        def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...  # type: ignore[override]
        def map(self: _Mappable[T, R], items: Iterable[T], /, **kwargs: Any) -> Coroutine[Any, Any, list[R]]: ...  # type: ignore[override]


class _TaskDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTaskFunction[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> TaskFunction[P, R]: ...


class _WorkflowDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncWorkflowFunction[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> WorkflowFunction[P, R]: ...


@overload
def task(
    function: Callable[P, Coroutine[Any, Any, R]], /, **options: Unpack[TaskOptions]
) -> AsyncTaskFunction[P, R]: ...
@overload
def task(function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> TaskFunction[P, R]: ...
@overload
def task(**options: Unpack[TaskOptions]) -> _TaskDecorator: ...
def task(function: Any = None, /, **options: Unpack[TaskOptions]) -> Any:
    """Make a function a task, as `@task` or with options as `@task(retries=2)`.

    In a workflow, each call of the function becomes a task of the run. Anywhere else, it is an ordinary call.

    Args:
        function: A function that is defined with `def` or `async def`.
        **options: See `TaskOptions`.

    Raises:
        TypeError: If there is no such option, or if the function cannot be a task.
    """
    validate_option_names(options, TaskOptions)
    if function is None:
        return lambda decorated: task(decorated, **options)
    if _validate_function(function, "task") & (_GENERATOR_FLAG | _ASYNC_GENERATOR_FLAG):
        raise _build_error(f"{function.__name__} is a generator, which cannot be a task; return a list instead")
    if options.get("soft_timeout") is not None and _is_async(function):
        raise _build_error(f"{function.__name__} is async, so it cannot have a soft_timeout; use asyncio.timeout in it")
    return TaskFunction(function, _check_option_kinds(options))


@overload
def workflow(
    function: Callable[P, Coroutine[Any, Any, R]], /, **options: Unpack[WorkflowOptions]
) -> AsyncWorkflowFunction[P, R]: ...
@overload
def workflow(function: Callable[P, R], /, **options: Unpack[WorkflowOptions]) -> WorkflowFunction[P, R]: ...
@overload
def workflow(**options: Unpack[WorkflowOptions]) -> _WorkflowDecorator: ...
def workflow(function: Any = None, /, **options: Unpack[WorkflowOptions]) -> Any:
    """Make a function a workflow, as `@workflow` or with options as `@workflow(schedule="0 2 * * *")`.

    The function's parameters are the workflow's parameters, and its return value is the result of a run.

    Args:
        function: A function that calls tasks. It is defined with `def` or `async def`.
        **options: See `WorkflowOptions`.

    Raises:
        TypeError: If there is no such option, or if the function cannot be a workflow.
    """
    validate_option_names(options, WorkflowOptions)
    defaults = options.get("defaults") or {}
    validate_option_names(defaults, TaskOptions)
    if name := next((name for name in WORKER_OPTIONS if name in defaults), None):
        raise _build_error(f"{name} cannot be a default, because a worker finds its functions by it; set it in @task")
    if options.get("worker") and (name := next((name for name in _PROJECT_OPTIONS if options.get(name)), None)):
        raise _build_error(f"{name} does not apply with worker=, because the workflow has no files and no job")
    if function is None:
        return lambda decorated: workflow(decorated, **options)
    if _validate_function(function, "workflow") & (_GENERATOR_FLAG | _ASYNC_GENERATOR_FLAG):
        raise _build_error(f"{function.__name__} is a generator, which cannot be a workflow; return a list instead")
    decorated: WorkflowFunction[..., Any] = WorkflowFunction(function, options)
    if "WARRENER_TASK" not in os.environ and not options.get("worker"):
        # A run can then tell what the program has changed since its imports.
        decorated.baseline = import_module("warrener.sdk.caller.state").record_baseline(function.__module__)
    return decorated


class Shell:
    """The type of `shell`, which runs a shell command as a task of a workflow.

    Attributes:
        settings: The options from `options`.
    """

    __name__ = "shell"

    def __init__(self, settings: TaskOptions) -> None:
        self.settings = settings

    def __call__(
        self, command: str, /, *, inputs: Files | None = None, outputs: Files | None = None, **values: Any
    ) -> Any:
        """Run a command with bash, as in `shell("sort {table} > {out}", table=…, outputs={"out": …})`.

        Args:
            command: The script. `{name}` stands for a value or for a named input or output, and `{inputs}` and
                `{outputs}` for all of them. Values are quoted automatically. Write `{{` and `}}` for literal braces.
            inputs: The files that the command reads, besides those that it names.
            outputs: The files that the command writes. Paths can contain placeholders for `values`.
            **values: The values of the placeholders, which may be futures. `cpus` and `memory` are the options of these
                names, and `{cpus}`, `{memory}` and `{memory_mib}` are what the attempt has got.

        Returns:
            The paths of `outputs` in the shape in which they were given: a `Path`, a list or a dictionary. A pattern
            becomes the list of its files. Without `outputs`, the result is the JSON that the command writes to
            `$WARRENER_OUTPUT`.

        Raises:
            subprocess.CalledProcessError: If the command fails.
        """
        return get_runner().call(self._build_request(command, inputs, outputs, values))

    def submit(
        self, command: str, /, *, inputs: Files | None = None, outputs: Files | None = None, **values: Any
    ) -> Future[Any]:
        """Start a command, and return its future without waiting."""
        return get_runner().submit(self._build_request(command, inputs, outputs, values))

    def map(
        self,
        command: str,
        items: Iterable[Any],
        /,
        *,
        inputs: Files | None = None,
        outputs: Files | None = None,
        **values: Any,
    ) -> list[Any]:
        """Run a command once for each item, which is `{item}` in the command and in paths. See `TaskFunction.map`."""
        return get_runner().gather(self.submit_map(command, items, inputs=inputs, outputs=outputs, **values))

    def submit_map(
        self,
        command: str,
        items: Iterable[Any],
        /,
        *,
        inputs: Files | None = None,
        outputs: Files | None = None,
        **values: Any,
    ) -> FutureList[Any]:
        """Start the commands of `map`, and return their futures."""
        if "item" in values:
            raise TypeError("{item} is the current item of the map; choose another name for this value")
        listed = _list_items(items)
        requests = [self._build_request(command, inputs, outputs, {"item": item, **values}) for item in listed]
        return cast("FutureList[Any]", get_runner().submit_map(requests, listed))

    def options(self, **options: Unpack[TaskOptions]) -> Shell:
        """Return `shell` with options, as in `shell.options(cpus=4, retries=1)("make -j4")`.

        Raises:
            TypeError: If there is no such option.
        """
        validate_option_names(options, TaskOptions)
        if name := next((name for name in WORKER_OPTIONS if options.get(name)), None):
            raise _build_error(f"the option {name} applies only to functions")
        return Shell({**self.settings, **options})

    def _build_request(self, command: str, inputs: Any, outputs: Any, values: dict[str, Any]) -> Request:
        if not isinstance(command, str):
            raise TypeError('the command must be a string; pass values as in shell("echo {x}", x=value)')
        files = {name: value for name, value in (("inputs", inputs), ("outputs", outputs)) if value is not None}
        resources = {name: values.pop(name) for name in ("cpus", "memory") if name in values}
        return Request("shell", command, {**self.settings, **files, **resources}, (), values)  # type: ignore[typeddict-item]


shell = Shell({})


def _bind(decorated: T, instance: tuple[Any, ...]) -> T:
    """Return a copy of a task or a workflow whose calls get the objects in `instance` as their first arguments."""
    bound: T = object.__new__(type(decorated))
    vars(bound).update(vars(decorated), _instance=instance)
    return bound


def _list_items(items: Any) -> list[Any]:
    items = items.result() if isinstance(items, Future) else items
    if isinstance(items, (str, bytes)):
        raise TypeError(f"map takes a list of items, got {items!r:.60}")
    if find_runner() is None:
        return list(items)
    listed = [*islice(items, MAX_TASKS)]
    if len(listed) == MAX_TASKS:  # The workflow function is a task too.
        raise ValueError(f"a run can have at most {MAX_TASKS:,} tasks, so this map has too many items; pass batches")
    return listed


def validate_option_names(options: Mapping[str, Any], known: type) -> None:
    """Raise `TypeError` if an option is not a key of the `TypedDict` `known`."""
    for name in options:
        if name not in known.__annotations__:
            from difflib import get_close_matches

            similar = get_close_matches(name, known.__annotations__, 1)
            advice = f"did you mean {similar[0]!r}?" if similar else f"use {', '.join(known.__annotations__)}"
            raise _build_error(f"there is no option {name!r}; {advice}")


def _check_option_kinds(options: TaskOptions) -> TaskOptions:
    """Return the options of a task, or raise `TypeError` if one does not apply to where it runs."""
    for name in (name for name, value in options.items() if value is not None and name not in COMMON_OPTIONS):
        if options.get("worker") and name not in WORKER_OPTIONS:
            raise _build_error(f"{name} does not apply with worker=, because the worker's process is already running")
        if not options.get("worker") and name in WORKER_OPTIONS:
            raise _build_error(f'{name} applies only to a task that has a worker, as in @task(worker="images")')
    return options


def _is_async(function: Any) -> bool:
    while function is not None:
        if isinstance(function, FunctionType) and function.__code__.co_flags & _COROUTINE_FLAG:
            return True
        function = getattr(function, "__wrapped__", None)
    return False


def _validate_function(function: Any, role: str) -> int:
    """Raise `TypeError` unless a decorator was applied to a named function. Return the flags of its code."""
    inner = function
    while hasattr(inner, "__wrapped__") and not hasattr(inner, "__self__"):
        if isinstance(inner, DecoratedFunction):
            raise _build_error(f"{inner.__name__} is already a task or a workflow; use only one decorator")
        inner = inner.__wrapped__
    if isinstance(inner, FunctionType) and inner.__name__ != "<lambda>":
        return inner.__code__.co_flags
    if isinstance(inner, str):
        raise _build_error(f"options are keyword arguments; write @{role}(name={inner!r})")
    found = "a lambda" if isinstance(inner, FunctionType) else "a bound method" if hasattr(inner, "__func__") else None
    raise _build_error(
        f"{found or repr(inner)} cannot be a {role}; define a function with def, and pass it what it needs as arguments"
    )


def _build_error(message: str) -> TypeError:
    frame = sys._getframe()  # noqa: SLF001
    while frame.f_globals is globals() and frame.f_back is not None:
        frame = frame.f_back
    return TypeError(f"{frame.f_code.co_filename}:{frame.f_lineno}: {message}")
