"""The process in which a worker executes a workflow function. It stays alive between the turns of its driver.

The worker and the process exchange lines of JSON through two named pipes, which also reach into a container:

    the worker sends      {"entries": […], "replayed": …}   to start a turn
    the process sends     {"turn": …}                       to end it, and then waits for the next one
                          {"fetch": …} or {"deliver": …}    for files, to which the worker replies {}
                          {"match": …}                      for the names of outputs, which it gets as {"paths": …}
                          {"restart": true}                 if only a new process can go on

When the worker closes its pipe, the process exits without unwinding the stack, which would run `finally` blocks.
"""

from __future__ import annotations

import fcntl
import hashlib
import inspect
import json
import os
import sys
import termios
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property, partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, NoReturn, cast

from warrener.sdk.caller.random_streams import seed_workflow
from warrener.sdk.caller.state import (
    IMPORTS_DIR,
    Baseline,
    Caller,
    ImportValues,
    apply_changes,
    format_own_variables,
    format_variables,
    take_import_values,
)
from warrener.sdk.conversion import find_object
from warrener.sdk.credentials import CREDENTIALS
from warrener.sdk.encoding import (
    FUNCTION_ARGUMENT,
    STATE_ARGUMENT,
    VALUE,
    VALUES_DIR,
    VARIABLES_ARGUMENT,
    SerializationError,
)
from warrener.sdk.futures import PROCESS_RUNNER, CancelledError
from warrener.sdk.job_protocol import (
    CATALOG_FILE,
    PICKLED_MODULE,
    REPLIES_PIPE,
    REQUESTS_PIPE,
    JobRequest,
    get_python_tag,
)
from warrener.sdk.task_process.job import FunctionCall, find_decorated
from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.file_access import FileWatcher
from warrener.sdk.watching.packaged_files import load_graph
from warrener.sdk.workflow_function.call_values import CallValues, Source
from warrener.sdk.workflow_function.calls import Call
from warrener.sdk.workflow_function.driver import Driver
from warrener.sdk.workflow_function.fingerprints import Fingerprints
from warrener.sdk.workflow_function.function_effects import FunctionEffects
from warrener.sdk.workflow_function.omitted_calls import CallLog
from warrener.sdk.workflow_function.streams import StreamSilencer, flush_streams

if TYPE_CHECKING:
    from warrener.sdk.introspection.changing_values import Reading

_MAX_WRITE_BYTES = 4096
"""macOS announces data in a named pipe only when a write has finished, so each write must fit into the pipe."""
_MAX_MESSAGE_LENGTH = 4_000


class DriverProcess:
    """The `Host` of a driver on a worker. `request` is the description of its job."""

    _baseline: Baseline
    _caller: Caller

    def __init__(self, call: FunctionCall, request: JobRequest) -> None:
        self._call = call
        self._request = request
        self._pid = os.getpid()
        self._acquire, self._release = os.pipe()  # A byte in it is a lock that also holds for forked processes.
        os.write(self._release, b".")
        directory = os.path.dirname(request["values"])
        descriptor = os.open(os.path.join(directory, REQUESTS_PIPE), os.O_RDONLY | os.O_NONBLOCK)
        os.set_blocking(descriptor, True)
        self._requests = open(descriptor, "rb")  # noqa: SIM115 - both stay open until the process exits
        self._replies = open(os.open(os.path.join(directory, REPLIES_PIPE), os.O_RDWR), "wb")  # noqa: SIM115
        with open(os.path.join(request["code"], CATALOG_FILE), "rb") as file:
            self._catalog = json.load(file)
        self._silencer = StreamSilencer()
        self._values = CallValues(
            self, request["values"], os.path.join(request["support"], VALUES_DIR), request["pickle_key"],
            next(iter(request["state_keys"]), ""),
        )  # fmt: skip
        CREDENTIALS.add(call.secrets)
        fingerprints = None
        if (graph := load_graph(request["code"])) is not None:
            project = None if request["is_private"] else cast("str", request["directory"])
            fingerprints = Fingerprints(graph, project, partial(_read_packaged_file, request["code"]))
        self._driver = Driver(self, self._values, request["run"], self._catalog["software"], fingerprints)
        self._watcher: FileWatcher | None = None
        self._effects: FunctionEffects | None = None
        self._imports: ImportValues | None = None
        self._call_log: CallLog | None = None

    def run(self) -> NoReturn:
        """Execute the workflow function, report its end, and exit."""
        first = self._read()
        self._start_turn(first)
        try:
            workflow, args, kwargs = self._load()
        except BaseException:
            self.set_replaying(is_replaying=False)
            raise
        PROCESS_RUNNER.append(self._driver)
        self._guard_replay(first["entries"])
        end, error = self._driver.run(workflow, args, kwargs)
        if error is None and self._effects is not None:
            self._effects.check_packaged_files(has_run=True)
        if error is None and self._imports is not None:
            self._imports.delete_unused()
        if error is not None:
            from warrener.sdk.redaction import SecretRedactor

            self._call.secrets += self._values.masks
            redact = SecretRedactor(self._values.masks).redact_text
            details = redact(self._call.sources.format_traceback(error))
            if not (isinstance(error, CancelledError) or end["failed_calls"]):  # A task's log has its own traceback.
                sys.stderr.write(details)
            end |= self._values.encode_exception(partial(self._call.encode_exception, error, details))
            end["error"] = f"{self._locate_error(error)}{redact(self._call.describe_error(error))}"
        self._finish(end)

    def _load(self) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
        """Import the workflow, and take the state of its caller. Return it with its arguments."""
        request = self._request
        seed_workflow(request["chain"], is_imported=False)
        self._watcher = self._call.prepare(on_import=self._note_import)
        self._baseline = Baseline(os.getcwd(), is_complete=True)
        self._effects = FunctionEffects(request, self.locate_caller, self.abort)
        self._effects.is_replaying = self._driver.is_replaying
        self._effects.check_packaged_files(has_run=False)
        self._call_log = CallLog(request, self._effects.find_undone_file) if request["journal"] else None
        self._effects.start_imports()
        workflow = self._import_workflow()
        self._function = workflow.function
        seed_workflow(request["chain"], is_imported=True)
        self._caller = Caller(self._baseline, self._values.store, self._imports, self._get_key())
        apply_changes(self._call.decode_hidden_argument(STATE_ARGUMENT), is_private=request["is_private"])
        self._refer_to_given_values()
        self._caller.keep_imports(workflow.function)
        self._caller.start_function()
        args, kwargs = self._call.load_arguments(workflow, self._watcher)
        self._effects.start_function()
        self._watcher.on_use = self._driver.prepare_access
        self._watcher.on_test = self._effects.note_existence_test
        if not request["is_strict"]:
            self._watcher.watch_existence_tests(request["code"])
        return workflow, args, kwargs

    def _get_key(self) -> str:
        if not self._request["state_keys"]:
            raise SerializationError("the scheduler has sent no key for the function's state; upgrade it too")
        return str(self._request["state_keys"][0])

    def _refer_to_given_values(self) -> None:
        """Let calls get the variables that the run's caller has changed from the pickles that it has stored."""
        state = self._request["kwargs"].get(STATE_ARGUMENT, {}).get(VALUE, {})
        digests = self._call.decode_hidden_argument(VARIABLES_ARGUMENT)
        for name, (reference, _) in state.get("values", {}).items():
            self._caller.add_reference(digests[name], reference)

    def _note_import(self, module: ModuleType) -> None:
        self._baseline.add(module)
        if self._imports is not None:  # The function imports this module, and an earlier execution may have done so.
            prefix = f"{module.__name__}:"
            self._adopt({k: v for k, v in self._imports.digests.items() if k.startswith(prefix)}, self._imports)

    def _import_workflow(self) -> Any:
        """Import the workflow, with the values that its modules had when they were first imported."""
        assert self._effects is not None
        request = self._request
        is_linked = request["run"] != request["chain"]
        imports = ImportValues(os.path.join(request["journal"], IMPORTS_DIR)) if request["journal"] else None
        inputs = self._describe_import_inputs()
        if imports is not None and self._is_current(imports, inputs):
            source: ImportValues | None = imports
            digests = {**imports.digests}
        else:
            source = None if is_linked else self._call.find_callers_imports()
            digests = {} if is_linked else self._list_callers_digests()
        self._call.take_constants_from(source)
        workflow = self._call.load_function()
        loaded = {name: digest for name, digest in digests.items() if name.partition(":")[0] in sys.modules}
        taken = self._adopt(loaded, source)
        kept = [*filter(taken.get, taken), *(source.substituted if source else ())]
        if is_linked and kept:
            sys.stderr.write(f"note: {format_variables(kept)} keeps its value from run {request['chain']}\n")
        own = format_variables(name for name in taken if not taken[name])
        if own and not is_linked:
            sys.stderr.write(f"warning: {format_own_variables(own)}\n")
        if imports is not None and source is not imports:
            imports.digests.clear()
            imports.inputs = [inputs, self._effects.imported]
            for name in kept:
                imports.mark_used(source.digests[name] if source else "")
        self._imports = imports
        return workflow

    def _list_callers_digests(self) -> dict[str, str]:
        """Return the digests of the variables that the run's caller has as its import has left them."""
        changed = self._call.decode_hidden_argument(STATE_ARGUMENT).get("values", ())
        digests = self._call.decode_hidden_argument(VARIABLES_ARGUMENT)
        return {name: digest for name, digest in digests.items() if name not in changed}

    def _is_current(self, imports: ImportValues, inputs: str) -> bool:
        """Return whether the values of an earlier execution of this chain still apply."""
        assert self._effects is not None
        if not imports.digests:
            return False
        earlier_inputs, observations = imports.inputs
        is_same = earlier_inputs in (inputs, inputs.partition(" ")[0])  # Version 0.3 has recorded only the first part.
        return self._driver.is_replaying or (is_same and self._effects.are_unchanged(observations))

    def _adopt(self, digests: dict[str, str], source: ImportValues | None) -> dict[str, bool]:
        """Take the values of another import. Return the result of `take_import_values`."""
        taken = take_import_values(digests, source, self._baseline.directory)
        for name in filter(taken.get, taken):
            self._baseline.adopt(name, digests[name])
        return taken

    def _describe_import_inputs(self) -> str:
        """Return a digest of the code, the variables and the command line on which the imports may depend."""
        words = {*self._catalog.get("words", ())}
        environment = {name: value for name, value in os.environ.items() if name.upper() in words}
        # Where the project has been uploaded, the name of the code's directory covers its files.
        upload = self._request["code"] if self._request["is_private"] else ""
        inputs = [self._catalog.get("top_level"), upload, environment, sys.argv[1:]]
        digest = hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()
        return f"{digest} {self._catalog.get('imports', '')}"

    def _locate_error(self, error: BaseException) -> str:
        location = ""
        trace = error.__traceback__
        while trace is not None:
            filename = trace.tb_frame.f_code.co_filename
            if filename.startswith(self._request["code"]):
                location = f"{self._call.sources.get_display_name(filename)}:{trace.tb_lineno}: "
            trace = trace.tb_next
        return location

    def end_turn(self, turn: dict[str, Any]) -> None:
        assert self._effects is not None
        self._effects.end_turn()
        self._start_turn(self._exchange({"turn": turn, "missed": self._list_missed()}))

    def abort(self, message: str) -> NoReturn:
        self.set_replaying(is_replaying=False)
        self._finish({"error": message})

    def _finish(self, end: dict[str, Any]) -> NoReturn:
        if "error" in end:
            end["error"] = end["error"].encode("utf-8", "replace").decode()[:_MAX_MESSAGE_LENGTH]
        if os.getpid() == self._pid:
            if (logging := sys.modules.get("logging")) is not None:
                logging.shutdown()  # A handler may hold records back.
            if self._effects is not None:
                self._effects.end_turn()
            is_replayable = self._effects is not None and self._effects.is_safe_to_replay()
            self._exchange({"turn": {"end": end, "is_replayable": is_replayable}, "missed": self._list_missed()})
        _exit()

    def set_replaying(self, *, is_replaying: bool) -> None:
        if self._effects is not None:
            self._effects.is_replaying = is_replaying
        self._silencer.set_silent(is_silent=is_replaying)

    def is_safe_to_replay(self) -> bool:
        assert self._effects is not None
        return self._effects.is_safe_to_replay() and not self._readings

    @cached_property
    def _readings(self) -> list[Reading]:
        with unwatched():
            from warrener.sdk.introspection.changing_values import list_readings

            return list_readings(self._function, lambda filename: filename.startswith(self._request["code"]))

    def _guard_replay(self, entries: Sequence[dict[str, Any]]) -> None:
        def abort(filename: str, line: int, message: str) -> NoReturn:
            self.abort(f"{self._call.sources.get_display_name(filename)}:{line}: {message}")

        is_cancelled = any("cancelled_at" in entry for entry in entries)  # The function must still get to clean up.
        if self._driver.is_replaying and not is_cancelled and self._readings:
            from warrener.sdk.introspection.changing_values import ReplayGuard

            started_s = next((entry["time"] for entry in entries if "time" in entry), 0)
            ReplayGuard(self._readings, lambda: self._driver.is_replaying, started_s, abort).start()

    def fetch(self, node: Any, source: Source) -> None:
        self._exchange({"fetch": node, "sources": [source]})

    def deliver(self, sources: Sequence[Source], paths: Sequence[str], outputs: Sequence[str]) -> None:
        is_replaying = self._silencer.is_silent
        self._exchange({"deliver": paths, "outputs": outputs, "sources": sources, "is_replaying": is_replaying})

    def match_outputs(self, source: Source, pattern: str) -> list[str]:
        return list(self._exchange({"match": pattern, "sources": [source]})["paths"])

    def locate_caller(self) -> str:
        return self._call.locate_caller()

    def get_caller(self) -> Caller:
        return self._caller

    def choose_signature(self, own: str, digest: str) -> str:
        return own if self._call_log is None else self._call_log.choose_signature(own, digest)

    def find_lost_file(self, call: Call) -> str:
        assert self._effects is not None
        return self._effects.find_undone_file(call.signature)

    def find_changed_input(self, call: Call) -> str:
        assert self._effects is not None
        return self._effects.find_changed_input(call.signature)

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        fingerprints = self._catalog["fingerprints"]
        plain = inspect.unwrap(task.function)
        name = f"{plain.__module__}:{plain.__qualname__}"
        found = None
        with suppress(SerializationError):
            found = None if plain.__module__ == "__main__" else find_object(name, may_import=False)
        if found is task.function or getattr(find_decorated(found), "function", None) is task.function:
            return {"function": name, "fingerprint": fingerprints.get(name) or fingerprints[""]}, {}
        stored = self._caller.store_function((task.function, self._call.notebook_classes), f"the task {task.__name__}")
        fields = {"function": f"{PICKLED_MODULE}:{get_python_tag()}", "fingerprint": fingerprints[""]}
        return fields, {FUNCTION_ARGUMENT: stored}

    def _list_missed(self) -> list[str]:
        """Return what the function has looked for in a directory that is not the project's, and no task writes."""
        if self._watcher is None:
            return []
        missed = self._watcher.finish().get("missed", [])
        if not self._request["is_strict"]:
            self._watcher = None
            return []
        self._watcher.watch_call({})
        return [pattern for pattern in missed if not self._driver.find_outputs(pattern)]

    def _start_turn(self, message: dict[str, Any]) -> None:
        if not self._driver.receive(message["entries"], message["replayed"]):
            self._exchange({"restart": True})
            _exit()

    def _exchange(self, message: dict[str, Any]) -> dict[str, Any]:
        flush_streams()
        _wait_for_log(self._silencer.originals)
        os.read(self._acquire, 1)
        try:
            line = json.dumps(message, separators=(",", ":")).encode() + b"\n"
            for start in range(0, len(line), _MAX_WRITE_BYTES):
                self._replies.write(line[start : start + _MAX_WRITE_BYTES])
                self._replies.flush()
            return self._read()
        finally:
            os.write(self._release, b".")

    def _read(self) -> dict[str, Any]:
        line = self._requests.readline()
        if not line.endswith(b"\n"):
            _exit()
        message: dict[str, Any] = json.loads(line)
        return message


def _exit() -> NoReturn:
    """End the process without the user's exit handlers, because the function may be continued in another process."""
    if (util := sys.modules.get("multiprocessing.util")) is not None:
        with suppress(Exception), unwatched():
            util._run_finalizers(0)  # noqa: SLF001 - they remove the semaphores of locks and queues
    os._exit(0)


def _wait_for_log(pipes: Sequence[int]) -> None:
    """Give the job's runner a moment to read what has been printed, so that it becomes a part of this turn's log."""
    with suppress(OSError):
        for _ in range(100):
            if not any(any(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4))) for pipe in pipes):
                return
            time.sleep(0.001)


def _read_packaged_file(code: str, name: str) -> bytes:
    with unwatched(), open(os.path.join(code, name), "rb") as file:
        return file.read()
