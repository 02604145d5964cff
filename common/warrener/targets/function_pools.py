"""Chooses the server from which a function job is forked. See `warrener.runner.function_server`."""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

import structlog

from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.model.ids import RunId
from warrener.runner.protocol import ATTEMPT_VARIABLES, IMPORT, READY
from warrener.targets.base import Job, SharedImport
from warrener.targets.runner_pool import RunnerPool, has_exited, receive_reply

MAX_LIBRARY_SERVERS = 4
"""Each can take some hundred megabytes."""
MAX_RUN_SERVERS = 8
IMPORT_TIMEOUT_S = 60.0
"""After this time, the jobs make a server's imports themselves, within their timeouts, and show what those are doing.

Until then every job waits, whatever its timeout. Otherwise the import would count only for the earliest calls.
"""
_ATTEMPT_PREFIXES = tuple(map(os.fsdecode, ATTEMPT_VARIABLES))

log = structlog.get_logger(__name__)


class _FunctionPool(RunnerPool):
    """The runners of a server that says when it is ready. One that has failed to start is not tried again.

    Attributes:
        is_overdue: Whether the server was given up after `IMPORT_TIMEOUT_S`.
    """

    def __init__(self) -> None:
        super().__init__()
        self._starting: asyncio.Task[None] | None = None
        self._waiters = 0
        self._is_usable = True
        self.is_overdue = False

    async def start_server(self) -> bool:
        """Wait until the server is ready, and return whether it is. Cancelling this does not affect other jobs."""
        if self._is_usable and not self.is_starting and not self.is_ready:
            self._starting = asyncio.create_task(self._start())
        if self._starting is not None and self.is_starting:
            self._waiters += 1
            try:
                await asyncio.wait([self._starting])
            finally:
                self._waiters -= 1
        return self._is_usable and not self.is_starting

    async def _start(self) -> None:
        self.kill()
        reply = b""
        try:
            async with asyncio.timeout(IMPORT_TIMEOUT_S):
                await self._create_server()
                reply = await receive_reply(self._socket) if self._socket else b""
        except OSError as error:
            reply = repr(error).encode()
            self.is_overdue = isinstance(error, TimeoutError)
        if reply != READY.encode():
            log.info("each job will import its function itself", because=reply.decode(errors="replace").strip())
            self._is_usable = False
            self.kill()

    async def _create_server(self) -> None:
        raise NotImplementedError

    @property
    def is_starting(self) -> bool:
        """Whether the server is being started."""
        return self._starting is not None and not self._starting.done()

    @property
    def is_ready(self) -> bool:
        """Whether the server can fork a runner at once."""
        return self._is_usable and not self.is_starting and self._socket is not None and not has_exited(self._socket)

    @property
    def is_awaited(self) -> bool:
        """Whether the server is being started, or a job has yet to learn that it is ready."""
        return self.is_starting or self._waiters > 0

    def retire(self) -> None:
        """Close the pool for good."""
        self._is_usable = False
        if self._starting is not None and self.is_starting:
            self._starting.add_done_callback(lambda _: self.close())  # The task may be waiting on the socket.
            self._starting.cancel()
        else:
            self.close()

    def release(self, connection: socket.socket) -> None:
        if self._is_usable:
            super().release(connection)
        else:
            connection.close()


Pool = TypeVar("Pool", bound=_FunctionPool)


class _LibraryPool(_FunctionPool):
    def __init__(self, command: Sequence[str], env: Mapping[str, str]) -> None:
        super().__init__()
        self._command = command
        self._env = env

    async def _create_server(self) -> None:
        with self._open_socket() as server_end:
            self._spawn(self._command, self._env, server_end, is_quiet=True)  # The jobs report errors of imports.


class _RunPool(_FunctionPool):
    def __init__(self, parent: _LibraryPool, shared: SharedImport, env: Mapping[str, str]) -> None:
        super().__init__()
        self.parent = parent
        self.run = shared.run
        self._request = {"imports": shared.imports_dir, "is_kept": shared.is_kept, "env": env}

    async def _create_server(self) -> None:
        is_ready = await self.parent.start_server()
        with self._open_socket() as server_end:
            if not (is_ready and self.parent.send_to_server(IMPORT, server_end)):
                raise OSError("the library server is not running")
        assert self._socket is not None
        await asyncio.get_running_loop().sock_sendall(self._socket, json.dumps(self._request).encode() + b"\n")


class PoolChoice(NamedTuple):
    """Where a function job starts.

    Attributes:
        pool: The pool, or None if the job needs a new interpreter.
        is_import_overdue: Whether the job has to repeat an import that has exceeded `IMPORT_TIMEOUT_S`.
    """

    pool: RunnerPool | None
    is_import_overdue: bool = False


class FunctionPools:
    """The pools for the function jobs of one target, by what their jobs have in common.

    A shared import gets its servers even beyond their maximum numbers, if all others are just starting. Otherwise the
    other runs would decide whether the import counts towards a call's timeout.
    """

    def __init__(self, attempts: Path) -> None:
        self._attempts = attempts
        self._libraries: dict[object, _LibraryPool] = {}
        self._runs: dict[object, _RunPool] = {}

    async def choose(self, job: Job) -> PoolChoice:
        """Wait for the imports that a job can share, and return the pool whose server has imported the most for it."""
        if job.preload is None or not SUPPORTS_FORK_SERVERS:
            return PoolChoice(None)
        variables = {**job.env, **job.secrets}
        own = {name: variables.pop(name) for name in [*variables] if name.startswith(_ATTEMPT_PREFIXES)}
        settings = [*job.process_settings, *([] if job.umask is None else [f"umask={job.umask}"])]
        key = (*job.argv, frozenset(variables.items()), tuple(settings), tuple(job.preload.libraries))
        shared = job.preload.shared
        run_key = (key, shared and shared._replace(is_kept=False), job.resources)
        if (run := _touch(self._runs, run_key)) is not None and run.is_ready:
            return PoolChoice(run)
        if (library := _touch(self._libraries, key)) is None:
            if not _make_room(self._libraries, MAX_LIBRARY_SERVERS) and shared is None:
                return PoolChoice(None)
            # Without a level, bash would run ~/.bashrc for the socket.
            variables["SHLVL"] = variables.get("SHLVL", "").lstrip("0") or "1"
            variables["WARRENER_PRELOAD"] = json.dumps([str(self._attempts), job.preload.libraries, settings])
            library = self._libraries[key] = _LibraryPool(job.argv, variables)
        if not await library.start_server():
            return PoolChoice(None, library.is_overdue)
        if shared is None:
            return PoolChoice(library)
        if (run := self._runs.get(run_key)) is None:
            _make_room(self._runs, MAX_RUN_SERVERS)
            run = self._runs[run_key] = _RunPool(library, shared, own)
        run.parent = library  # An earlier one may have been retired.
        return PoolChoice(run) if await run.start_server() else PoolChoice(library, run.is_overdue)

    def release_run(self, run: RunId) -> None:
        """End the servers that have imported the modules of a run."""
        for key in [key for key, pool in self._runs.items() if pool.run == run]:
            self._runs.pop(key).retire()

    def close(self) -> None:
        """End all servers. Jobs continue."""
        for pool in (*self._runs.values(), *self._libraries.values()):
            pool.retire()


def _touch(pools: dict[object, Pool], key: object) -> Pool | None:
    """Return a pool, if it exists, and move it to the end."""
    if key in pools:
        pools[key] = pools.pop(key)
    return pools.get(key)


def _make_room(pools: dict[object, Pool], maximum: int) -> bool:
    """Retire the pools that were used longest ago, if necessary. Return whether there is room for another."""
    excess = max(0, len(pools) + 1 - maximum)
    for key in [key for key, pool in pools.items() if not pool.is_awaited][:excess]:
        pools.pop(key).retire()
    return len(pools) < maximum
