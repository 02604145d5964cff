"""Tests for the HTTP connections of both clients, against a server that sends prepared bytes."""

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
from http.client import parse_headers
from pathlib import Path
from typing import Any

import pytest

from tests.support.forward_proxy import ForwardProxy, clear_proxy_variables, run_forward_proxy
from tests.support.mail_server import CertificateAuthority
from warrener.client.async_client import AsyncGatewayConnection
from warrener.client.blocking import get_result
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.gateway_address import parse_gateway_url
from warrener.client.responses import ConnectError, HttpResponse
from warrener.client.sync_client import Client
from warrener.core.errors import GatewayUnavailableError, InvalidRequestError, NotFoundError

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
        if request.param == "asyncio":
            connection = AsyncGatewayConnection(address, 0, None)
            stack.push_async_callback(connection.close)
            send = connection.request
        else:
            blocking = BlockingGatewayConnection(address, 0, None)
            stack.callback(blocking.close)

            async def send(*arguments: Any) -> HttpResponse:
                return await asyncio.to_thread(lambda: get_result(blocking.request(*arguments)))

        return lambda target="/", body=b"", timeout_s=30: send("POST", target, body, timeout_s, {})

    async with AsyncExitStack() as stack:
        yield connect


async def test_connection_is_reused(server: Server, connect) -> None:
    send = connect(server.url)
    assert await send() == await send()


@pytest.mark.parametrize("connect", ["blocking"], indirect=True)
async def test_connection_is_not_reused_after_long_pause(server: Server, connect, monkeypatch) -> None:
    send = connect(server.url)
    monkeypatch.setattr("warrener.client.blocking_connection.MAX_IDLE_S", 0)
    assert await send() != await send()


async def test_connection_that_server_has_closed_is_replaced(server: Server, connect) -> None:
    send, server.last_words = connect(server.url), OK
    await send()
    assert server.disconnected.wait(30)
    assert (await send()).body == b"ok"


async def test_concurrent_requests_get_their_own_responses(server: Server, connect) -> None:
    send, sizes = connect(server.url), [*range(110), 10_000_000]
    responses = await asyncio.gather(*(send(body=b"1" * size) for size in sizes))
    assert [json.loads(response.body)["size"] for response in responses] == sizes


async def test_late_response_does_not_answer_next_request(server: Server, connect) -> None:
    send = connect(server.url)
    with pytest.raises(TimeoutError):
        await send("/late", timeout_s=0.05)
    assert json.loads((await send("/next")).body)["target"] == "/next"


async def test_bad_response_is_not_mistaken_for_unsent_request(server: Server, connect) -> None:
    send = connect(server.url)
    for sent in [b"SSH-2.0\r\n", b"", OK[:-1]]:
        server.last_words = sent
        with pytest.raises(OSError) as caught:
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


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[ForwardProxy]:
    clear_proxy_variables(monkeypatch)
    with run_forward_proxy() as proxy:
        proxy.login = b"Basic YTpiQA=="
        monkeypatch.setenv("HTTPS_PROXY", proxy.url.replace("//", "//a:b%40@"))
        monkeypatch.setenv("HTTP_PROXY", proxy.url.replace("//", "//a:b%40@"))
        yield proxy


async def test_proxy_only_opens_tunnel(
    server: Server, connect, proxy: ForwardProxy, tmp_path: Path, monkeypatch
) -> None:
    authority = CertificateAuthority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    server.tls = authority.make_server_context("gateway.invalid")
    address = f"gateway.invalid:{server.server_address[1]}"
    send = connect(f"https://{address}", "secret")
    await send()
    seen = json.loads((await send()).body)
    assert (seen["Host"], seen["Authorization"], "Proxy-Authorization" in seen) == (address, "Bearer secret", False)
    assert proxy.requests == [f"CONNECT {address}"]
    assert b"secret" not in proxy.received
    with pytest.raises(ConnectError, match="mismatch"):
        await connect(f"https://other.{address}")()


async def test_proxy_gets_no_request_to_this_host_or_with_readable_token(
    server: Server, connect, proxy: ForwardProxy, tmp_path: Path
) -> None:
    assert (await connect(server.url)()).status == 404
    for url in (f"unix:{tmp_path}/missing", "https://localhost:1", "http://gateway.invalid:1"):
        with pytest.raises(ConnectError):
            await connect(url, "secret")()
    assert proxy.requests == []


async def test_failure_names_proxy_without_its_password(connect, proxy: ForwardProxy, monkeypatch) -> None:
    proxy.login = b"another"
    with pytest.raises(ConnectError, match=f"407 .* the proxy {proxy.url}, so check HTTPS_PROXY and NO_PROXY$"):
        await connect("https://gateway.invalid")()
    monkeypatch.setenv("HTTPS_PROXY", "socks5://proxy")
    with pytest.raises(ConnectError, match="HTTPS_PROXY must have the form"):
        await connect("https://gateway.invalid")()


def test_client_blames_unreachable_proxy_and_not_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    clear_proxy_variables(monkeypatch)
    monkeypatch.setenv("https_proxy", "127.0.0.1:1")
    with Client("https://gateway.invalid") as client, pytest.raises(GatewayUnavailableError) as caught:
        client.list_workers()
    assert str(caught.value) == (
        "cannot reach the gateway at https://gateway.invalid: connection refused: nothing is listening at that "
        "address; the request went to the proxy http://127.0.0.1:1, so check https_proxy and NO_PROXY"
    )


def test_warning_from_gateway_is_shown(server: Server) -> None:
    server.last_words = b"HTTP/1.1 404 No\r\nWarrener-Warning: the token expires\r\nContent-Length: 0\r\n\r\n"
    with Client(server.url) as client, pytest.warns(UserWarning, match="expires"), pytest.raises(NotFoundError):
        client.list_workers()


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

    monkeypatch.setattr("warrener.client.blocking_connection.MAX_IDLE_S", 300)
    with Client(server.url) as client:
        port = get_port()
        process = multiprocessing.get_context("fork").Process(target=use_client, daemon=True)
        process.start()
        process.join(30)
        assert (process.exitcode, get_port()) == (0, port)
