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
import inspect
import json
import os
import sys
import termios
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, NoReturn

from warrener.sdk.call_values import CallValues, Source
from warrener.sdk.conversion import find_object
from warrener.sdk.driver import Driver
from warrener.sdk.encoding import VALUES_DIR, SerializationError
from warrener.sdk.file_access import FileWatcher, WriteDetector
from warrener.sdk.futures import PROCESS_RUNNER, CancelledError
from warrener.sdk.global_changes import EnvironmentSnapshot, GlobalsSnapshot
from warrener.sdk.job import (
    CATALOG_FILE,
    FUNCTION_ARGUMENT,
    PICKLED_MODULE,
    FunctionCall,
    bind_positional,
    get_python_tag,
    is_internal,
)
from warrener.sdk.random_streams import seed_workflow

REQUESTS_PIPE = "to-driver"
REPLIES_PIPE = "from-driver"
"""The names of the pipes in the `results` directory of the job."""
_MAX_WRITE_BYTES = 4096
"""macOS announces data in a named pipe only when a write has finished, so each write must fit into the pipe."""
_MAX_MESSAGE_LENGTH = 4_000


class DriverProcess:
    """The `Host` of a driver on a worker. `request` is the description of its job."""

    def __init__(self, call: FunctionCall, request: dict[str, Any]) -> None:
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
        self._streams = (os.dup(1), os.dup(2))
        self._is_muted = False
        self._values = values = CallValues(
            self, request["values"], os.path.join(request["support"], VALUES_DIR), request["pickle_key"]
        )
        self._run_id = request["task"].partition("/")[0]
        self._driver = Driver(self, values, self._run_id, self._catalog["software"], has_workers=request["has_workers"])
        self._watcher: FileWatcher | None = None

    def run(self) -> NoReturn:
        """Execute the workflow function, report its end, and exit."""
        self._start_turn(self._read())
        seed_workflow(self._run_id, is_imported=False)
        try:
            workflow, code, kwargs, self._watcher = self._call.load()
        except BaseException:
            self.set_replaying(is_replaying=False)
            raise
        self._globals = GlobalsSnapshot(lambda path: str(path).startswith(self._request["code"]))
        self._environment = EnvironmentSnapshot()
        seed_workflow(self._run_id, is_imported=True)
        self._watcher.on_use = self._driver.prepare_access
        if not self._request["is_strict"]:
            self._watcher.watch_existence_tests(self._request["code"])
        self._writes = WriteDetector(self._request["site"], is_private=self._request["is_private"])
        PROCESS_RUNNER.append(self._driver)
        end, error = self._driver.run(workflow, bind_positional(workflow.function, code, kwargs), kwargs)
        if error is not None:
            details = self._call.format_traceback(error)
            if not (isinstance(error, CancelledError) or end["failed_calls"]):  # A task's log has its own traceback.
                sys.stderr.write(details)
            end |= self._values.encode_exception(partial(self._call.encode_exception, error, details))
            end["error"] = f"{self._locate_error(error)}{self._call.describe_error(error)}"
        self._finish(end)

    def _locate_error(self, error: BaseException) -> str:
        location = ""
        trace = error.__traceback__
        while trace is not None:
            filename = trace.tb_frame.f_code.co_filename
            if filename.startswith(self._request["code"]):
                location = f"{self._call.get_display_name(filename)}:{trace.tb_lineno}: "
            trace = trace.tb_next
        return location

    def end_turn(self, turn: dict[str, Any]) -> None:
        self._start_turn(self._exchange({"turn": turn, "missed": self._list_missed()}))

    def abort(self, message: str) -> NoReturn:
        self.set_replaying(is_replaying=False)
        self._finish({"error": message})

    def _finish(self, end: dict[str, Any]) -> NoReturn:
        if "error" in end:
            end["error"] = end["error"].encode("utf-8", "replace").decode()[:_MAX_MESSAGE_LENGTH]
        if os.getpid() == self._pid:
            self._exchange({"turn": {"end": end}, "missed": self._list_missed()})
        os._exit(0)

    def set_replaying(self, *, is_replaying: bool) -> None:
        if is_replaying != self._is_muted:  # The earlier process has printed the same lines.
            _flush_streams()
            self._is_muted = is_replaying
            with open(os.devnull, "wb") as null:
                for number, original in enumerate(self._streams, 1):
                    os.dup2(null.fileno() if is_replaying else original, number)

    def has_written_files(self) -> bool:
        return self._writes.has_written

    def fetch(self, node: Any, source: Source) -> None:
        self._exchange({"fetch": node, "sources": [source]})

    def deliver(self, sources: Sequence[Source], paths: Sequence[str], outputs: Sequence[str]) -> None:
        self._exchange({"deliver": paths, "outputs": outputs, "sources": sources, "is_replaying": self._is_muted})

    def match_outputs(self, source: Source, pattern: str) -> list[str]:
        return list(self._exchange({"match": pattern, "sources": [source]})["paths"])

    def locate_caller(self) -> str:
        frame: FrameType | None = sys._getframe()  # noqa: SLF001
        while frame is not None and is_internal(frame.f_code.co_filename):
            frame = frame.f_back
        return "" if frame is None else f"{self._call.get_display_name(frame.f_code.co_filename)}:{frame.f_lineno}"

    def validate_environment(self, own_variables: Collection[str]) -> None:
        self._environment.validate(own_variables)

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        function = task.function
        fingerprints = self._catalog["fingerprints"]
        plain = inspect.unwrap(function)
        name = f"{plain.__module__}:{plain.__qualname__}"
        found = None
        with suppress(SerializationError):
            found = None if plain.__module__ == "__main__" else find_object(name, may_import=False)
        if found is not task.function and getattr(found, "function", None) is not task.function:
            fields = {"function": f"{PICKLED_MODULE}:{get_python_tag()}", "fingerprint": fingerprints[""]}
            return fields, {FUNCTION_ARGUMENT: _Pickled((task.function, self._call.notebook_classes))}
        if variable := self._globals.find_changed(function):
            raise RuntimeError(
                f"the workflow has changed the variable {variable}, but the task {task.__name__} runs in another "
                "process and would not see that; pass the value as an argument"
            )
        return {"function": name, "fingerprint": fingerprints.get(name) or fingerprints[""]}, {}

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
            os._exit(0)

    def _exchange(self, message: dict[str, Any]) -> dict[str, Any]:
        _flush_streams()
        _wait_for_log(self._streams)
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
            os._exit(0)
        message: dict[str, Any] = json.loads(line)
        return message


class _Pickled:
    """Makes the encoder pickle a tuple as a whole, so that its parts keep referring to the same classes."""

    def __init__(self, value: tuple[Any, ...]) -> None:
        self._value = value

    def __reduce__(self) -> Any:
        return tuple, ([*self._value],)


def _flush_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()


def _wait_for_log(pipes: Sequence[int]) -> None:
    """Give the job's runner a moment to read what has been printed, so that it becomes a part of this turn's log."""
    with suppress(OSError):
        for _ in range(100):
            if not any(any(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4))) for pipe in pipes):
                return
            time.sleep(0.001)
