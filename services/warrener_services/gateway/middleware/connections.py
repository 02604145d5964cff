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

from warrener.core.errors import InvalidSettings
from warrener.runtime.sockets import http_address, resolved, tcp_socket, unix_socket
from warrener_services.gateway.middleware.admission_control import Refusals
from warrener_services.gateway.middleware.auth import Tokens

PATIENCE_S = 10.0
MAX_HEAD_BYTES = 64 * 1024
MAX_STRANGERS = 50
"""The most connections without a token, besides those that have just come."""
MAX_NEW = 500
"""The most connections without a token in all: an honest client may open a hundred at once."""
_GRACE_S = 2.0
MAX_OF_ADDRESS = 100
"""Beyond this number an address loses its idle connections. On a Unix socket there are no addresses."""
_LEAST_READ_BYTES = 64 * 1024
"""The least that a client must read of a long answer within the patience."""
_LOOK_S = 1.0


class Connections:
    """The open connections of a gateway."""

    def __init__(self, tokens: Tokens) -> None:
        self.tokens = tokens
        self.refusals = Refusals()
        self._open: dict[Connection, None] = {}
        self._strangers: dict[Connection, None] = {}
        self._of_address: dict[str, dict[Connection, None]] = defaultdict(dict)

    def make(self, **given: Any) -> Connection:
        """Make a connection, as uvicorn asks for one."""
        return Connection(self, **given)

    def came(self, one: Connection) -> None:
        """Take a connection in; if there are too many, close one that has waited for longer."""
        self._open[one] = self._strangers[one] = None
        self._dismiss_strangers()
        if one.client is not None:
            neighbours = self._of_address[one.client[0]]
            neighbours[one] = None
            came_before_s = time.monotonic() - _GRACE_S  # a request is on its way on connections that have just come
            idle = next((other for other in neighbours if other.idle and other.came_s < came_before_s), None)
            if len(neighbours) > MAX_OF_ADDRESS and idle is not None:
                idle.end("too many connections of one address")

    def _dismiss_strangers(self) -> None:
        """Close the oldest connections without a token while there are too many."""
        came_before_s = time.monotonic() - _GRACE_S
        while len(self._strangers) > MAX_STRANGERS:
            oldest = next(iter(self._strangers))
            if len(self._strangers) <= MAX_NEW and oldest.came_s > came_before_s:
                return
            oldest.end("too many connections without a token")

    def known(self, one: Connection) -> None:
        """Note that a connection carried a request with a token."""
        self._strangers.pop(one, None)

    def left(self, one: Connection) -> None:
        self._open.pop(one, None)
        self._strangers.pop(one, None)
        if one.client is not None and one.client[0] in self._of_address:
            neighbours = self._of_address[one.client[0]]
            neighbours.pop(one, None)
            if not neighbours:
                del self._of_address[one.client[0]]

    async def keep_in_time(self) -> None:
        """Close connections that keep the gateway waiting for too long, until cancelled."""
        while True:
            await asyncio.sleep(_LOOK_S)
            self._dismiss_strangers()
            now_s = time.monotonic()
            for one in list(self._open):
                if reason := one.late(now_s):
                    one.end(reason)


class Connection(HttpToolsProtocol):
    """One connection: uvicorn's, with an eye on the time."""

    def __init__(self, all_of_them: Connections, **given: Any) -> None:
        super().__init__(**given)
        self._all = all_of_them
        self.came_s = time.monotonic()
        self._stranger = True
        self._owes_since_s: float | None = None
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
        self._owes_since_s = time.monotonic()
        self._all.came(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._all.left(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._owes_since_s is None and self.idle:
            self._owes_since_s = time.monotonic()
        super().data_received(data)
        if self._owes_since_s is not None and not self._in_body:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES and not self.transport.is_closing():
                self.send_400_response("The head of this request is too long.")

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._owes_since_s = self._owes_since_s or time.monotonic()

    def on_headers_complete(self) -> None:
        super().on_headers_complete()
        self._owes_since_s, self._head_bytes, self._in_body = None, 0, True
        if self._stranger and self._all.tokens.let_in(self.scope):
            self._stranger = False
            self._all.known(self)

    def on_message_complete(self) -> None:
        super().on_message_complete()
        self._owes_since_s, self._in_body = None, False

    def late(self, now_s: float) -> str:
        """Say for what part this connection has kept the gateway waiting for too long; None if it has not."""
        if self._owes_since_s is not None and now_s - self._owes_since_s > PATIENCE_S:
            return "no whole request came in time"
        left = self.transport.get_write_buffer_size()
        if not left:
            self._unread = None
        elif self._unread is None or self._unread[1] - left >= _LEAST_READ_BYTES:
            self._unread = now_s, left
        elif now_s - self._unread[0] > PATIENCE_S:
            return "the answer is not read"
        return ""

    def end(self, reason: str) -> None:
        """Close the connection at once, whatever is under way."""
        self._all.refusals.tell(reason, self.client[0] if self.client else "the socket")
        self._all.left(self)
        self.transport.abort()


_SETTING = "WARRENER_LISTEN"


@contextmanager
def listening(url: str, *, token: str, trust_network: bool = False) -> Iterator[socket.socket]:
    """Lend a listening socket; raises InvalidSettings with what to do instead."""
    if url.startswith("unix:"):
        path = Path(url.removeprefix("unix:").replace("//", "/"))
        with unix_socket(path, setting=_SETTING, what="gateway") as sock:
            yield sock
        return
    with _tcp(url, token=token, trust_network=trust_network) as sock:
        yield sock


@contextmanager
def _tcp(url: str, *, token: str, trust_network: bool) -> Iterator[socket.socket]:
    http_address(url, setting=_SETTING)
    if not token:
        raise InvalidSettings(
            f"{_SETTING}: {url} needs a token, for others can reach it; set WARRENER_TOKEN, for example to"
            " the output of: openssl rand -hex 32"
        )
    family, address = resolved(url, setting=_SETTING)
    if not trust_network and not ipaddress.ip_address(address[0]).is_loopback:
        raise InvalidSettings(
            f"{_SETTING}: {url} is reachable from outside, and the token would travel in the clear; listen on"
            " http://127.0.0.1:port and let a proxy with TLS stand in front; if what is outside is a network of"
            " containers, say WARRENER_TRUST_NETWORK=true"
        )
    with tcp_socket(url, family, address, setting=_SETTING) as sock:
        yield sock
