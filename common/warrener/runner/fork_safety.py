"""Finds out whether a process that has imported something can still be forked for many jobs.

A forked job must not be able to tell that it has not done the import itself:

    the import leaves            a forked job would
    a thread                     wait for ever for that thread, which it does not have
    a descriptor                 share the position in a file, or a connection
    a shared mapping             see what other jobs write
    an exit handler that acts    delete what other jobs still use, such as a temporary directory
    a child process or a timer   not have it

The runner is forked from the same process, so the import must not change what that relies on either.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any

from warrener.core.system.memory import list_shared_mappings
from warrener.core.system.process_settings import get_umask, read_inherited_settings
from warrener.core.system.processes import list_descendants, list_thread_names
from warrener.runner.processes import redirect_to_null
from warrener.sdk.task_process.finalization import run_exit_handlers
from warrener.sdk.watching.audit_events import (
    CHANGE_EVENTS,
    CONNECTION_EVENTS,
    FILE_EVENTS,
    SEARCH_EVENTS,
    Access,
    replace_function,
    subscribe,
    unsubscribe,
    unwatched,
)
from warrener.sdk.watching.write_log import READ

_HARMLESS_THREADS = ("jemalloc_bg_thd", "polars-ooc-clea")
"""Threads for which nothing waits. They return free memory, and remove the temporary files of dead processes."""
_TRIAL_TIMEOUT_S = 5
_STANDARD_DIR = os.path.dirname(os.__file__) + "/"


class ProcessSnapshot:
    """What a process is like before an import."""

    def __init__(self) -> None:
        self._properties = _read_properties()

    def find_hazard(self, is_users_file: Callable[[str], bool]) -> str:
        """Return what the import has left that makes forking unsafe, or nothing."""
        with unwatched():
            found = [name for name, value in _read_properties().items() if value != self._properties[name]]
        if found:
            return found[0]
        if not _exits_without_effects(is_users_file):
            return "an exit handler"
        # Only now are the threads gone that a library stops for each fork, as NumPy does.
        threads = [name for name in list_thread_names() if name not in _HARMLESS_THREADS]
        return "a thread" if len(threads) > 1 else ""


def _read_properties() -> dict[str, object]:
    descriptors = {}
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):  # The listing's own descriptor is closed again.
            stats = os.fstat(int(name))
            descriptors[name] = stats.st_dev, stats.st_ino
    timers = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
    return {
        "an open file or connection": descriptors,
        "shared memory": list_shared_mappings(),
        "a child process": list_descendants(),
        "a timer": [signal.getitimer(timer) for timer in timers],
        "other process settings": [get_umask(), *read_inherited_settings()],
        "patched system calls": [os.fork, os.read, os.close, select.poll, select.select, signal.signal, time.monotonic,
                                 time.sleep, socket.socket],
    }  # fmt: skip


def _exits_without_effects(is_users_file: Callable[[str], bool]) -> bool:
    """Run the exit handlers in a forked process, which ends just before it would change anything."""

    def check_frame(frame: FrameType, _event: str, _argument: object) -> None:
        if is_users_file(frame.f_code.co_filename):
            os._exit(1)

    if (child := os.fork()) == 0:
        try:
            redirect_to_null(1, 2)
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(_TRIAL_TIMEOUT_S)
            subscribe(CHANGE_EVENTS | CONNECTION_EVENTS | {"os.rmdir"}, _exit_unless_read, is_first=True)
            sys.setprofile(check_frame)
            run_exit_handlers()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(child, 0)[1] == 0


def _exit_unless_read(access: Access) -> None:
    if access.use != READ:
        os._exit(1)


@contextmanager
def watch_library_import(on_path: Callable[[str], None]) -> Iterator[None]:
    """Report the paths that a library looks at. Asking for the current directory counts as looking at `.`."""
    stat, getcwd = os.stat, os.getcwd
    is_active = True

    def watch_stat(path: Any, *args: Any, **kwargs: Any) -> os.stat_result:
        if is_active and isinstance(path, (str, os.PathLike)) and kwargs.get("dir_fd") is None:
            on_path(os.fsdecode(path))
        return stat(path, *args, **kwargs)

    def watch_getcwd() -> str:
        if is_active and not _is_standard_use():
            on_path(".")
        return getcwd()

    def watch_access(access: Access) -> None:
        on_path(access.name)

    replacement = replace_function(os, "stat", watch_stat)
    for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        supported.add(replacement)
    replace_function(os, "getcwd", watch_getcwd)
    subscribe(FILE_EVENTS | SEARCH_EVENTS, watch_access)
    try:
        yield
    finally:
        is_active = False
        unsubscribe(watch_access)
        os.stat, os.getcwd = stat, getcwd


def _is_standard_use() -> bool:
    """Return whether the standard library wants the current directory for itself, to import or to name a source."""
    frame: Any = sys._getframe(2)  # noqa: SLF001
    while (
        frame.f_code.co_filename.startswith((_STANDARD_DIR, "<frozen")) and "-packages/" not in frame.f_code.co_filename
    ):
        if frame.f_code.co_name == "<module>" or frame.f_globals["__name__"] in ("inspect", "sysconfig"):
            return True
        frame = frame.f_back
    return False
