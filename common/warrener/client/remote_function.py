"""Turns the call of a function on a user's own worker into a run with one task, and that run's result into a value."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NamedTuple

from warrener.api.runs import RunResult
from warrener.client import requests
from warrener.client.requests import HttpRequest
from warrener.core.errors import FailureCause, GatewayUnavailableError, NotFoundError, TaskFailedError, WarrenerError
from warrener.core.ids import sanitize_name
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.exceptions import decode_exception
from warrener.sdk.serialization import UNLIMITED, Decoder, Encoder
from warrener.sdk.signatures import bind_arguments, read_signature
from warrener.sdk.storage import ConstantStore, ValueStore
from warrener.sdk.task_fields import FieldBuilder

WorkerFunction = str | TaskFunction[..., Any]
"""A task that has the option `worker`, or its name as `app.function`."""
Arguments = Mapping[str, Any]
"""The keyword arguments of a call."""
_NO_VALUES = ValueStore(VALUES_DIR)
_ARGUMENTS_TEMPLATE = "{{ params.args }}"


class PreparedCall(NamedTuple):
    """A call that later changes to its arguments do not affect. `run` is its run's request, as JSON text."""

    function: RemoteFunction
    run: str


def prepare_call(
    function: WorkerFunction, args: Sequence[Any], kwargs: Arguments, *,
    key: str | None = None, once: bool = False, task: Mapping[str, Any] | None = None,
) -> PreparedCall:  # fmt: skip
    """Check and encode a call. `Client.submit_call` describes the arguments and the errors."""
    if isinstance(args, (str, bytes, Mapping)):
        raise TypeError(f"args must be a list of positional arguments, not a {type(args).__name__}")
    remote = RemoteFunction.create(function, once=once, task=task)
    if not isinstance(function, str):
        return remote.prepare(bind_arguments(function.function, args, kwargs)[0], key)
    if args:
        raise TypeError(f"a call by name takes only keyword arguments; name them, or pass the task {function} itself")
    return remote.prepare(kwargs, key)


def prepare_map(function: WorkerFunction, keywords: Arguments) -> tuple[Iterator[PreparedCall], int]:
    """Return the calls for the keywords of `Client.map`, and how many may be in flight."""
    iterables, options = split_options(function, keywords, "in_flight", "once", "task")
    in_flight = options.pop("in_flight", requests.DEFAULT_IN_FLIGHT)
    remote = RemoteFunction.create(function, **options)
    return map(remote.prepare, remote.zip_arguments(iterables, in_flight)), in_flight


def split_options(function: WorkerFunction, keywords: Arguments, *names: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the arguments among some keywords, and the options. A parameter of a task goes before an option."""
    options = {name: keywords[name] for name in names if name in keywords}
    if options and isinstance(function, TaskFunction):
        parameters = read_signature(function.function).parameters
        options = {name: value for name, value in options.items() if name not in parameters}
    return {name: value for name, value in keywords.items() if name not in options}, options


@dataclass(frozen=True, slots=True)
class RemoteFunction:
    """A function on a user's own worker, wrapped in a single-task workflow with the parameter `args`."""

    name: str
    definition: str
    is_encoded: bool = False
    """Whether it takes and returns Python values, and not only JSON."""

    @classmethod
    def create(
        cls, function: WorkerFunction, *, once: bool = False, task: Mapping[str, Any] | None = None
    ) -> RemoteFunction:
        """Build the workflow for a function. `task` holds additional task fields, such as `retries` and `timeout`."""
        if isinstance(function, str):
            fields: dict[str, Any] = {"call": {"function": function}}
        elif getattr(function, "settings", {}).get("worker"):
            fields = FieldBuilder(function.settings, {}, id).build_call_fields(function.__name__)
        else:
            raise TypeError(f"{function!r} has no worker; use @task(worker=…), or call it with warrener.Executor")
        name = fields["call"]["function"]
        call = fields["call"] | {"args": _ARGUMENTS_TEMPLATE}
        call |= {"once": True} if once else {}
        text = json.dumps(
            {key: value for key, value in (task or {}).items() if value is not None}, default=timedelta.total_seconds
        )
        workflow = {
            "workflow": sanitize_name(name, "call"),
            "params": {"args": {"type": "object"}},
            "tasks": {_name_task(name): {**fields, "call": call, **json.loads(text)}},
        }
        return cls(name, requests.serialize_definition(workflow), is_encoded="is_encoded" in call)

    @classmethod
    def find(cls, definition: Mapping[str, Json]) -> RemoteFunction | None:
        """Return the function of a workflow that `create` has built, or None for any other workflow."""
        match [*definition.get("tasks", {}).items()]:
            case [(task, {"call": {"function": str(name), "args": args} as call})]:
                if (task, args) == (_name_task(name), _ARGUMENTS_TEMPLATE):
                    return cls(name, json.dumps(definition), is_encoded=bool(call.get("is_encoded")))
        return None

    @property
    def task(self) -> str:
        """The name of the task of its runs."""
        return _name_task(self.name)

    def prepare(self, args: Arguments, key: str | None = None) -> PreparedCall:
        """Encode a call, or raise `SerializationError` or `InvalidWorkflowError`."""
        if self.is_encoded:
            encode = Encoder(ConstantStore()).encode
            args = {name: encode(value, UNLIMITED, name=f"the argument {name}") for name, value in args.items()}
        return PreparedCall(self, requests.serialize_run(requests.build_run_request({"args": dict(args)}, key=key)))

    def zip_arguments(self, arguments: Mapping[str, Iterable[Json]], in_flight: int) -> Iterator[Arguments]:
        """Return an iterator over the arguments of each call in a `map`. It stops with the shortest iterable.

        Raises:
            TypeError: If there are no arguments, an argument is not an iterable of values, or `in_flight` is below 1.
        """
        if not arguments or in_flight < 1:
            raise TypeError(
                f"map of {self.name} needs at least one iterable argument, and in_flight must be at least 1"
            )
        for name, values in arguments.items():
            if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Iterable):
                raise TypeError(
                    f"{name} of {self.name} must be a list or another iterable with a value for each call, not a"
                    f" {type(values).__name__}; itertools.repeat(…) gives all calls the same value"
                )
        return (dict(zip(arguments, values, strict=True)) for values in zip(*arguments.values(), strict=False))

    async def read_value(
        self, result: RunResult, send: Callable[[HttpRequest], Awaitable[Json]], *, is_own: bool
    ) -> Any:
        """Return what a call has returned. `is_own` says whether the server's pickles may be loaded.

        It raises the errors of `get_output`. If the function has raised an exception, that is their cause.
        """
        if not self.is_encoded:
            return self.get_output(result)
        decode = Decoder(_NO_VALUES, may_import=False, trusts_all=is_own).decode
        try:
            return decode(self.get_output(result))
        except TaskFailedError as failure:
            try:
                task = await send(HttpRequest("GET", requests.build_path("runs", result.run, "tasks", self.task)))
            except WarrenerError:  # The caller must learn of the failure in any case.
                task = {}
            encoded = task.get("exception")
            raise failure from (decode_exception(encoded, self.name, decode) if isinstance(encoded, dict) else None)

    def get_output(self, result: RunResult) -> Json:
        """Return the function's return value from the result of its run.

        Raises:
            TaskFailedError: If the run failed or was cancelled. The error carries the cause and the message.
            NotFoundError: If the run is no longer in the database.
            GatewayUnavailableError: If the gateway cannot return the stored output.
        """
        if result.state == RunState.SUCCEEDED:
            if result.outputs is None:
                raise GatewayUnavailableError(
                    f"{self.name}: run {result.run} has succeeded, but the gateway cannot return its output, "
                    "which is corrupt or too large"
                )
            return next(iter(result.outputs.values()), None)  # A skipped call has no output.
        if result.state is None:
            raise NotFoundError(
                f"{self.name}: run {result.run} and its result are no longer in the database; "
                "raise WARRENER_RUN_RETENTION to keep results for longer"
            )
        cancelled = result.state == RunState.CANCELLED
        cause = FailureCause.CANCELLED if cancelled else FailureCause.ERROR
        if result.cause in set(FailureCause):
            cause = FailureCause(result.cause)
        message = result.message or f"the run {'was ' * cancelled}{result.state}"
        raise TaskFailedError(cause, f"{self.name} (run {result.run}): {message}", exit_code=result.exit_code)


def _name_task(function: str) -> str:
    return function.rpartition(".")[2].strip("_") or "call"
