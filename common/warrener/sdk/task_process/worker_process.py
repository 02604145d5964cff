"""The calls of `@task(worker=…)` in a process that one run has started. `warrener.sdk.call_server` makes them.

It is started like a function job, and each call has a `JobRequest`. But it makes many calls, so it imports each module
once.

The process takes its caller's state once: each variable when the first call reads it, and the rest with the first call.
Its calls then share their own changes, as in plain Python. The driver rejects a call that would need another state.
"""

from __future__ import annotations

import inspect
import json
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import Any, NoReturn, cast

from warrener.sdk import variables
from warrener.sdk.call_server import CallServer, Channel, ServedCall, connect, current_call
from warrener.sdk.caller.random_streams import separate_streams
from warrener.sdk.caller.state import (
    ImportValues,
    apply_changes,
    format_own_variables,
    format_variables,
    take_import_values,
)
from warrener.sdk.encoding import (
    FUNCTION_ARGUMENT,
    STATE_ARGUMENT,
    VARIABLES_ARGUMENT,
    SerializationError,
    drop_hidden_arguments,
)
from warrener.sdk.job_protocol import JobAnswer, JobRequest
from warrener.sdk.task_process.finalization import finalize
from warrener.sdk.task_process.job import FunctionCall, add_changes, bind_positional, configure_logging
from warrener.sdk.task_process.job_effects import JOB_EVENTS, WorkerCallEffects
from warrener.sdk.values.call_results import capture_copy, encode_result
from warrener.sdk.values.changed_variables import VariableWatcher
from warrener.sdk.values.serialization import INLINE_BYTES, INLINE_ITEM_BYTES
from warrener.sdk.watching.audit_events import Access, subscribe
from warrener.sdk.watching.file_access import iter_paths
from warrener.sdk.watching.side_effects import UNKNOWN_CALL


class _Call(FunctionCall, ServedCall):
    """A call of the run's code."""

    def __init__(self, process: _Process, number: int, request: dict[str, Any]) -> None:
        job_request = cast("JobRequest", request)
        FunctionCall.__init__(self, job_request)
        ServedCall.__init__(self, process.channel, number, request)
        self.effects = WorkerCallEffects(job_request, self.locate_caller, process.refuse)
        self._process = process

    def load(self) -> Callable[[], Any]:
        """Return the function with its arguments, after importing it and taking the state that it needs."""
        process = self._process
        process.first = process.first or self
        self.effects.check_packaged_files(has_run=False)
        if process.first is self:
            self._prepare_imports(process.note_import)
            self.take_constants_from(self.find_callers_imports())
        self.sources = process.first.sources
        nodes = self._request["kwargs"]
        key = json.dumps([self._request["function"], nodes.get(FUNCTION_ARGUMENT)])
        if key not in process.functions:
            process.functions[key] = self.load_function(), self._location
            configure_logging()
        function, self._location = process.functions[key]
        self._take_state(process, function)
        if self._request["is_dynamic"]:
            process.variables.watch_namespaces(function)
        kwargs = {name: self._decode_argument(None, name, node) for name, node in drop_hidden_arguments(nodes).items()}
        self._watch_arguments(None, kwargs)
        self.effects.start_call([], [*map(os.path.abspath, iter_paths(kwargs))])
        args = bind_positional(function, getattr(inspect.unwrap(function), "__code__", None), kwargs)
        process.watch_other_threads(self)
        return partial(function, *args, **kwargs)

    def _take_state(self, process: _Process, function: Any) -> None:
        """Take the caller's values of the variables that no earlier call has read. The driver checks the others."""
        digests = self.decode_hidden_argument(VARIABLES_ARGUMENT)
        new = {name: digest for name, digest in digests.items() if name not in process.taken}
        if process.has_state and not new:
            return
        state = self.decode_hidden_argument(STATE_ARGUMENT)
        values = {name: value for name, value in state.get("values", {}).items() if name in new}
        imported = {name: digest for name, digest in new.items() if name not in values and not process.is_rebound(name)}
        source = ImportValues(state["imports"]) if state.get("imports") else None
        directory = cast("str", self._request["directory"])
        try:
            taken = take_import_values(imported, source, directory, process.variables.own)
            apply_changes({"values": values} if process.has_state else state, is_private=False)
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None
        own = [name for name, has_value in taken.items() if not has_value]
        blocked = self._block_changing_variables(own, process.refuse)
        if kept := format_variables(name for name in own if name not in blocked):
            self.send(stream="stderr", text=f"warning: {format_own_variables(kept)}\n")
        if self._request["is_dynamic"]:
            process.variables.watch({name: new[name] for name in new if name not in blocked}, state, source, directory)
        if not process.has_state:
            separate_streams(self._request["task"].partition("/")[2], self._list_variables(function))
        process.has_state = True
        process.taken.update(new)

    def _list_changed_variables(self) -> list[list[Any]]:
        return self._process.variables.list_changes(self.decode_hidden_argument(VARIABLES_ARGUMENT))

    def encode_result(self, result: Any) -> Any:
        try:
            encoder = self.create_encoder(self._store, partial(capture_copy, self._store))
            node = encode_result(result, encoder, INLINE_ITEM_BYTES if self._request["is_item"] else INLINE_BYTES)
            return add_changes(node, self._list_changed_arguments() + self._list_changed_variables())
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None

    def end(self) -> None:
        self.effects.check_packaged_files(has_run=True)
        with suppress(OSError):  # The write log then says that its files may still be changing.
            self.effects.end_call()


class _Process:
    """What the calls of this process share.

    Attributes:
        first: The first call, which has prepared the imports.
        functions: The functions that have been loaded, each with its location.
        has_state: Whether the process has taken the caller's environment, directory and seeds.
        taken: The variables for which it has taken the caller's value.
        variables: Watches those.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.first: _Call | None = None
        self.functions: dict[str, tuple[Any, str]] = {}
        self.has_state = False
        self.taken: set[str] = set()
        self.variables = VariableWatcher(is_long_lived=True)
        self._imported_ids: dict[str, int] = {}
        self._server = CallServer(channel, partial(_Call, self))
        self._other_effects: WorkerCallEffects | None = None

    def serve(self) -> None:
        """Make calls until the worker closes the socket."""
        subscribe(JOB_EVENTS, self._pass_on)
        self._server.serve()
        self.variables.close()
        finalize()
        if self._other_effects is not None:
            self._other_effects.end_call()

    def watch_other_threads(self, call: _Call) -> None:
        """Watch the threads that the user's code has started, in which the call is not known."""
        if self._other_effects is None:
            own = cast("JobRequest", call.request)
            request: JobRequest = {**own, "attempt": f"{own['attempt']}-threads", "writer": UNKNOWN_CALL}
            effects = WorkerCallEffects(request, call.locate_caller, self.refuse)
            effects.start_call([], [])
            self._other_effects = effects

    def refuse(self, message: str) -> NoReturn:
        """Fail all calls at once, for example because an import is about to destroy a file."""
        answer: JobAnswer = {"error": message, "retry": False}
        for call in [*self._server.calls.values()]:
            call.send(answer=answer)
        os._exit(1)

    def _pass_on(self, access: Access) -> None:
        call = current_call.get()
        effects = call.effects if isinstance(call, _Call) and not call.has_ended else self._other_effects
        if effects is not None:
            effects.receive(access)

    def note_import(self, module: ModuleType) -> None:
        self._imported_ids.update((one.name, id(one.value)) for one in variables.iter_variables(module))

    def is_rebound(self, name: str) -> bool:
        """Return whether a call has assigned a variable, such as a model that it has loaded for later calls."""
        return name in self._imported_ids and self._imported_ids[name] != id(variables.read(name))


def main() -> NoReturn:
    """Serve the calls of the worker that has started this process, and exit."""
    try:
        _Process(connect()).serve()
    finally:
        os._exit(0)
