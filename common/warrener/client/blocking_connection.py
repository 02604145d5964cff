"""The connection of the blocking client and of commands. It uses `http.client`, because httpx is slow to import."""

from __future__ import annotations

import os
import select
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from http.client import HTTPConnection, HTTPException, HTTPSConnection, IncompleteRead, RemoteDisconnected
from ssl import SSLContext, SSLEOFError
from typing import NamedTuple, TypeVar
from urllib.parse import urlsplit

from warrener.client.connection import BusyCallback, GatewayConnection, RequestBody
from warrener.client.gateway_address import GatewayAddress
from warrener.client.responses import ConnectError, HttpResponse
from warrener.config.proxies import DEFAULT_PORTS, Proxy, find_proxy
from warrener.config.transport_security import create_https_context
from warrener.core.errors import describe_error

T = TypeVar("T")
MAX_IDLE_S = 5.0
"""How long an unused connection may be reused. Servers wait longer, so they do not close it under a new request."""


class _UnixConnection(HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("warrener", timeout=timeout_s)
        self._socket_path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._socket_path)


class _IdleConnection(NamedTuple):
    """An unused connection, with the time and the process of its last use."""

    http: HTTPConnection
    address: GatewayAddress
    since_s: float
    pid: int

    def can_serve(self, address: GatewayAddress) -> bool:
        # After a fork, two processes would read each other's responses.
        if self.address is not address or self.pid != os.getpid():
            return False
        poller = select.poll()
        poller.register(self.http.sock, select.POLLIN)  # A connection that the server has closed is readable.
        return time.monotonic() - self.since_s < MAX_IDLE_S and not poller.poll(0)


class BlockingGatewayConnection(GatewayConnection):
    """A connection that blocks the calling thread. Its coroutines never suspend, so they need no event loop.

    It is safe to use from several threads, and in forked processes.
    """

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        super().__init__(address, overload_timeout_s, on_busy)
        self._idle: deque[_IdleConnection] = deque()

    async def request(
        self, method: str, target: str, body: RequestBody, timeout_s: float, headers: Mapping[str, str]
    ) -> HttpResponse:
        address = self._address
        http = self._take_idle(address) or self._connect(address, timeout_s)
        try:
            http.sock.settimeout(timeout_s)
            # A server may send its rejection and disconnect without reading the whole body.
            with suppress(ConnectionError, SSLEOFError):
                http.request(
                    method, address.base_path + target, body or None, {**address.build_headers(body), **headers}
                )
            with http.getresponse() as received:
                response = HttpResponse.from_headers(
                    received.status, received.read(), received.reason, received.headers
                )
        except HTTPException as error:
            http.close()
            is_cut_off = isinstance(error, IncompleteRead | RemoteDisconnected)
            raise OSError(
                f"the server {'closed the connection' if is_cut_off else 'did not respond with HTTP'}"
            ) from None
        except BaseException:
            http.close()
            raise
        if http.sock is None or self._is_closed:
            http.close()
        else:
            self._idle.append(_IdleConnection(http, address, time.monotonic(), os.getpid()))
        return response

    async def sleep(self, delay_s: float) -> None:
        time.sleep(delay_s)  # noqa: ASYNC251 - there is no event loop to yield to

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return function()

    def close(self) -> None:
        """Close the unused connections now, and the others when their requests end."""
        self._is_closed = True
        while http := self._take_idle(self._address):
            http.close()
        if self._session is not None:
            self._session.close()
        if self.remote is not None:
            self.remote.close()

    def _take_idle(self, address: GatewayAddress) -> HTTPConnection | None:
        with suppress(IndexError):
            while True:
                idle = self._idle.pop()
                if idle.can_serve(address):
                    return idle.http
                idle.http.close()
        return None

    def _connect(self, address: GatewayAddress, timeout_s: float) -> HTTPConnection:
        try:
            proxy = None if address.socket else find_proxy(address.origin, has_credentials=True)
        except ConnectionError as error:
            raise ConnectError(str(error)) from None
        http = self._create_connection(address, proxy, timeout_s)
        try:
            http.connect()
        except (OSError, HTTPException, UnicodeError) as error:  # An invalid host name raises `UnicodeError`.
            http.close()
            reason = describe_error(error) if proxy is None else proxy.explain(error)
            error_class = TimeoutError if isinstance(error, TimeoutError) else ConnectError
            raise error_class(reason) from error
        return http

    def _create_connection(self, address: GatewayAddress, proxy: Proxy | None, timeout_s: float) -> HTTPConnection:
        if address.socket is not None:
            return _UnixConnection(address.socket, timeout_s)
        url = urlsplit(address.origin)
        host = url.hostname or ""
        port = url.port or DEFAULT_PORTS[url.scheme]
        if not address.uses_tls:
            return HTTPConnection(host, port, timeout=timeout_s)
        if proxy is None:
            return HTTPSConnection(host, port, timeout=timeout_s, context=self._tls)
        tunnel = HTTPSConnection(proxy.host, proxy.port, timeout=timeout_s, context=self._tls)
        tunnel.set_tunnel(host, port, proxy.headers)
        return tunnel

    @cached_property
    def _tls(self) -> SSLContext:
        return create_https_context()
