"""The operations that an environment build performs on the host where the jobs run.

Builders run in the `env_setup` worker, and reach this class through `host.py`. For an SSH target it
runs in the remote helper, so it may import only the standard library, and all arguments and results are JSON.
`warrener.targets.environments.lifecycle` explains the completion markers, the locks and the usage tracking.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import platform
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any

from warrener.core.system.files import open_input_pipe
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.threads import run_in_thread
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import RunId
from warrener.targets.environments.lifecycle import (
    EnvironmentIntegrityChecker,
    get_sandbox_marker,
    is_complete,
    is_damaged,
    list_uses,
    mark_damaged,
    publish,
    record_use,
    remove_environment,
    try_build_lock,
)

_PACKAGE_LIST = ".packages"
_MAX_PACKAGE_LIST_BYTES = 1 << 24
_LINE_BYTES = 65_536
_MAX_BUFFERED_CHUNKS = 8
_DRAIN_TIMEOUT_S = 5.0
_READ_TIMEOUT_S = 10.0
_OutputQueue = asyncio.Queue[tuple[str, str]]


class EnvironmentAgent:
    """Does the work of one attempt in a site's `envs` directory. All methods may raise `OSError`."""

    def __init__(self, envs_dir: Path, checker: EnvironmentIntegrityChecker | None = None) -> None:
        self._envs_dir = envs_dir.absolute()
        self._checker = checker or EnvironmentIntegrityChecker()
        self._builds: dict[str, tuple[int, ExitStack]] = {}
        self._commands: dict[str, tuple[asyncio.Task[int], _OutputQueue]] = {}
        self._had_uses: dict[Path, bool] = {}

    async def call(self, method: str, /, **params: Any) -> Any:
        """Call a method by its name."""
        return await getattr(self, method)(**params)

    async def close(self) -> None:
        """Kill the running commands, and remove the unfinished builds."""
        for key in [*self._commands]:
            await self.stop_command(key)
        for path in [*self._builds]:
            await self.discard(path)

    async def describe(self) -> dict[str, Any]:
        """Return the host's Python, platform and environment variables."""
        return {
            # An environment must outlive the virtual environment in which the worker may be installed.
            "python": getattr(sys, "_base_executable", sys.executable),
            "platform": " ".join((sys.platform, platform.machine(), *platform.libc_ver())),
            # With SSH_CLIENT, Bash would read ~/.bashrc again, and could undo the job's modules.
            "environ": {name: value for name, value in os.environ.items() if name != "SSH_CLIENT"},
        }

    async def which(self, name: str, path: str) -> str | None:
        """Return the location of a program on a search path."""
        return shutil.which(name, path=path)

    async def acquire(self, key: str, run: RunId | None, python: str | None) -> dict[str, Any]:
        """Find the environment with a key, or else lock an empty directory in which to build it.

        Args:
            key: The digest of the request and the platform.
            run: The run for which the environment must be kept.
            python: The relative path of an interpreter, often a link to the host's, that must be executable.

        Returns:
            `path`, `state` (`ready`, `locked`, or `busy` while another task builds it), `packages` if it is ready, and
            `damage`, which describes why an existing environment was not reused.
        """
        return await run_in_thread(self._acquire, key, run, python)

    def _acquire(self, key: str, run: RunId | None, python: str | None) -> dict[str, Any]:
        self._envs_dir.mkdir(parents=True, exist_ok=True)
        candidates = _iter_candidate_dirs(self._envs_dir, key)
        damage = ""
        while True:
            directory = next(candidate for candidate in candidates if not is_damaged(candidate))
            had_uses = self._had_uses.setdefault(directory, bool(list_uses(directory)))
            if run is not None:
                record_use(directory, run)
            if self._is_usable(directory, key, python):
                text = read_regular_file(directory / _PACKAGE_LIST, _MAX_PACKAGE_LIST_BYTES)
                return {"state": "ready", "path": str(directory), "packages": json.loads(text), "damage": damage}
            with ExitStack() as stack:
                lock_fd = stack.enter_context(try_build_lock(directory))
                # Another task may have changed the directory just before it released the lock.
                if lock_fd is None or is_damaged(directory) or self._is_usable(directory, key, python):
                    return {"state": "busy", "path": str(directory), "damage": damage}
                if is_complete(directory, key):
                    damage = self._checker.find_corruption(directory) or f"{python} cannot be run"
                    if had_uses:  # Jobs may be running in what is left of it.
                        mark_damaged(directory)
                        continue
                remove_environment(directory)
                directory.mkdir()
                if run is not None:  # A cleanup may have removed the first marker together with the old directory.
                    record_use(directory, run)
                self._builds[str(directory)] = lock_fd, stack.pop_all()
                return {"state": "locked", "path": str(directory), "damage": damage}

    def _is_usable(self, directory: Path, key: str, python: str | None) -> bool:
        is_runnable = is_complete(directory, key) and (python is None or os.access(directory / python, os.X_OK))
        return is_runnable and not self._checker.find_corruption(directory)

    async def write_file(self, path: str, name: str, data: bytes) -> None:
        """Write a file into the directory of a build."""
        with open_directory(Path(path)) as dir_fd:
            await run_in_thread(write_atomically, dir_fd, name, data, mode=0o666)

    async def publish(self, path: str, key: str, packages: Sequence[str]) -> None:
        """Mark a build as complete, and release its lock."""
        await self.write_file(path, _PACKAGE_LIST, json.dumps(packages).encode())
        try:
            await run_in_thread(publish, Path(path), key)
        finally:
            if is_complete(Path(path), key):  # Others may use it from now on, even if this attempt is cancelled.
                self._builds.pop(path)[1].close()

    async def discard(self, path: str) -> None:
        """Remove an unfinished build, and release its lock."""
        with self._builds.pop(path)[1], suppress(OSError):  # Without its marker, what remains is never used.
            await run_in_thread(remove_environment, Path(path))

    async def start_command(self, key: str, argv: Sequence[str], environ: Mapping[str, str], path: str | None) -> None:
        """Start a command, in the directory of the build `path` if that is given."""
        output = _OutputQueue(_MAX_BUFFERED_CHUNKS)
        locks = () if path is None else (self._builds[path][0],)
        self._commands[key] = asyncio.create_task(_run_command(argv, environ, path or "/", locks, output)), output

    async def read_command(self, key: str) -> dict[str, Any]:
        """Wait for a few seconds, and return a command's new `output` by stream, and its exit `code` at the end."""
        command, output = self._commands[key]
        reading = asyncio.create_task(output.get())
        try:
            await asyncio.wait((command, reading), timeout=_READ_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
            chunks = [reading.result()] if reading.done() else []
        finally:
            reading.cancel()
        chunks += [output.get_nowait() for _ in range(output.qsize())]
        return {"output": chunks, "code": self._commands.pop(key)[0].result() if command.done() else None}

    async def stop_command(self, key: str) -> None:
        """Kill a command, and wait until it has ended."""
        command, _ = self._commands.pop(key)
        command.cancel()
        await asyncio.gather(command, return_exceptions=True)


class SandboxedEnvironmentAgent(EnvironmentAgent):
    """Runs every command in a sandbox, in which it can write only its builds.

    `build_command` and `environ` come from a `warrener.targets.sandbox.Sandbox`. `scratch` is removed at the end.
    """

    def __init__(
        self,
        envs_dir: Path,
        checker: EnvironmentIntegrityChecker,
        build_command: Callable[[Path, list[Path], list[Path]], list[str]],
        environ: Mapping[str, str],
        scratch: Path,
    ) -> None:
        super().__init__(envs_dir, checker)
        self._build_command = build_command
        self._environ = environ
        self._scratch = scratch

    async def close(self) -> None:
        await super().close()
        with suppress(OSError):
            await run_in_thread(remove_tree, str(self._scratch))

    async def describe(self) -> dict[str, Any]:
        return await super().describe() | {"environ": self._environ}

    async def start_command(self, key: str, argv: Sequence[str], environ: Mapping[str, str], path: str | None) -> None:
        builds = [*map(Path, self._builds)]
        output = _OutputQueue(_MAX_BUFFERED_CHUNKS)
        for directory in builds:
            await run_in_thread(get_sandbox_marker(directory).touch)
        prefix = await run_in_thread(self._build_command, self._scratch, [*self._had_uses], builds)
        options = [word for pair in environ.items() for word in ("--setenv", *pair)]
        if any("\0" in word for word in options):  # What follows would be an option of the sandbox.
            raise OSError("an environment variable contains NUL")
        options_fd = open_input_pipe(os.fsencode("\0".join([*options, ""])))
        command = [*prefix, "--args", str(options_fd), "--chdir", path or "/", "--", *argv]
        inherited = [options_fd, *(lock for lock, _ in self._builds.values())]
        task = asyncio.create_task(_run_command(command, {}, "/", inherited, output))
        task.add_done_callback(lambda _: os.close(options_fd))
        self._commands[key] = task, output


def _iter_candidate_dirs(envs_dir: Path, key: str) -> Iterator[Path]:
    """Yield the directories in which the environment with a key may be built, in order of preference.

    A later directory is needed only if the earlier ones hold damaged environments that runs are still using.
    """
    yield envs_dir / key[:32]
    for number in count(1):
        yield envs_dir / hashlib.sha256(f"{key} {number}".encode()).hexdigest()[:32]


async def _run_command(
    argv: Sequence[str], environ: Mapping[str, str], directory: str, locks: Sequence[int], output: _OutputQueue
) -> int:
    """Run a command and return its exit code. Its whole process group is always killed afterwards.

    The command inherits `locks`, so they are held as long as any of its processes is alive, even if this one is killed.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *argv,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=environ,
            cwd=directory,
            pass_fds=locks,
            start_new_session=True,
        )
    except OSError as error:
        await output.put(("stderr", f"{argv[0]} cannot be started: {error.strerror}\n"))
        return 127
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.TaskGroup() as group:
            readers = [
                group.create_task(_forward_output(process.stdout, "stdout", output)),
                group.create_task(_forward_output(process.stderr, "stderr", output)),
            ]
            code = await process.wait()
            _kill_group(process.pid)  # Leftover child processes would keep the pipes open.
            _, unfinished = await asyncio.wait(readers, timeout=_DRAIN_TIMEOUT_S)
            for reader in unfinished:
                reader.cancel()
        return code
    finally:
        _kill_group(process.pid)
        with suppress(TimeoutError):  # The wait also lasts for as long as unread output keeps a pipe open.
            await asyncio.wait_for(process.communicate(), _DRAIN_TIMEOUT_S)


def _kill_group(group: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


async def _forward_output(stream: asyncio.StreamReader, name: str, output: _OutputQueue) -> None:
    rest = b""
    while chunk := await stream.read(_LINE_BYTES):
        rest += chunk
        if end := rest.rfind(b"\n") + 1 or (len(rest) if len(rest) > _LINE_BYTES else 0):
            await output.put((name, rest[:end].decode("utf-8", "replace")))
            rest = rest[end:]
    if rest:
        await output.put((name, rest.decode("utf-8", "replace")))
