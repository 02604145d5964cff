"""Runs `warrener` commands in forked children, which saves the imports that take most of a short command's CPU time.

This script reads one JSON request per line, and answers with a line for the child's process ID and a line for its exit
code. It runs as the user under test, so it imports nothing from the tests. An argument names another program to run.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import signal
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from importlib.metadata import entry_points
from pathlib import Path
from tempfile import mkstemp
from typing import Any, NoReturn


def _run_command(request: dict[str, Any], modules_fd: int) -> NoReturn:
    exit_code = 1
    try:
        os.setsid()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        log_fd = os.open(request["log"], os.O_WRONLY | os.O_APPEND)
        os.dup2(log_fd, 1)
        os.dup2(log_fd, 2)
        os.chdir(request["cwd"])
        os.umask(request["umask"])
        os.environ.clear()
        os.environ.update(request["env"])
        sys.argv = [_program, *request["arguments"]]
        _main()
        exit_code = 0
    except SystemExit as error:
        exit_code = error.code if isinstance(error.code, int) else int(error.code is not None)
    except BaseException:  # noqa: BLE001 - The interpreter would print it too.
        traceback.print_exc()
    finally:
        atexit._run_exitfuncs()
        sys.stdout.flush()
        os.pwrite(modules_fd, " ".join(sys.modules).encode(), 0)
        os._exit(exit_code)


def _serve() -> None:
    for line in sys.stdin:
        modules_fd, path = mkstemp()
        Path(path).unlink()
        gc.freeze()
        if (pid := os.fork()) == 0:
            _run_command(json.loads(line), modules_fd)
        os.write(1, b"%d\n" % pid)
        os.write(1, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        with os.fdopen(modules_fd) as modules:
            for name in modules.read().split():
                if name not in sys.modules:
                    with suppress(ImportError):
                        import_module(name)


if __name__ == "__main__":
    _program = sys.argv[1] if sys.argv[1:] else "warrener"
    _main = entry_points(group="console_scripts")[_program].load()
    _serve()
