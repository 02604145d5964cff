"""A child process in a session of its own, with its output in a log file.

Everything here blocks, so that pytest fixtures and scripts can use it alike; `aside` makes an async context
manager of a server. A process ends together with its descendants, found by their parents' ids, and with the
program that started it.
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
    """Let SIGTERM and Ctrl-C end this program alike, its `finally` and all; also in the background of a shell."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


class ServerError(RuntimeError):
    """A private server could not be started; says which, why, and where its log is."""


class MissingProgramError(ServerError):
    """A server's program is not installed; the message names its package."""


@dataclass(frozen=True, slots=True)
class NetworkLocation:
    """Where a server runs: an address of its own, and the words before a command that bring it there."""

    address: str = HOST
    prefix: tuple[str, ...] = ()

    def wrap_command(self, args: Sequence[object], user: str | None = None) -> list[str]:
        """Return a command that runs at this place; a change of user comes after the change of place."""
        if not self.prefix:
            return [str(token) for token in args]
        entry = pwd.getpwnam(user) if user else None
        ids = ("-S", str(entry.pw_uid), "-G", str(entry.pw_gid)) if entry else ()
        return [*self.prefix, *ids, "--", *(str(token) for token in args)]


LOOPBACK = NetworkLocation()


class Server(Protocol):
    """The methods of every private server; all of them block."""

    def start(self) -> None:
        """Start it, or start it again with the same data and address; return when it can be used."""
        ...

    def stop(self) -> None:
        """End it as its administrator would. Stopping twice does nothing."""
        ...


S = TypeVar("S", bound=Server)


@asynccontextmanager
async def run_server(server: S) -> AsyncIterator[S]:
    """Start a server without blocking the loop, and stop it in the end."""
    try:
        await asyncio.to_thread(server.start)
        yield server
    finally:
        await asyncio.to_thread(server.stop)


class ManagedProcess:
    """A running child; made by `start`."""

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
        """Start a command; its output is appended to `log`. `env` is added to this process's environment."""
        argv = location.wrap_command(command, user)
        user = None if location.prefix else user  # that of the prefix is needed to get there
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
        """Wait until `ready` is true; FleetError, with the end of the log, if it ends or time runs out."""
        deadline = time.monotonic() + timeout_s
        while True:
            ran = self.running  # asked first: its end may be what is waited for
            if ready():
                return
            if not ran:
                raise ServerError(f"{self.name} ended with {self.returncode} while starting; {self._read_log_tail()}")
            if time.monotonic() > deadline:
                raise ServerError(f"{self.name} was not ready within {timeout_s:g} s; {self._read_log_tail()}")
            time.sleep(_POLL_S)

    def reap(self) -> None:
        """Wait for a process that was told to end by other means."""
        self._child.wait()

    def wait(self, timeout_s: float = 60.0) -> None:
        """Wait for a process that ends by itself; FleetError, with the end of its log, if it fails."""
        if self._child.wait(timeout_s):
            raise ServerError(f"{self.name} ended with {self.returncode}; {self._read_log_tail()}")

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process and all its descendants."""
        if self.running:
            for pid in [*list_descendants(self.pid), self.pid]:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def freeze(self) -> None:
        """Stop it with all its descendants; return when none of their threads runs any more."""

        def is_frozen() -> bool:
            self.send_signal(signal.SIGSTOP)  # each time: a child may be born while the others are being counted
            return all(map(_is_stopped, [*list_descendants(self.pid), self.pid]))

        self.wait_until(is_frozen)

    def thaw(self) -> None:
        """Let what is frozen go on."""
        self.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """End it at once, as a power cut would, with all its descendants."""
        self.send_signal(signal.SIGSTOP)  # so that no descendant has a child while they are being counted
        self.send_signal(signal.SIGKILL)
        self._child.wait()

    def stop(self, *, number: signal.Signals = signal.SIGTERM, grace_s: float = 15.0) -> None:
        """Ask it to end, and kill it when the grace is over."""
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
    """Run a command to its end and return what it prints; FleetError, with its complaint, if it fails."""
    done = subprocess.run(command, env=env, cwd=cwd, capture_output=True, text=True, timeout=180, check=False)
    if done.returncode:
        raise ServerError(f"{description} failed: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def list_descendants(pid: int) -> list[int]:
    """Return the ids of a process's children, their children, and so on; the deepest first."""
    parents: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                parent = int((entry / "stat").read_text(errors="replace").rpartition(")")[2].split()[1])
                parents.setdefault(parent, []).append(int(entry.name))
    found: list[int] = []
    fringe = [pid]
    while fringe:
        children = parents.get(fringe.pop(), [])
        found += children
        fringe += children
    return found[::-1]


def _is_stopped(pid: int) -> bool:
    """Tell whether every thread of a process is stopped, or has ended."""
    try:
        threads = [(thread / "stat").read_text(errors="replace") for thread in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:
        return False  # one has ended meanwhile: look again
    return all(thread.rpartition(")")[2].split()[0] in "TtZX" for thread in threads)


def find_program(name: str, *, package: str, search_dirs: Sequence[Path] = ()) -> Path:
    """Return where a program is; FleetError names the package that brings it."""
    for place in search_dirs:
        if (place / name).exists():
            return place / name
    found = shutil.which(name)
    if found is None:
        raise MissingProgramError(f"{name} is not installed; install it with: apt-get install {package}")
    return Path(found)


def find_free_port() -> int:
    """Return a port of 127.0.0.1 that nothing uses, neither TCP nor UDP.

    From below the kernel's ephemeral range: no outgoing connection takes it before the server does.
    """
    rng = random.SystemRandom()
    for _ in range(1000):
        port = rng.randrange(20_000, 32_000)
        if _reserve(port) and _is_free(port, socket.SOCK_STREAM) and _is_free(port, socket.SOCK_DGRAM):
            return port
    raise ServerError(f"no free port between 20000 and 32000 on {HOST}")


def _reserve(port: int) -> bool:
    """Keep other trials of this host from choosing a port, as its server may take a minute to listen on it.

    The name of an abstract socket is the reservation: it ends with this process, or after many later ones.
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
    """Tell whether a TCP server accepts on this port; with `say`, whether it also answers that."""
    try:
        with socket.create_connection((address, port), timeout=2.0) as connection:
            if not probe:
                return True
            connection.sendall(probe)
            return bool(connection.recv(1))
    except OSError:
        return False
