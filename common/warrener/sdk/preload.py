"""Turns the command of a function job into a fork server that has imported the function's libraries.

The local target starts that command once with the variable `WARRENER_PRELOAD`, so the server has the interpreter and
the activated environment of its jobs. It forks runners as usual. Where one of those would execute the same command
again, it calls the job's `main` instead. The user's own modules are imported only there, so jobs share no state.

Most of a short job's time goes into page faults: using any object of the server changes its reference count, which
copies its page. Code that runs in every job therefore avoids walking through large collections such as `sys.modules`.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import io
import json
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from typing import Any

# pathlib would be imported for every job.
# ruff: noqa: PTH109, PTH110, PTH116, PTH120, PTH208

_FILE_CLASSES = frozenset({io.IOBase, io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom})
PRELOAD_VARIABLE = "WARRENER_PRELOAD"
"""Has a JSON list: the path of `fork_server.py`, the directory of the attempts, and the names of the modules."""
_IDLE_TIMEOUT_S = 60.0
_JOB_MODULES = (
    "cloudpickle",
    "hmac",
    "sqlite3",
    "traceback",
    "warrener.sdk.changed_arguments",
    "warrener.sdk.decorators",
    "warrener.sdk.exceptions",
    "warrener.sdk.job_effects",
    "warrener.sdk.task_logging",
)
"""What every job would otherwise import for itself."""
_SERVER_MODULES = ("fork_server", "host_limits", "runner", "system")


def serve(main: Callable[[], None]) -> None:
    """Import the modules, and fork runners until the server has been idle for a while or its packages have changed.

    If this process cannot be forked safely, it exits without announcing itself, and the jobs start afresh.
    """
    script, attempts, modules = json.loads(os.environ.pop(PRELOAD_VARIABLE))
    search_path = [*sys.path]
    descriptors = os.listdir("/dev/fd")
    versions = _list_versions(sys.path)
    for name in (*_JOB_MODULES, *modules):
        with suppress(ImportError):  # The name may be that of a class. Otherwise the job reports the error.
            importlib.import_module(name)
    if sys.version_info < (3, 11) or threading.active_count() > 1 or os.listdir("/dev/fd") != descriptors:
        return
    sys.path, job_path = [os.path.dirname(script), *sys.path], sys.path
    server = importlib.import_module("fork_server")
    sys.path = job_path
    for name in _SERVER_MODULES:  # The user's modules may have these names.
        del sys.modules[name]
    sys.modules[__name__] = sys.modules.pop(__name__)  # The modules after this one will be those of the job.
    gc.freeze()  # A collection would copy all pages.
    server.runner.JobRunner.run_in_place = staticmethod(lambda env: _run_job(main, env, server.system))
    os.write(0, b"ready")
    server.main(attempts, _IDLE_TIMEOUT_S, lambda: _list_versions(search_path) == versions)


def _list_versions(directories: list[str]) -> list[int | None]:
    """Return values that change when a package is installed or removed."""
    return [os.stat(path).st_mtime_ns if os.path.exists(path) else None for path in directories]


def _run_job(main: Callable[[], None], attempt_env: dict[bytes, bytes], system: Any) -> None:
    """Make the child of a runner look like a new interpreter, run the job, and exit."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_IGN)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    os.environb.update(attempt_env)
    os.environ["PWD"] = os.getcwd()
    system.set_process_title(b"python " + attempt_env.get(b"WARRENER_TASK", b""))
    if (numpy_random := sys.modules.get("numpy.random")) is not None:  # `random` seeds itself after a fork.
        numpy_random.seed(int.from_bytes(os.urandom(4), "big"))
    if (tempfile := sys.modules.get("tempfile")) is not None:
        tempfile.tempdir = None  # type: ignore[attr-defined]
    code = 1
    try:
        main()
        code = 0
    except SystemExit as stop:
        code = stop.code if isinstance(stop.code, int) else int(stop.code is not None)
    except BaseException:  # noqa: BLE001 - as the interpreter would
        sys.excepthook(*sys.exc_info())
    finally:
        try:
            finalize()
            system.flush_c_streams()
        finally:
            os._exit(code)


def finalize() -> None:
    """Do what an exiting interpreter does for the job's own threads, exit handlers and open files.

    A real exit would also take all libraries apart, which takes several times as long as a short job.
    """
    threading._shutdown()  # type: ignore[attr-defined]  # noqa: SLF001 - `multiprocessing` does the same
    atexit._run_exitfuncs()  # noqa: SLF001
    for item in gc.get_objects():  # These are only the job's objects, because the others are frozen.
        if not _FILE_CLASSES.isdisjoint(type(item).__mro__):  # `isinstance` would ask all subclasses of `io.IOBase`.
            with suppress(Exception):
                item.flush()
    for name in [*takewhile(__name__.__ne__, reversed(sys.modules))]:
        del sys.modules[name]
    gc.collect()
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
