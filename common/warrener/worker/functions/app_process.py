"""The calls in a process of a worker that the user runs. `warrener.sdk.call_server` makes them.

The process imports the modules, and sends one message with their `functions` and `files`, or with an `error`. That of
a site then only starts forks, which make the calls; see `forks.py`. Besides
the common fields, a request has:

    body           the call's `FunctionCallSpec`
    directory      see `CallFiles.directory`; it is missing for a call from YAML, whose values are all inline JSON
    pickle_key     see `warrener.sdk.pickling`
    trusts_caller  whether all pickles among the arguments may be loaded
    state_keys     see `warrener.sdk.state_encryption`
    masks          the secrets among the arguments
    retries        the task's retry policy, unless this is its last try
    is_item        whether the call is an item of a map
    entries        only for a turn of a workflow, with `replayed`; see `workflow_turns.py`
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from warrener.core.concurrency import get_loop_factory
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.system.process_settings import set_oom_score
from warrener.model.ids import sanitize_name
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.sdk.call_server import CallServer, Channel, ServedCall, connect, open_channel
from warrener.sdk.caller.task_logging import show_own_records
from warrener.sdk.django_sites import check_connections_before_use, close_all_connections
from warrener.sdk.encoding import (
    FAILURE_DIR,
    POSITIONAL_ARGUMENT,
    VALUES_DIR,
    SerializationError,
    drop_hidden_arguments,
    get_tag,
)
from warrener.sdk.exceptions import encode_exception, list_class_names
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.state_encryption import add_keys
from warrener.sdk.storage import ValueStore, build_reference
from warrener.sdk.task_process.job import bind_positional, decode_parameters
from warrener.sdk.values.call_results import capture_copy, encode_result
from warrener.sdk.values.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, Decoder, Encoder
from warrener.worker import results
from warrener.worker.functions.call_starts import prepare_start
from warrener.worker.functions.forks import MARKER_ENV_VAR, serve_forks
from warrener.worker.functions.kept_sources import import_kept_sources
from warrener.worker.functions.registry import RegisteredFunction, load_functions

if TYPE_CHECKING:
    from warrener.worker.functions.workflow_host import WorkflowHost

_EXCEPTION_BYTES = MAX_OUTPUT_BYTES // 2
"""How much of the exception of a call from a client is inline, so that it needs no store."""
_stop_signals: list[int] = []
_workflows: list[WorkflowHost] = []
"""The latest workflow function that this process has started."""


class _Call(ServedCall):
    """A call of one of the worker's functions."""

    def __init__(
        self, channel: Channel, functions: Mapping[str, RegisteredFunction], number: int, request: dict[str, Any]
    ) -> None:
        super().__init__(channel, number, request)
        self._functions = functions
        self._body: dict[str, Any] = request["body"]
        self._earlier_signals = len(_stop_signals)

    def load(self) -> Callable[[], Any]:
        body = self._body
        function = self._functions.get(body["function"])
        if function is None:  # A module that it has imported late has changed.
            raise TaskFailedError(FailureCause.REJECTED, f"{body['function']} has been removed; restart the worker")
        if (function.workflow is not None) != ("entries" in self.request):
            kinds = ("a task", "a workflow") if function.workflow is None else ("a workflow", "a task")
            raise TaskFailedError(FailureCause.REJECTED, f"{function.name} is {kinds[0]}, but was called as {kinds[1]}")
        if _workflows and not _workflows[0].has_ended:  # The worker sends nothing else to its process.
            return partial(_workflows[0].exchange, self.request)
        kwargs = self._decode_arguments(function) if body.get("is_encoded") else body.get("args", {})
        args: Sequence[Any] = ()
        if body.get("has_json_result"):
            function.check_options(body.get("given_options", ()))
            args = kwargs.pop(POSITIONAL_ARGUMENT, ())
        elif POSITIONAL_ARGUMENT in kwargs:
            args = function.take_positional(kwargs, kwargs.pop(POSITIONAL_ARGUMENT))
        elif body.get("is_encoded"):
            args = bind_positional(function.call, function.code, kwargs)
        function.check_arguments(args, kwargs)
        if body.get("has_parameters") and function.workflow is None and not function.has_schedule:
            raise TaskFailedError(
                FailureCause.UNKNOWN_FUNCTION,
                f"{function.path} has no schedule in the worker's code; if you have removed it, run `warrener "
                f"workflows undeploy {sanitize_name(function.name, '')}`",
            )
        if function.workflow is not None:
            from warrener.worker.functions.workflow_host import WorkflowHost

            _workflows[:] = [WorkflowHost(function.workflow, args, kwargs, self.request)]
            return partial(_workflows[0].exchange, self.request)
        return prepare_start(function, self.request["run"], args, kwargs)

    def encode_result(self, result: Any) -> Any:
        body = self._body
        if "entries" in self.request:
            return result
        if body.get("has_json_result") or not body.get("is_encoded"):
            return self._encode_json(result)
        store = self._open_store("results")
        encoder = self._create_encoder(store)
        try:
            if "reference" in body:
                return encode_result(result, encoder, INLINE_ITEM_BYTES if self.request["is_item"] else INLINE_BYTES)
            # What fits into a report needs no store. The encoder's limit is approximate, and halved for bytes.
            return encoder.shrink(encoder.encode(result, 2 * MAX_OUTPUT_BYTES, name="result"), MAX_OUTPUT_BYTES)
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"{body['function']}: {error}") from None

    def will_retry(self, error: BaseException) -> bool:
        from warrener.scheduling.retries import RetryPolicy

        if self.request["retries"] is None:
            return False
        failure = results.build_failure_from_error(error, 0.0)
        policy = RetryPolicy.model_validate(self.request["retries"])
        return policy.should_retry(str(failure.cause), failure.exit_code, list_class_names(type(error)))

    def describe_failure(self, error: BaseException) -> tuple[dict[str, Any], str]:
        failure = results.build_failure_from_error(error, 0.0)
        answer: dict[str, Any] = {"error": failure.message, "cause": failure.cause, "exit_code": failure.exit_code}
        answer["blames_host"] = failure.blames_host
        has_stopped_child = getattr(error, "returncode", None) in (-signal.SIGTERM, 128 + signal.SIGTERM)
        answer["was_signalled"] = has_stopped_child or len(_stop_signals) > self._earlier_signals
        if "directory" in self.request and isinstance(error, Exception) and not isinstance(error, TaskFailedError):
            encoder = self._create_encoder(self._open_store(f"results/{FAILURE_DIR}"))
            limit = INLINE_ITEM_BYTES if "reference" in self._body else _EXCEPTION_BYTES
            text = results.format_traceback_for_log(failure.message)
            answer["exception"] = encode_exception(error, text, encoder, limit=limit, secrets=self.request["masks"])
            if self._functions[self._body["function"]].is_dispatcher:  # Retries depend on the exception that it wraps.
                answer["exception"]["classes"] += getattr(error, "wrapped_classes", ())
        # The worker adds the traceback in the message to the log. That names only the messages of its causes.
        return answer, "".join(traceback.format_exception(error.__cause__)) if error.__cause__ else ""

    def _decode_arguments(self, function: RegisteredFunction) -> dict[str, Any]:
        request = self.request
        add_keys(request["state_keys"])
        decoder = Decoder(
            self._open_store("support"),
            may_import=False,
            pickle_key=request["pickle_key"],
            trusts_all=request["trusts_caller"],
        )
        try:
            nodes = drop_hidden_arguments(self._body.get("args", {}))
            if self._body.get("has_parameters"):
                return decode_parameters(function.call, nodes, decoder)
            return {name: decoder.decode(node) for name, node in nodes.items()}
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"{self._body['function']}: {error}") from None

    def _encode_json(self, result: Any) -> Any:
        """Return a result as plain JSON. For a call by name, a large one is stored, as is one that looks stored."""
        may_store = self._body.get("has_json_result")
        checked = results.build_success(result, 0.0, sys.maxsize if may_store else MAX_OUTPUT_BYTES)
        if checked.cause is not None:
            raise TaskFailedError(checked.cause, checked.message)
        if not may_store or (checked.output_bytes <= MAX_OUTPUT_BYTES and get_tag(checked.output) != "stored"):
            return checked.output
        data = json.dumps(checked.output).encode()
        return build_reference(self._open_store("results").write(lambda file: file.write(data)), "bytes")

    def _open_store(self, name: str) -> ValueStore:
        return ValueStore(f"{self.request['directory']}/{name}/{VALUES_DIR}")

    def _create_encoder(self, store: ValueStore) -> Encoder:
        return Encoder(
            store,
            capture_path=partial(capture_copy, store),
            pickle_key=self.request["pickle_key"],
            secret_key=next(iter(self.request["state_keys"]), None) if "reference" in self._body else None,
        )


def main() -> None:
    """Serve calls until the worker closes the socket. The first argument has the options as JSON."""
    options = json.loads(sys.argv[1])
    channel = connect()
    sys.argv[:] = options["argv"]
    set_oom_score(b"500")  # The OOM killer should choose this process rather than its worker.
    _note_stop_signals()
    os.register_at_fork(after_in_child=partial(signal.signal, signal.SIGTERM, signal.SIG_DFL))
    import_kept_sources()
    try:
        functions = load_functions(options["references"])
    except InvalidSettingsError as error:
        channel.send({"error": str(error)})
        sys.exit(1)
    __import__("logging")
    show_own_records()
    check_connections_before_use()
    is_prefork = options["is_first"] and all(function.is_prefork for function in functions.values())
    modules = {name: one for name, one in [*sys.modules.items()] if is_user_module(one) and hasattr(one, "__file__")}
    channel.send({
        "functions": {name: [function.is_async, function.isolate] for name, function in functions.items()},
        "files": {name: module.__file__ for name, module in modules.items()},
        "is_prefork": is_prefork,
    })  # fmt: skip
    if is_prefork:
        channel = _become_fork(channel, functions)
    CallServer(channel, partial(_Call, channel, functions), get_loop_factory() or asyncio.new_event_loop).serve()


def _note_stop_signals() -> None:
    """Survive a supervisor's signal to all processes. The worker lets the calls end, and then stops this one."""
    signal.signal(signal.SIGTERM, lambda number, _: _stop_signals.append(number))


def _become_fork(channel: Channel, functions: Mapping[str, RegisteredFunction]) -> Channel:
    """Start the worker's processes as forks of this one, and return the channel of each in that process."""
    if any(function.workflow for function in functions.values()):
        import_module("warrener.worker.functions.workflow_host")
    close_all_connections()
    fork = serve_forks(channel.socket)
    os.environ[MARKER_ENV_VAR] = fork.marker
    _note_stop_signals()
    if (numpy_random := sys.modules.get("numpy.random")) is not None:  # Unlike `random`, it does not notice a fork.
        numpy_random.seed()
    return open_channel(fork.channel_fd, fork.liveness_fd)
