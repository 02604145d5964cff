"""Matches stubs to tasks, and the executors that call a stub instead of doing a task's work."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import re
import shlex
import shutil
import subprocess
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import NonCallableMock

from warrener.client.workflow_files import has_driver
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.delivery import open_delivery
from warrener.files.manifest import Entry, FileView
from warrener.files.transfers.registry import TransferRegistry
from warrener.formats.durations import parse_duration
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import suggest_name
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.model.task_kinds import TaskKind
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import FAILURE_DIR, VALUES_DIR, SerializationError, drop_hidden_arguments
from warrener.sdk.exceptions import encode_exception
from warrener.sdk.job_protocol import PICKLED_MODULE
from warrener.sdk.state_encryption import add_keys
from warrener.sdk.storage import ConstantStore, ValueStore, hash_file
from warrener.sdk.values.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, Decoder, Encoder, to_plain_json
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener.workflows.spec.task_kinds import JobSpec, StageTaskSpec
from warrener_plugins.workflow_testing.definitions import adapt_task, convert_to_call
from warrener_plugins.workflow_testing.models import Command, Files
from warrener_plugins.workflow_testing.stub_files import StubFiles
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.data_staging.task_files import TaskDirectoryTransfer
from warrener_services.job_submission.building.job_builder import decrypt_arguments
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.on_demand import OnDemandExecutor


def get_map_name(name: str) -> str:
    """Return the name of the map that an item belongs to. Any other name is returned unchanged."""
    return name.partition("[")[0]


class _Wait(NamedTuple):
    kind: str
    """`now`, `sleep`, `approve`, `wait` or `state`."""
    skipped_s: float
    """How far the workflow's clock is ahead, because it has not really slept."""
    fields: dict[str, Json]
    """The values that an approval asks for."""


class Stubs:
    """The stubs of one run, and what has happened to them.

    Args:
        given: The stubs as the test has passed them.
        definition: The workflow.
        function_names: The names of the tasks that a Python workflow may call.

    Attributes:
        by_name: The stub of each task or map item. The calls of a Python workflow are added as it makes them.
        calls: The arguments of the calls, by run ID and task name.
        errors: The exception of the latest call that raised one, by run ID and task name.
        waits: The calls of `now`, `sleep`, `approve` and so on that `StubCallExecutor` answers, by task name.
        saved_state: The encoded state that a workflow function has left, if it has used any.
        files: The files that stubs have written.
        test_failure: The first failed assertion in a stub. It fails the test, whatever the workflow makes of it.

    Raises:
        ValueError: If a stub matches no task, or a task that cannot be stubbed.
    """

    def __init__(
        self, given: Mapping[Any, Any], definition: Mapping[str, Any], function_names: Collection[str]
    ) -> None:
        self._given = given
        self._workflow = definition["workflow"]
        self._context = contextvars.copy_context()
        self._tasks = definition["tasks"]
        self.calls: dict[tuple[str, str], list[Any]] = defaultdict(list)
        self.errors: dict[tuple[str, str], BaseException] = {}
        self.waits: dict[str, _Wait] = {}
        self.test_failure: BaseException | None = None
        self.saved_state: Json = None
        self.files = StubFiles()
        self.is_python = has_driver(definition)
        self._skipped_s = 0.0
        self.by_name = dict[str, Any]()
        self._known = {*function_names, "now", "approve", "wait", "state"} if self.is_python else {*self._tasks}
        """The keys that are not misspelled, even if the run has had no use for them."""
        for key, stub in given.items():
            if not (self.is_python and isinstance(key, (str, TaskFunction))):
                self.by_name[self._validate_name(key)] = stub

    def adapt_calls(self, calls: Sequence[dict[str, Any]]) -> None:
        """Find the stubs for the `NewCall`s of one turn of a workflow function, and adapt their tasks to the test."""
        skipped_s = self._skipped_s
        for call in (call for call in calls if call.get("task")):
            name = call["name"]
            task = call["task"]
            subject = call["summary"].partition("(")[0]
            keys = self._list_keys(call, subject)
            self._known.update(keys)
            if keys:
                self.by_name[name] = self._given[keys[0]]
            if "wait" not in task:
                call["task"] = self._tasks[name] = adapt_task(task, is_stubbed=bool(keys))
            elif keys or subject in ("now", "sleep", "workflow-sleep"):
                with suppress(ValueError):  # The scheduler rejects an invalid duration.
                    delay_s = parse_duration(task.get("delay", 0)).total_seconds()
                    self._skipped_s = max(self._skipped_s, skipped_s + delay_s)
                    self.waits[name] = _Wait(subject, skipped_s, task["wait"].get("fields", {}))
                    call["task"] = convert_to_call({}, None)

    def _list_keys(self, call: Mapping[str, Any], subject: str) -> list[Any]:
        """Return the keys that match a call, with the most specific first. `subject` is its function's name."""
        group = re.sub(r"\[[^\[\]]*\]$", "", call["name"])
        function = call["task"].get("function") or call["task"].get("call", {}).get("reference", "")
        parts = re.sub(r"-\d+$", "", group).split(".")  # The first ones name the workflows that have made the call.
        names = [call["name"], group, *(".".join(parts[n:]) for n in range(len(parts)))]
        if function:
            names += [
                key
                for key in self._given
                if isinstance(key, TaskFunction)
                and key.__qualname__ == subject
                and function.partition(":")[0] in (key.__module__, PICKLED_MODULE, "")
            ]
            names.append(subject.rpartition(".")[2])
        return [key for key in names if key in self._given]

    def _validate_name(self, key: object) -> str:
        if not isinstance(key, str):
            raise ValueError(f"stubs: {key!r} is not a task of the workflow {self._workflow}")  # noqa: TRY004
        name = get_map_name(key)
        task = self._tasks.get(name)
        if task is None:
            raise self._build_unknown_error(name, [*self._tasks])
        if task.keys() & {"switch", "environment"}:
            raise ValueError(f"stubs: {name} is a switch or an environment; stub the tasks around it instead")
        return key

    def _build_unknown_error(self, name: str, known: Sequence[str]) -> ValueError:
        return ValueError(f"stubs: there is no task {name!r}; there are {', '.join(known)}{suggest_name(name, known)}")

    def check_names(self, created: Sequence[str]) -> None:
        """Raise `ValueError` if a stub was meant for a call or a map item that a run did not have."""
        for name in {key for key in self._given if isinstance(key, str)} - self._known - {*created}:
            siblings = [other for other in created if get_map_name(other) == get_map_name(name)]
            raise self._build_unknown_error(name, siblings or created)

    def is_function(self, name: str) -> bool:
        """Return whether a task or an item, named as for a stub, is a function job."""
        return "function" in (self._tasks.get(name) or self._tasks.get(get_map_name(name), {}))

    def find_name(self, assignment: AssignedAttempt) -> str | None:
        """Return the name under which an attempt's task has a stub, or `None` if it must really run."""
        name = assignment.dispatch.task_name
        return next((one for one in (name, get_map_name(name)) if one in self.by_name), None)

    async def call(
        self, assignment: AssignedAttempt, arguments: Command | dict[str, Any], store: ValueStore | None = None
    ) -> Any:
        """Return the value of an attempt's stub. Raise `TaskFailedError` as the real task would if it raises.

        The large parts of a function's exception go to `store`.
        """
        stub = self.by_name[self.find_name(assignment) or ""]
        key = (assignment.ref.run, assignment.dispatch.task_name)
        self.calls[key].append(arguments)
        if not callable(stub):
            return stub
        function = stub.function if isinstance(stub, TaskFunction) else stub
        call = partial(function, arguments) if isinstance(arguments, Command) else partial(function, **arguments)
        outcome = Future[tuple[Any, BaseException | None]]()
        outcome.set_running_or_notify_cancel()
        # A daemon thread does not keep pytest from exiting if the stub never returns.
        threading.Thread(target=self._context.copy().run, args=(_run_stub, call, outcome), daemon=True).start()
        value, error = await asyncio.wrap_future(outcome)
        if error is None:
            return None if isinstance(value, NonCallableMock) else value  # A `Mock` without a `return_value`.
        self.errors[key] = error
        if isinstance(error, AssertionError) or not isinstance(error, (Exception, SystemExit)):
            self.test_failure = self.test_failure or error
        details = "".join(traceback.format_exception(error))
        assignment.log("stderr", details)
        if isinstance(error, TaskFailedError):
            raise error
        message = f"{type(error).__name__}: {error}"
        if isinstance(arguments, Command):
            exit_code = error.returncode if isinstance(error, subprocess.CalledProcessError) else 1
            raise TaskFailedError(FailureCause.EXIT, message, exit_code=exit_code)
        failure = TaskFailedError(FailureCause.ERROR, message)
        if store is not None:
            encoder = Encoder(store, pickle_key=assignment.dispatch.pickle_key)
            failure.exception = await run_in_thread(encode_exception, error, details, encoder)
        raise failure


def _run_stub(call: Callable[[], Any], outcome: Future[tuple[Any, BaseException | None]]) -> None:
    try:
        value = call()
        outcome.set_result((asyncio.run(value) if inspect.iscoroutine(value) else value, None))
    except BaseException as error:  # noqa: BLE001 - `pytest.fail` raises such an exception
        outcome.set_result((None, error))


def _write_files(value: Any, directory: Path, declared: Sequence[str]) -> Any:
    """Write the files of a stub's value if it has any, and return the task's output."""
    if not isinstance(value, Files):
        return value
    for key, content in value.contents.items():
        pattern = str(key)
        names = (
            [one for one in declared if "*" not in one and fnmatchcase(one, pattern)] if "*" in pattern else [pattern]
        )
        if not names or Path(pattern).is_absolute() or ".." in Path(pattern).parts:
            message = f"the stub's file {pattern} matches none of the task's outputs: {', '.join(declared) or 'none'}"
            raise TaskFailedError(FailureCause.REJECTED, message)
        for path in (directory / name for name in names):
            path.parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, Path):
                (shutil.copytree if content.is_dir() else shutil.copy)(content, path)
            else:
                path.write_bytes(content.encode() if isinstance(content, str) else content)
    return value.output


def _encode(encode: Callable[[Any], Json], value: Any) -> Json:
    try:
        return encode(value)
    except SerializationError as error:
        raise TaskFailedError(FailureCause.REJECTED, f"the stub's {error}") from None


def _locate_paths(value: Any, inputs: Mapping[str, Path]) -> Any:
    """Make the paths of a function's inputs absolute, because a stub does not run in the job's directory."""
    if type(value) in (list, tuple):
        return type(value)(_locate_paths(item, inputs) for item in value)
    if type(value) is dict:
        return {key: _locate_paths(item, inputs) for key, item in value.items()}
    return inputs.get(str(value), value) if isinstance(value, Path) else value


class StubbingJobExecutor(JobExecutor):
    """Runs jobs, except that a stub takes the place of a job's process. Its outputs are committed as usual."""

    def __init__(self, stubs: Stubs, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._stubs = stubs
        self._has_replayed = False

    async def execute(self, assignment: AssignedAttempt) -> Json:
        output = await super().execute(assignment)
        if assignment.dispatch.history is None:
            return output
        self._stubs.adapt_calls(output.get("calls", ()))
        if output.get("is_replayable") and not self._has_replayed:
            # As after a crash, a new process must repeat the calls of the whole history before the function can end.
            self._has_replayed = True
            assignment.files = None
            return {"position": 0, "has_run": False, "is_kept": False}
        self._stubs.saved_state = output.get("end", {}).get("state")
        return output

    async def _execute_job(self, assignment: AssignedAttempt) -> Json:
        if self._stubs.find_name(assignment) is None:
            return await super()._execute_job(assignment)
        dispatch = assignment.dispatch
        spec = assignment.parse_spec(JobSpec)
        # A stub writes to an empty private directory. It reads its inputs elsewhere, and they need not exist.
        empty = JobSpec(argv=("true",), outputs=spec.outputs).model_copy(
            update={"temporary": spec.temporary, "optional": spec.optional}
        )
        alone = replace(assignment, dispatch=dispatch.model_copy(update={"layers": []}))
        await self._files.stage(alone, empty, {}, lambda _: None)
        directory = self._files.get_job_dir(dispatch, empty)
        files = self._files.open(dispatch)
        upload = await files.load_upload(spec.code)
        upstream = await files.load(dispatch.layers)
        reader = SourceReader(self._files.access, None)
        found = await run_in_thread(lambda: InputResolver(spec, upstream, reader, upload).resolve(missing_ok=True))
        call = self._call_command_stub if spec.function is None else self._call_function_stub
        keys = await assignment.get_state_keys()
        add_keys(keys)
        plain = decrypt_arguments(spec, keys)
        output = await call(assignment, plain, await self._check_out(dispatch, found.entries), directory)
        if spec.directory is not None:
            await run_in_thread(self._stubs.files.add, directory, Path(spec.directory))
        await self._files.collect(assignment, empty, lambda _: None)
        return output

    def _get_inputs_dir(self, dispatch: Dispatch) -> Path:
        """Return where a stub gets the outputs of other tasks. They stay there, because the test may examine them."""
        return self._site.root / "stub-inputs" / dispatch.ref.file_name

    async def _check_out(self, dispatch: Dispatch, entries: Sequence[Entry]) -> dict[str, Path]:
        """Return an absolute path for each file among some entries."""
        directory = self._get_inputs_dir(dispatch)
        stored = [entry for entry in entries if not entry.source]

        def place() -> None:
            with open_delivery(directory, self._files.open(dispatch).local) as delivery:
                delivery.place(stored)

        await self._files.open(dispatch).fetch(stored)
        await run_in_thread(place)
        return {entry.path: Path(entry.source or directory / entry.path) for entry in entries if entry.kind == "file"}

    async def _call_command_stub(
        self, assignment: AssignedAttempt, spec: JobSpec, inputs: dict[str, Path], directory: Path
    ) -> Json:
        text = spec.argv[-1] if spec.argv[-2:-1] == ("-c",) else shlex.join(spec.argv)
        command = Command(assignment.dispatch.task_name, text, dict(spec.env), inputs, [*spec.outputs])
        value = await self._stubs.call(assignment, command)
        if (output := await run_in_thread(_write_files, value, directory, spec.outputs)) is not None:
            return _encode(to_plain_json, output)
        return {"exit_code": 0}

    async def _call_function_stub(
        self, assignment: AssignedAttempt, spec: JobSpec, inputs: dict[str, Path], directory: Path
    ) -> Json:
        dispatch = assignment.dispatch
        name = assignment.dispatch.task_name
        await self._check_out(dispatch, await self._functions.list_support(dispatch, spec, lambda _: None, {}))
        readable = (self._get_inputs_dir(dispatch), self._functions.get_code_dirs(dispatch, spec)["code"])
        store = ValueStore(self._functions.get_values_dir(dispatch), [path / VALUES_DIR for path in readable])
        decode = Decoder(store, trusts_all=True).decode_definition
        nodes = drop_hidden_arguments(spec.kwargs)
        arguments = await run_in_thread(lambda: {key: decode(node) for key, node in nodes.items()})
        failure_dir = self._functions.get_values_dir(dispatch).parent / FAILURE_DIR / VALUES_DIR
        try:
            value = await self._stubs.call(assignment, _locate_paths(arguments, inputs), ValueStore(failure_dir))
        except TaskFailedError as error:
            await self._files.share_exception(assignment, error, await self._files.keep_failed(assignment, ()))
            raise
        output = await run_in_thread(_write_files, value, directory, spec.outputs)
        limit = INLINE_ITEM_BYTES if name.endswith("]") else INLINE_BYTES
        return await run_in_thread(
            _encode, partial(Encoder(store, pickle_key=dispatch.pickle_key).encode, limit=limit, name="result"), output
        )


class StubbingStageExecutor(StageExecutor):
    """Runs stage tasks, except that a stub takes the place of a task's transfers."""

    def __init__(self, stubs: Stubs, transfers: TransferRegistry) -> None:
        super().__init__(transfers)
        self._stubs = stubs

    async def _publish(
        self, spec: StageTaskSpec, upstream: FileView, run: TaskDirectoryTransfer, assignment: AssignedAttempt
    ) -> Json:
        """Keep the record of the delivery beside its temporary destination, and out of the project."""
        assert spec.publish is not None
        moved = spec.model_copy(update={"directory": str(Path(spec.publish.to).parent), "directory_inode": None})
        return await super()._publish(moved, upstream, run, assignment)

    async def _execute(self, assignment: AssignedAttempt, run: TaskDirectoryTransfer) -> Json:
        if not assignment.dispatch.body.get("items") or self._stubs.find_name(assignment) is None:
            return await super()._execute(assignment, run)
        items = assignment.parse_spec(StageTaskSpec).items
        directory = run.directory.path
        value = await self._stubs.call(assignment, {"items": [{"from": one.source, "to": one.to} for one in items]})

        def write() -> Any:
            output = _write_files(value, directory, [one.to for one in items if one.is_incoming])
            paths = [path for path in directory.rglob("*") if path.is_file()]
            run.add_outputs((str(path.relative_to(directory)), hash_file(str(path))) for path in paths)
            return output

        output = await run_in_thread(write)
        await run.commit()
        return _encode(to_plain_json, output)


class StubCallExecutor:
    """Runs the calls of a test. Those of a workflow function go to `on_demand`, and all others need a stub."""

    kind = TaskKind.CALL

    def __init__(self, stubs: Stubs, on_demand: OnDemandExecutor) -> None:
        self._stubs = stubs
        self._on_demand = on_demand

    async def execute(self, assignment: AssignedAttempt) -> Json:
        if "reference" in assignment.dispatch.body:
            return await self._on_demand.execute(assignment)
        if (wait := self._stubs.waits.get(assignment.dispatch.task_name)) is not None:
            return await self._answer_wait(assignment, wait)
        if self._stubs.find_name(assignment) is None:
            name = get_map_name(assignment.dispatch.task_name)
            message = f"a test has no workers for calls and external jobs; pass stubs={{{name!r}: …}}"
            raise TaskFailedError(FailureCause.REJECTED, message)
        return _encode(to_plain_json, await self._stubs.call(assignment, assignment.dispatch.body.get("args", {})))

    async def _answer_wait(self, assignment: AssignedAttempt, wait: _Wait) -> Json:
        """Return the output that the scheduler gives to a `wait` task."""
        value = None if self._stubs.find_name(assignment) is None else await self._stubs.call(assignment, {})
        if wait.kind == "state":
            encoder = Encoder(ConstantStore(), pickle_key=assignment.dispatch.pickle_key)
            return {"state": _encode(partial(encoder.encode, limit=2**62), value)}
        if wait.kind == "approve" and not value:  # `approve` returns False for any failure.
            raise TaskFailedError(FailureCause.REJECTED, "its stub has not approved")
        if wait.fields:
            return resolve_params(parse_params(wait.fields, []), _encode(to_plain_json, value), ("stubs",), "field")
        time_s = value.timestamp() if wait.kind == "now" and value is not None else time.time()
        return {"time": time_s + wait.skipped_s, "awaited": _encode(to_plain_json, value)}
