"""Manage child processes that run in their own sessions and write their output to log files.

The functions here block, so that both pytest fixtures and scripts can use them. `run_server` wraps a server in an async
context manager. Killing a process also kills its descendants, which are found by their parent IDs. All processes are
killed when the process that started them exits.
"""

from __future__ import annotations

import asyncio
import os
import pwd
import random
import shutil
import signal
import socket
import subprocess
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, Self, TypeVar

from tests.support.servers.reaper import register_session

HOST = "127.0.0.1"
_POLL_S = 0.05
_MAX_RESERVED_PORTS = 100
_reserved: deque[int] = deque()


def install_cleanup_signal_handlers() -> None:
    """Make both SIGTERM and Ctrl-C raise `KeyboardInterrupt`, even in a background job, so that cleanup code runs."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


class ServerError(RuntimeError):
    """A private server could not be started. The message names the server, the reason and the log file."""


class MissingProgramError(ServerError):
    """A server's executable is not installed. The message names the package that provides it."""


@dataclass(frozen=True, slots=True)
class NetworkLocation:
    """Where a server runs: its IP address, and the command prefix that enters its namespaces."""

    address: str = HOST
    prefix: tuple[str, ...] = ()

    def wrap_command(self, args: Sequence[object], user: str | None = None) -> list[str]:
        """Return a command that runs `args` at this location. It enters the namespaces before it changes the user."""
        if not self.prefix:
            return [str(token) for token in args]
        entry = pwd.getpwnam(user) if user else None
        ids = ("-S", str(entry.pw_uid), "-G", str(entry.pw_gid)) if entry else ()
        return [*self.prefix, *ids, "--", *(str(token) for token in args)]


LOOPBACK = NetworkLocation()


class Server(Protocol):
    """The interface of a private server. All methods block."""

    def start(self) -> None:
        """Start the server, or restart it with the same data and address, and wait until it is ready."""
        ...

    def stop(self) -> None:
        """Shut the server down gracefully. This does nothing if it has already stopped."""
        ...


S = TypeVar("S", bound=Server)


@asynccontextmanager
async def run_server(server: S) -> AsyncIterator[S]:
    """Start a server without blocking the event loop, and stop it when the context exits."""
    try:
        await asyncio.to_thread(server.start)
        yield server
    finally:
        await asyncio.to_thread(server.stop)


class ManagedProcess:
    """A child process with a log file. Create one with `start`."""

    def __init__(self, name: str, child: subprocess.Popen[bytes], log: Path) -> None:
        self.name = name
        self.log = log
        self._child = child

    @classmethod
    def start(
        cls,
        name: str,
        command: Sequence[object],
        *,
        log: Path,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        user: str | None = None,
        location: NetworkLocation = LOOPBACK,
    ) -> Self:
        """Start a command, and append its output to `log`. `env` is added to the current environment."""
        argv = location.wrap_command(command, user)
        # The prefix changes the user itself, because entering the namespaces needs the current user's privileges.
        user = None if location.prefix else user
        with log.open("ab") as output:
            child = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env={**os.environ, **(env or {})},
                cwd=cwd,
                user=user,
                group=user,
                extra_groups=[] if user else None,
                start_new_session=True,
            )
        register_session(child.pid)
        return cls(name, child, log)

    @property
    def pid(self) -> int:
        return self._child.pid

    @property
    def running(self) -> bool:
        return self._child.poll() is None

    @property
    def returncode(self) -> int | None:
        return self._child.poll()

    def wait_until(self, ready: Callable[[], bool], *, timeout_s: float = 60.0) -> None:
        """Wait until `ready` returns true.

        Raises:
            ServerError: If the process exits or the timeout expires first. The message includes the end of the log.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            ran = self.running  # Check this before `ready`, because the caller may be waiting for the process to exit.
            if ready():
                return
            if not ran:
                raise ServerError(f"{self.name} ended with {self.returncode} while starting; {self._read_log_tail()}")
            if time.monotonic() > deadline:
                raise ServerError(f"{self.name} was not ready within {timeout_s:g} s; {self._read_log_tail()}")
            time.sleep(_POLL_S)

    def reap(self) -> None:
        """Wait for the exit of a process that was already signalled in some other way."""
        self._child.wait()

    def wait(self, timeout_s: float = 60.0) -> None:
        """Wait for the process to exit. Raise `ServerError`, with the end of the log, if its exit code is not zero."""
        if self._child.wait(timeout_s):
            raise ServerError(f"{self.name} ended with {self.returncode}; {self._read_log_tail()}")

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process and all its descendants."""
        if self.running:
            for pid in [*list_descendants(self.pid), self.pid]:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def freeze(self) -> None:
        """Suspend the process and all its descendants, and wait until all of their threads have stopped."""

        def is_frozen() -> bool:
            # Repeat the signal, because a child may be forked while the descendants are being listed.
            self.send_signal(signal.SIGSTOP)
            return all(map(_is_stopped, [*list_descendants(self.pid), self.pid]))

        self.wait_until(is_frozen)

    def thaw(self) -> None:
        """Resume a frozen process and its descendants."""
        self.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill the process and all its descendants immediately, as a power cut would."""
        self.send_signal(signal.SIGSTOP)  # Stop them first, so that no descendant forks while they are being listed.
        self.send_signal(signal.SIGKILL)
        self._child.wait()

    def stop(self, *, number: signal.Signals = signal.SIGTERM, grace_s: float = 15.0) -> None:
        """Send a termination signal, and kill the process if it has not exited after `grace_s`."""
        if not self.running:
            return
        self.send_signal(signal.SIGCONT)
        self._child.send_signal(number)
        try:
            self._child.wait(grace_s)
        except subprocess.TimeoutExpired:
            self.kill()

    def _read_log_tail(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines()[-12:] if self.log.exists() else []
        return f"the end of {self.log}:\n" + "\n".join(lines)


def run_command(
    command: Sequence[str], *, description: str, env: Mapping[str, str] | None = None, cwd: Path | None = None
) -> str:
    """Run a command and return its standard output. Raise `ServerError`, with its error output, if it fails."""
    done = subprocess.run(command, env=env, cwd=cwd, capture_output=True, errors="replace", timeout=180, check=False)
    if done.returncode:
        raise ServerError(f"{description} failed: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def list_descendants(pid: int) -> list[int]:
    """Return the IDs of all descendants of a process, with children before their parents."""
    parents: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                parent = int((entry / "stat").read_text(errors="replace").rpartition(")")[2].split()[1])
                parents.setdefault(parent, []).append(int(entry.name))
    found: list[int] = []
    pending = [pid]
    while pending:
        children = parents.get(pending.pop(), [])
        found += children
        pending += children
    return found[::-1]


def _is_stopped(pid: int) -> bool:
    """Return whether every thread of a process has stopped or exited."""
    try:
        threads = [(thread / "stat").read_text(errors="replace") for thread in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:
        return False  # A thread exited in the meantime, so the caller has to check again.
    return all(thread.rpartition(")")[2].split()[0] in "TtZX" for thread in threads)


def find_program(name: str, *, package: str, search_dirs: Sequence[Path] = ()) -> Path:
    """Return the path of an executable, or raise `MissingProgramError` with the name of the package to install."""
    for directory in search_dirs:
        if (directory / name).exists():
            return directory / name
    found = shutil.which(name)
    if found is None:
        raise MissingProgramError(f"{name} is not installed; install it with: apt-get install {package}")
    return Path(found)


def find_free_port() -> int:
    """Return a port of 127.0.0.1 that is free for both TCP and UDP.

    The port is below the kernel's ephemeral range, so no outgoing connection can take it before the server binds it.
    """
    rng = random.SystemRandom()
    for _ in range(1000):
        port = rng.randrange(20_000, 32_000)
        if _reserve(port) and _is_free(port, socket.SOCK_STREAM) and _is_free(port, socket.SOCK_DGRAM):
            return port
    raise ServerError(f"no free port between 20000 and 32000 on {HOST}")


def _reserve(port: int) -> bool:
    """Reserve a port against other test processes on this host, because a server may take a minute to bind it.

    The reservation is the name of an abstract socket. It is released when this process exits, or after
    `_MAX_RESERVED_PORTS` later reservations.
    """
    with socket.socket(socket.AF_UNIX) as name:
        try:
            name.bind(f"\0warrener-port-{port}")
        except OSError:
            return False
        _reserved.append(name.detach())
    if len(_reserved) > _MAX_RESERVED_PORTS:
        os.close(_reserved.popleft())
    return True


def _is_free(port: int, kind: socket.SocketKind) -> bool:
    with socket.socket(socket.AF_INET, kind) as probe:
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True


def is_listening(port: int, *, probe: bytes = b"", address: str = HOST) -> bool:
    """Return whether a TCP server accepts connections on this port, and also responds to `probe` if one is given."""
    try:
        with socket.create_connection((address, port), timeout=2.0) as connection:
            if not probe:
                return True
            connection.sendall(probe)
            return bool(connection.recv(1))
    except OSError:
        return False
