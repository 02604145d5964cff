"""The fork servers of function jobs, which import once what each job would otherwise import for itself.

    library server    has the SDK and the libraries of some functions; serves many runs
    ├─ runner ─ job   a workflow function, or a call that has to import the user's module itself
    └─ run server     has also imported the user's module, for the calls of one run
       └─ runner ─ job

The local target starts the command of a function job with `WARRENER_PRELOAD`, so the library server has the interpreter
and the activated environment of its jobs. Where a runner would execute the same command again, it calls the job's
`main` instead. Each job is a process of its own, so jobs share no state.

No import is trusted. Each is made in a forked process, which goes on as the server only if `fork_safety.py` finds
nothing. Otherwise the jobs make that import themselves, and report its errors.

Most of a short job's time goes into page faults: using any object of the server changes its reference count, which
copies its page. Code that runs in every job therefore avoids walking through large collections such as `sys.modules`.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import signal
import socket
import sys
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from typing import Any, NoReturn

from warrener.core.system.files import close_descriptors, flush_c_streams
from warrener.core.system.process_settings import apply_process_settings, set_process_title
from warrener.core.system.processes import list_descendants, list_files_open_for_writing
from warrener.core.system.supervision import exit_with_parent, kill_group_on_hangup, set_subreaper
from warrener.runner import fork_server
from warrener.runner.fork_safety import ProcessSnapshot, watch_library_import
from warrener.runner.job import JobRunner
from warrener.runner.processes import HANDLED_SIGNALS, IGNORED_SIGNALS, notify_worker, redirect_to_null, send_signal
from warrener.runner.protocol import IMPORT, READY
from warrener.sdk import job_main
from warrener.sdk.caller.random_streams import GlobalGenerators, list_library_generators
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.task_process.finalization import finalize, freeze_process
from warrener.sdk.task_process.job import FunctionCall
from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.side_effects import is_user_code

_IDLE_TIMEOUT_S = 60.0
_EXIT_TIMEOUT_S = 10
_MAX_OUTPUT_BYTES = 32 * 1024
"""What an import may print. It has to fit into a pipe."""
_JOB_MODULES = (
    "cloudpickle",
    "hashlib",
    "hmac",
    "sqlite3",
    "traceback",
    "warrener.sdk.caller.state",
    "warrener.sdk.values.changed_arguments",
    "warrener.sdk.values.changed_variables",
    "warrener.sdk.decorators",
    "warrener.sdk.exceptions",
    "warrener.sdk.task_process.job_effects",
    "warrener.sdk.values.previews",
    "warrener.sdk.caller.task_logging",
)
"""What every job would otherwise import for itself."""
_UNCHANGING_DIRS = (sys.prefix + "/", sys.base_prefix + "/", "/proc/", "/sys/", "/dev/")


class _Server:
    """What this process has imported, and how a job continues from there."""

    def __init__(self) -> None:
        self._versions = {path: _get_version(path) for path in sys.path}
        """The paths on which the imports depend. Installing a package changes its directory."""
        self._generators = GlobalGenerators()
        self._handlers: dict[int, Any] = {}
        self._hidden = ExitStack()
        self._call: FunctionCall | None = None
        self._output: tuple[bytes, ...] = ()
        """What the import of the user's module has printed, on each stream. Every job shows it."""

    def preload(self, name: str) -> None:
        """Import a library if that is safe. The process that returns is then a child of the one that has called."""
        parent, _, member = name.rpartition(".")
        if name in sys.modules or (parent and (parent not in sys.modules or member in vars(sys.modules[parent]))):
            return
        reading, writing = os.pipe()
        if (child := os.fork()) == 0:
            exit_with_parent()
            try:
                self._import_library(name)
                os.write(writing, b".")
            except BaseException:  # noqa: BLE001 - a job reports the error
                os._exit(1)
            os.close(reading)
            os.close(writing)
            return
        os.close(writing)
        is_accepted = os.read(reading, 1)
        os.close(reading)
        if is_accepted:
            os.close(fork_server.WORKER_FD)
        os.waitpid(child, 0)
        if is_accepted:
            os._exit(0)

    def _import_library(self, name: str) -> None:
        """Import a library, or exit if jobs in other directories and of later runs could tell."""

        def note_path(path: str) -> None:
            if not path.startswith(("/", "<")):  # The latter is how Python names code without a file.
                os._exit(1)
            if not path.startswith(_UNCHANGING_DIRS) and path not in self._versions:
                self._versions[path] = None  # Reading the version reports the path again.
                self._versions[path] = _get_version(path)

        snapshot = ProcessSnapshot()
        known = {*sys.modules}
        with watch_library_import(note_path):
            importlib.import_module(name)
        modules = _list_new_modules(known)
        if any(map(is_user_module, modules)) or list_library_generators(modules) or snapshot.find_hazard(_is_nothing):
            os._exit(1)

    def serve(self, worker: socket.socket, title: str, idle_timeout_s: float | None) -> None:
        """Fork runners, until this process has been idle for a while or its imports are outdated."""
        self._handlers = {number: signal.getsignal(number) for number in (*HANDLED_SIGNALS, *IGNORED_SIGNALS)}
        self._hidden.enter_context(unwatched())
        JobRunner.run_in_place = staticmethod(self._run_job)
        os.chdir("/")
        set_process_title(os.fsencode(f"fork-server {title}"))
        _load_hash_libraries()
        freeze_process()
        notify_worker(worker.fileno(), READY)
        fork_server.serve(worker, idle_timeout_s, self._is_current, {IMPORT: self._serve_run})

    def _is_current(self) -> bool:
        return all(_get_version(path) == version for path, version in self._versions.items())

    def _serve_run(self, worker: socket.socket) -> None:
        """Become a run server. Its request is a line of JSON, with `is_kept` and the arguments of `_import_for_run`."""
        with worker.makefile("rb") as file:
            request = json.loads(file.readline())
        idle_timeout_s = None if request.pop("is_kept") else _IDLE_TIMEOUT_S
        kill_group_on_hangup(worker.fileno(), enabled=True)  # An import may never end.
        self._restore_process()
        set_subreaper(enabled=True)  # This shows the programs that the import starts and detaches.
        try:
            hazard = self._import_for_run(**request)
        except BaseException as error:  # noqa: BLE001 - a job reports the error
            hazard = type(error).__name__
        kill_group_on_hangup(worker.fileno(), enabled=False)
        if not hazard:
            set_subreaper(enabled=False)
            self.serve(worker, request["env"]["WARRENER_RUN"], idle_timeout_s)
            return
        notify_worker(worker.fileno(), f"{hazard}\n")
        signal.signal(signal.SIGALRM, lambda *_: _abandon_import())
        signal.alarm(_EXIT_TIMEOUT_S)
        finalize()
        _abandon_import()

    def _import_for_run(self, imports: str, env: dict[str, str]) -> str:
        """Import the module of a call, and return why other calls cannot continue from there, if so.

        Args:
            imports: The directory with the values of the caller's import, if the calls take them.
            env: The variables of the first attempt that this process does not have, which describe its call.
        """
        os.environ.update(env)
        request = job_main.take_request()
        pipes = [os.pipe(), os.pipe()]
        for number, ends in enumerate(pipes, 1):
            for end in ends:
                os.set_blocking(end, False)
            os.dup2(ends[1], number)
        snapshot = ProcessSnapshot()
        known = {*sys.modules}
        self._generators.mark()
        self._call = FunctionCall(request)
        hazard = self._call.import_for_others(imports, _abandon_import)
        self._generators.keep_seeded()
        self._call.shared_generators = list_library_generators(_list_new_modules(known))
        self._output = tuple(_read_available(ends[0]) for ends in pipes)
        if max(map(len, self._output)) >= _MAX_OUTPUT_BYTES:
            hazard = "much output"
        if any(map(_has_users_finalizer, {*map(type, gc.get_objects())})):
            hazard = "an object with `__del__`"
        hazard = hazard or snapshot.find_hazard(lambda name: is_user_code(name, request["code"]))
        redirect_to_null(1, 2)
        for end in () if hazard else (*pipes[0], *pipes[1]):
            os.close(end)
        for name, _ in env.items() & os.environ.items():
            del os.environ[name]
        return hazard

    def _restore_process(self) -> None:
        """Make a descendant of the server look like the interpreter that has done the imports."""
        signal.set_wakeup_fd(-1)
        for number, handler in self._handlers.items():
            if handler is not None:  # Otherwise a compiled library has installed it.
                signal.signal(number, handler)
        self._generators.restore()
        if self._call is None and (tempfile := sys.modules.get("tempfile")) is not None:
            tempfile.tempdir = None  # type: ignore[attr-defined]
        self._hidden.close()

    def _run_job(self, attempt_env: Mapping[bytes, bytes]) -> NoReturn:
        """Run the job in the child of a runner, and exit."""
        close_descriptors(3)
        os.environb.update(attempt_env)
        os.environ["PWD"] = os.getcwd()
        set_process_title(b"python " + attempt_env.get(b"WARRENER_TASK", b""))
        for number, text in enumerate(self._output, 1):
            if text:
                os.write(number, text)
        self._restore_process()
        code = 1
        try:
            job_main.main(self._call)
            code = 0
        except SystemExit as stop:
            code = stop.code if isinstance(stop.code, int) else int(stop.code is not None)
        except BaseException:  # noqa: BLE001 - as the interpreter would
            sys.excepthook(*sys.exc_info())
        finally:
            try:
                finalize(self._release_users_modules)
                flush_c_streams()
            finally:
                os._exit(code)

    def _release_users_modules(self, classes: Iterable[type]) -> None:
        """Let the collection finalize what a job has left in the user's modules. That is slow, and seldom due."""
        if self._call is None:
            return
        has_files = len(list_files_open_for_writing(os.getpid())) > len(("stdin", "stdout", "stderr"))
        if has_files or any(map(_has_users_finalizer, classes)):
            for name in [name for name, module in sys.modules.items() if name != "__main__" and is_user_module(module)]:
                del sys.modules[name]
            gc.unfreeze()


def _load_hash_libraries() -> None:
    """Do what is slow only the first time that a job seeds its random generators."""
    import hashlib
    import random

    random.Random(hashlib.sha256().digest())  # noqa: S311


def _list_new_modules(known: set[str]) -> list[Any]:
    return [module for name, module in [*sys.modules.items()] if name not in known]


def _has_users_finalizer(kind: type) -> bool:
    return (
        hasattr(kind, "__del__") and kind.__module__ != "__main__" and is_user_module(sys.modules.get(kind.__module__))
    )


def _abandon_import(_message: str = "") -> NoReturn:
    """End a run server, and all that its import has started. Each job makes that import, and gets its errors."""
    with unwatched():
        for pid in list_descendants():
            send_signal(pid, signal.SIGKILL)
    os.killpg(0, signal.SIGKILL)
    os._exit(1)


def _is_nothing(_filename: str) -> bool:
    return False


def _read_available(pipe: int) -> bytes:
    with suppress(BlockingIOError):
        return os.read(pipe, _MAX_OUTPUT_BYTES)
    return b""


def _get_version(path: str) -> int | None:
    try:
        return os.stat(path).st_ctime_ns
    except (OSError, ValueError):
        return None


def main() -> None:
    """Run a library server. Its standard input is the socket to the worker."""
    attempts, libraries, settings = json.loads(os.environ.pop("WARRENER_PRELOAD"))
    apply_process_settings(settings)  # A library may count its cores.
    close_descriptors(fork_server.WORKER_FD)
    os.dup2(0, fork_server.WORKER_FD, inheritable=False)
    redirect_to_null(0)
    for name in _JOB_MODULES:
        importlib.import_module(name)
    server = _Server()
    for name in libraries:
        server.preload(name)
    server.serve(socket.socket(fileno=fork_server.WORKER_FD), attempts, _IDLE_TIMEOUT_S)
    os._exit(0)
