"""What a client and an agent say to each other over one pair of streams.

    agent   `GREETING`, after whatever the account's start-up files have printed
    client  an `AttachRequest`, as one line of JSON
    agent   any number of lines {"note": TEXT}, and then {"ready": ATTACHED} or {"error": TEXT, "kind": KIND}
    both    frames, until either side closes its stream

A frame belongs to a *channel*, which stands for one connection to a socket of the server. Its header has the number of
the channel, a `FrameType`, and the length of what follows. The client opens the channels, and either side closes them.

The client also sends heartbeats. If a laptop goes to sleep, sshd keeps its session for hours, and an agent that waited
for the end of its stream would keep the server running for that long.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Protocol

from warrener.core.errors import GatewayUnavailableError

GREETING = b"\nwarrener-agent "
"""It is followed by the rest of a line. That is empty, unless a script of the client reports something instead."""
GATEWAY_SERVICE = "gateway"
UI_SERVICE = "ui"
FILES_SERVICE = "files"
MAX_LINE_BYTES = 4 * 1024 * 1024
_HEARTBEAT_INTERVAL_S = 15.0
_SILENCE_TIMEOUT_S = 120.0
_HEADER = struct.Struct("!IBI")
_READ_BYTES = 256 * 1024

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class AgentUnavailableError(GatewayUnavailableError):
    """The host of a project's server cannot be reached. Its runs continue there."""


async def read_greeting(reader: asyncio.StreamReader) -> str | None:
    """Return the rest of the greeting's line, or None if the stream ends before."""
    try:
        await reader.readuntil(GREETING)
        return (await reader.readline()).decode(errors="replace").strip()
    except (ConnectionError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        return None


async def open_stream_pair() -> tuple[Stream, Stream]:
    """Return both ends of a connection within this process."""
    first, second = socket.socketpair()
    return (
        await asyncio.open_connection(sock=first, limit=MAX_LINE_BYTES),
        await asyncio.open_connection(sock=second, limit=MAX_LINE_BYTES),
    )


@dataclass(slots=True)
class AttachRequest:
    """What a client needs from the server of a project.

    Attributes:
        directory: The directory with the project's state directory.
        installation: Identifies the client's version of Warrener.
        needs_scheduler: Whether the client starts or changes runs. Otherwise, only unfinished runs need the scheduler.
        variables: The settings for a new server, as environment variables. With None, those of the last run apply.
        target: The result of `Settings.dump_target_settings`, if the client starts a run on a target.
        slots: The least number of slots for the run. With 0, it is a dry run, and the target is not contacted.
    """

    directory: str
    installation: str
    needs_scheduler: bool = False
    variables: dict[str, str] | None = None
    target: dict[str, Any] | None = None
    slots: int = 1


@dataclass(slots=True)
class Attached:
    """The server to which an agent has attached.

    Attributes:
        directory: The absolute path of the request's directory.
        owner: The user's name on the server's host, which may differ from that on the client's.
        target: The name under which runs can choose the request's target.
        display_names: What messages call the server's targets and workers.
    """

    directory: str
    owner: str
    target: str | None = None
    display_names: dict[str, str] = field(default_factory=dict)


class FrameType(IntEnum):
    """What a frame does. `OPEN` carries the name of a service, and `DATA` the bytes of the connection."""

    OPEN = 0
    DATA = 1
    CLOSE = 2
    HEARTBEAT = 3


class Writer(Protocol):
    """The sending half of a stream."""

    def write(self, data: bytes) -> None: ...

    async def drain(self) -> None: ...


class Multiplexer:
    """Carries any number of connections over one pair of streams. A connection that is not read holds up the others.

    Args:
        reader: The stream from the other side.
        writer: The stream to it.
        connect: Opens a connection to a service by its name, or raises `OSError`. Only the agent has this.
    """

    def __init__(
        self, reader: asyncio.StreamReader, writer: Writer, connect: Callable[[str], Awaitable[Stream]] | None = None
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._connect = connect
        self._channels: dict[int, asyncio.StreamWriter] = {}
        self._numbers = itertools.count()

    async def forward(self, service: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass a local connection to a service on the other side, and return when it has ended."""
        number = next(self._numbers)
        self._channels[number] = writer
        with suppress(OSError):
            self._send(number, FrameType.OPEN, service.encode())
        await self._send_all(number, reader)

    async def run(self) -> None:
        """Deliver what arrives until the other side has gone, and then close all connections."""
        is_agent = self._connect is not None
        async with asyncio.TaskGroup() as senders:
            heartbeats = None if is_agent else senders.create_task(self._send_heartbeats())
            try:
                with suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
                    while True:
                        async with asyncio.timeout(_SILENCE_TIMEOUT_S if is_agent else None):
                            number, kind, size_bytes = _HEADER.unpack(await self._reader.readexactly(_HEADER.size))
                            data = await self._reader.readexactly(size_bytes)
                        if kind == FrameType.OPEN:
                            await self._open(number, data.decode(), senders)
                        elif kind != FrameType.HEARTBEAT:
                            await self._deliver(number, data if kind == FrameType.DATA else None)
            finally:
                if heartbeats is not None:
                    heartbeats.cancel()
                while self._channels:
                    self._channels.popitem()[1].transport.abort()

    async def _send_heartbeats(self) -> None:
        with suppress(OSError):
            while True:
                await asyncio.sleep(_HEARTBEAT_INTERVAL_S)
                self._send(0, FrameType.HEARTBEAT)

    async def _open(self, number: int, service: str, senders: asyncio.TaskGroup) -> None:
        try:
            if self._connect is None:
                raise ConnectionRefusedError
            reader, self._channels[number] = await self._connect(service)
        except OSError:
            self._send(number, FrameType.CLOSE)
        else:
            senders.create_task(self._send_all(number, reader))

    async def _deliver(self, number: int, data: bytes | None) -> None:
        writer = self._channels.get(number)
        if writer is None or writer.is_closing():
            return
        if data is None:
            writer.close()
            return
        with suppress(OSError):
            writer.write(data)
            await writer.drain()

    async def _send_all(self, number: int, reader: asyncio.StreamReader) -> None:
        with suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                self._send(number, FrameType.DATA, data)
                await self._writer.drain()
        with suppress(OSError):
            self._send(number, FrameType.CLOSE)
        if (writer := self._channels.pop(number, None)) is not None:
            writer.close()

    def _send(self, number: int, kind: FrameType, data: bytes = b"") -> None:
        self._writer.write(_HEADER.pack(number, kind, len(data)) + data)
