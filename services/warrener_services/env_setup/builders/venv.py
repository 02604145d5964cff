"""Builds virtual environments with uv, or with `python -m venv` and pip if uv is not installed.

Each build step runs in its own process group, which is killed when the step ends. Its environment variables include the
package index configuration but none of the worker's secrets.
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
from itertools import count
from pathlib import Path
from typing import Literal, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId
from warrener.environments.base import BuildLogCallback, BuiltEnvironment
from warrener.environments.lifecycle import (
    IntegrityChecker,
    hold_build_lock,
    is_complete,
    is_damaged,
    list_uses,
    mark_damaged,
    publish,
    record_use,
    remove_environment,
)
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.threads import run_in_thread
from warrener.workflow.spec.kinds import EnvSpec
from warrener_services.env_setup.builders.interpreter import PythonInterpreter, find_python
from warrener_services.env_setup.builders.pip_config import translate_pip_config_to_uv

_LINE_BYTES = 8192
_DRAIN_TIMEOUT_S = 5.0


async def run_build_command(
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
        env=dict(environ),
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


_EXCLUDED_ENV_PREFIXES = ("WARRENER_", "PYTHON", "VIRTUAL_ENV", "CONDA", "__PYVENV")
"""Prefixes of the variables that are hidden from installers.

Building a source distribution runs third-party code, which must not see the broker password.
"""

_EXCLUDED_ENV_VARS = frozenset(
    {
        "PIP_PREFIX",
        "PIP_REQUIRE_VIRTUALENV",
        "PIP_ROOT",
        "PIP_TARGET",
        "PIP_USER",
        "UV_PROJECT_ENVIRONMENT",
        "UV_PYTHON",
        "UV_SYSTEM_PYTHON",
    }
)


def build_installer_env(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables for the installer.

    The worker's own settings are removed, and pip's configuration is translated for uv. Variables that are set
    explicitly for uv take precedence over translated ones.
    """
    clean = {
        name: value
        for name, value in environ.items()
        if not name.startswith(_EXCLUDED_ENV_PREFIXES) and name not in _EXCLUDED_ENV_VARS
    }
    defaults = {
        "UV_SYSTEM_CERTS": "1",  # For networks with a private certificate authority. pip does this by default.
        "UV_LINK_MODE": "copy",  # A job that edits its packages must not modify the shared uv cache.
        "UV_NO_PROGRESS": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_PROGRESS_BAR": "off",
    }
    forced = {
        "UV_PYTHON_DOWNLOADS": "never",
        "PIP_NO_INPUT": "1",
        "PYTHONUNBUFFERED": "1",
        "PYTHONNOUSERSITE": "1",
    }
    return defaults | translate_pip_config_to_uv(clean) | clean | forced


InstallerChoice = Literal["auto", "uv", "pip"]

_REQUIREMENTS = "requirements.txt"
_TAIL_LINES = 20
_TAIL_CHARACTERS = 3000


class _BuildRequest(NamedTuple):
    spec: EnvSpec
    python: PythonInterpreter
    digest: str


class VenvBuilder:
    """Builds virtual environments in `<site>/envs` from the specs of env tasks.

    Args:
        envs: The directory that contains the environments.
        environ: The worker's environment variables.
        builder: The installer to use. `auto` uses uv if it is installed, and pip otherwise.
        python: The interpreter for specs that do not request a version. The default is the worker's own.
    """

    manager = "venv"

    def __init__(
        self, envs: Path, *, environ: Mapping[str, str], builder: InstallerChoice = "auto", python: str | None = None
    ) -> None:
        self._envs = envs
        self._environ = build_installer_env(environ)
        self._builder = builder
        self._python = python
        self._integrity_checker = IntegrityChecker()

    async def build(self, spec: EnvSpec, *, log: BuildLogCallback, run: RunId | None = None) -> BuiltEnvironment:
        started_s = asyncio.get_running_loop().time()
        python = await find_python(spec.python, self._environ, self._python)
        digest = compute_digest(spec, python)
        for directory in _iter_candidate_dirs(self._envs, digest):
            try:
                reused = await self._reuse_or_build(_BuildRequest(spec, python, digest), directory, log, run)
            except OSError as error:
                raise TaskFailedError(FailureCause.ENV, f"cannot build the environment {directory}: {error}") from error
            if reused is not None:
                break
        return BuiltEnvironment(
            path=directory,
            digest=digest,
            python=directory / "bin" / "python",
            site_packages=directory / "lib" / f"python{python.minor}" / "site-packages",
            reused=bool(reused),
            duration_s=asyncio.get_running_loop().time() - started_s,
        )

    async def _reuse_or_build(
        self, request: _BuildRequest, directory: Path, log: BuildLogCallback, run: RunId | None
    ) -> bool | None:
        """Reuse the environment in a directory, or build it.

        Returns:
            `True` if it was reused, `False` if it was built, and `None` if the directory holds a damaged environment
            that must be kept for the runs that still use it.
        """
        if await run_in_thread(is_damaged, directory):
            return None
        before = await run_in_thread(list_uses, directory)
        if run is not None:
            await run_in_thread(record_use, directory, run)
        if await self._is_intact(directory, request.digest):
            return True
        reused = await self._build_with_lock(request, directory, log, new=set() if run in before else {run})
        # Record the use again, because the first marker may have been removed with an earlier environment.
        if run is not None:
            await run_in_thread(record_use, directory, run)
        return reused

    async def _is_intact(self, directory: Path, digest: str, log: BuildLogCallback | None = None) -> bool:
        """Return whether the directory is a complete, undamaged environment with this digest, and log any damage."""
        if not is_complete(directory, digest):
            return False
        damage = await run_in_thread(self._integrity_checker.find_damage, directory)
        if damage and log is not None:
            log("stdout", f"the environment {directory.name} is damaged ({damage}): rebuilding it\n")
        return not damage

    async def _build_with_lock(
        self, request: _BuildRequest, directory: Path, log: BuildLogCallback, new: set[RunId | None]
    ) -> bool | None:
        """Build the environment, unless another task built it while this one waited for the lock.

        Returns:
            `True` if another task built it, `False` if this call did, and `None` if it is damaged and is used by runs
            other than those in `new`.
        """
        self._envs.mkdir(parents=True, exist_ok=True)

        def log_waiting() -> None:
            log("stdout", f"another task is building the environment {directory.name}: waiting for it\n")

        async with hold_build_lock(directory, on_wait=log_waiting) as lock:
            if await self._is_intact(directory, request.digest, log):
                return True
            if is_complete(directory, request.digest) and list_uses(directory).keys() - new:
                mark_damaged(directory)
                return None
            await run_in_thread(remove_environment, directory)
            try:
                await self._build(request.spec, request.python, directory, lock, log)
                await run_in_thread(publish, directory, request.digest)
            except BaseException:
                await run_in_thread(remove_environment, directory)
                raise
            return False

    async def _build(
        self, spec: EnvSpec, python: PythonInterpreter, directory: Path, lock: int, log: BuildLogCallback
    ) -> None:
        uv = self._find_uv()
        if uv is None and not python.has_ensurepip:
            raise TaskFailedError(
                FailureCause.ENV,
                f"{python.executable} cannot create virtual environments: install python3-venv (on Debian and "
                f"Ubuntu: apt install python{python.minor}-venv), or install the package uv alongside warrener",
            )
        log("stdout", f"building {directory.name} for Python {python.version} with {'uv' if uv else 'pip'}\n")
        create, install = _build_uv_commands(uv, python, directory) if uv else _build_pip_commands(python, directory)
        await self._run_step(create, directory.parent, lock, log)
        requirements, options = _format_requirements(spec)
        if not requirements:
            return
        await run_in_thread(_write_requirements, directory, requirements)
        await self._run_step(
            [*install, *options, "--requirement", str(directory / _REQUIREMENTS)], directory, lock, log
        )

    async def _run_step(self, argv: Sequence[str], directory: Path, lock: int, log: BuildLogCallback) -> None:
        tail: deque[str] = deque(maxlen=_TAIL_LINES)

        def capture_line(stream: Literal["stdout", "stderr"], line: str) -> None:
            tail.append(line)
            log(stream, line)

        code = await run_build_command(argv, environ=self._environ, directory=directory, lock_fd=lock, log=capture_line)
        if code != 0:
            ended = f"was killed by signal {-code}" if code < 0 else f"ended with exit code {code}"
            output_tail = "".join(tail)[-_TAIL_CHARACTERS:].rstrip() or "it printed nothing"
            step = " ".join([Path(argv[0]).name, *argv[1:4]])
            raise TaskFailedError(FailureCause.ENV, f"cannot build the environment: `{step} …` {ended}:\n{output_tail}")

    def _find_uv(self) -> str | None:
        if self._builder == "pip":
            return None
        try:
            from uv import find_uv_bin

            return str(find_uv_bin())
        except (ImportError, FileNotFoundError) as error:
            if self._builder == "uv":
                raise TaskFailedError(
                    FailureCause.ENV,
                    "the worker is configured to build with uv, which is missing: install the package uv",
                ) from error
            return None


def _iter_candidate_dirs(envs: Path, digest: str) -> Iterator[Path]:
    """Yield the possible directories for an environment. The fallbacks are needed while a damaged one is in use."""
    yield envs / digest[:32]
    for number in count(1):
        yield envs / hashlib.sha256(f"{digest} {number}".encode()).hexdigest()[:32]


def compute_digest(spec: EnvSpec, python: PythonInterpreter) -> str:
    """Return a digest of everything that determines an environment's content: packages, interpreter and platform.

    The digest depends on the interpreter that was found, not on the spec's `python` field or on the order of the
    requirements. An unpinned requirement keeps the version that its first build at this site installed.
    """
    recipe = {
        "manager": spec.manager,
        "lock": spec.lock,
        "requirements": None if spec.lock else sorted(set(spec.requirements)),
        "platform": python.platform,
    }
    return hashlib.sha256(json.dumps(recipe, sort_keys=True).encode()).hexdigest()


def _write_requirements(directory: Path, text: str) -> None:
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, _REQUIREMENTS, text.encode())


def _format_requirements(spec: EnvSpec) -> tuple[str, list[str]]:
    """Return the content of the requirements file and the installer options that it needs."""
    if spec.lock:
        return spec.lock, ["--require-hashes"] if "--hash=" in spec.lock else []
    return "".join(f"{line}\n" for line in spec.requirements), []


def _build_uv_commands(uv: str, python: PythonInterpreter, directory: Path) -> tuple[list[str], list[str]]:
    create = [uv, "venv", "--quiet", "--no-project", "--python", python.executable, str(directory)]
    # Compile bytecode now, because jobs may not write to the environment and many of them start at the same time.
    return create, [uv, "pip", "install", "--python", str(directory / "bin" / "python"), "--compile-bytecode"]


def _build_pip_commands(python: PythonInterpreter, directory: Path) -> tuple[list[str], list[str]]:
    create = [python.executable, "-m", "venv", str(directory)]
    return create, [str(directory / "bin" / "python"), "-m", "pip", "install"]
