"""Builds and reuses the environments of a site, for all builders.

`warrener.environments.lifecycle` explains the completion markers, the locks and the usage tracking.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import signal
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Literal

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId
from warrener.environments.base import (
    BuildLogCallback,
    EnvironmentBuildContext,
    EnvironmentBuilder,
    EnvironmentBuildPlan,
    EnvironmentRequest,
)
from warrener.environments.lifecycle import (
    EnvironmentIntegrityChecker,
    hold_build_lock,
    is_complete,
    is_damaged,
    list_uses,
    mark_damaged,
    publish,
    record_use,
    remove_environment,
)
from warrener.fs.threads import run_in_thread

_LINE_BYTES = 8192
_DRAIN_TIMEOUT_S = 5.0
_TAIL_LINES = 20
_TAIL_CHARACTERS = 3000


@dataclass(frozen=True, slots=True)
class BuiltEnvironment:
    """An environment that is ready to use. `python` and `site_packages` are `None` if it has no Python."""

    path: Path
    digest: str
    python: Path | None
    site_packages: Path | None
    reused: bool


class EnvironmentStore:
    """Builds software environments in a site's `envs` directory, and reuses those that already exist."""

    def __init__(self, envs_dir: Path) -> None:
        self._envs_dir = envs_dir
        self._integrity_checker = EnvironmentIntegrityChecker()

    async def get_or_build(
        self,
        builder: EnvironmentBuilder,
        request: EnvironmentRequest,
        *,
        log: BuildLogCallback,
        run: RunId | None = None,
    ) -> BuiltEnvironment:
        """Reuse an existing environment, or build it.

        Args:
            builder: The builder for the request's manager.
            request: The software to install.
            log: Receives the build output.
            run: The run that will use the environment. The environment is kept at least until this run has finished.

        Raises:
            TaskFailedError: If the build fails. The cause is `ENV`.
        """
        plan = await builder.plan(request)
        digest = compute_digest(request, plan.platform)
        for directory in _iter_candidate_dirs(self._envs_dir, digest):
            try:
                reused = await self._reuse_or_build(plan, digest, directory, log, run)
            except OSError as error:
                raise TaskFailedError(FailureCause.ENV, f"cannot build the environment {directory}: {error}") from error
            if reused is not None:
                break
        python, site_packages = (directory / path if path else None for path in (plan.python, plan.site_packages))
        return BuiltEnvironment(directory, digest, python, site_packages, bool(reused))

    async def _reuse_or_build(
        self, plan: EnvironmentBuildPlan, digest: str, directory: Path, log: BuildLogCallback, run: RunId | None
    ) -> bool | None:
        """Reuse the environment in a directory, or build it.

        Returns:
            `True` if it was reused, `False` if it was built, and `None` if the directory holds a damaged environment
            that must be kept for the runs that still use it.
        """
        if await run_in_thread(is_damaged, directory):
            return None
        earlier_uses = await run_in_thread(list_uses, directory)
        if run is not None:
            await run_in_thread(record_use, directory, run)
        if _is_runnable(plan, digest, directory) and not await self._find_corruption(directory):
            return True
        reused = await self._build_with_lock(plan, digest, directory, log, None if run in earlier_uses else run)
        # Record the use again, because the first marker may have been removed with an earlier environment.
        if run is not None:
            await run_in_thread(record_use, directory, run)
        return reused

    async def _build_with_lock(
        self, plan: EnvironmentBuildPlan, digest: str, directory: Path, log: BuildLogCallback, new_run: RunId | None
    ) -> bool | None:
        """Build the environment, unless another task built it while this one waited for the lock.

        Returns:
            `True` if another task built it, `False` if this call did, and `None` if it is damaged and is used by a run
            other than `new_run`.
        """
        self._envs_dir.mkdir(parents=True, exist_ok=True)

        def log_waiting() -> None:
            log("stdout", f"another task is building the environment {directory.name}: waiting for it\n")

        async with hold_build_lock(directory, on_wait=log_waiting) as lock_fd:
            if _is_runnable(plan, digest, directory):
                if not (corruption := await self._find_corruption(directory)):
                    return True
                log("stdout", f"the environment {directory.name} is damaged ({corruption}): rebuilding it\n")
                if list_uses(directory).keys() - {new_run}:
                    mark_damaged(directory)
                    return None
            await run_in_thread(remove_environment, directory)
            try:
                await run_in_thread(directory.mkdir)
                await plan.install(_LockedEnvironmentBuild(directory, log, lock_fd))
                await run_in_thread(publish, directory, digest)
            except BaseException:
                await run_in_thread(remove_environment, directory)
                raise
            return False

    async def _find_corruption(self, directory: Path) -> str:
        return await run_in_thread(self._integrity_checker.find_corruption, directory)


def compute_digest(request: EnvironmentRequest, platform: str) -> str:
    """Return a digest of everything that determines an environment's content: its packages and its platform.

    The digest does not depend on the order of the requirements, or on how the request spells the Python version. An
    unpinned requirement keeps the version that its first build at this site installed.
    """
    fields = {
        "manager": request.manager,
        "lock": request.lock,
        "requirements": None if request.lock else sorted(set(request.requirements)),
        "platform": platform,
    }
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()


def _is_runnable(plan: EnvironmentBuildPlan, digest: str, directory: Path) -> bool:
    """Return whether an environment is complete and its interpreter, often a symlink to the host's, still exists."""
    return is_complete(directory, digest) and (plan.python is None or os.access(directory / plan.python, os.X_OK))


def _iter_candidate_dirs(envs_dir: Path, digest: str) -> Iterator[Path]:
    """Yield the directories in which the environment with a digest may be built, in order of preference.

    A later directory is needed only if the earlier ones hold damaged environments that runs are still using.
    """
    yield envs_dir / digest[:32]
    for number in count(1):
        yield envs_dir / hashlib.sha256(f"{digest} {number}".encode()).hexdigest()[:32]


class _LockedEnvironmentBuild(EnvironmentBuildContext):
    """Runs the commands that build an environment, while the lock on the environment's directory is held."""

    def __init__(self, directory: Path, log: BuildLogCallback, lock_fd: int) -> None:
        self.directory, self.log, self._lock_fd = directory, log, lock_fd

    async def run(self, argv: Sequence[str], environ: Mapping[str, str] | None = None) -> None:
        tail: deque[str] = deque(maxlen=_TAIL_LINES)

        def capture_line(stream: Literal["stdout", "stderr"], line: str) -> None:
            tail.append(line)
            self.log(stream, line)

        variables = (os.environ if environ is None else environ).items()
        environ = {name: value for name, value in variables if not name.startswith("WARRENER_")}
        code = await _run_command(
            argv, environ=environ, directory=self.directory, lock_fd=self._lock_fd, log=capture_line
        )
        if code != 0:
            ended = f"was killed by signal {-code}" if code < 0 else f"ended with exit code {code}"
            output_tail = "".join(tail)[-_TAIL_CHARACTERS:].rstrip() or "it printed nothing"
            step = " ".join([Path(argv[0]).name, *argv[1:4]])
            raise TaskFailedError(FailureCause.ENV, f"cannot build the environment: `{step} …` {ended}:\n{output_tail}")


async def _run_command(
    argv: Sequence[str], *, environ: Mapping[str, str], directory: Path, lock_fd: int, log: BuildLogCallback
) -> int:
    """Run a build command and return its exit code. Its whole process group is always killed afterwards.

    The command inherits `lock_fd`, so the lock is held as long as any of its processes is alive, even if the worker is
    killed.
    """
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=environ,
        cwd=directory,
        pass_fds=(lock_fd,),
        start_new_session=True,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.TaskGroup() as group:
            readers = [
                group.create_task(_forward_output(process.stdout, "stdout", log)),
                group.create_task(_forward_output(process.stderr, "stderr", log)),
            ]
            code = await process.wait()
            _kill_group(process.pid)  # Leftover child processes would keep the pipes open.
            _, unfinished = await asyncio.wait(readers, timeout=_DRAIN_TIMEOUT_S)
            for reader in unfinished:
                reader.cancel()
        return code
    finally:
        _kill_group(process.pid)
        await asyncio.shield(process.wait())


def _kill_group(group: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


async def _forward_output(
    stream: asyncio.StreamReader, name: Literal["stdout", "stderr"], log: BuildLogCallback
) -> None:
    rest = b""
    while chunk := await stream.read(_LINE_BYTES):
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > _LINE_BYTES:
            lines, rest = [*lines, rest], b""
        for line in lines:
            log(name, line.decode("utf-8", "replace") + "\n")
    if rest:
        log(name, rest.decode("utf-8", "replace") + "\n")
