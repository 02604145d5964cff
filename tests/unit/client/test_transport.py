"""Tests for the HTTP transports of both clients, against a server that sends prepared bytes."""

from __future__ import annotations

import asyncio
import gc
import json
import multiprocessing
import socket
import socketserver
import ssl
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from http.client import parse_headers
from pathlib import Path
from typing import Any

import pytest

from tests.support.mail_server import CertificateAuthority
from warrener.client.async_connection import AsyncHttpTransport
from warrener.client.gateway_address import parse_gateway_url
from warrener.client.sync_client import Client
from warrener.client.transport import BlockingHttpTransport, ConnectError, HttpResponse
from warrener.core.errors import InvalidRequestError, NotFoundError

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Server(socketserver.ThreadingTCPServer):
    """Sends `last_words` and disconnects. Without them, it describes each request in a 404 response."""

    daemon_threads, request_queue_size = True, 200

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.last_words: bytes | None = None
        self.tls: ssl.SSLContext | None = None
        self.disconnected = threading.Event()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with (
            suppress(OSError),
            self.tls.wrap_socket(request, server_side=True) if self.tls else request as connection,
            connection.makefile("rb") as file,
        ):
            while line := file.readline():
                target, headers = line.split()[1].decode(), parse_headers(file)
                if self.last_words is not None:
                    connection.sendall(self.last_words)
                    connection.shutdown(socket.SHUT_WR)
                    break
                size = len(file.read(int(headers["Content-Length"] or 0)))
                if target == "/late":
                    file.peek(1)
                body = json.dumps({"problems": [client_address[1]], "target": target, "size": size, **headers})
                connection.sendall(f"HTTP/1.1 404 No\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        self.disconnected.set()


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture(params=["blocking", "asyncio"])
async def connect(request: pytest.FixtureRequest) -> AsyncIterator[Any]:
    def connect(url: str, token: str = "") -> Any:
        address = parse_gateway_url(url, token)
        if request.param == "blocking":
            stack.callback((transport := BlockingHttpTransport(address)).close)
            send = partial(asyncio.to_thread, transport.request)
        else:
            stack.push_async_callback((transport := AsyncHttpTransport(address)).close)
            send = transport.request
        return lambda target="/", body=b"", timeout_s=30: send("POST", target, body, timeout_s)

    async with AsyncExitStack() as stack:
        yield connect


async def test_connection_is_reused_until_it_has_been_idle_too_long(server: Server, connect, monkeypatch) -> None:
    send = connect(server.url)
    assert await send() == await send()
    monkeypatch.setattr("warrener.client.transport.MAX_IDLE_S", 0)
    assert await send() != await send()


async def test_connection_that_server_has_closed_is_replaced(server: Server, connect) -> None:
    send, server.last_words = connect(server.url), OK
    await send()
    assert server.disconnected.wait(30)
    assert (await send()).body == b"ok"


async def test_concurrent_requests_get_their_own_responses(server: Server, connect) -> None:
    send, sizes = connect(server.url), [*range(150), 10_000_000]
    responses = await asyncio.gather(*(send(body=b"1" * size) for size in sizes))
    assert [json.loads(response.body)["size"] for response in responses] == sizes


async def test_late_response_does_not_answer_next_request(server: Server, connect) -> None:
    send = connect(server.url)
    with pytest.raises(TimeoutError):
        await send("/late", timeout_s=0.05)
    assert json.loads((await send("/next")).body)["target"] == "/next"


@pytest.mark.parametrize(
    "sent",
    [
        b"HTTP/1.1 100 Continue\r\n\r\n" + OK,
        b"HTTP/1.0 200 OK\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n",
    ],
)
async def test_every_framing_is_understood(server: Server, connect, sent: bytes) -> None:
    server.last_words = sent
    assert await connect(server.url)() == HttpResponse(200, b"ok", "OK")


async def test_bad_response_is_not_mistaken_for_unsent_request(server: Server, connect) -> None:
    send = connect(server.url)
    for sent in [b"SSH-2.0\r\n", *(OK[:end] for end in range(len(OK)))]:
        server.last_words = sent
        with pytest.raises(OSError, match="the server") as caught:
            await send()
        assert not isinstance(caught.value, ConnectError)


@pytest.mark.parametrize("connect", ["blocking"], indirect=True)
async def test_rejection_of_unread_body_is_received(server: Server, connect) -> None:
    server.last_words = b"HTTP/1.1 429 Busy\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n"
    assert await connect(server.url)(body=b"1" * 20_000_000) == HttpResponse(429, b"", "Busy", "7")


@pytest.mark.parametrize(("login", "expected"), [("", "Bearer secret"), ("a:b%40@", "Basic YTpiQA==")])
async def test_base_path_and_credentials_are_sent(server: Server, connect, login: str, expected: str) -> None:
    seen = json.loads((await connect(server.url.replace("//", f"//{login}") + "/base/", "secret")("/runs")).body)
    assert (seen["target"], seen["Authorization"], f"http://{seen['Host']}") == ("/base/runs", expected, server.url)


async def test_token_cannot_add_headers(connect) -> None:
    with pytest.raises(InvalidRequestError, match="line break"):
        connect("https://gateway", "secret\r\nHost: other")


async def test_certificate_and_host_name_are_verified(server: Server, connect, tmp_path: Path, monkeypatch) -> None:
    authority, url = CertificateAuthority(tmp_path), server.url.replace("http", "https")
    server.tls = authority.make_server_context("127.0.0.1")
    with pytest.raises(ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
        await connect(url)()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    send = connect(url)
    assert await send() == await send()
    server.tls = authority.make_server_context("other.example.org")
    with pytest.raises(ConnectError, match="mismatch"):
        await connect(url)()


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
@pytest.mark.parametrize("is_call", [False, True])
@pytest.mark.parametrize("only_closes", [False, True])
def test_forked_process_leaves_connections_of_parent_alone(
    server: Server, monkeypatch: pytest.MonkeyPatch, is_call: bool, only_closes: bool
) -> None:
    def get_port() -> str:
        with pytest.raises(NotFoundError) as caught:
            client.call("sums.add").result(10) if is_call else client.list_workers()
        return str(caught.value)

    def use_client() -> None:
        assert only_closes or get_port() != port
        client.close()
        gc.collect()

    monkeypatch.setattr("warrener.client.transport.MAX_IDLE_S", 300)
    with Client(server.url) as client:
        port = get_port()
        process = multiprocessing.get_context("fork").Process(target=use_client, daemon=True)
        process.start()
        process.join(30)
        assert (process.exitcode, get_port()) == (0, port)
