"""Finds the tasks that have the option `worker`, and prepares their calls.

Only these functions can be called, and a message never causes a module to be imported. A call from YAML or by name
has plain JSON. A call from Python has the values of `warrener.sdk.serialization`, all of them inline.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Any

from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.json_utils import Json
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import VALUES_DIR, SerializationError
from warrener.sdk.exceptions import encode_exception
from warrener.sdk.job import bind_positional
from warrener.sdk.serialization import UNLIMITED, Decoder, Encoder
from warrener.sdk.storage import ConstantStore, ValueStore
from warrener.worker.results import format_exception, format_traceback_for_log

WorkerTask = TaskFunction[..., Any]

_NO_VALUES = ValueStore(VALUES_DIR)


def list_worker_tasks(modules: Iterable[str]) -> list[WorkerTask]:
    """Import some modules, and return the tasks at their top level that have the option `worker`."""
    items = (item for name in modules for item in [*vars(import_module(name)).values()])
    return [item for item in items if isinstance(item, TaskFunction) and item.settings.get("worker")]


def register_functions(app: str, tasks: Iterable[WorkerTask]) -> dict[str, RegisteredFunction]:
    """Return those of some tasks that belong to an app, as `app.function`.

    Raises:
        InvalidSettingsError: If two have the same name.
    """
    functions: dict[str, RegisteredFunction] = {}
    for task in (task for task in tasks if task.settings.get("worker") == app):
        new = RegisteredFunction(f"{app}.{task.__name__}", task)
        if functions.setdefault(new.name, new).call is not task.function:
            raise InvalidSettingsError(f"two functions are named {new.name}; rename one of them")
    return functions


class RegisteredFunction:
    """A function of a worker. Coroutine functions run on an event loop, and all others in a thread."""

    def __init__(self, name: str, task: WorkerTask) -> None:
        self.name = name
        self.call = task.function
        self.isolate = bool(task.settings.get("isolate"))
        self.is_async = inspect.iscoroutinefunction(self.call)
        self.signature = inspect.signature(self.call)
        self._code = inspect.unwrap(self.call).__code__
        named = [
            one for one in self.signature.parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        self._keywords = frozenset(one.name for one in named if one.kind is not one.POSITIONAL_ONLY)
        self._required = frozenset(one.name for one in named if one.default is one.empty)

    def prepare(self, body: Mapping[str, Json], pickle_key: str) -> Callable[[], Any]:
        """Return a function that makes the call of a dispatch. It returns the output, or an awaitable for that.

        Raises:
            TaskFailedError: See `bind`.
        """
        if body.get("is_encoded"):
            return partial(self._call_encoded, body.get("args", {}), pickle_key)
        args, kwargs = self.bind(body.get("args", {}))
        return partial(self.call, *args, **kwargs)

    def _call_encoded(self, nodes: Mapping[str, Json], pickle_key: str) -> Any:
        def encode(result: Any) -> Json:
            with self._reject_unsupported_values():
                return Encoder(ConstantStore(), pickle_key=pickle_key).encode(result, UNLIMITED, name="result")

        async def finish(awaitable: Awaitable[Any]) -> Json:
            with _attach_exception(pickle_key):
                result = await awaitable
            return encode(result)

        with self._reject_unsupported_values():
            decoder = Decoder(_NO_VALUES, may_import=False, pickle_key=pickle_key)
            kwargs = {name: decoder.decode(node) for name, node in nodes.items()}
        with _attach_exception(pickle_key):
            result = self.call(*bind_positional(self.call, self._code, kwargs), **kwargs)
        return finish(result) if inspect.isawaitable(result) else encode(result)

    @contextmanager
    def _reject_unsupported_values(self) -> Iterator[None]:
        try:
            yield
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"{self.name}: {error}") from None

    def bind(self, args: Json) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Check a task's arguments against the signature, and return them as positional and keyword arguments.

        Only the names or the number of the arguments are checked. As usual in Python, type annotations are not
        enforced, and values are passed exactly as the workflow gives them.

        Raises:
            TaskFailedError: If the arguments do not match. The cause is `REJECTED`, and the message names the mismatch.
        """
        if isinstance(args, dict) and self._required <= args.keys() <= self._keywords:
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
        missing = [name for name in known if isinstance(args, Mapping) and name in self._required - given]
        faults = [f"unknown argument {name!r}" for name in unknown] + [f"{name!r} is missing" for name in missing]
        return f"{self.name}{self.signature} cannot be called with these arguments: {', '.join(faults) or error}"


@contextmanager
def _attach_exception(pickle_key: str) -> Iterator[None]:
    """Let the report of a failure carry the function's exception, so that a workflow function can raise it again."""
    try:
        yield
    except TaskFailedError:
        raise
    except Exception as error:
        failure = TaskFailedError(FailureCause.ERROR, format_exception(error))
        encoder = Encoder(ConstantStore(), pickle_key=pickle_key)
        failure.exception = encode_exception(error, format_traceback_for_log(str(failure)), encoder, limit=UNLIMITED)
        raise failure from error
