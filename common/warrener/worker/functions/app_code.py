"""The user's modules as a worker knows them: by the processes that have imported them. It never imports them itself."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import structlog

from warrener.core.errors import InvalidSettingsError, TaskFailedError
from warrener.worker.functions.kept_sources import KeptSources
from warrener.worker.functions.processes import WorkerProcesses
from warrener.worker.functions.subprocesses import FunctionSubprocess, ProcessDiedError

log = structlog.get_logger("warrener.worker")

_BOOTSTRAP = "import sys; sys.path[:] = {path!r}; from warrener.worker.functions.app_process import main; main()"
_SOURCE_CHECK_INTERVAL_S = 1.0
_RETIREMENT_POLL_S = 0.1


class FunctionTraits(NamedTuple):
    """What a worker must know about a function to call it."""

    is_async: bool
    isolate: bool


class CodeVersion:
    """One import of some modules. Creating it starts a process, or raises `InvalidSettingsError`.

    Attributes:
        functions: The functions, as `app.function`, after `wait_for_import`.
        active_calls: How many calls are using this version.
    """

    def __init__(self, references: Sequence[str], search_path: Sequence[str]) -> None:
        options = {"references": references, "argv": sys.argv}
        command = [sys.executable, "-u", "-c", _BOOTSTRAP.format(path=[*search_path])]
        self._argv = [*command, json.dumps({**options, "is_first": False})]
        first_argv = [*command, json.dumps({**options, "is_first": True})]
        self._failure = f"--app {references[0]}: cannot be imported"
        self.active_calls = 0
        self._next_check_s = 0.0
        self._changed_file = ""
        try:
            self._first = FunctionSubprocess(first_argv, os.environ, has_pipes=False)
        except TaskFailedError as error:
            raise InvalidSettingsError(f"{self._failure}: {error}") from None

    def wait_for_import(self) -> None:
        """Block until the process has imported the modules.

        Raises:
            InvalidSettingsError: If a module cannot be imported, or has no task with the option `worker`.
        """
        try:
            (greeting,) = self._first.receive_first()
        except ProcessDiedError as error:
            raise InvalidSettingsError(f"{self._failure}: its process ended with exit code {error.exit_code}") from None
        if "error" in greeting:
            raise InvalidSettingsError(greeting["error"])
        self.functions = {name: FunctionTraits(*traits) for name, traits in greeting["functions"].items()}
        self._is_prefork: bool = greeting["is_prefork"]
        self._sources = KeptSources(greeting["files"])

    @cached_property
    def processes(self) -> WorkerProcesses:
        """The processes with this version. They belong to the event loop that first uses them."""
        shared = None if self._is_prefork else self._first
        return WorkerProcesses(lambda is_isolated: self._start(is_isolated=is_isolated), shared)

    async def stop(self) -> None:
        """End all processes with this version."""
        await self.processes.stop()
        self._first.kill()

    @property
    def apps(self) -> list[str]:
        """The names of the workers."""
        return [*dict.fromkeys(name.partition(".")[0] for name in self.functions)]

    def find_changed_file(self) -> str:
        """Return the name of a module's file that has changed since its import. This checks once a second."""
        now_s = time.monotonic()
        if not self._changed_file and now_s >= self._next_check_s:
            self._next_check_s = now_s + _SOURCE_CHECK_INTERVAL_S
            if file := next(iter(self._sources.list_changed()), ""):
                self._changed_file = Path(file).name
                log.warning("module has changed since the worker started; restart the worker", file=file)
        return self._changed_file

    def kill(self) -> None:
        """Kill the process of a version that has made no call."""
        self._first.kill()

    def _start(self, *, is_isolated: bool) -> FunctionSubprocess:
        if self._is_prefork and self._first.is_alive:  # Otherwise it was killed, perhaps for lack of memory.
            return FunctionSubprocess((), {}, parent=self._first)
        # The calls in the shared process may belong to several projects, so output that names no call goes to none.
        with self._sources.open_changed() as sources:
            return FunctionSubprocess(self._argv, os.environ, has_pipes=is_isolated, stdin=sources)


class AppCode:
    """The modules of one command's workers. Creating it blocks like `CodeVersion.wait_for_import`.

    Args:
        references: Each is `MODULE` or `MODULE:WORKER`. The current directory is searched first.

    Attributes:
        version: The version that gets the new calls.
    """

    def __init__(self, references: Iterable[str]) -> None:
        self._references = [*references]
        self._search_path = [str(Path.cwd()), *sys.path]
        self.version = CodeVersion(self._references, self._search_path)
        with ExitStack() as undo:
            undo.callback(self.version.kill)
            self.version.wait_for_import()
            undo.pop_all()
        self._newest = self.version
        self._retiring: dict[CodeVersion, asyncio.Task[None]] = {}
        self._users = 0

    async def __aenter__(self) -> None:
        self._users += 1

    async def __aexit__(self, *_: object) -> None:
        """End all processes, unless another worker still uses them."""
        self._users -= 1
        if not self._users:
            versions = [self.version, *self._retiring]
            for task in self._retiring.values():
                task.cancel()
            await asyncio.gather(*(version.stop() for version in versions))

    async def restart(self) -> None:
        """Import the modules again, for the calls that start afterwards. Running calls end with their own version.

        Raises:
            InvalidSettingsError: If that fails, or if the modules now name other workers. Nothing has changed then.
        """
        if self._newest is not self.version:  # Its import may never end.
            self._newest.kill()
        new = self._newest = CodeVersion(self._references, self._search_path)
        with ExitStack() as undo:
            undo.callback(new.kill)
            try:
                await asyncio.to_thread(new.wait_for_import)
            except InvalidSettingsError:
                if new is self._newest:
                    raise
            if new is not self._newest:
                raise InvalidSettingsError("a later restart has replaced this one")
            if changed := {*new.apps} ^ {*self.version.apps}:
                raise InvalidSettingsError(
                    f"the worker {min(changed)} has been added or removed; stop the command that serves the modules, "
                    "and start it again"
                )
            undo.pop_all()
        old, self.version = self.version, new
        self._retiring[old] = asyncio.create_task(self._retire(old))
        log.info("restarted the functions", apps=new.apps)

    async def _retire(self, version: CodeVersion) -> None:
        while version.active_calls:  # noqa: ASYNC110 - an event would cost every call
            await asyncio.sleep(_RETIREMENT_POLL_S)
        await version.stop()
        del self._retiring[version]
