"""One command or subsystem on an SSH host, which runs on a connection that is already logged in."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, Self

from warrener.ssh.client import DEBUG_PREFIX, LOGIN_TIMEOUT_S, SshDestination, quote_output

_BUFFER_BYTES: Final = 1024 * 1024
_MAX_LINE_CHARS: Final = 8_000
_EXIT_TIMEOUT_S: Final = 10.0
_OPENED_MESSAGE: Final = "master session id"
"""The debug message with which `ssh` confirms that the host has accepted a session on a shared connection."""

_Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class SshSession:
    """The streams of a remote process. As a context manager, it lets the process clean up before the session ends.

    Attributes:
        stdout: The output of the process, after that of the account's shell startup files.
        on_error_line: Called with each line of its error output.
        was_opened: Whether the host accepted the session.
        connection_options: The options with which `ssh` uses the same connection.
    """

    def __init__(self, process: asyncio.subprocess.Process, streams: Sequence[_Stream]) -> None:
        self._process = process
        self._streams = streams
        (_, self._stdin), (self.stdout, _), (self._stderr, _) = streams
        self.on_error_line: Callable[[str], None] = lambda _: None
        self.was_opened = False
        self.connection_options: Sequence[str] = ()
        self._is_decided = asyncio.Event()
        self._error_lines = deque[str](maxlen=20)
        self._monitor = asyncio.create_task(self._read_errors())

    @classmethod
    async def start(cls, destination: SshDestination, control_path: str, command: str, *, is_subsystem: bool) -> Self:
        """Request a session on a shared connection, and wait for the host's answer, which `was_opened` holds.

        Raises:
            OSError: If `ssh` cannot be started, or the host does not answer in time.
        """
        # If the shared connection fails, `ssh` would log in by itself. The proxy command prevents that.
        options = ["-S", control_path, "-oControlMaster=no", "-oProxyCommand=false"]
        argv = [*destination.build_argv(*(["-s"] if is_subsystem else []), *options, "-oLogLevel=DEBUG1"), command]
        # `ssh` hands its streams to the connection's process. With asyncio's own pipes, `wait` would depend on that.
        with ExitStack() as child_ends, ExitStack() as undo:
            streams = []
            ends = []
            for _ in range(3):
                ours, theirs = socket.socketpair()
                ends.append(child_ends.enter_context(theirs).fileno())
                streams.append(await _open_stream(ours))
                undo.callback(streams[-1][1].close)
            process = await asyncio.create_subprocess_exec(
                *argv, stdin=ends[0], stdout=ends[1], stderr=ends[2], start_new_session=True
            )
            undo.pop_all()
        session = cls(process, streams)
        session.connection_options = options
        try:
            async with asyncio.timeout(LOGIN_TIMEOUT_S):
                await session._is_decided.wait()
        finally:
            if not session.was_opened:
                session.close()
                await session.wait()
        return session

    @property
    def has_ended(self) -> bool:
        return self._monitor.done()

    @property
    def error_output(self) -> str:
        """The end of the error output, as one quoted line."""
        return quote_output("\n".join(self._error_lines))

    def write(self, data: bytes) -> None:
        """Write to the standard input of the process. Raises `BrokenPipeError` if that is closed."""
        if self._stdin.is_closing():
            raise BrokenPipeError("the SSH session has ended")
        self._stdin.write(data)

    async def drain(self) -> None:
        """Wait until more may be written. Raises `ConnectionError` if the session has ended."""
        await self._stdin.drain()

    def write_eof(self) -> None:
        """Close the standard input of the process, once everything has been sent."""
        self._stdin.close()

    async def wait(self) -> int | None:
        """Wait briefly for the session to end, and return its exit status, or `None` if it is still running."""
        await asyncio.wait([self._monitor], timeout=_EXIT_TIMEOUT_S)
        return self._process.returncode

    def close(self) -> None:
        """End the session immediately. The connection stays open."""
        for _, writer in self._streams:
            _abort(writer)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            for _reader, writer in self._streams[:2]:
                _abort(writer)
            await self.wait()
        finally:
            self.close()

    async def _read_errors(self) -> None:
        """Read the error output until it ends or `close` is called, and then reap the local process."""
        try:
            while not self._stderr.at_eof() and self._stderr.exception() is None:
                with suppress(ValueError, OSError):  # ValueError means that an overlong line was dropped.
                    self._handle_error_line((await self._stderr.readline()).decode(errors="replace").rstrip())
        finally:
            self._is_decided.set()
            if self._process.returncode is None:
                with suppress(ProcessLookupError):
                    os.kill(self._process.pid, signal.SIGKILL)  # `Process.kill` could reap it, and lose its status.
            for _, writer in self._streams[::2]:
                _abort(writer)
            await self._process.wait()

    def _handle_error_line(self, line: str) -> None:
        if not self.was_opened and _OPENED_MESSAGE in line:
            self.was_opened = True
            self._is_decided.set()
        elif line and not DEBUG_PREFIX.match(line):
            self._error_lines.append(line[:_MAX_LINE_CHARS])
            self.on_error_line(line[:_MAX_LINE_CHARS])


class _OneWayProtocol(asyncio.StreamReaderProtocol):
    """Closes a socket when its other end does, so that a session that ends by itself leaves nothing open."""

    def eof_received(self) -> bool:
        super().eof_received()
        return False


async def _open_stream(end: socket.socket) -> _Stream:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=_BUFFER_BYTES)
    transport, protocol = await loop.create_unix_connection(lambda: _OneWayProtocol(reader), sock=end)
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


def _abort(writer: asyncio.StreamWriter) -> None:
    if not writer.is_closing() or writer.transport.get_write_buffer_size():
        writer.transport.abort()
