"""The worker's side of the fork servers: it starts them, and keeps their idle runners. See `warrener.runner`."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import sys
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path

from warrener import runner
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.base import PYTHON_OPTIONS
from warrener.core.system.files import open_input_pipe
from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.fs.safe_io import Descriptor
from warrener.runner.protocol import FORK, MAX_REPLY_BYTES
from warrener.targets.processes import wait_readable

RUNNER_SCRIPT = Path(runner.__file__).with_name("__main__.py")
START_TIMEOUT_S = 30.0
"""A runner that takes longer to start is considered hung, for example on a dead file system. The attempt never starts.
"""


class RunnerPool:
    """Gives requests to the idle runners of one fork server, or to new ones."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._pids: set[int] = set()
        self._idle: list[socket.socket] = []
        weakref.finalize(self, _close_all, self._idle)

    def submit(self, directory: bytes, request: bytes, *, reuse: bool) -> socket.socket:
        """Send a request to a runner, and return the socket on which the runner replies.

        If the runner or the server exits first, the other end is closed without a reply.

        Raises:
            OSError: If the server cannot be started or the request cannot be sent.
        """
        with Descriptor(open_input_pipe(request)) as pipe:
            while reuse and self._idle:
                connection = self._idle.pop()
                with contextlib.suppress(OSError):  # The runner has exited.
                    socket.send_fds(connection, [directory], [pipe])
                    return connection
                connection.close()
            connection, runner_end = socket.socketpair()
            with runner_end, contextlib.ExitStack() as cleanup:
                cleanup.enter_context(connection).setblocking(False)
                socket.send_fds(connection, [directory], [pipe])
                self._fork(runner_end)
                cleanup.pop_all()
        return connection

    def release(self, connection: socket.socket) -> None:
        """Keep a runner that has finished its request, so that it can take another."""
        # Runners are taken from the end of the list, so those at its start reach their idle timeout first.
        while self._idle and has_exited(self._idle[0]):
            self._idle.pop(0).close()
        self._idle.append(connection)

    def _fork(self, runner_end: socket.socket) -> None:
        self.send_to_server(FORK, runner_end)

    def send_to_server(self, message: bytes, child_end: socket.socket) -> bool:
        """Have the server fork a process that gets a socket. Return False if the server is not running."""
        if self._socket is not None:
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                socket.send_fds(self._socket, [message], [child_end.fileno()])
                return True
            self._close_socket()
        return False

    def kill(self) -> None:
        """Kill the server and end the idle runners. Callers that are waiting for a new runner see its socket close."""
        _close_all(self._idle)
        self._close_socket()
        self._reap()
        for pid in self._pids:
            os.kill(pid, signal.SIGKILL)  # The process has not been reaped, so its PID cannot have been reused.

    def close(self) -> None:
        """Stop the server and wait for its exit. Runners that have a job continue."""
        self.kill()
        while self._pids:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self._pids.pop(), 0)

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _open_socket(self) -> socket.socket:
        """Create the connection to a new server, and return that server's end."""
        self._socket, server_end = socket.socketpair()
        self._socket.setblocking(False)
        weakref.finalize(self, self._socket.close)
        return server_end

    def _spawn(self, command: Sequence[str], env: Mapping[str, str], stdin: socket.socket, *, is_quiet: bool) -> None:
        self._reap()
        pid = os.posix_spawn(
            shutil.which(command[0], path=env.get("PATH")) or command[0],
            [*command],
            env,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, stdin.fileno(), 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                *([(os.POSIX_SPAWN_DUP2, 1, 2)] if is_quiet else []),
            ],
            setpgroup=0,  # This keeps the terminal's signals away. Each runner starts its own session.
            setsigmask=[],
            setsigdef=[signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGCHLD],
        )
        self._pids.add(pid)

    def _reap(self) -> None:
        for pid in tuple(self._pids):
            try:
                reaped_pid = os.waitpid(pid, os.WNOHANG)[0]
            except ChildProcessError:
                reaped_pid = pid
            if reaped_pid:
                self._pids.discard(pid)


class CommandPool(RunnerPool):
    """The runners that execute commands. Their server is started when needed, and first imports some `modules`."""

    def __init__(self, attempts: Path, modules: Sequence[str]) -> None:
        super().__init__()
        self._attempts = attempts
        self._modules = modules

    def start_server(self) -> None:
        """Start the server unless it is running. This does not wait for it. Raises `OSError` on failure."""
        if self._socket is None and SUPPORTS_FORK_SERVERS:
            with self._open_socket() as server_end:
                self._spawn_script(server_end, *self._modules)

    def _fork(self, runner_end: socket.socket) -> None:
        if not SUPPORTS_FORK_SERVERS:
            self._spawn_script(runner_end, "--runner")
        elif not self.send_to_server(FORK, runner_end):
            self.start_server()
            self.send_to_server(FORK, runner_end)

    def _spawn_script(self, stdin: socket.socket, *options: str) -> None:
        command = (sys.executable, *PYTHON_OPTIONS, str(RUNNER_SCRIPT), "serve", str(self._attempts), *options)
        # A Python from a module needs this variable. The worker's others may contain passwords.
        env = {name: os.environ[name] for name in os.environ.keys() & {"LD_LIBRARY_PATH"}}
        self._spawn(command, env, stdin, is_quiet=False)


def build_start_error(subject: str, reason: object) -> TaskFailedError:
    """Return the error for a job that has got no runner."""
    message = f"no runner could be started for {subject}: {reason}; check the worker's host"
    return TaskFailedError(FailureCause.ERROR, message, blames_host=True)


def has_exited(idle_process: socket.socket) -> bool:
    """Return whether the other end of a socket, on which no reply is due, has been closed."""
    try:
        return not idle_process.recv(1)
    except OSError as error:
        return not isinstance(error, BlockingIOError)


def _close_all(connections: list[socket.socket]) -> None:
    while connections:
        connections.pop().close()


async def receive_reply(connection: socket.socket) -> bytes:
    """Return the next line from a runner or a server. It is incomplete or empty if that process has exited."""
    line = b""
    while not line.endswith(b"\n") and len(line) < MAX_REPLY_BYTES:
        await wait_readable(connection.fileno())
        with contextlib.suppress(ConnectionResetError):  # The request was never read, but an error message may follow.
            if not (waiting := connection.recv(MAX_REPLY_BYTES, socket.MSG_PEEK)):
                break
            line += connection.recv(waiting.find(b"\n") + 1 or len(waiting))
    return line


class ReplyReader:
    """Reads the lines from a runner that sends many at once."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self._buffer = bytearray()

    @property
    def has_line(self) -> bool:
        """Whether `read` returns without waiting."""
        return b"\n" in self._buffer

    async def read(self) -> bytes:
        """Return the next line, or nothing if the runner has exited."""
        while not (end := self._buffer.find(b"\n") + 1):
            await wait_readable(self.connection.fileno())
            try:
                data = self.connection.recv(MAX_REPLY_BYTES)
            except ConnectionResetError:
                data = b""
            if not data:
                return b""
            self._buffer += data
        line = bytes(self._buffer[:end])
        del self._buffer[:end]
        return line
