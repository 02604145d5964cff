"""The connection and the HTTP transport for asyncio. They are separate because commands do not import asyncio."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar, cast

from warrener.client.connection import BusyCallback, GatewayConnection
from warrener.client.gateway_address import GatewayAddress
from warrener.client.transport import (
    MAX_IDLE_CONNECTIONS,
    HttpResponse,
    HttpResponseReader,
    HttpTransportBase,
    can_reuse,
    convert_connect_errors,
)

T = TypeVar("T")
MAX_CONNECTIONS = 100


class _HttpClientProtocol(asyncio.Protocol):
    """One connection. A `StreamWriter` would leave the parent's event loop when a forked process finalizes it."""

    def __init__(self) -> None:
        self.received: asyncio.Queue[bytes] = asyncio.Queue()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self.received.put_nowait(data)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self.received.put_nowait(b"")


class AsyncHttpTransport(HttpTransportBase):
    """A transport that waits on the event loop."""

    def __init__(self, address: GatewayAddress) -> None:
        super().__init__(address)
        self._idle: list[tuple[_HttpClientProtocol, float]] = []
        self._connections: set[_HttpClientProtocol] = set()
        self._slots = asyncio.Semaphore(MAX_CONNECTIONS)
        self._is_closed = False

    async def request(self, method: str, target: str, body: bytes, timeout_s: float) -> HttpResponse:
        """Send a request like `BlockingHttpTransport.request`, once fewer than `MAX_CONNECTIONS` are in progress."""
        async with self._slots:
            reader = HttpResponseReader()
            connection = self._take_idle() or await self._connect(timeout_s)
            try:
                if not connection.transport.is_closing():
                    connection.transport.write(self._encode(method, target, body))
                while reader.response is None:
                    async with asyncio.timeout(timeout_s):
                        reader.feed(await connection.received.get())
                return reader.response
            finally:
                if reader.is_reusable and not self._is_closed and len(self._idle) < MAX_IDLE_CONNECTIONS:
                    self._idle.append((connection, time.monotonic()))
                else:
                    self._disconnect(connection)

    async def close(self) -> None:
        """Close all connections, which makes the requests in progress fail."""
        self._is_closed = True
        self._idle.clear()
        for connection in [*self._connections]:
            self._disconnect(connection)
        await asyncio.sleep(0)  # The event loop closes the sockets in its next iteration.

    def _disconnect(self, connection: _HttpClientProtocol) -> None:
        self._connections.discard(connection)
        connection.transport.abort()

    def _take_idle(self) -> _HttpClientProtocol | None:
        while self._idle:
            connection, since_s = self._idle.pop()
            transport = connection.transport
            is_clean = connection.received.empty() and not (transport.is_closing() or transport.get_write_buffer_size())
            if is_clean and can_reuse(transport.get_extra_info("socket"), since_s):
                return connection
            self._disconnect(connection)
        return None

    async def _connect(self, timeout_s: float) -> _HttpClientProtocol:
        loop, connection = asyncio.get_running_loop(), _HttpClientProtocol()
        with convert_connect_errors():
            async with asyncio.timeout(timeout_s):
                if self._address.socket is None:
                    await loop.create_connection(lambda: connection, self._host, self._port, ssl=self._tls_context)
                else:
                    await loop.create_unix_connection(lambda: connection, self._address.socket)
        self._connections.add(connection)
        return connection


class AsyncGatewayConnection(GatewayConnection):
    """A connection that waits on the asyncio event loop."""

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        super().__init__(address, overload_timeout_s, on_busy)
        self._opened: list[AsyncHttpTransport] = []
        self._open()

    def _open(self) -> None:
        self._transport = AsyncHttpTransport(self._address)
        self._opened.append(self._transport)

    async def _request(self, method: str, target: str, body: bytes, timeout_s: float) -> HttpResponse:
        return await self._transport.request(method, target, body, timeout_s)

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def close(self) -> None:
        self._is_closed = True
        while self._opened:
            await self._opened.pop().close()
        if self._session is not None:
            await asyncio.to_thread(self._session.close)
