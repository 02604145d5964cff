"""Watches what the user's code does to files, so that executing it again destroys nothing.

Warrener executes two kinds of code more than once: the top level of a module, in every job, and the workflow function,
in a replay or a linked run. Python's audit events announce what that code is about to do, and
`warrener.sdk.watching.write_log` says who has made the files.

    the code                         when it is about to destroy what a call has made
    a module's top level in a job    the job fails, and names the line
    the function in a replay         the run fails, and names the line
    the function in a linked run     that call runs again

A replay also fails if the function finds a file in another state than it did the first time.

This module has what the two policies share: `warrener.sdk.task_process.job_effects` and
`warrener.sdk.workflow_function.function_effects`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from warrener.sdk.job_protocol import JobRequest
from warrener.sdk.watching.audit_events import DELETED, LISTED, Access, is_in_import, replace_function, unwatched
from warrener.sdk.watching.packaged_files import PackagedFiles
from warrener.sdk.watching.write_log import (
    CALLS_FILE,
    CREATED,
    FUNCTION,
    NAMED,
    READ,
    REPLACED,
    RETURNED,
    SPAWNED,
    Write,
    WriteLog,
    Writes,
    exists,
    get_stamp,
    is_file,
    iter_tree,
)

TESTED = "tested"
"""The use of a path whose existence the code has asked about."""
UNKNOWN_CALL = "unknown"
_SYSTEM_DIRS = ("/dev", "/proc", "/sys", "/etc")
_stat = os.stat
"""The function as it is before `warrener.sdk.watching.file_access` wraps it."""


class EffectWatcher:
    """Passes the uses of paths to `_handle`, apart from those of Warrener, of Python, and of a private directory.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
    """

    _refuse: Callable[[str], NoReturn]

    def __init__(self, request: JobRequest, locate_caller: Callable[[], str]) -> None:
        self._request = request
        self._locate_caller = locate_caller
        self._write_log = WriteLog(request["journal"]) if request["journal"] else None
        self._project = "" if request["is_private"] else os.getcwd()
        installed = (path for path in (sys.prefix, sys.base_prefix) if not is_inside(self._project, path))
        own = (request["site"], request["code"], *([os.getcwd()] if request["is_private"] else ()))
        self._ignored = tuple(f"{os.path.realpath(path)}/" for path in (*_SYSTEM_DIRS, *installed, *own))
        self._real_directories: dict[tuple[str, int, int], str] = {}
        self._is_importing = True
        self._written: set[str] = set()
        """The paths that this process has written."""
        self.packaged = PackagedFiles(request, self._refuse)

    def _handle(self, path: str, use: str) -> None:
        raise NotImplementedError

    def receive(self, access: Access) -> None:
        """Handle what an audit event has announced."""
        use = access.use
        if use not in (NAMED, RETURNED, LISTED, TESTED):
            self.packaged.note_use(access.name, use, self._is_in_any_import)
        if use == SPAWNED:
            self._real_directories.clear()
            self._handle("", use)
        elif (use != READ or self._wants_reads()) and not self._is_ignored(access.path, use):
            self._handle(self._resolve(access), use)

    def check_packaged_files(self, *, has_run: bool) -> None:
        """Compare the package's data files that the code may read unseen, before or after it runs."""
        with unwatched():
            (self.packaged.settle if has_run else self.packaged.start)()

    def _pass_on(self, name: str, use: str) -> None:
        self.receive(Access("", name or ".", use))

    def _wants_reads(self) -> bool:
        return True

    def _is_in_any_import(self) -> bool:
        return self._is_importing or is_in_import()

    def _resolve(self, access: Access) -> str:
        """Return the real path. `realpath` would examine every parent again for each file of a directory."""
        directory, _, name = access.path.rpartition("/")
        if not directory or ".." in access.name or _is_link(access.path):
            return os.path.realpath(access.name)
        try:
            stats = _stat(directory)
        except (OSError, ValueError):
            return os.path.realpath(access.name)
        key = directory, stats.st_dev, stats.st_ino
        if key not in self._real_directories:
            self._real_directories[key] = os.path.realpath(directory).rstrip("/")
        return f"{self._real_directories[key]}/{name}"

    def _is_ignored(self, path: str, use: str) -> bool:
        if f"{path}/".startswith(self._ignored) or "/__pycache__" in path or path.endswith(".py"):
            return True
        if (use == READ and self._is_importing) or (self._project and is_inside(path, self._project)):
            return False
        return "/." in path  # Libraries keep their caches in hidden directories.

    def _is_users_doing(self) -> bool:
        """Return whether the user's code causes the present event, and not the import of a library.

        Nor does it count that an import takes its caller's constants from their temporary files.
        """
        frame: Any = sys._getframe(1)  # noqa: SLF001
        while frame is not None and not is_user_code(frame.f_code.co_filename, self._request["code"]):
            is_taking_state = frame.f_globals.get("__name__") == "warrener.sdk.caller.state"
            if is_taking_state or frame.f_code.co_filename.startswith("<frozen importlib"):
                return False
            frame = frame.f_back
        return True

    def _has_writes(self) -> bool:
        with suppress(OSError):
            return self._write_log is not None and os.listdir(self._write_log.directory) != [CALLS_FILE]
        return False

    def _is_own_directory(self, path: str) -> bool:  # noqa: ARG002
        return False

    def _tolerate_directories(self) -> None:
        """Let code create a directory that it has created in another process, as if that were not there."""
        original = os.mkdir

        def create_directory(path: Any, *args: Any, **kwargs: Any) -> None:
            try:
                original(path, *args, **kwargs)
            except FileExistsError:
                real = os.path.realpath(os.fsdecode(path))
                with unwatched():
                    is_new = real not in self._written and not self._is_ignored(real, CREATED)
                    if not (is_new and (self._is_importing or self._is_own_directory(real))):
                        raise
                self._written.add(real)

        os.supports_dir_fd.add(replace_function(os, "mkdir", create_directory))

    def _load(self) -> Writes:
        return self._write_log.load() if self._write_log else Writes({})

    def _add(self, path: str, use: str, stamp: Any, writer: str = FUNCTION) -> None:
        if self._write_log is not None:
            self._write_log.add([(path, Write(writer, use, stamp))])

    def _list_victims(self, path: str, use: str) -> list[str]:
        """Return the files of other processes that a use of a path would destroy."""
        if use not in (REPLACED, DELETED):
            return []
        return [one for one in iter_tree(path) if one not in self._written and is_file(get_stamp(one))]

    def _describe(self, path: str) -> str:
        return path.removeprefix(f"{self._project}/") if self._project else path


def is_user_code(filename: str, code_dir: str) -> bool:
    """Return whether code comes from a workflow's package, or is a pickled function; see `warrener.sdk.pickling`."""
    return filename.startswith(code_dir) or (filename.startswith("<") and ": " in filename)


def select_open(paths: set[str]) -> set[str]:
    """Return those of some paths that this process has open."""
    inodes = set()
    for name in os.listdir("/dev/fd") if paths else ():
        with suppress(OSError):
            inodes.add(os.fstat(int(name)).st_ino)
    return {path for path in paths if is_file(stamp := get_stamp(path)) and stamp[0] in inodes}


def is_inside(path: str, directory: str) -> bool:
    """Return whether a path is a directory or lies below it."""
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def _is_link(path: str) -> bool:
    """Return what `os.path.islink` does, but sooner if the path does not exist."""
    return exists(path) and os.path.islink(path)
