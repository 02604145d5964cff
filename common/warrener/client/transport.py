"""Sends HTTP/1.1 requests to the gateway over connections that are kept open. `httptools` parses the responses.

The clients talk to one server, and need no redirects, cookies or forward proxies. httpx would take longer to import
than a command takes to run, and more CPU time for a request than the gateway needs to answer it.

A connection serves one request at a time, and is reused only after a complete response. A transport never repeats a
request, because only its caller knows whether that is safe.
"""

from __future__ import annotations

import os
import select
import socket
import time
import warnings
from base64 import b64encode
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlsplit

import httptools

from warrener.client.gateway_address import GatewayAddress
from warrener.config.transport_security import create_https_context
from warrener.core.errors import InvalidRequestError, describe_error

if TYPE_CHECKING:
    import ssl

MAX_IDLE_S = 5.0
"""How long an unused connection may be reused. Servers wait longer, so they do not close it under a new request."""
MAX_IDLE_CONNECTIONS = 20
_READ_BYTES = 65_536


class ConnectError(OSError):
    """No connection could be made, for another reason than a timeout. The request was not sent."""


class HttpResponse(NamedTuple):
    """The parts of a response that the clients use. `retry_after` is the value of the `Retry-After` header."""

    status: int
    body: bytes
    reason: str = ""
    retry_after: str = ""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300  # noqa: PLR2004


class HttpResponseReader:
    """Assembles one response from the bytes received. The parser calls the `on_` methods."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self.response: HttpResponse | None = None
        self.on_message_begin()

    def feed(self, data: bytes) -> None:
        """Process received bytes, which are empty at the end of the stream. Raise `OSError` for a bad response."""
        if data:
            try:
                self._parser.feed_data(data)
            except (httptools.HttpParserError, httptools.HttpParserUpgrade):
                raise OSError("the server did not respond with HTTP") from None
        elif not self._status:
            raise OSError("the server closed the connection without responding")
        elif self._headers.keys() & {b"content-length", b"transfer-encoding"}:
            raise OSError("the server closed the connection in the middle of its response")
        else:  # A body without a length ends with its connection.
            self.on_message_complete()
        if self.response is not None:
            if warning := self._headers.get(b"warrener-warning"):
                _warn_once(warning)
            del self._parser  # The reference cycle would keep the body in memory until the next garbage collection.

    def on_message_begin(self) -> None:
        self._status, self._reason, self.is_reusable = 0, b"", False
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []

    def on_status(self, reason: bytes) -> None:
        self._reason += reason

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self._status = self._parser.get_status_code()

    def on_body(self, chunk: bytes) -> None:
        self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        if self._status < 200:  # noqa: PLR2004 - the final response follows an informational one
            self.on_message_begin()
        elif self.response is None:
            retry_after = self._headers.get(b"retry-after", b"").decode("latin-1")
            body = b"".join(self._chunks)
            self.response = HttpResponse(self._status, body, self._reason.decode("latin-1"), retry_after)
            self.is_reusable = self._parser.should_keep_alive()


@lru_cache(maxsize=16)
def _warn_once(text: bytes) -> None:
    warnings.warn(text.decode("ascii", "replace"), stacklevel=1)


class HttpTransportBase:
    """The parts of a transport that do no I/O."""

    def __init__(self, address: GatewayAddress) -> None:
        self._address = address
        try:
            url = urlsplit(address.base_url)
            self._host, self._port = url.hostname or "", url.port or (443 if address.uses_tls else 80)
            host = url.netloc.rpartition("@")[2]
            headers = {"Host": host if host.isascii() else host.encode("idna").decode(), **address.headers}
        except ValueError:  # The message could contain a part of a password.
            raise InvalidRequestError("WARRENER_GATEWAY has an invalid host or port; use http(s)://host:port") from None
        if url.username or url.password:
            login = unquote_to_bytes(f"{url.username}:{url.password or ''}")
            headers["Authorization"] = f"Basic {b64encode(login).decode()}"
        if not address.token.isprintable():
            raise InvalidRequestError("the token contains a line break or another control character; remove it")
        self._base_path = quote(url.path, safe="/%@:+,=")
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in headers.items())

    def _encode(self, method: str, target: str, body: bytes) -> bytes:
        head = f"{method} {self._base_path}{target} HTTP/1.1\r\n{self._headers}User-Agent: warrener\r\n"
        if body:
            head += "Content-Type: application/json\r\n"
        if body or method != "GET":
            head += f"Content-Length: {len(body)}\r\n"
        return f"{head}\r\n".encode() + body

    @cached_property
    def _tls_context(self) -> ssl.SSLContext | None:
        return create_https_context() if self._address.uses_tls else None


class BlockingHttpTransport(HttpTransportBase):
    """A transport that blocks. It is safe to use from several threads, and in forked processes."""

    def __init__(self, address: GatewayAddress) -> None:
        super().__init__(address)
        self._idle: deque[tuple[socket.socket, float, int]] = deque()
        """The unused connections, each with the time and the process ID of its last use."""
        self._is_closed = False

    def request(self, method: str, target: str, body: bytes, timeout_s: float) -> HttpResponse:
        """Send a request, and return the response.

        Args:
            method: The HTTP method.
            target: The percent-encoded path and query.
            body: JSON, or nothing.
            timeout_s: The longest time to wait for the server at each step.

        Raises:
            ConnectError: If the server cannot be reached.
            OSError: If the request fails in another way. The server may have processed it.
        """
        reader, unsent = HttpResponseReader(), memoryview(self._encode(method, target, body))
        connection = self._take_idle() or self._connect(timeout_s)
        try:
            connection.settimeout(timeout_s)
            try:
                while unsent:
                    unsent = unsent[connection.send(unsent) :]
            except OSError as error:  # A server may send its rejection and disconnect without reading the whole body.
                if isinstance(error, TimeoutError):
                    raise
            while reader.response is None:
                reader.feed(connection.recv(_READ_BYTES))
            return reader.response
        finally:
            if reader.is_reusable and not unsent and not self._is_closed and len(self._idle) < MAX_IDLE_CONNECTIONS:
                self._idle.append((connection, time.monotonic(), os.getpid()))
            else:
                connection.close()

    def close(self) -> None:
        """Close the unused connections now, and the others when their requests end."""
        self._is_closed = True
        while connection := self._take_idle():
            connection.close()

    def _take_idle(self) -> socket.socket | None:
        with suppress(IndexError):
            while True:
                connection, since_s, pid = self._idle.pop()
                # After a fork, two processes would read each other's responses.
                if pid == os.getpid() and can_reuse(connection, since_s):
                    return connection
                connection.close()
        return None

    def _connect(self, timeout_s: float) -> socket.socket:
        with convert_connect_errors():
            if self._address.socket is None:
                context = self._tls_context
                connection = socket.create_connection((self._host, self._port), timeout_s)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return context.wrap_socket(connection, server_hostname=self._host) if context else connection
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                connection.settimeout(timeout_s)
                connection.connect(self._address.socket)
            except BaseException:
                connection.close()
                raise
            return connection


def can_reuse(connection: socket.socket, idle_since_s: float) -> bool:
    """Return whether an unused connection can take a request. One that the server has closed is readable."""
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    return time.monotonic() - idle_since_s < MAX_IDLE_S and not poller.poll(0)


@contextmanager
def convert_connect_errors() -> Iterator[None]:
    """Raise `ConnectError` for any failure to connect, except for a timeout."""
    try:
        yield
    except TimeoutError:
        raise
    except (OSError, UnicodeError) as error:  # An invalid host name raises `UnicodeError`.
        raise ConnectError(describe_error(error)) from error
