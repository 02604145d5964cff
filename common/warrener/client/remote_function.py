"""Turns the call of a function on a user's own worker into a run with one task, and that run's result into a value."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.api.runs import RunResult
from warrener.client import requests
from warrener.core.errors import FailureCause, GatewayUnavailableError, NotFoundError, TaskFailedError
from warrener.formats.durations import parse_duration
from warrener.formats.json_utils import Json, dump_json
from warrener.model.ids import sanitize_name
from warrener.model.run_states import RunState
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.django_sites import to_plain_values
from warrener.sdk.encoding import POSITIONAL_ARGUMENT
from warrener.sdk.introspection.signatures import bind_arguments, is_wrapped, read_signature
from warrener.sdk.storage import ConstantStore
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener.sdk.values.serialization import Encoder
from warrener.sdk.workflow_function.task_fields import FieldBuilder

if TYPE_CHECKING:
    from warrener.packaging.uploads import Upload

WorkerFunction = str | TaskFunction[..., Any]
"""A task that has the option `worker`, or its name as `app.function`."""
Arguments = Mapping[str, Any]
"""The keyword arguments of a call."""
_ARGUMENTS_TEMPLATE = "{{ params.args }}"
_MAX_INLINE_BYTES = 400 * 1024
"""The size of the arguments above which the largest are uploaded. A worker then needs the gateway's address."""


class PreparedCall(NamedTuple):
    """A call that later changes to its arguments do not affect.

    Attributes:
        function: Its function.
        run: The request for its run, as JSON text.
        upload: Its large arguments, which must be uploaded first.
        state_key: The key of its secret arguments, if it has any. See `with_sealed_key`.
    """

    function: RemoteFunction
    run: str
    upload: Upload | None = None
    state_key: str = ""

    def starting_at(self, time: datetime) -> PreparedCall:
        """Return this call with the earliest time at which it may start."""
        return self._replace(run=f'{self.run[:-1]},"not_before":"{time.astimezone(UTC).isoformat()}"}}')

    def with_sealed_key(self, sealed: str) -> str:
        """Return the definition to submit, given the sealed form of `state_key`."""
        workflow = json.loads(self.function.definition)
        workflow["tasks"][self.function.task]["call"]["state_key"] = sealed
        return dump_json(workflow)


def prepare_call(
    function: WorkerFunction, args: Sequence[Any], kwargs: Arguments, *,
    key: str | None = None, once: bool = False, task: Mapping[str, Any] | None = None,
) -> PreparedCall:  # fmt: skip
    """Check and encode a call. `Client.submit_call` describes the arguments and the errors."""
    if isinstance(args, (str, bytes, Mapping)):
        raise TypeError(f"args must be a list of positional arguments, not a {type(args).__name__}")
    if not isinstance(task or {}, Mapping):
        raise TypeError(f'task must be a mapping of task fields, such as {{"retries": 2}}, not {task!r:.60}')
    _check_function(function)
    if isinstance(function, str):
        given = values = {**kwargs, POSITIONAL_ARGUMENT: [*args]} if args else kwargs
    else:
        args, kwargs = to_plain_values([(*function.bound_arguments, *args), dict(kwargs)])
        has_wrapper = is_wrapped(function.function)
        given, values = bind_arguments(function.function, args, kwargs, is_partial=has_wrapper)
        if has_wrapper and args:  # They keep their names, by which secrets are recognized.
            given[POSITIONAL_ARGUMENT] = len(args)
    options = {name: value for name, value in (task or {}).items() if value is not None}
    fields = json.dumps(options, default=timedelta.total_seconds) if options else "{}"
    remote = _find_shared_function(function, once, fields) or RemoteFunction.create(function, values, once, fields)
    call = remote.prepare(given, key, is_inline=is_dispatcher(function))
    delay = None if isinstance(function, str) else function.settings.get("delay")
    return call if delay is None else call.starting_at(_compute_start(delay))


def _compute_start(delay: datetime | timedelta | float | str) -> datetime:
    if isinstance(delay, datetime):
        if delay.tzinfo is None:
            raise ValueError(f"delay: {delay} has no time zone; give it one, or pass a duration")
        return delay
    try:
        is_past = isinstance(delay, (int, float)) and delay < 0
        return datetime.now(UTC) + (delay if isinstance(delay, timedelta) else parse_duration(0 if is_past else delay))
    except ValueError as error:
        raise ValueError(f"delay: {error}") from None


def is_dispatcher(function: object) -> bool:
    """Return whether a function stands for others, as the one that runs Django's Tasks does.

    The option `name` says for which. Any process reads the arguments of its calls from the parameters of their runs.
    """
    return getattr(function, "is_dispatcher", False)


def prepare_map(
    function: WorkerFunction, args: Sequence[Any], keywords: Arguments
) -> tuple[Iterator[PreparedCall], int]:
    """Return the calls for the arguments of `Client.map`, and how many may be in flight. The shortest iterable ends it.

    Raises:
        TypeError: If there are no arguments, an argument is not an iterable of values, or `in_flight` is below 1.
    """
    _check_function(function)
    named, options = split_options(function, keywords, "in_flight", "once", "task")
    iterables = {f"argument {number}": values for number, values in enumerate(args, 1)} | named
    name = function if isinstance(function, str) else function.__name__
    max_parallel = None if isinstance(function, str) else function.settings.get("max_parallel")
    in_flight = options.pop("in_flight", requests.DEFAULT_IN_FLIGHT)
    if not iterables or in_flight < 1:
        raise TypeError(f"map of {name} needs at least one iterable argument, and in_flight must be at least 1")
    for parameter, values in iterables.items():
        if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Iterable):
            raise TypeError(
                f"{parameter} of {name} must be a list or another iterable with a value for each call, not a"
                f" {type(values).__name__}; itertools.repeat(…) gives all calls the same value"
            )
    calls = (
        prepare_call(function, values[: len(args)], dict(zip(named, values[len(args) :], strict=True)), **options)
        for values in zip(*iterables.values(), strict=False)
    )
    return calls, min(in_flight, max_parallel or in_flight)


def _check_function(function: WorkerFunction) -> None:
    if not (isinstance(function, str) or getattr(function, "settings", {}).get("worker")):
        raise TypeError(f"{function!r} has no worker; use @task(worker=…), or call it with warrener.Executor")
    if not isinstance(function, str) and function.settings.get("needs"):
        raise TypeError(f"needs= takes the futures of a workflow; wait for the other call before {function.__name__}")


@lru_cache(maxsize=256)
def _find_shared_function(function: WorkerFunction, once: bool, fields: str) -> RemoteFunction | None:  # noqa: FBT001
    """Return the workflow for all calls of a function, or None if its options have placeholders for arguments."""
    try:
        return RemoteFunction.create(function, {}, once, fields)
    except ValueError:
        return None


_OPTION_TYPES = {"in_flight": int, "once": bool, "task": Mapping}


def split_options(function: WorkerFunction, keywords: Arguments, *names: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the arguments among some keywords, and the options. A parameter of a task goes before an option.

    Raises:
        TypeError: If a keyword is a parameter of the task, but its value would also suit the option.
    """
    options = {name: keywords[name] for name in names if name in keywords}
    if options and isinstance(function, TaskFunction):
        parameters = read_signature(function.function).parameters
        for name in options.keys() & parameters:
            if isinstance(options.pop(name), _OPTION_TYPES[name]):
                raise TypeError(
                    f"{name} is both an option and a parameter of {function.__name__}; use submit_call, with "
                    f"{name}=… for the option, or kwargs={{{name!r}: …}} for the parameter"
                )
    return {name: value for name, value in keywords.items() if name not in options}, options


@dataclass(frozen=True, slots=True)
class RemoteFunction:
    """A function on a user's own worker, wrapped in a single-task workflow with the parameter `args`.

    Attributes:
        name: Its name as `app.function`.
        task: The name of the workflow's task.
        definition: The workflow as JSON text.
        is_by_name: Whether it takes and returns only JSON, and not Python values.
    """

    name: str
    task: str
    definition: str
    is_by_name: bool

    @classmethod
    def create(cls, function: WorkerFunction, values: Arguments, once: bool, other_fields: str) -> RemoteFunction:  # noqa: FBT001
        """Build the workflow for a function, or raise `ValueError`.

        Args:
            function: The function.
            values: The arguments that the placeholders in its options name.
            once: See `Client.submit_call`.
            other_fields: Additional task fields as JSON text, such as `retries` and `timeout`.
        """
        options = json.loads(other_fields)
        if isinstance(function, str):
            given = [*options, "once"] if once else [*options]
            fields: dict[str, Any] = {"call": {"function": function, "has_json_result": True, "given_options": given}}
            task = None
        else:
            settings = {**function.settings, "delay": None}  # It belongs to the run, so that calls share a definition.
            fields = FieldBuilder(settings, values, id).build_call_fields(function.__name__)
            task = function.settings.get("name")
        name = fields["call"]["function"]
        task = task or name.rpartition(".")[2].strip("_") or "call"
        call = fields["call"] | {"args": _ARGUMENTS_TEMPLATE} | ({"once": True} if once else {})
        workflow = {
            "workflow": sanitize_name(f"{name.partition('.')[0]}.{task}" if is_dispatcher(function) else name, "call"),
            "params": {"args": {"type": "object"}},
            "tasks": {task: {**fields, "call": call, **options}},
        }
        return cls(name, task, requests.serialize_definition(workflow), isinstance(function, str))

    @classmethod
    def find(cls, definition: Mapping[str, Json]) -> RemoteFunction | None:
        """Return the function of a workflow that `create` has built, or None for any other workflow."""
        match [*definition.get("tasks", {}).items()]:
            case [(task, {"call": {"function": str(name), "args": args} as call})] if args == _ARGUMENTS_TEMPLATE:
                is_by_name = call.get("has_json_result") or not call.get("is_encoded")
                return cls(name, task, json.dumps(definition), is_by_name)
        return None

    def prepare(self, args: Arguments, key: str | None = None, *, is_inline: bool = False) -> PreparedCall:
        """Encode a call, or raise `SerializationError` or `InvalidWorkflowError`.

        With `is_inline`, a secret does not move the call's other arguments out of its message.
        """
        found = ArgumentSecrets("")
        call = self._encode(args, key, found, _MAX_INLINE_BYTES)
        if not found:
            return call
        from warrener.client.caller_key import get_caller_key

        # A repetition of an idempotency key must give the same call, also on another host.
        state_key = get_caller_key(Path.cwd()) if key is None else found.derive_key(key)
        # Secret arguments are sent twice: with asterisks, and encrypted.
        max_bytes = _MAX_INLINE_BYTES if is_inline else _MAX_INLINE_BYTES // 3
        return self._encode(args, key, ArgumentSecrets(state_key), max_bytes)._replace(state_key=state_key)

    def _encode(self, args: Arguments, key: str | None, secrets: ArgumentSecrets, max_bytes: int) -> PreparedCall:
        if self.is_by_name:
            run = _serialize_run(args, key)
            args = json.loads(run)["params"]["args"]
            if len(run) <= max_bytes:
                secrets.check_named(None, args)
                return PreparedCall(self, _serialize_run(secrets.hide(args), key) if secrets.key else run)
        store = ConstantStore()
        encoder = Encoder(store, secret_key=None, secrets=secrets)
        # The encoder's limit is approximate, and halved for bytes.
        nodes = {
            name: encoder.encode(value, 2 * max_bytes, name=f"the argument {name}", parameter=name)
            for name, value in args.items()
        }
        nodes = secrets.hide(_shrink(nodes, encoder, max_bytes))
        if not (store.files or self.is_by_name):
            return PreparedCall(self, _serialize_run(nodes, key))
        from warrener.packaging.uploads import Upload

        upload = Upload.from_contents(store.files)
        workflow = json.loads(self.definition) | {"code": upload.code}
        workflow["tasks"][self.task]["call"] |= {"is_encoded": True, "code": upload.digest}
        return PreparedCall(replace(self, definition=dump_json(workflow)), _serialize_run(nodes, key), upload)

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


def _serialize_run(args: Arguments, key: str | None) -> str:
    return requests.serialize_run(requests.build_run_request({"args": dict(args)}, key=key))


def _shrink(nodes: dict[str, Json], encoder: Encoder, free_bytes: int) -> dict[str, Json]:
    """Return encoded arguments that fit into a message. The largest ones are stored, as are those that are too deep."""
    kept = {}
    for name in sorted(nodes, key=lambda name: len(dump_json(nodes[name]))):
        kept[name] = encoder.shrink(nodes[name], free_bytes)
        free_bytes -= len(dump_json(kept[name]))
    return {name: kept[name] for name in nodes}
