"""Finds the tasks that have the option `worker`, and prepares their calls.

Only these functions can be called, and a message never causes a module to be imported. A call from YAML or by name
has plain JSON. A call from Python has the values of `warrener.sdk.serialization`. Those of `Client.call`
are all inline, and those of a workflow function are stored if they are large.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.json_utils import Json
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import FAILURE_DIR, VALUES_DIR, SerializationError, drop_hidden_arguments
from warrener.sdk.exceptions import encode_exception
from warrener.sdk.job import bind_positional
from warrener.sdk.serialization import UNLIMITED, Decoder, Encoder
from warrener.sdk.signatures import read_signature
from warrener.sdk.storage import ConstantStore, ValueStore
from warrener.sdk.worker_process import encode_result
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
        self.signature = read_signature(self.call)
        self._code = inspect.unwrap(self.call).__code__
        named = [
            one for one in self.signature.parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        self._keywords = frozenset(one.name for one in named if one.kind is not one.POSITIONAL_ONLY)
        self._required = frozenset(one.name for one in named if one.default is one.empty)

    def prepare(
        self, body: Mapping[str, Json], pickle_key: str, directory: Path | str | None, *, is_item: bool
    ) -> Callable[[], Any]:
        """Return a function that makes the call of a dispatch. It returns the output, or an awaitable for that.

        `directory` is `CallFiles.directory` for the call of a workflow function, and None for any other call.

        Raises:
            TaskFailedError: See `bind`.
        """
        if not body.get("is_encoded"):
            args, kwargs = self.bind(body.get("args", {}))
            return partial(self.call, *args, **kwargs)
        codec = _Codec(pickle_key, None if directory is None else Path(directory), is_item=is_item)
        return partial(self._call_encoded, drop_hidden_arguments(body.get("args", {})), codec)

    def _call_encoded(self, nodes: Mapping[str, Json], codec: _Codec) -> Any:
        def encode(result: Any) -> Json:
            with self._reject_unsupported_values():
                return codec.encode_result(result)

        async def finish(awaitable: Awaitable[Any]) -> Json:
            with codec.attach_exception():
                result = await awaitable
            return encode(result)

        with self._reject_unsupported_values():
            kwargs = codec.decode_arguments(nodes)
        with codec.attach_exception():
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


class _Codec:
    """Converts the values of one call. Without a `directory` for stored values, all of them are inline."""

    def __init__(self, pickle_key: str, directory: Path | None, *, is_item: bool) -> None:
        self._pickle_key = pickle_key
        self._directory = directory
        self._is_item = is_item

    def decode_arguments(self, nodes: Mapping[str, Json]) -> dict[str, Any]:
        store = _NO_VALUES if self._directory is None else ValueStore(self._directory / "support" / VALUES_DIR)
        decoder = Decoder(store, may_import=False, pickle_key=self._pickle_key)
        return {name: decoder.decode(node) for name, node in nodes.items()}

    def encode_result(self, result: Any) -> Json:
        if self._directory is None:
            return Encoder(ConstantStore(), pickle_key=self._pickle_key).encode(result, UNLIMITED, name="result")
        store = ValueStore(self._directory / "results" / VALUES_DIR)
        return encode_result(result, store, self._pickle_key, is_item=self._is_item)

    @contextmanager
    def attach_exception(self) -> Iterator[None]:
        """Let the report of a failure carry the function's exception, so that its caller can raise it again."""
        try:
            yield
        except TaskFailedError:
            raise
        except Exception as error:
            failure = TaskFailedError(FailureCause.ERROR, format_exception(error))
            failure.exception = self._encode_exception(error, format_traceback_for_log(str(failure)))
            raise failure from error

    def _encode_exception(self, error: Exception, traceback_text: str) -> Json:
        if self._directory is None:
            encoder = Encoder(ConstantStore(), pickle_key=self._pickle_key)
            return encode_exception(error, traceback_text, encoder, limit=UNLIMITED)
        store = ValueStore(self._directory / "results" / FAILURE_DIR / VALUES_DIR)
        return encode_exception(error, traceback_text, Encoder(store, pickle_key=self._pickle_key))
