"""A small HTTP proxy that forwards everything to 127.0.0.1, so that only it can reach a host such as `a.invalid`."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import urlsplit

import pytest


class ForwardProxy(socketserver.ThreadingTCPServer):
    """Opens tunnels for `CONNECT`, and passes on plain requests.

    Attributes:
        requests: The method and the target of each connection's first request.
        received: Everything that clients have sent.
        login: The value of `Proxy-Authorization` that it requires, if any.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.requests: list[str] = []
        self.received = b""
        self.login = b""

    def finish_request(self, request: Any, client_address: Any) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            byte = request.recv(1)
            if not byte:
                return
            head += byte
        self.received += head
        method, target = head.decode().split()[:2]
        self.requests.append(f"{method} {target}")
        if self.login not in head:
            request.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
            return
        port = urlsplit(f"//{target}" if method == "CONNECT" else target).port
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            if method == "CONNECT":
                request.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                server.sendall(head)
            self._relay(request, server)

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        while True:
            for source in select.select([client, server], [], [])[0]:
                data = source.recv(65_536)
                if not data:
                    return
                if source is client:
                    self.received += data
                    server.sendall(data)
                else:
                    client.sendall(data)


def clear_proxy_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the proxies of the machine on which the tests run."""
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@contextmanager
def run_forward_proxy() -> Iterator[ForwardProxy]:
    with ForwardProxy() as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,)).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
