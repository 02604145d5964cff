"""Runs the commands of a batch system, and limits their rate because all users of a cluster share its controller."""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, Protocol, TypeVar

import structlog

from warrener.formats.redaction import is_credential_variable
from warrener.targets.host_checks import HostCommandResult, get_base_env, run_command
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.slurm import build_slurm_env

T = TypeVar("T")
_CLUSTER_ENV_PATTERN: Final = re.compile(
    r"PATH|HOME|USER|LOGNAME|LANG|TMPDIR|LD_LIBRARY_PATH|LOADEDMODULES|_LMFILES_|BASH_ENV"
    r"|(?:SLURM_|SBATCH_|BASH_FUNC_|_*MODULE|_*LMOD_|_ModuleTable).*"
)
"""The variables that Slurm, environment modules and a Python from a module need."""
SLOWDOWN_DURATION_S: Final = 600.0

log = structlog.get_logger(__name__)


class BatchCommandRunner(Protocol):
    """Runs commands on a host where the batch system's tools are available."""

    async def run(self, command: BatchSystemCommand[T]) -> T:
        """Run a command and return its parsed result."""
        ...


class LocalBatchCommandRunner:
    """Runs commands on this host with the environment of this process, except for Warrener's own variables.

    Args:
        env: Additional environment variables.
        inherit_all: If false, commands and their jobs inherit only what Slurm and environment modules need.
        inherit_credentials: If false, they do not inherit other variables that appear to be credentials.
    """

    def __init__(
        self, env: Mapping[str, str] | None = None, *, inherit_all: bool = True, inherit_credentials: bool = True
    ) -> None:
        found = get_base_env(inherit_all=True)
        kept = {
            name: value
            for name, value in found.items()
            if _CLUSTER_ENV_PATTERN.fullmatch(name)
            or (inherit_all and (inherit_credentials or not is_credential_variable(name, value)))
        }
        self._env = build_slurm_env(kept | dict(env or {}))

    async def run(self, command: BatchSystemCommand[T]) -> T:
        env = {name: value for name, value in self._env.items() if name not in command.unset_env}
        return command.parse(await run_command(command.argv, env, command.timeout_s, command.stdin))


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
