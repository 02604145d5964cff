"""A TCP proxy that simulates network faults: silent partitions in one or both directions, delays and resets."""

from __future__ import annotations

import asyncio
import socket
import struct
import time
from contextlib import suppress
from typing import Self

from tests.support.servers.process import HOST, find_free_port

_READ_BYTES = 64 * 1024
_MAX_DELAYED_CHUNKS = 256


class FaultyProxy:
    """A proxy for a loopback port that runs in the event loop. Use it as `async with FaultyProxy(port) as proxy`.

    Cutting a connection does not close it. The data waits, as it would with TCP retransmission, and is delivered after
    `heal`. A connection that is closed on one side of a cut stays open on the other side.
    """

    def __init__(self, target_port: int, *, address: str = HOST) -> None:
        self.port = find_free_port()
        self.delay_s = 0.0
        """The latency in each direction."""
        self.forwarded_bytes = 0
        self._target_port, self._address = target_port, address
        self._gates = {"out": asyncio.Event(), "back": asyncio.Event()}
        self.heal()
        self._tasks: set[asyncio.Task[None]] = set()
        self._clients: set[asyncio.StreamWriter] = set()
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._handle_connection, self._address, self.port)
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    @property
    def connections(self) -> int:
        """The number of connected clients."""
        return len(self._clients)

    def cut(self, *directions: str) -> None:
        """Silently stop forwarding data in the given directions: `out` (to the target), `back`, or both by default."""
        for direction in directions or ("out", "back"):
            self._gates[direction].clear()

    def heal(self) -> None:
        """Resume forwarding in both directions."""
        for gate in self._gates.values():
            gate.set()

    def reset(self) -> None:
        """Abort all connections with a TCP reset."""
        for writer in self._clients:
            sock = writer.get_extra_info("socket")
            with suppress(OSError):  # The socket is already closed.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()

    def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._forward(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._clients.add(writer)
        upstream: asyncio.StreamWriter | None = None
        try:
            await self._gates["out"].wait()
            await asyncio.sleep(2 * self.delay_s)  # The TCP handshake.
            back, upstream = await asyncio.open_connection(HOST, self._target_port)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._pump(reader, upstream, "out"))
                tasks.create_task(self._pump(back, writer, "back"))
        except* OSError:
            pass
        finally:
            self._clients.discard(writer)
            for end in (upstream, writer):
                if end is not None:
                    end.transport.abort()

    async def _pump(self, source: asyncio.StreamReader, drain: asyncio.StreamWriter, direction: str) -> None:
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_MAX_DELAYED_CHUNKS)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._receive(source, chunks))
            tasks.create_task(self._deliver(chunks, drain, self._gates[direction]))

    async def _receive(self, source: asyncio.StreamReader, chunks: asyncio.Queue[tuple[float, bytes]]) -> None:
        """Queue each chunk with the time at which it is due, so that the delays of successive chunks do not add up."""
        while True:
            data = await source.read(_READ_BYTES)
            await chunks.put((time.monotonic() + self.delay_s, data))
            if not data:
                return
            if not self.delay_s:
                await chunks.join()

    async def _deliver(
        self, chunks: asyncio.Queue[tuple[float, bytes]], drain: asyncio.StreamWriter, gate: asyncio.Event
    ) -> None:
        while True:
            due_s, data = await chunks.get()
            await asyncio.sleep(due_s - time.monotonic())
            await gate.wait()  # While the connection is cut, one end must not even notice that the other has closed.
            if not data:
                raise ConnectionResetError  # Close both ends, because AMQP cannot use a half-closed connection.
            drain.write(data)
            self.forwarded_bytes += len(data)
            await drain.drain()
            chunks.task_done()
