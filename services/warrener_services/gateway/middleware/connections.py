"""Connections to the gateway, and how long each may keep it waiting.

A connection without a request costs the gateway a descriptor, and there are few of these. So the other side has a few
seconds for the head of a request, and for each part of an answer. Connections that have not shown a token are few: the
oldest of them are closed when others come. An honest client has sent its request by then. (The guard gives a body its
time.)

The gateway's socket: a Unix socket that only its owner may use, or TCP with a token.

TCP means loopback, unless the settings say that the network is trusted.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, cast

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

from warrener.core.errors import InvalidSettingsError
from warrener.runtime.sockets import open_tcp_socket, open_unix_socket, parse_http_address, resolve_bind_address
from warrener_services.gateway.middleware.admission_control import RejectionLogger
from warrener_services.gateway.middleware.auth import TokenAuthenticator

IO_TIMEOUT_S = 10.0
MAX_HEAD_BYTES = 64 * 1024
MAX_UNAUTHENTICATED = 50
"""The most connections without a token, besides those that have just come."""
MAX_UNAUTHENTICATED_BURST = 500
"""The most connections without a token in all: an honest client may open a hundred at once."""
_GRACE_S = 2.0
MAX_PER_ADDRESS = 100
"""Beyond this number an address loses its idle connections. On a Unix socket there are no addresses."""
_MIN_READ_BYTES = 64 * 1024
"""The least that a client must read of a long answer within the patience."""
_SWEEP_INTERVAL_S = 1.0


class ConnectionTracker:
    """The open connections of a gateway."""

    def __init__(self, tokens: TokenAuthenticator) -> None:
        self.tokens = tokens
        self.rejections = RejectionLogger()
        self._open: dict[TrackedHttpProtocol, None] = {}
        self._unauthenticated: dict[TrackedHttpProtocol, None] = {}
        self._by_address: dict[str, dict[TrackedHttpProtocol, None]] = defaultdict(dict)

    def create_protocol(self, **kwargs: Any) -> TrackedHttpProtocol:
        """Make a connection, as uvicorn asks for one."""
        return TrackedHttpProtocol(self, **kwargs)

    def add(self, connection: TrackedHttpProtocol) -> None:
        """Take a connection in; if there are too many, close one that has waited for longer."""
        self._open[connection] = self._unauthenticated[connection] = None
        self._evict_unauthenticated()
        if connection.client is not None:
            same_address = self._by_address[connection.client[0]]
            same_address[connection] = None
            cutoff_s = time.monotonic() - _GRACE_S  # a request is on its way on connections that have just come
            idle = next((other for other in same_address if other.idle and other.opened_s < cutoff_s), None)
            if len(same_address) > MAX_PER_ADDRESS and idle is not None:
                idle.abort("too many connections of one address")

    def _evict_unauthenticated(self) -> None:
        """Close the oldest connections without a token while there are too many."""
        cutoff_s = time.monotonic() - _GRACE_S
        while len(self._unauthenticated) > MAX_UNAUTHENTICATED:
            oldest = next(iter(self._unauthenticated))
            if len(self._unauthenticated) <= MAX_UNAUTHENTICATED_BURST and oldest.opened_s > cutoff_s:
                return
            oldest.abort("too many connections without a token")

    def mark_authenticated(self, connection: TrackedHttpProtocol) -> None:
        """Note that a connection carried a request with a token."""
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
        """Close connections that keep the gateway waiting for too long, until cancelled."""
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL_S)
            self._evict_unauthenticated()
            now_s = time.monotonic()
            for connection in list(self._open):
                if reason := connection.get_timeout_reason(now_s):
                    connection.abort(reason)


class TrackedHttpProtocol(HttpToolsProtocol):
    """One connection: uvicorn's, with an eye on the time."""

    def __init__(self, tracker: ConnectionTracker, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._tracker = tracker
        self.opened_s = time.monotonic()
        self._is_unauthenticated = True
        self._incomplete_since_s: float | None = None
        """Since when a part of a request is missing: its head, or the rest of a refused body. No other code waits for
        these."""
        self._head_bytes = 0
        self._in_body = False
        self._unread: tuple[float, int] | None = None
        """Since when a client has read almost none of an answer, and how much was left of it then."""

    def __hash__(self) -> int:
        return id(self)

    @property
    def idle(self) -> bool:
        """Whether no request is under way."""
        cycle = cast("RequestResponseCycle | None", self.cycle)  # None before the first request
        return cycle is None or cycle.response_complete

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._incomplete_since_s = time.monotonic()
        self._tracker.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._tracker.remove(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._incomplete_since_s is None and self.idle:
            self._incomplete_since_s = time.monotonic()
        super().data_received(data)
        if self._incomplete_since_s is not None and not self._in_body:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES and not self.transport.is_closing():
                self.send_400_response("The head of this request is too long.")

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._incomplete_since_s = self._incomplete_since_s or time.monotonic()

    def on_headers_complete(self) -> None:
        super().on_headers_complete()
        self._incomplete_since_s, self._head_bytes, self._in_body = None, 0, True
        if self._is_unauthenticated and self._tracker.tokens.is_authenticated(self.scope):
            self._is_unauthenticated = False
            self._tracker.mark_authenticated(self)

    def on_message_complete(self) -> None:
        super().on_message_complete()
        self._incomplete_since_s, self._in_body = None, False

    def get_timeout_reason(self, now_s: float) -> str:
        """Say for what part this connection has kept the gateway waiting for too long; None if it has not."""
        if self._incomplete_since_s is not None and now_s - self._incomplete_since_s > IO_TIMEOUT_S:
            return "no whole request came in time"
        buffered_bytes = self.transport.get_write_buffer_size()
        if not buffered_bytes:
            self._unread = None
        elif self._unread is None or self._unread[1] - buffered_bytes >= _MIN_READ_BYTES:
            self._unread = now_s, buffered_bytes
        elif now_s - self._unread[0] > IO_TIMEOUT_S:
            return "the answer is not read"
        return ""

    def abort(self, reason: str) -> None:
        """Close the connection at once, whatever is under way."""
        self._tracker.rejections.record(reason, self.client[0] if self.client else "the socket")
        self._tracker.remove(self)
        self.transport.abort()


_SETTING = "WARRENER_LISTEN"


@contextmanager
def open_listen_socket(url: str, *, token: str, trust_network: bool = False) -> Iterator[socket.socket]:
    """Lend a listening socket; raises InvalidSettings with what to do instead."""
    if url.startswith("unix:"):
        path = Path(url.removeprefix("unix:").replace("//", "/"))
        with open_unix_socket(path, setting=_SETTING, listener="gateway") as sock:
            yield sock
        return
    with _open_tcp_listener(url, token=token, trust_network=trust_network) as sock:
        yield sock


@contextmanager
def _open_tcp_listener(url: str, *, token: str, trust_network: bool) -> Iterator[socket.socket]:
    parse_http_address(url, setting=_SETTING)
    if not token:
        raise InvalidSettingsError(
            f"{_SETTING}: {url} needs a token, for others can reach it; set WARRENER_TOKEN, for example to"
            " the output of: openssl rand -hex 32"
        )
    family, address = resolve_bind_address(url, setting=_SETTING)
    if not trust_network and not ipaddress.ip_address(address[0]).is_loopback:
        raise InvalidSettingsError(
            f"{_SETTING}: {url} is reachable from outside, and the token would travel in the clear; listen on"
            " http://127.0.0.1:port and let a proxy with TLS stand in front; if what is outside is a network of"
            " containers, say WARRENER_TRUST_NETWORK=true"
        )
    with open_tcp_socket(url, family, address, setting=_SETTING) as sock:
        yield sock
