"""Finds the tasks and the workflows that have the option `worker` in the modules of `--app MODULE[:WORKER]`.

Only these functions can be called, and a message never causes a module to be imported.
"""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.formats.durations import parse_duration
from warrener.formats.names import NAME_RULE
from warrener.model.ids import is_valid_name, sanitize_name
from warrener.sdk.decorators import TaskFunction, WorkflowFunction
from warrener.sdk.django_sites import set_up_django
from warrener.sdk.introspection.signatures import is_wrapped, read_signature

WorkerFunction = TaskFunction[..., Any] | WorkflowFunction[..., Any]

_PROTECTIVE_OPTIONS = ("once", "on_lost", "rate_limit", "limits")


class RegisteredFunction:
    """A task or a workflow of a worker.

    Attributes:
        call: The undecorated function.
        path: Its module and its name.
        workflow: The decorated function, if it is a workflow.
        is_prefork: Whether it belongs to a site, whose processes are forks of one that has imported it.
    """

    def __init__(self, name: str, task: WorkerFunction, *, is_prefork: bool = False) -> None:
        self.name = name
        self.call = task.function
        self.path = f"{task.__module__}.{task.__name__}"
        self.workflow = task if isinstance(task, WorkflowFunction) else None
        self.is_prefork = is_prefork
        self.has_schedule = task.settings.get("schedule") is not None
        self.is_dispatcher = getattr(task, "is_dispatcher", False)
        self.soft_timeout_s = _parse_soft_timeout(task)
        self.isolate = is_prefork or bool(task.settings.get("isolate") or self.soft_timeout_s or self.workflow)
        self.is_async = task.is_async
        options: Mapping[str, Any] = task.settings
        self._protections = {
            name: options[name] for name in _PROTECTIVE_OPTIONS if options.get(name) not in (None, False, "retry")
        }
        self.signature = read_signature(self.call)
        self.code = inspect.unwrap(self.call).__code__
        named = [
            one for one in self.signature.parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        self._keywords = frozenset(one.name for one in named if one.kind is not one.POSITIONAL_ONLY)
        self._required = frozenset(one.name for one in named if one.default is one.empty)

    def check_options(self, given: Sequence[str]) -> None:
        """Raise `TaskFailedError` if a call by name would evade an option that protects the function's effects."""
        if missing := [f"{name}={value!r}" for name, value in self._protections.items() if name not in given]:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{self.name} has {', '.join(missing)}, which a call by name does not get; pass the task instead "
                "of its name, or repeat the options in the call: once as once=True, and the others in task={…}",
            )

    def take_positional(self, kwargs: dict[str, Any], count: int) -> list[Any]:
        """Remove and return the arguments that a caller has passed by position, given their number."""
        args: list[Any] = []
        for name, parameter in self.signature.parameters.items():
            if len(args) >= count:
                break
            args += kwargs.pop(name) if parameter.kind is parameter.VAR_POSITIONAL else [kwargs.pop(name)]
        return args

    def check_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Raise `TaskFailedError` unless the names and the number of some arguments fit. Their types do not count."""
        if is_wrapped(self.call):  # The decorator decides.
            return
        if not args and self._required <= kwargs.keys() <= self._keywords:
            return
        try:
            self.signature.bind(*args, **kwargs)
        except TypeError as error:
            known = self.signature.parameters
            faults = [f"unknown argument {name!r}" for name in sorted(kwargs.keys() - known.keys())]
            faults += [f"{name!r} is missing" for name in [*known][len(args) :] if name in self._required - {*kwargs}]
            message = f"{self.name}{self.signature} cannot be called with these arguments: {', '.join(faults) or error}"
            raise TaskFailedError(FailureCause.REJECTED, message) from None


def load_functions(references: Sequence[str]) -> dict[str, RegisteredFunction]:
    """Import some modules, and return the functions of their workers, as `app.function`.

    Raises:
        InvalidSettingsError: If a module cannot be imported or has no such task, or if a name is invalid or used twice.
    """
    functions: dict[str, RegisteredFunction] = {}
    for text in references:
        name, _, wanted = text.partition(":")
        if not name:
            raise InvalidSettingsError(f"--app {text!r} names no module; write --app MODULE or --app MODULE:WORKER")
        module = _import_app_module(name, text)
        # The module of a framework finds the functions itself. They run as in a prefork pool.
        list_site_functions = getattr(module, "list_site_functions", None)
        found = [*vars(module).values()] if list_site_functions is None else list_site_functions()
        tasks = [item for item in found if issubclass(type(item), (TaskFunction, WorkflowFunction))]
        if not (selected := [task for task in tasks if (app := task.settings.get("worker")) and wanted in ("", app)]):
            if list_site_functions is not None:
                raise InvalidSettingsError(_describe_missing_worker(wanted, tasks))
            decorator = f'@task(worker="{wanted or _suggest_app_name(name)}")'
            raise InvalidSettingsError(f"--app {text}: {name} has no top-level function with {decorator}; add one")
        for task in selected:
            if not is_valid_name(app := str(task.settings["worker"])):
                raise InvalidSettingsError(f"the worker name {app!r} is not valid: {NAME_RULE}")
            new = RegisteredFunction(f"{app}.{task.__name__}", task, is_prefork=bool(list_site_functions))
            if (known := functions.setdefault(new.name, new)).call is not task.function:
                raise InvalidSettingsError(
                    f"two functions are named {new.name}: {known.path} and {new.path}; rename one of them, or give it "
                    "another worker"
                )
    return functions


def _describe_missing_worker(wanted: str, tasks: Sequence[WorkerFunction]) -> str:
    if known := sorted({app for task in tasks if (app := task.settings.get("worker"))}):
        return f"the site has no queue or worker named {wanted}, only {', '.join(known)}"
    return (
        'the site has no tasks for Warrener; decorate functions in an app\'s tasks.py with @task(worker="default"), '
        "or add Warrener's backend to the setting TASKS"
    )


def _parse_soft_timeout(task: WorkerFunction) -> float | None:
    value = task.settings.get("soft_timeout")
    try:
        return None if value is None else parse_duration(value).total_seconds()
    except ValueError as error:
        raise InvalidSettingsError(f"{task.__module__}.{task.__name__}: soft_timeout: {error}") from None


def _import_app_module(name: str, text: str) -> ModuleType:
    if name.endswith(".py") or "/" in name:
        raise InvalidSettingsError(
            f"--app {text}: expected a module name, as in `import`: {_suggest_app_name(Path(name).stem)}"
        )
    try:
        set_up_django()
        return import_module(name)
    except InvalidSettingsError:
        raise
    except ModuleNotFoundError as error:
        if error.name is not None and (name == error.name or name.startswith(f"{error.name}.")):
            raise InvalidSettingsError(
                f"--app {text}: there is no module {name} in the current directory or the installed packages"
            ) from error
        where = _locate(error)
        raise InvalidSettingsError(
            f"--app {text}: {name} needs {error.name}, which is not installed ({where})"
        ) from error
    except SyntaxError as error:
        where = f"{_shorten_path(error.filename or name)}:{error.lineno}"
        raise InvalidSettingsError(f"--app {text}: cannot be imported: {error.msg} ({where})") from error
    except (Exception, SystemExit) as error:
        where = _locate(error)
        raise InvalidSettingsError(
            f"--app {text}: cannot be imported: {type(error).__name__}: {error} ({where})"
        ) from error


def _locate(error: BaseException) -> str:
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not frame.filename.startswith("<")]
    own = [one for one in frames if one.filename.startswith(f"{Path.cwd()}/") and "-packages/" not in one.filename]
    frame = (own or frames)[-1]
    return f"{_shorten_path(frame.filename)}:{frame.lineno}"


def _shorten_path(path: str) -> str:
    return path.removeprefix(f"{Path.cwd()}/") if Path(path).is_relative_to(Path.cwd()) else Path(path).name


def _suggest_app_name(name: str) -> str:
    return sanitize_name(name.rpartition(".")[2], "my-app")
