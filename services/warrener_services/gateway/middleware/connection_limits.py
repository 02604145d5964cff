"""Open the gateway's listening socket, and protect it against idle and slow connections.

The gateway listens either on a Unix socket that only its owner may use, or on TCP with tokens. TCP is restricted to
the loopback interface unless the settings declare the network to be trusted.

Every open connection uses a file descriptor, and descriptors are limited. A client therefore has only a few seconds to
send the headers of a request, and to read each part of a response. The number of connections that have not presented a
token or a session is limited too: when new ones arrive, the oldest are closed. A legitimate client has sent its request
by then. Timeouts for request bodies are enforced by `request_guard`.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

from warrener.core.errors import InvalidSettingsError
from warrener.runtime.sockets import (
    is_loopback,
    open_tcp_socket,
    open_unix_socket,
    parse_http_address,
    resolve_bind_address,
)
from warrener_services.gateway.middleware.auth import CONNECTION_SCOPE_KEY, ClientConnection
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger

IO_TIMEOUT_S = 10.0
MAX_HEAD_BYTES = 64 * 1024
MAX_UNAUTHENTICATED = 50
"""The maximum number of unauthenticated connections, not counting those that have only just been opened."""
MAX_UNAUTHENTICATED_BURST = 500
"""The maximum number of all unauthenticated connections. A legitimate client may open a hundred at the same time."""
_GRACE_S = 2.0
MAX_PER_ADDRESS = 100
"""If one IP address has more connections than this, its idle ones are closed. Unix sockets are exempt."""
_MIN_READ_BYTES = 64 * 1024
"""The minimum amount of a long response that a client must read within each `IO_TIMEOUT_S`."""
_SWEEP_INTERVAL_S = 1.0
_UNUSED = "the connection was never used"
"""A reason to close a connection that is not logged, because browsers open connections in advance."""


class HttpConnectionTracker:
    """Tracks the gateway's open connections, and closes those that exceed a limit or timeout."""

    def __init__(self) -> None:
        self.rejections = RejectedRequestLogger()
        self._open: dict[TrackedHttpProtocol, None] = {}
        self._unauthenticated: dict[TrackedHttpProtocol, None] = {}
        self._by_address: dict[str, dict[TrackedHttpProtocol, None]] = defaultdict(dict)

    def create_protocol(self, **kwargs: Any) -> TrackedHttpProtocol:
        """Create the protocol object for a new connection. This is the protocol factory for uvicorn."""
        return TrackedHttpProtocol(self, **kwargs)

    def add(self, connection: TrackedHttpProtocol) -> None:
        """Register a new connection, closing older ones if there are too many."""
        self._open[connection] = self._unauthenticated[connection] = None
        self._evict_unauthenticated()
        if connection.client is not None:
            same_address = self._by_address[connection.client[0]]
            same_address[connection] = None
            cutoff_s = time.monotonic() - _GRACE_S  # Connections that were just opened are about to send a request.
            idle = next((other for other in same_address if other.idle and other.opened_s < cutoff_s), None)
            if len(same_address) > MAX_PER_ADDRESS and idle is not None:
                idle.abort("too many connections from one address")

    def _evict_unauthenticated(self) -> None:
        """Close the oldest unauthenticated connections while there are too many."""
        cutoff_s = time.monotonic() - _GRACE_S
        while len(self._unauthenticated) > MAX_UNAUTHENTICATED:
            oldest = next(iter(self._unauthenticated))
            if len(self._unauthenticated) <= MAX_UNAUTHENTICATED_BURST and oldest.opened_s > cutoff_s:
                return
            oldest.abort("too many unauthenticated connections")

    def mark_authenticated(self, connection: TrackedHttpProtocol) -> None:
        """Record that a connection has sent a request with a valid token or session."""
        self._unauthenticated.pop(connection, None)

    def remove(self, connection: TrackedHttpProtocol) -> None:
        self._open.pop(connection, None)
        self._unauthenticated.pop(connection, None)
        if connection.client is not None and connection.client[0] in self._by_address:
            same_address = self._by_address[connection.client[0]]
            same_address.pop(connection, None)
            if not same_address:
                del self._by_address[connection.client[0]]

    async def enforce_timeouts(self) -> None:
        """Periodically close connections that have timed out, until cancelled."""
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL_S)
            self._evict_unauthenticated()
            now_s = time.monotonic()
            for connection in list(self._open):
                if reason := connection.get_timeout_reason(now_s):
                    connection.abort(reason)


class TrackedHttpProtocol(HttpToolsProtocol):
    """uvicorn's HTTP protocol for one connection, extended to track how long the client takes to send and read."""

    def __init__(self, tracker: HttpConnectionTracker, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._tracker = tracker
        self.opened_s = time.monotonic()
        self._is_unix_socket = False
        self._has_received_data = False
        self._incomplete_since_s: float | None = None
        """When the gateway started waiting for request headers or for the rest of a rejected body.

        No other code applies a timeout to these.
        """
        self._head_bytes = 0
        self._in_body = False
        self._unread: tuple[float, int] | None = None
        """When the client last made progress in reading the response, and how many bytes were unsent then."""

    def __hash__(self) -> int:
        return id(self)

    @property
    def idle(self) -> bool:
        """Whether no request is in progress."""
        cycle = cast("RequestResponseCycle | None", self.cycle)  # This is `None` before the first request.
        return cycle is None or cycle.response_complete

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._is_unix_socket = transport.get_extra_info("socket").family == socket.AF_UNIX
        self._incomplete_since_s = time.monotonic()
        self._tracker.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._tracker.remove(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        self._has_received_data = True
        if self._incomplete_since_s is None and self.idle:
            self._incomplete_since_s = time.monotonic()
        super().data_received(data)
        if self._incomplete_since_s is not None and not self._in_body:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES and not self.transport.is_closing():
                self.send_400_response("The request headers are too large.")

    def on_message_begin(self) -> None:
        super().on_message_begin()
        connection = ClientConnection(self._is_unix_socket, partial(self._tracker.mark_authenticated, self))
        cast("dict[str, Any]", self.scope)[CONNECTION_SCOPE_KEY] = connection
        self._incomplete_since_s = self._incomplete_since_s or time.monotonic()

    def on_headers_complete(self) -> None:
        super().on_headers_complete()
        self._incomplete_since_s, self._head_bytes, self._in_body = None, 0, True

    def on_message_complete(self) -> None:
        super().on_message_complete()
        self._incomplete_since_s, self._in_body = None, False

    def get_timeout_reason(self, now_s: float) -> str:
        """Return the reason why this connection has timed out, or an empty string if it has not."""
        if self._incomplete_since_s is not None and now_s - self._incomplete_since_s > IO_TIMEOUT_S:
            return "timed out reading the request" if self._has_received_data else _UNUSED
        buffered_bytes = self.transport.get_write_buffer_size()
        if not buffered_bytes:
            self._unread = None
        elif self._unread is None or self._unread[1] - buffered_bytes >= _MIN_READ_BYTES:
            self._unread = now_s, buffered_bytes
        elif now_s - self._unread[0] > IO_TIMEOUT_S:
            return "client is not reading the response"
        return ""

    def abort(self, reason: str) -> None:
        """Close the connection immediately, even if a request is in progress."""
        if reason != _UNUSED:
            self._tracker.rejections.record(reason, self.client[0] if self.client else "unix socket")
        self._tracker.remove(self)
        self.transport.abort()


_SETTING = "WARRENER_LISTEN"


@contextmanager
def open_listen_socket(url: str, *, trust_network: bool = False) -> Iterator[socket.socket]:
    """Yield a listening socket. Raise `InvalidSettingsError`, with advice, if the address is unusable or unsafe."""
    if url.startswith("unix:"):
        path = Path(url.removeprefix("unix:").replace("//", "/"))
        with open_unix_socket(path, setting=_SETTING, listener="gateway") as sock:
            yield sock
        return
    parse_http_address(url, setting=_SETTING)
    family, address = resolve_bind_address(url, setting=_SETTING)
    if not trust_network and not is_loopback(address[0]):
        raise InvalidSettingsError(
            f"{_SETTING}: {url} is reachable from other hosts, and the token would be sent unencrypted; listen "
            "on http://127.0.0.1:port behind a TLS proxy, "
            "or set WARRENER_TRUST_NETWORK=true on a trusted network such as a private container network"
        )
    with open_tcp_socket(url, family, address, setting=_SETTING) as sock:
        yield sock
