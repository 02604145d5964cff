"""A burst of requests is answered in full, and idle connections cannot lock other clients out."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest

from tests.support.gateway import make_settings, run_gateway
from tests.support.servers.process import HOST, ManagedProcess, find_free_port
from tests.support.waiting import retry_until_success
from warrener.core.system.process_settings import raise_open_file_limit

HEALTH = b"GET /health HTTP/1.1\r\nHost: gateway\r\n\r\n"
TOKEN = "t" * 32


@pytest.fixture
async def small_gateway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """Provide the socket of a gateway that has room for eight connections."""
    monkeypatch.setattr("warrener_services.gateway.server.connections.MAX_CONNECTIONS", 8)
    settings = make_settings(tmp_path)
    async with run_gateway(settings):
        yield settings.listen_url.removeprefix("unix:")


async def connect(stack: AsyncExitStack, path: str, data: bytes) -> asyncio.StreamReader:
    reader, writer = await asyncio.open_unix_connection(path)
    stack.enter_context(closing(writer)).write(data)
    return reader


async def test_clients_beyond_the_connection_limit_wait_and_are_served(
    small_gateway: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.gateway.server.connections.IDLE_TIMEOUT_S", 3600)
    async with AsyncExitStack() as stack:
        readers = [await connect(stack, small_gateway, HEALTH) for _ in range(40)]
        assert [await reader.readline() for reader in readers] == [b"HTTP/1.1 200 OK\r\n"] * 40


@pytest.mark.parametrize("sent", [b"", b"GET /health HTTP/1.1\r\nHo"], ids=["nothing", "half of the headers"])
async def test_idle_connections_are_closed_when_all_places_are_taken(
    small_gateway: str, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    async with AsyncExitStack() as stack:
        head = b"POST /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\n"
        active, writer = await asyncio.open_unix_connection(small_gateway)
        stack.enter_context(closing(writer)).write(head + b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\n")
        assert await active.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        monkeypatch.setattr("warrener_services.gateway.server.connections.IDLE_TIMEOUT_S", 0.1)
        idle = [await connect(stack, small_gateway, sent) for _ in range(7)]
        assert await idle[0].read() == b""
        monkeypatch.setattr("warrener_services.gateway.server.connections.IDLE_TIMEOUT_S", 3600)
        late = await connect(stack, small_gateway, HEALTH)
        assert await late.readline() == b"HTTP/1.1 200 OK\r\n"
        writer.write(b"{}")
        assert (await active.readline()).startswith(b"HTTP/1.1 422")


@pytest.mark.slow
@pytest.mark.parametrize("open_files", ["-n 1024", "-S -n 1024"], ids=["hard limit", "soft limit"])
async def test_each_of_5000_requests_is_served_or_told_when_to_retry(tmp_path: Path, open_files: str) -> None:
    raise_open_file_limit()
    port = find_free_port()
    request = f"GET /api/v1/runs HTTP/1.1\r\nHost: {HOST}:{port}\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode()

    async def ask(stack: AsyncExitStack) -> tuple[int, bool]:
        reader, writer = await asyncio.open_connection(HOST, port)
        stack.enter_context(closing(writer)).write(request)  # The client keeps its connection, as a pool would.
        head = await reader.readuntil(b"\r\n\r\n")
        return int(head.split()[1]), b"\r\nretry-after:" in head.lower()

    async def require_served() -> None:
        async with AsyncExitStack() as stack:
            assert await ask(stack) == (200, False)

    command = ["sh", "-c", f'ulimit {open_files} && exec "$0" -m warrener_services.gateway', sys.executable]
    env = {"WARRENER_STATE": str(tmp_path), "WARRENER_LISTEN": f"http://{HOST}:{port}", "WARRENER_TOKEN": TOKEN}
    gateway = ManagedProcess.start("gateway", command, log=tmp_path / "gateway.log", env=env)
    try:
        await retry_until_success(require_served, (OSError, AssertionError))
        async with AsyncExitStack() as stack:
            answers = Counter(await asyncio.gather(*(ask(stack) for _ in range(5000))))
        await require_served()
    finally:
        gateway.stop()
    assert answers.keys() <= {(200, False), (429, True)}
    assert answers[200, False] >= 500
