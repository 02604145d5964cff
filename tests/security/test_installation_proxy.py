"""The nginx that an installation file generates protects the gateway from slow clients, and streams uploads."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.servers.nginx import TlsNginxServer
from warrener_services.cli.installation import units

HEAD = b"POST /warrener/api/v1/runs HTTP/1.1\r\nHost: localhost\r\n"


class GeneratedNginxServer(TlsNginxServer):
    """An nginx with the generated configuration, in which the timeouts for clients are shorter."""

    def _build_server_block(self) -> str:
        certificate = self.authority.issue_certificate(self.host_name).read_text()
        for name in ("certificate", "key"):
            (self.directory / name).write_text(certificate)
        block = units._NGINX.format(
            url=urlsplit(self.url),
            port=f"127.0.0.1:{self.port}",
            tls=self.directory,
            gateway=f"http://127.0.0.1:{self.upstream_port}",
        )
        return re.sub(r"(client_\w+_timeout \d+)s", r"\g<1>0ms", block)


@pytest.fixture
def upstream() -> Iterator[socket.socket]:
    """Provide a listening socket in place of the gateway, which shows what nginx passes on."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def nginx(tmp_path: Path, upstream: socket.socket) -> Iterator[GeneratedNginxServer]:
    server = GeneratedNginxServer(tmp_path, upstream.getsockname()[1], host_name="localhost")
    server.start()
    yield server
    server.stop()


def connect(nginx: GeneratedNginxServer) -> ssl.SSLSocket:
    context = ssl.create_default_context(cafile=nginx.authority.file)
    # This is shorter than nginx's default timeouts of 60 s.
    connection = socket.create_connection(("127.0.0.1", nginx.port), timeout=30)
    return context.wrap_socket(connection, server_hostname="localhost")


@pytest.mark.parametrize("sent", [b"", HEAD, HEAD + b"Content-Length: 9\r\n\r\n{"], ids=["nothing", "head", "body"])
def test_incomplete_request_is_dropped_and_never_reaches_gateway(
    nginx: GeneratedNginxServer, upstream: socket.socket, sent: bytes
) -> None:
    with suppress(ConnectionError, ssl.SSLEOFError), connect(nginx) as client:
        client.sendall(sent)
        assert client.recv(1) == b""
    upstream.setblocking(False)
    with pytest.raises(BlockingIOError):
        upstream.accept()


def test_huge_upload_reaches_gateway_before_it_is_complete(
    nginx: GeneratedNginxServer, upstream: socket.socket
) -> None:
    head = b"PUT /warrener/api/v1/uploads/contents/0 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9000000000\r\n\r\n"
    upstream.settimeout(30)
    with connect(nginx) as client:
        client.sendall(head + b"the beginning\n")
        connection, _ = upstream.accept()
        with connection, connection.makefile("rb") as received:
            assert {b"Host: localhost\r\n", b"the beginning\n"} <= {*islice(received, 7)}
