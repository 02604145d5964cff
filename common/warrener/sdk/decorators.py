"""Workflows as plain Python: `@task`, `@workflow`, `shell` and `branch`.

    @task(retries=2)
    def extract(day: date) -> list[dict]: ...

    @workflow(schedule="0 2 * * *", logical_date="day")
    def daily_sales(day: date) -> None:
        load(day, extract(day))

A workflow function is *traced*: the client runs it once, and each call of a task adds a task to the definition and
returns a pending value instead of doing the work. For type checkers, a call has the return type of the function.

Every function job imports this module, also on hosts where Warrener is not installed. It therefore uses only the
standard library, and leaves the tracing itself to `warrener.client.tracing`.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from functools import update_wrapper
from importlib import import_module
from types import FunctionType
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, overload

from warrener.sdk.options import TaskOptions, WorkflowOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
    from inspect import Parameter
    from typing import ParamSpec, Unpack

    from warrener.sdk.options import Files

    P = ParamSpec("P")
else:
    P = TypeVar("P")  # The Python of a cluster may be too old for ParamSpec.

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
S = TypeVar("S")

# These flags of code objects are also in `inspect`, which takes longer to import than a short task takes to run.
_GENERATOR_FLAG, _COROUTINE_FLAG, _ASYNC_GENERATOR_FLAG = 0x20, 0x80, 0x200


class Tracer(Protocol):
    """Records the calls that a workflow function makes. `items` is None for a single call, and a 1-tuple for a map."""

    def call_task(
        self, task: TaskFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], items: tuple[Any] | None
    ) -> Any: ...

    def call_shell(
        self, command: str, options: TaskOptions, values: dict[str, Any], items: tuple[Any] | None
    ) -> Any: ...

    def call_workflow(
        self, workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any: ...

    def branch(self, condition: Any, then: Callable[[], Any], otherwise: Callable[[], Any]) -> Any: ...


ACTIVE_TRACER: ContextVar[Tracer | None] = ContextVar("warrener_tracer", default=None)
"""The tracer of the workflow function that is running, if there is one."""


class TaskFunction(Generic[P, R_co]):
    """A function that is decorated with `@task`.

    Attributes:
        function: The undecorated function.
        settings: The options from the decorator and from `options`.
    """

    __name__: str
    __qualname__: str

    def __init__(self, function: Callable[..., Any], settings: TaskOptions) -> None:
        update_wrapper(self, function)
        self.function, self.settings = function, settings

    def __repr__(self) -> str:
        return f"<task {self.__qualname__}>"

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Pickle the task by its name if another process can import it, and otherwise by its function."""
        is_importable = self.__module__ != "__main__" and "<locals>" not in self.__qualname__
        return self.__qualname__ if is_importable else (TaskFunction, (self.function, {}))

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Add the task to the workflow that is being traced. Anywhere else, call the function."""
        tracer = ACTIVE_TRACER.get()
        result: R_co = self.function(*args, **kwargs) if tracer is None else tracer.call_task(self, args, kwargs, None)
        return result

    def map(self, items: Iterable[Any], /, **kwargs: Any) -> list[R_co]:
        """Run the task once for each item, in parallel. Outside a workflow, the calls are made one after another.

        Args:
            items: Constants, a parameter, or the result of another task. Each item is passed as the first argument that
                is not in `kwargs`. If `items` is the result of another map, each call starts as soon as its item is
                ready.
            **kwargs: The arguments that are the same for all items.

        Returns:
            The results in the order of the items.
        """
        tracer = ACTIVE_TRACER.get()
        if tracer is None:
            parameter = self.get_item_parameter(kwargs)
            if parameter.kind is parameter.POSITIONAL_ONLY:
                return [self.function(item, **kwargs) for item in items]
            return [self.function(**{parameter.name: item}, **kwargs) for item in items]
        results: list[R_co] = tracer.call_task(self, (), kwargs, (items,))
        return results

    def options(self, **options: Unpack[TaskOptions]) -> TaskFunction[P, R_co]:
        """Return the same task with other options, as in `load.options(retries=5, needs=cleanup())(rows)`.

        Raises:
            TypeError: If there is no such option.
        """
        validate_option_names(options, TaskOptions)
        return TaskFunction(self.function, {**self.settings, **options})

    def get_item_parameter(self, kwargs: Mapping[str, Any]) -> Parameter:
        """Return the parameter that receives the items of a map, or raise `TypeError` if none is left."""
        import inspect

        for name, parameter in inspect.signature(self.function).parameters.items():
            if name not in kwargs and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                return parameter
        raise TypeError("no parameter is left for the items of the map; leave one out of the keyword arguments")


class WorkflowFunction(Generic[P, R_co]):
    """A function that is decorated with `@workflow`.

    Attributes:
        function: The undecorated function.
        settings: The options from the decorator.
        name: The name of the workflow.
        run_options: The arguments of `options`.
    """

    __name__: str
    __qualname__: str

    def __init__(self, function: Callable[..., Any], settings: WorkflowOptions) -> None:
        update_wrapper(self, function)
        self.function, self.settings = function, settings
        self.name: str = settings.get("name") or function.__name__.strip("_").lower()
        self.run_options: dict[str, Any] = {}

    def __repr__(self) -> str:
        return f"<workflow {self.name}>"

    def options(
        self,
        *,
        target: str | None = None,
        batch_options: str | None = None,
        profile: str | None = None,
        jobs: int | None = None,
        force: bool | None = None,
    ) -> WorkflowFunction[P, R_co]:
        """Return the same workflow with options of `warrener run`, as in `sweep.options(target="slurm").run(10)`.

        They apply to `run`, and not to a call from another workflow or to `Client.submit`.

        Args:
            target: Where jobs run: `local`, `slurm`, `ssh://HOST`, `slurm+ssh://HOST` or `kubernetes`.
            batch_options: Options for every submission to the batch system, such as `--partition=long`.
            profile: The profile of `warrener.toml` to use.
            jobs: The maximum number of tasks that run at once.
            force: Whether to start a new run, and ignore cached results.
        """
        given = {"target": target, "batch_options": batch_options, "profile": profile, "jobs": jobs, "force": force}
        result: WorkflowFunction[P, R_co] = WorkflowFunction(self.function, self.settings)
        result.run_options = self.run_options | {name: value for name, value in given.items() if value is not None}
        return result

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Add the workflow's tasks to the workflow that is being traced. Anywhere else, this is the same as `run`."""
        return self.run(*args, **kwargs)

    def run(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run the workflow to its end, and return its result.

        The run uses the configured or running server, and otherwise starts an embedded one. This method blocks, and
        also works while an event loop is running.

        Raises:
            InvalidWorkflowError: If the workflow or an argument is invalid.
            TaskFailedError: If the run fails or is cancelled.
            UnavailableError: If the configured server cannot be reached.
        """
        tracer = ACTIVE_TRACER.get()
        # The client is imported by name, because it builds on this package and is not installed where jobs run.
        call = import_module("warrener.client.python_runs").run_workflow if tracer is None else tracer.call_workflow
        result: R_co = call(self, args, kwargs)
        return result


class _TaskDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, Any]], /) -> TaskFunction[P, Any]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> TaskFunction[P, R]: ...


# A call of an async task is awaited outside a workflow but not inside one. Only `Any` permits both.
@overload
def task(
    function: Callable[P, Coroutine[Any, Any, Any]], /, **options: Unpack[TaskOptions]
) -> TaskFunction[P, Any]: ...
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
    return TaskFunction(function, options)


@overload
def workflow(function: Callable[P, R], /, **options: Unpack[WorkflowOptions]) -> WorkflowFunction[P, R]: ...
@overload
def workflow(**options: Unpack[WorkflowOptions]) -> Callable[[Callable[P, R]], WorkflowFunction[P, R]]: ...
def workflow(function: Any = None, /, **options: Unpack[WorkflowOptions]) -> Any:
    """Make a function a workflow, as `@workflow` or with options as `@workflow(schedule="0 2 * * *")`.

    The function's parameters are the workflow's parameters, and its return value is the result of a run.

    Args:
        function: A function that calls tasks.
        **options: See `WorkflowOptions`.

    Raises:
        TypeError: If there is no such option, or if the function cannot be a workflow.
    """
    validate_option_names(options, WorkflowOptions)
    validate_option_names(options.get("defaults") or {}, TaskOptions)
    if function is None:
        return lambda decorated: workflow(decorated, **options)
    if _validate_function(function, "workflow") & (_GENERATOR_FLAG | _COROUTINE_FLAG | _ASYNC_GENERATOR_FLAG):
        raise _build_error(
            f"the workflow {function.__name__} cannot use async or yield, because it only describes the tasks; "
            "write a plain def, and call async tasks without await"
        )
    return WorkflowFunction(function, options)


class Shell:
    """The type of `shell`, which adds a shell command to a workflow."""

    __name__ = "shell"

    def __init__(self, settings: TaskOptions) -> None:
        self._settings = settings

    def __call__(
        self,
        command: str,
        /,
        *,
        inputs: Files | None = None,
        outputs: Files | None = None,
        temporary: bool | str | Sequence[str] | None = None,
        **values: Any,
    ) -> Any:
        """Add a task that runs a command with bash, as in `shell("sort {table} > {out}", table=…, outputs={"out": …})`.

        Args:
            command: The script. `{name}` stands for a value or for a named input or output, and `{inputs}` and
                `{outputs}` for all of them. Values are quoted automatically. Write `{{` and `}}` for literal braces.
            inputs: The files that the command reads. The outputs of other commands in `values` are added automatically.
            outputs: The files that the command writes. Paths can contain placeholders for `values`.
            temporary: The outputs to delete after their last reader: their names or paths, or `True` for all.
            **values: Constants, parameters or results of other tasks.

        Returns:
            The paths of `outputs` in the shape in which they were given: a `Path`, a list or a dictionary. Without
            `outputs`, the result is the JSON that the command writes to `$WARRENER_OUTPUT`.

        Raises:
            RuntimeError: If no workflow is being traced.
        """
        return self._add(command, {"inputs": inputs, "outputs": outputs, "temporary": temporary}, values, None)

    def map(
        self,
        command: str,
        items: Iterable[Any],
        /,
        *,
        inputs: Files | None = None,
        outputs: Files | None = None,
        temporary: bool | str | Sequence[str] | None = None,
        **values: Any,
    ) -> list[Any]:
        """Run a command once for each item, which is `{item}` in the command and in paths. See `TaskFunction.map`."""
        files: TaskOptions = {"inputs": inputs, "outputs": outputs, "temporary": temporary}
        results: list[Any] = self._add(command, files, values, (items,))
        return results

    def options(self, **options: Unpack[TaskOptions]) -> Shell:
        """Return `shell` with options, as in `shell.options(cpus=4, retries=1)("make -j4")`.

        Raises:
            TypeError: If there is no such option.
        """
        validate_option_names(options, TaskOptions)
        return Shell({**self._settings, **options})

    def _add(
        self,
        command: str,
        files: TaskOptions,
        values: dict[str, Any],
        items: tuple[Any] | None,
    ) -> Any:
        tracer = ACTIVE_TRACER.get()
        if tracer is None:
            raise RuntimeError("shell() works only in a workflow function; in a task, use subprocess.run()")
        options: Any = {**self._settings, **{name: value for name, value in files.items() if value is not None}}
        return tracer.call_shell(command, options, values, items)


shell = Shell({})


@overload
def branch(condition: bool, /, then: Callable[[], R]) -> R | None: ...  # noqa: FBT001
@overload
def branch(condition: bool, /, then: Callable[[], R], otherwise: Callable[[], S]) -> R | S: ...  # noqa: FBT001
def branch(condition: bool, /, then: Callable[[], Any], otherwise: Callable[[], Any] = lambda: None) -> Any:  # noqa: FBT001
    """Run some tasks or others, depending on a value that is known only when the workflow runs.

    An example is `branch(is_large(rows), lambda: summarize(rows), lambda: copy(rows))`.

    Args:
        condition: True or False, usually the result of a task. Any other value is an error.
        then: A function without arguments that calls the tasks to run if the condition is true.
        otherwise: The same for a false condition. The tasks of the other function are skipped.

    Returns:
        The return value of the function whose tasks have run.
    """
    tracer = ACTIVE_TRACER.get()
    if tracer is None:
        return then() if condition else otherwise()
    return tracer.branch(condition, then, otherwise)


def choose(case: str, **results: Any) -> Any:
    """Return one of several values. The tracer uses this function as a task, for example for the result of `branch`."""
    return results[case]


def validate_option_names(options: Mapping[str, Any], known: type) -> None:
    """Raise `TypeError` if an option is not a key of the `TypedDict` `known`."""
    for name in options:
        if name not in known.__annotations__:
            from difflib import get_close_matches

            similar = get_close_matches(name, known.__annotations__, 1)
            advice = f"did you mean {similar[0]!r}?" if similar else f"use {', '.join(known.__annotations__)}"
            raise _build_error(f"there is no option {name!r}; {advice}")


def _validate_function(function: Any, role: str) -> int:
    """Raise `TypeError` unless a decorator was applied to a named function. Return the flags of its code."""
    inner = function
    while hasattr(inner, "__wrapped__") and not hasattr(inner, "__self__"):
        if isinstance(inner, (TaskFunction, WorkflowFunction)):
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
