"""Runs short commands on the host of a target, and checks whether that host is fit to run jobs.

This module is also sent to SSH hosts, so it may import only the standard library and other modules that are sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import getpass
import os
import platform
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.core.shell_and_paths import INHERITED_ENV_VARS
from warrener.core.system.files import open_input_pipe
from warrener.core.system.host import count_cpus
from warrener.formats.sizes import format_size

_SHELL_ENV_VARS: Final = ("PWD", "OLDPWD", "SHLVL", "_", "SSH_CLIENT", "SSH2_CLIENT")
"""The variables that describe the shell from which the worker was started, and would be wrong in a job.

With SSH_CLIENT and without SHLVL, Bash believes that sshd has started it, and reads its startup files.
"""
_MAX_OUTPUT_BYTES: Final = 64 * 1024 * 1024
_MIN_FREE_BYTES: Final = 10**9
_MIN_FREE_FILES: Final = 10_000
_MAX_CLOCK_SKEW_S: Final = 60.0
NOT_STARTED_EXIT_CODE = 127
"""The exit code reported for a command that could not be started."""


class HostCommandResult(NamedTuple):
    """The exit code and output of a command. `code` is `None` if the command timed out."""

    code: int | None
    stdout: str = ""
    stderr: str = ""


def get_base_env(environ: Mapping[str, str] = os.environ, *, inherit_all: bool = False) -> dict[str, str]:
    """Return the environment variables that jobs inherit, by default from this process. Never Warrener's own."""
    found = {
        name: value
        for name, value in environ.items()
        if name in INHERITED_ENV_VARS
        or (inherit_all and name not in _SHELL_ENV_VARS and not name.upper().startswith("WARRENER_"))
    }
    return {"PATH": os.defpath, "LANG": "C.UTF-8"} | found


async def run_command(
    argv: Sequence[str], env: Mapping[str, str], timeout_s: float, stdin: str = ""
) -> HostCommandResult:
    """Run a command on this host. It is killed if the timeout expires or the caller is cancelled."""
    # asyncio's subprocesses hang forever if their loop shuts down while they are starting.
    stdin_fd = open_input_pipe(os.fsencode(stdin))
    try:
        process = subprocess.Popen(  # noqa: ASYNC220, S603 - asyncio makes the same call
            argv, stdin=stdin_fd, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=env, start_new_session=True
        )
    except OSError as error:
        return HostCommandResult(NOT_STARTED_EXIT_CODE, stderr=f"{argv[0]} cannot be started: {error.strerror}")
    finally:
        os.close(stdin_fd)
    assert process.stdout is not None
    assert process.stderr is not None
    with process.stdout, process.stderr:
        try:
            async with asyncio.timeout(timeout_s):
                stdout, stderr = await _read_pipes(process.stdout.fileno(), process.stderr.fileno())
                return HostCommandResult(await _wait_for_exit(process), stdout, stderr)
        except TimeoutError:
            return HostCommandResult(None)
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    # Kill the whole group, because the command may be a site-specific wrapper script.
                    os.killpg(process.pid, signal.SIGKILL)
                try:
                    await _wait_for_exit(process)
                except asyncio.CancelledError:  # The loop is shutting down, so this is the last chance to reap it.
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(1.0)
                    raise


async def _read_pipes(*fds: int) -> list[str]:
    """Read pipes until all are closed, and return up to `_MAX_OUTPUT_BYTES` of each."""
    loop = asyncio.get_running_loop()
    buffers = {fd: bytearray() for fd in fds}
    closed = asyncio.Semaphore(0)

    def read(fd: int) -> None:
        if data := os.read(fd, 65_536):
            buffers[fd] += data[: _MAX_OUTPUT_BYTES - len(buffers[fd])]
        else:
            loop.remove_reader(fd)
            closed.release()

    try:
        for fd in fds:
            loop.add_reader(fd, read, fd)
        for _ in fds:
            await closed.acquire()
    finally:
        for fd in fds:
            loop.remove_reader(fd)
    return [buffer.decode(errors="replace") for buffer in buffers.values()]


async def _wait_for_exit(process: subprocess.Popen[bytes]) -> int:
    """Poll a process that is about to exit."""
    pause_s = 0.001
    while (code := process.poll()) is None:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, 0.1)
    return code


class HostDiagnostics(NamedTuple):
    """Facts about the account and the job directory on a host. `free_files` is `None` if inodes are not counted."""

    user: str
    uid: int
    python: str
    now_s: float
    free_bytes: int
    free_files: int | None
    has_links: bool
    is_private: bool
    cpus: int = 1


def inspect_host(root: Path) -> HostDiagnostics:
    """Inspect this host and its job directory, which need not exist yet. Raises `OSError` if it is not writable."""
    directory = next(path for path in (root, *root.parents) if path.exists())
    disk = os.statvfs(directory)
    return HostDiagnostics(
        user=getpass.getuser(),
        uid=os.getuid(),
        python=platform.python_version(),
        now_s=time.time(),
        free_bytes=disk.f_bavail * disk.f_frsize,
        free_files=disk.f_favail if disk.f_files else None,
        has_links=_supports_hard_links(directory),
        is_private=any(not ancestor.stat().st_mode & 0o011 for ancestor in (directory, *directory.parents)),
        cpus=count_cpus(),
    )


def _supports_hard_links(directory: Path) -> bool:
    """Return whether a directory supports hard links. Raises `OSError` if it is not writable."""
    with tempfile.TemporaryDirectory(dir=directory) as temp_dir:
        Path(temp_dir, "one").write_bytes(b"\n")
        try:
            Path(temp_dir, "other").hardlink_to(Path(temp_dir, "one"))
        except OSError:
            return False
    return True


def evaluate_host(facts: HostDiagnostics, root: Path, now_s: float) -> Iterator[DoctorFinding]:
    """Check a job host's disk space, hard link support, directory permissions and clock, and yield the results."""
    subject = "job directory"
    files = "" if facts.free_files is None else f", with room for {facts.free_files:,} more files"
    space = f"{root} has {format_size(facts.free_bytes)} free{files}; a quota may allow less"
    is_low = facts.free_bytes < _MIN_FREE_BYTES or (facts.free_files is not None and facts.free_files < _MIN_FREE_FILES)
    yield warning(subject, space, "free disk space: `warrener clean`") if is_low else ok(subject, space)
    if not facts.has_links:
        message = "its file system does not support hard links, which prevent a job from running twice"
        yield fault(subject, message, "choose a directory on another file system")
    if not facts.is_private:
        yield warning(subject, "other users on that host can access it", f"chmod 700 {root}")
    skew_s = facts.now_s - now_s
    if abs(skew_s) > _MAX_CLOCK_SKEW_S:
        message = (
            f"the target's clock is {abs(skew_s):,.0f} s {'ahead of' if skew_s > 0 else 'behind'} this "
            "host's; Warrener does not depend on it"
        )
        yield warning("target clock", message, "allow for this when you compare logs")
