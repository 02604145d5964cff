"""Accept the gateway's connections, but no more than it has file descriptors for.

Further clients wait in the kernel's listen queue, so that every request gets an answer from the application, which
applies the limits in `middleware/request_limits.py`. uvicorn's own limit would accept any number of connections, and
then refuse the requests on all of them.

Two rules keep idle connections from occupying every place. While more than half of the places are taken, each response
ends its connection. While all are taken, the connections that have had no request for `IDLE_TIMEOUT_S` are closed.
"""

from __future__ import annotations

import asyncio
import socket
import weakref
from collections.abc import Callable, Sequence
from typing import Any

import structlog
from starlette.types import Message, Receive, Scope, Send

from warrener.core.concurrency import wait_for_event
from warrener_services.gateway.middleware.request_guard import AsgiApp

MAX_CONNECTIONS = 4096
IDLE_TIMEOUT_S = 10.0
_LISTEN_BACKLOG = 8192
"""The kernel may allow less. A client then repeats its attempt to connect over TCP."""
_RETRY_ACCEPT_S = 1.0
_STATE_KEY = "warrener.connection"

ProtocolFactory = Callable[[dict[str, Any]], asyncio.Protocol]
"""Creates the HTTP protocol for a connection, given what its requests will have as `scope["state"]`."""

log = structlog.get_logger(__name__)


def compute_connection_limit(max_open_files: int) -> int:
    """Return how many connections leave a quarter of the file descriptors for the database, the broker and files."""
    return min(MAX_CONNECTIONS, max_open_files * 3 // 4)


class ConnectionLimiter:
    """Accepts a limited number of connections. The HTTP server must run the application that `wrap` returns."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._open: set[_Connection] = set()
        self._has_room = asyncio.Event()
        self._next_sweep_s = 0.0

    def wrap(self, app: AsgiApp) -> AsgiApp:
        """Return an application that records which connections have a request in progress."""

        async def track_request(scope: Scope, receive: Receive, send: Send) -> None:
            async def send_response(message: Message) -> None:
                if message["type"] == "http.response.start" and 2 * len(self._open) > self._limit:
                    headers = [header for header in message.get("headers", ()) if header[0] != b"connection"]
                    message = {**message, "headers": [*headers, (b"connection", b"close")]}
                await send(message)

            connection: _Connection | None = scope["state"][_STATE_KEY]()
            if connection is None:  # The client has already left.
                await app(scope, receive, send)
                return
            connection.requests += 1
            try:
                await app(scope, receive, send_response)
            finally:
                connection.requests -= 1
                connection.used_at_s = asyncio.get_running_loop().time()

        return track_request

    async def run(self, listeners: Sequence[socket.socket], create_protocol: ProtocolFactory) -> None:
        """Accept connections until cancelled. Those that are open then stay open."""
        async with asyncio.TaskGroup() as tasks:
            for listener in listeners:
                listener.setblocking(False)
                listener.listen(_LISTEN_BACKLOG)
                tasks.create_task(self._accept_forever(listener, create_protocol, tasks))

    async def _accept_forever(
        self, listener: socket.socket, create_protocol: ProtocolFactory, tasks: asyncio.TaskGroup
    ) -> None:
        while True:
            if len(self._open) >= self._limit:
                await self._make_room()
                continue
            try:
                client, _ = listener.accept()
            except BlockingIOError:
                await _wait_until_readable(listener)
            except ConnectionError:  # The client has given up.
                continue
            except OSError as error:
                log.warning("cannot accept a connection, retrying", reason=str(error))
                await asyncio.sleep(_RETRY_ACCEPT_S)
            else:
                connection = _Connection(create_protocol, self._remove)
                self._open.add(connection)
                tasks.create_task(connection.start(client))

    async def _make_room(self) -> None:
        """Close the idle connections, and wait a moment for any connection to end."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._next_sweep_s:
            self._next_sweep_s = now_s + IDLE_TIMEOUT_S / 10
            for connection in [*self._open]:
                connection.close_if_idle()
        self._has_room.clear()
        await wait_for_event(self._has_room, IDLE_TIMEOUT_S / 10)

    def _remove(self, connection: _Connection) -> None:
        self._open.discard(connection)
        self._has_room.set()


class _Connection(asyncio.Protocol):
    """Passes a connection's events on to its HTTP protocol, and reports its end."""

    def __init__(self, create_protocol: ProtocolFactory, on_lost: Callable[[_Connection], None]) -> None:
        self.requests = 0
        self.used_at_s = asyncio.get_running_loop().time()
        self._http = create_protocol({_STATE_KEY: weakref.ref(self)})  # A cycle would keep its buffers alive.
        self._on_lost = on_lost
        self._transport: asyncio.BaseTransport | None = None

    async def start(self, client: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(lambda: self, client)
        except OSError:  # The client has reset the connection.
            client.close()
            self._on_lost(self)

    def close_if_idle(self) -> None:
        idle_s = asyncio.get_running_loop().time() - self.used_at_s
        if self._transport is not None and not self.requests and idle_s >= IDLE_TIMEOUT_S:
            self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._http.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_lost(self)
        self._http.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        self._http.data_received(data)

    def eof_received(self) -> bool | None:
        return self._http.eof_received()

    def pause_writing(self) -> None:
        self._http.pause_writing()

    def resume_writing(self) -> None:
        self._http.resume_writing()


async def _wait_until_readable(listener: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(listener.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(listener.fileno())
