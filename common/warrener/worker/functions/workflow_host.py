"""Executes a workflow that has the option `worker`, in a process that has imported it. See `workflow_turns.py`.

The function runs in a thread, which is blocked between its turns. It cannot be known whether the function has changed
a database, so it is never released during a wait. It is replayed only if its process is lost.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Mapping, Sequence
from queue import SimpleQueue
from typing import Any, NoReturn

from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.sdk import variables
from warrener.sdk.caller.random_streams import seed_workflow
from warrener.sdk.caller.state import Caller, record_baseline
from warrener.sdk.credentials import CREDENTIALS
from warrener.sdk.django_sites import close_old_connections, is_django_ready
from warrener.sdk.encoding import STATE_ARGUMENT, VALUES_DIR
from warrener.sdk.exceptions import encode_exception
from warrener.sdk.futures import PROCESS_RUNNER, CancelledError
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.storage import ValueStore
from warrener.sdk.values.serialization import Encoder
from warrener.sdk.workflow_function.call_values import CallValues, Source
from warrener.sdk.workflow_function.calls import Call
from warrener.sdk.workflow_function.driver import Driver
from warrener.sdk.workflow_function.streams import StreamSilencer

_MAX_MESSAGE_LENGTH = 4_000
_NO_JOBS = 'a workflow with worker= can call only tasks that have a worker too, such as @task(worker="default")'


class _LongLivedCaller(Caller):
    """Tells a call only which variables the workflow has changed, which makes its worker refuse it.

    The other variables differ between the processes of a worker, so they must not identify a call in a replay.
    """

    def capture(self, function: Any, **options: Any) -> dict[str, Any]:
        changed = super().capture(function, **options).get(STATE_ARGUMENT, {}).get("values")
        changed = {name: value for name, value in (changed or {}).items() if not _is_cache_of_django(name)}
        return {STATE_ARGUMENT: {"values": changed}} if changed else {}


def _is_cache_of_django(variable: str) -> bool:
    """Return whether a variable is one of those that Django fills when a model or a setting is first used."""
    return "._meta" in variable or type(variables.read(variable)).__module__.startswith("django.")


class WorkflowHost:
    """The `Host` of one execution of a workflow function. `request` is that of its first turn.

    Attributes:
        has_ended: Whether the function has ended.
    """

    def __init__(self, workflow: Any, args: Sequence[Any], kwargs: Mapping[str, Any], request: dict[str, Any]) -> None:
        self.has_ended = False
        self._workflow = workflow
        self._request = request
        self._key = next(iter(request["state_keys"]), "")
        directory = request["directory"]
        self._values = CallValues(
            self, f"{directory}/results/{VALUES_DIR}", f"{directory}/support/{VALUES_DIR}", request["pickle_key"],
            self._key,
        )  # fmt: skip
        self._values.max_result_bytes = MAX_OUTPUT_BYTES  # A stored result could be read only through a job worker.
        self._silencer = StreamSilencer()
        self._messages = SimpleQueue[Mapping[str, Any]]()
        self._replies = SimpleQueue[dict[str, Any]]()
        threading.Thread(target=self._run, args=[args, kwargs], name="warrener-workflow", daemon=True).start()

    def exchange(self, message: Mapping[str, Any]) -> dict[str, Any]:
        """Let the function go on with a message from the worker, and return its next one."""
        self._messages.put(message)
        return self._replies.get()

    def _run(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        threads = {*threading.enumerate()}
        try:
            self._driver = Driver(self, self._values, self._request["run"], {})  # It belongs to this thread.
            self._start_turn(self._messages.get())
            seed_workflow(self._request["run"], is_imported=False)
            baseline = record_baseline(self._workflow.__module__)
            self._caller = _LongLivedCaller(baseline, self._values.store, None, self._key)
            CREDENTIALS.add(self._request["masks"])
            PROCESS_RUNNER.append(self._driver)
            end, error = self._driver.run(self._workflow, args, kwargs)
            if error is not None:
                end |= self._describe_error(error, is_logged=isinstance(error, CancelledError) or end["failed_calls"])
            PROCESS_RUNNER.clear()
            self._silencer.close()
            for generator in filter(None, map(sys.modules.get, ("random", "numpy.random"))):
                generator.seed()  # Later calls in this process must not draw numbers that follow from the run's ID.
            if is_django_ready():
                close_old_connections()
        except BaseException as problem:  # noqa: BLE001 - the worker must get an answer
            self.abort("".join(traceback.format_exception_only(problem)).strip())
        self.has_ended = True
        is_reusable = {*threading.enumerate()} <= threads and not self._request["masks"]
        self._replies.put({"turn": {"end": end}, "is_reusable": is_reusable})

    def _describe_error(self, error: BaseException, *, is_logged: bool) -> dict[str, Any]:
        secrets = [*self._request["masks"], *self._values.masks]
        redact = SecretRedactor(secrets).redact_text
        details = redact("".join(traceback.format_exception(error)))
        if not is_logged:
            sys.stderr.write(details)

        def encode(store: ValueStore) -> dict[str, Any]:
            encoder = Encoder(store, pickle_key=self._request["pickle_key"], secret_key=self._key)
            return encode_exception(error, details, encoder, secrets=secrets)

        summary = redact("".join(traceback.format_exception_only(error)).strip())
        return {**self._values.encode_exception(encode), "error": _shorten(summary)}

    def _ask(self, reply: dict[str, Any]) -> Mapping[str, Any]:
        self._replies.put(reply)
        return self._messages.get()

    def _stop(self, reply: dict[str, Any]) -> NoReturn:
        """Send a last message, after which the worker kills this process. An exception would run `finally` blocks."""
        while True:
            self._ask(reply)

    def _start_turn(self, message: Mapping[str, Any]) -> None:
        if not self._driver.receive(message["entries"], message["replayed"]):
            self._stop({"restart": True})

    def end_turn(self, turn: dict[str, Any]) -> None:
        for call in turn["calls"]:
            if "shell" in call.get("task", ()):
                self.abort(f"{call['name']} is a command, but {_NO_JOBS}")
        self._start_turn(self._ask({"turn": turn}))

    def abort(self, message: str) -> NoReturn:
        self.set_replaying(is_replaying=False)
        self._stop({"turn": {"end": {"error": _shorten(message)}}})

    def set_replaying(self, *, is_replaying: bool) -> None:
        self._silencer.set_silent(is_silent=is_replaying)

    def is_safe_to_replay(self) -> bool:
        return False

    def fetch(self, node: Any, source: Source) -> None:
        self._ask({"fetch": node, "sources": [source]})

    def deliver(self, sources: Sequence[Source], paths: Sequence[str], outputs: Sequence[str]) -> None:
        """Do nothing, because its calls have no output files."""

    def match_outputs(self, source: Source, pattern: str) -> list[str]:  # noqa: ARG002
        return []

    def locate_caller(self) -> str:
        for frame, line in traceback.walk_stack(sys._getframe()):  # noqa: SLF001
            module = sys.modules.get(frame.f_globals.get("__name__", ""))
            if module is not None and (is_user_module(module) or module.__name__ == self._workflow.__module__):
                return f"{module.__name__}:{line}"
        return ""

    def get_caller(self) -> Caller:
        return self._caller

    def choose_signature(self, own: str, digest: str) -> str:  # noqa: ARG002
        return own

    def find_lost_file(self, call: Call) -> str:  # noqa: ARG002
        return ""

    def find_changed_input(self, call: Call) -> str:  # noqa: ARG002
        return ""

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        if not task.settings.get("worker"):
            self.abort(f"{self.locate_caller()}: {task.__name__} has no worker, but {_NO_JOBS}")
        return {"function": f"{task.__module__}:{task.__qualname__}"}, {}


def _shorten(message: str) -> str:
    return message.encode("utf-8", "replace").decode()[:_MAX_MESSAGE_LENGTH]
