"""Predicts the calls of a Python workflow, by executing its function here without executing any task.

Each call is assumed to succeed. The paths that a command will write are known in advance, and so is a cached result.
The function runs in a thread of its own, which is left blocked forever at the first value that is not known: an
exception would run its `finally` blocks.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import chdir, redirect_stdout
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, NoReturn

from warrener.api.runs import DryRunCall, DryRunView
from warrener.client.workflow_files import LoadedWorkflow
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.packaging.python_definitions import DefinitionBuilder
from warrener.packaging.user_code import convert_user_error, get_code, locate_caller
from warrener.sdk.caller.state import Caller, record_baseline
from warrener.sdk.futures import ACTIVE_RUNNER
from warrener.sdk.job_protocol import CATALOG_FILE
from warrener.sdk.state_encryption import create_key
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.packaged_files import GRAPH_FILE
from warrener.sdk.workflow_function.call_values import CallValues, Source
from warrener.sdk.workflow_function.calls import Call
from warrener.sdk.workflow_function.driver import Driver
from warrener.sdk.workflow_function.fingerprints import Fingerprints

MAX_CALLS = 20_000
_MAX_REQUEST_BYTES = 800 * 1024


class _Server(NamedTuple):
    """The arguments of `preview_calls`, and the queue that gets the reason why the function has stopped."""

    predict: Callable[[Sequence[DryRunCall]], DryRunView]
    get_state: Callable[[], Json]
    stops: SimpleQueue[str | Exception]

    def stop(self, reason: str | Exception) -> NoReturn:
        self.stops.put(reason)
        while True:
            threading.Event().wait()


class _SimulatedRun(Driver):
    """A driver that is its own `Host`."""

    def __init__(self, workflow: LoadedWorkflow, server: _Server, scratch: str) -> None:
        assert workflow.function is not None
        assert workflow.package is not None
        catalog = json.loads(workflow.package.modules[CATALOG_FILE])
        graph = CodeGraph(json.loads(workflow.package.modules[GRAPH_FILE]))
        fingerprints = Fingerprints(graph, str(workflow.directory), workflow.package.modules.__getitem__)
        values = CallValues(self, f"{scratch}/new", f"{scratch}/fetched", "")
        super().__init__(self, values, "", catalog["software"], fingerprints)
        self._fingerprints = catalog["fingerprints"]
        self._server = server
        self._file = get_code(workflow.function.function).co_filename
        baseline = record_baseline(workflow.function.__module__)
        self._caller = Caller(baseline, self._values.store, None, create_key())
        self.calls: list[DryRunCall] = []
        self._names = list[str]()
        self._unknown = set[str]()
        self._size_bytes = 0
        self._timers: list[str] = []

    def end_turn(self, turn: dict[str, Any]) -> None:
        try:
            self._answer(turn)
        except Exception as error:  # noqa: BLE001 - the function must not see an error of the server
            self._server.stop(error)

    def _answer(self, turn: dict[str, Any]) -> None:
        recorded = list[Json]()
        outputs = dict[str, Json]()
        for new in turn["calls"]:
            if "problem" in new:
                self.abort(f"{new['name']}: {new['problem']}")
            if len(self._names) == MAX_CALLS or self._size_bytes > _MAX_REQUEST_BYTES:
                self.abort("it makes more calls than a dry run can cover")
            recorded.append([new["name"], new["signature"], new["summary"], len(self._names)])
            self._names.append(new["name"])
            if new.get("is_hidden"):
                self._timers.append(new["name"])
            else:
                outputs[new["name"]] = self._add_task(new)
        outputs |= dict.fromkeys(self._take_timers(is_idle=not outputs))
        cached = [new["name"] for new in turn["calls"] if "function" in new.get("task", ()) and new["task"]["cache"]]
        for task in self._server.predict(self.calls).tasks if cached else ():
            if task.action == "cached" and task.name in cached:
                outputs[task.name] = task.output
                self._unknown.remove(task.name)
        ends = [
            {"name": name, "state": "succeeded", "output": output, "manifest": "unknown"}
            if not self._calls[name].is_cancelled
            else {"name": name, "state": "cancelled"}
            for name, output in outputs.items()
        ]
        self.receive([{"calls": recorded}, *ends], -1)

    def _take_timers(self, *, is_idle: bool) -> list[str]:
        """Return the timers that end now. Calls take no time, so one expires only if nothing else can happen."""
        names = [name for name in self._timers if self._calls[name].is_cancelled]
        if is_idle and not names:
            names = self._timers[:1]
        self._timers = [name for name in self._timers if name not in names]
        return names

    def _add_task(self, new: dict[str, Any]) -> Json:
        """Record a new call, and return its output if it is a wait whose outcome is certain."""
        name = new["name"]
        fields = new.get("task", {"wait": {}})
        if "wait" in fields:
            self._unknown.update([name] if fields.keys() & {"approve", "awaits"} else [])
            return {"state": self._server.get_state()} if fields["wait"].get("state") else {"time": time.time()}
        call = self._calls[name]
        self._unknown.update([] if call.kind == "shell" and call.outputs is not None else [name])
        after = [*new["after"], *(need.name for need in call.needs if need.name in self._unknown)]
        needs = [self._names[n] for n, _ in new["sources"]]
        self.calls.append(DryRunCall(name=name, task=fields, needs=needs, after=after))
        self._size_bytes += len(self.calls[-1].model_dump_json())
        return None

    def get_value(self, call: Call) -> Any:
        if call.name in self._unknown:
            self.abort(f"it needs the result of {call.name}")
        return super().get_value(call)

    def _get_argument(self, name: str) -> tuple[bool, Any]:
        return (True, None) if name in self._unknown else super()._get_argument(name)

    def _provide_path(self, path: str) -> None:
        if self.locate_caller() and any(call.seen_by for call in self.find_outputs(path)):
            self.abort(f"it reads {path}")

    def abort(self, message: str) -> NoReturn:
        self._server.stop(": ".join(filter(None, (self.locate_caller(), message))))

    def fetch(self, node: Any, source: Source) -> None:  # noqa: ARG002
        self.abort(f"it needs the result of {self._names[source[0]]}, which is cached but large")

    def deliver(self, sources: Sequence[Source], paths: Sequence[str], outputs: Sequence[str]) -> None:
        """Leave the files as they are."""

    def match_outputs(self, source: Source, pattern: str) -> list[str]:
        self.abort(f"it needs the files {pattern} of {self._names[source[0]]}")

    def set_replaying(self, *, is_replaying: bool) -> None:
        """Do nothing, because nothing is replayed."""

    def is_safe_to_replay(self) -> bool:
        return True

    def locate_caller(self) -> str:
        location = locate_caller(self._file)
        return "" if location == self._file else location  # The function has returned.

    def get_caller(self) -> Caller:
        return self._caller

    def choose_signature(self, own: str, digest: str) -> str:  # noqa: ARG002
        return own

    def find_lost_file(self, call: Call) -> str:  # noqa: ARG002
        return ""

    def find_changed_input(self, call: Call) -> str:  # noqa: ARG002
        return ""

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        name = f"{task.__module__}:{task.__qualname__}"
        if name not in self._fingerprints:  # Its cache key depends on how a worker pickles it.
            return {"function": "nested:function", "cache": False}, {}
        return {"function": name, "fingerprint": self._fingerprints[name]}, {}


def preview_calls(
    workflow: LoadedWorkflow, predict: Callable[[Sequence[DryRunCall]], DryRunView], get_state: Callable[[], Json]
) -> DryRunView:
    """Return what the calls of a Python workflow would do, as far as they can be known.

    Args:
        workflow: The workflow, with its parameters.
        predict: Asks the server about some calls.
        get_state: Returns the workflow's encoded state.
    """
    assert workflow.function is not None
    if workflow.package is None:
        raise InvalidWorkflowError(
            ["a dry run cannot execute a workflow that has a worker; test it with warrener.eager()"]
        )
    function = workflow.function
    arguments = DefinitionBuilder(workflow.function).to_arguments(workflow.params)
    server = _Server(predict, get_state, SimpleQueue())
    runs = list[_SimulatedRun]()

    def execute(scratch: str) -> None:
        try:
            run = _SimulatedRun(workflow, server, scratch)
            runs.append(run)
            ACTIVE_RUNNER.set(run)
            error = run.run(function, (), arguments)[1]
            problem = error and convert_user_error(error, get_code(function.function).co_filename).problems[0]
            server.stops.put((problem or "").partition("\n")[0])
        except Exception as error:  # noqa: BLE001 - the main thread raises it
            server.stops.put(error)

    with TemporaryDirectory(prefix="warrener-") as scratch, chdir(workflow.directory), redirect_stdout(sys.stderr):
        threading.Thread(target=execute, args=(scratch,), daemon=True).start()
        reason = server.stops.get()
        if isinstance(reason, Exception):
            raise reason
    view = predict(runs[0].calls) if runs[0].calls else DryRunView(workflow=workflow.definition.name, tasks=[])
    return view.model_copy(update={"stopped_at": reason or None})
