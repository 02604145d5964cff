"""Runs the commands of a batch system, and limits their rate because all users of a cluster share its controller."""

from __future__ import annotations

import asyncio
import json
import os
import re
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path, PurePath
from typing import Final, TypeVar

import structlog

from warrener.formats.redaction import is_credential_variable
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE, HostCommandResult, get_base_env, run_command
from warrener_plugins.hpc.batch.base import BatchCommandRunner, BatchSystemCommand
from warrener_plugins.hpc.batch.compute_node_script import ENVIRONMENT_FILE
from warrener_plugins.hpc.batch.system import BatchSystem

T = TypeVar("T")
_NEEDED_VARIABLES: Final = (
    r"PATH|HOME|USER|LOGNAME|LANG|TMPDIR|LD_LIBRARY_PATH|LOADEDMODULES|_LMFILES_|BASH_ENV"
    r"|(?:BASH_FUNC_|_*MODULE|_*LMOD_|_ModuleTable).*"
)
"""The variables that environment modules and a Python from a module need."""
_JOB_VARIABLES: Final = r"TMPDIR|TMP|TEMP|HOSTNAME|XDG_RUNTIME_DIR|\w+_VISIBLE_DEVICES|GPU_DEVICE_ORDINAL"
"""The variables that describe a job's node in any batch system."""
SLOWDOWN_DURATION_S: Final = 600.0

log = structlog.get_logger(__name__)


class LocalBatchCommandRunner:
    """Runs commands on this host with the environment of this process, except for Warrener's own variables.

    Args:
        system: The batch system that the commands belong to.
        env: Additional environment variables.
        inherit_all: If false, commands and their jobs inherit only what that system and environment modules need.
        inherit_credentials: If false, they do not inherit other variables that appear to be credentials.
    """

    def __init__(
        self,
        system: type[BatchSystem],
        env: Mapping[str, str] | None = None,
        *,
        inherit_all: bool = True,
        inherit_credentials: bool = True,
    ) -> None:
        needed = re.compile(f"{_NEEDED_VARIABLES}|{system.needed_variables}")
        kept = {
            name: value
            for name, value in get_base_env(inherit_all=True).items()
            if needed.fullmatch(name)
            or (inherit_all and (inherit_credentials or not is_credential_variable(name, value)))
        }
        self._env = system.prepare_env(kept | dict(env or {}))
        self._job_variables = re.compile(f"{_JOB_VARIABLES}|{system.job_variables}")

    async def run(self, command: BatchSystemCommand[T]) -> T:
        env = {name: value for name, value in self._env.items() if name not in command.unset_env}
        files = dict(command.files)
        if command.env_for is not None:
            inherited = {name: value for name, value in env.items() if not self._job_variables.fullmatch(name)}
            files[command.env_for.directory / ENVIRONMENT_FILE] = json.dumps(inherited)
        if files:
            try:
                await asyncio.to_thread(_write_private_files, files)
            except OSError as error:
                return command.parse(HostCommandResult(NOT_STARTED_EXIT_CODE, stderr=f"cannot write a file: {error}"))
        return command.parse(await run_command(command.argv, env, command.timeout_s, command.stdin))


def _write_private_files(files: Mapping[PurePath, str]) -> None:
    for path, text in files.items():
        with open_directory(Path(path.parent)) as dir_fd:
            write_atomically(dir_fd, path.name, os.fsencode(text), sync=True)


class RateLimiter:
    """Allows at most `max_calls` calls in any window of `window_s` seconds."""

    def __init__(self, max_calls: int, window_s: float) -> None:
        self._max_calls = max_calls
        self._window_s = window_s
        self._call_times_s: deque[float] = deque(maxlen=max_calls)
        self._halved_until_s = float("-inf")
        self._lock = asyncio.Lock()

    def halve(self) -> None:
        self._halved_until_s = asyncio.get_running_loop().time() + SLOWDOWN_DURATION_S

    async def acquire(self) -> None:
        """Wait until another call is allowed."""
        async with self._lock:
            await asyncio.sleep(self._get_wait_s())
            self._call_times_s.append(asyncio.get_running_loop().time())

    def _get_wait_s(self) -> float:
        """Return how long the next call must wait."""
        now_s = asyncio.get_running_loop().time()
        max_calls = self._max_calls if now_s >= self._halved_until_s else max(1, self._max_calls // 2)
        return (
            max(0.0, self._call_times_s[-max_calls] + self._window_s - now_s)
            if len(self._call_times_s) >= max_calls
            else 0.0
        )


class RateLimitedCommandRunner:
    """A `BatchCommandRunner` that limits the rate of queries and updates.

    If `is_rate_limited` detects that the controller is throttling requests, both rates are halved for ten minutes.
    """

    def __init__(
        self,
        runner: BatchCommandRunner,
        is_rate_limited: Callable[[HostCommandResult], bool],
        *,
        queries_per_minute: int,
        updates_per_second: int,
    ) -> None:
        self._runner = runner
        self._is_rate_limited = is_rate_limited
        self._rates = {"query": RateLimiter(queries_per_minute, 60.0), "update": RateLimiter(updates_per_second, 1.0)}

    async def run(self, command: BatchSystemCommand[T]) -> T:
        rate = self._rates.get(command.rate_class)
        if rate is not None:
            await rate.acquire()

        def read(result: HostCommandResult) -> T:
            if self._is_rate_limited(result):
                log.warning(
                    "rate limited by the batch system, halving the request rate for ten minutes",
                    command=command.argv[0], output=(result.stderr or result.stdout).strip()[:300],
                )  # fmt: skip
                for limiter in self._rates.values():
                    limiter.halve()
            return command.parse(result)

        return await self._runner.run(replace(command, parse=read))
