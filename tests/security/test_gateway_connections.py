"""Unauthenticated clients that hold connections open cannot lock other clients out of the gateway."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path
from unittest import mock

import httpx
import pytest
from structlog.testing import capture_logs

from tests.support.gateway import make_settings, run_gateway
from tests.support.waiting import wait_until
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.client.async_client import AsyncClient
from warrener_services.gateway.middleware import connection_limits

TOKEN = "a-token-for-this-test-only-0123456789"
HALF = b"GET /api/v1/runs HTTP/1.1\r\nHost: gateway\r\n"
WORKFLOW = {"workflow": "w", "tasks": {"t": {"argv": ["true"]}}}
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture
def port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        free: int = probe.getsockname()[1]
        return free


@pytest.fixture
async def client(tmp_path: Path, port: int) -> AsyncIterator[AsyncClient]:
    with (
        mock.patch.object(connection_limits, "IO_TIMEOUT_S", 1.0),
        mock.patch.object(connection_limits, "_SWEEP_INTERVAL_S", 0.1),
    ):
        async with run_gateway(make_settings(tmp_path, listen=f"http://127.0.0.1:{port}", token=TOKEN)) as client:
            yield client


async def opened(port: int, text: bytes) -> Streams:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(text)
    return reader, writer


async def closed_within(reader: asyncio.StreamReader, seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds):
            while await reader.read(65_536):
                pass
    except TimeoutError:
        return False
    except ConnectionError:
        pass
    return True


async def test_client_can_open_100_concurrent_connections(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
        # A busy machine needs seconds for this many requests.
        with mock.patch.object(connection_limits, "IO_TIMEOUT_S", 60.0):
            answers = await asyncio.gather(*(other.get("/api/v1/runs") for _ in range(100)))
    assert [answer.status_code for answer in answers] == [200] * 100


async def test_hundreds_of_incomplete_requests_do_not_delay_other_clients(client: AsyncClient, port: int) -> None:
    attackers = [await opened(port, HALF) for _ in range(600)]
    started_s = time.monotonic()
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as other:  # This client opens a new connection.
        answer = await other.get("/api/v1/runs", headers={"Authorization": f"Bearer {TOKEN}"})
    assert answer.status_code == 200
    assert time.monotonic() - started_s < 3  # An idle machine needs one second.
    assert (await client.submit(WORKFLOW)).new
    assert all([await closed_within(reader, 5) for reader, _ in attackers])
    for _, writer in attackers:
        writer.close()


@pytest.mark.parametrize(
    "text",
    [
        b"",
        HALF,
        b"\r\n",
        b"GET /health HTTP/1.1\r\nHost: gateway\r\n\r\n" + HALF,
        # The request is rejected, and the rest of its body never arrives.
        b"POST /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nContent-Length: 100\r\n\r\n{",
    ],
    ids=["nothing", "half a head", "an empty line", "a request and a half", "a body without a token"],
)
async def test_connection_without_complete_request_is_closed(client: AsyncClient, port: int, text: bytes) -> None:
    reader, writer = await opened(port, text)
    assert await closed_within(reader, 5)
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_trickled_headers_do_not_extend_timeout(client: AsyncClient, port: int) -> None:
    reader, writer = await opened(port, HALF)

    async def drip() -> None:
        while True:
            writer.write(b"X-Drop: 1\r\n")
            await asyncio.sleep(0.1)

    dripping = asyncio.create_task(drip())
    assert await closed_within(reader, 5)
    dripping.cancel()
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_oversized_header_is_rejected(client: AsyncClient, port: int) -> None:
    reader, writer = await opened(port, HALF + b"X-Long: " + b"x" * 100_000)
    assert await closed_within(reader, 5)
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_long_poll_is_not_subject_to_io_timeout(client: AsyncClient) -> None:
    run = await client.submit(WORKFLOW)
    seen = (await client.get_status(run.id)).etag
    started_s = time.monotonic()
    assert (await client.get_status(run.id, wait_s=2.5, etag=seen)).etag == seen
    assert time.monotonic() - started_s >= 2.5


async def test_long_polls_do_not_count_against_idle_connections_per_address(client: AsyncClient, port: int) -> None:
    run = await client.submit(WORKFLOW)
    seen = (await client.get_status(run.id)).etag
    waiting = {"wait_s": "1", "etag": seen}
    headers = {"Authorization": f"Bearer {TOKEN}"}
    with mock.patch.object(connection_limits, "MAX_PER_ADDRESS", 3):
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as proxy:
            answers = await asyncio.gather(*(proxy.get(f"/api/v1/runs/{run.id}", params=waiting) for _ in range(12)))
    assert [answer.status_code for answer in answers] == [200] * 12


async def test_client_sending_oversized_body_receives_413(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    with mock.patch.object(connection_limits, "IO_TIMEOUT_S", 30.0):
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
            answer = await other.put("/api/v1/settings/log", json={"value": "x" * 10_000_000})
            assert answer.status_code == 413
            assert (await other.get("/health")).status_code == 200


def _is_cut(connection: socket.socket) -> bool:
    """Read the remaining buffered data, and return whether the peer has closed the connection."""
    connection.settimeout(3)
    try:
        while connection.recv(65_536):
            pass
    except ConnectionError:
        return True
    except TimeoutError:
        return False
    return True


@pytest.mark.slow
async def test_connection_is_closed_if_response_is_not_read(client: AsyncClient, port: int) -> None:
    long = {"workflow": "w", "params": {"x": "x" * 900_000}, "tasks": {"t": {"argv": ["true"]}}}
    run = await client.submit(long, {"x": "y" * 900_000})
    with socket.socket() as slow:
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        slow.connect(("127.0.0.1", port))
        head = f"GET /api/v1/runs/{run.id} HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"
        with capture_logs() as captured:
            slow.sendall(head.encode() * 8)  # The responses exceed the kernel's socket buffers.
            await wait_until(
                lambda: any(line.get("reason") == "client is not reading the response" for line in captured)
            )
        assert await asyncio.to_thread(_is_cut, slow)
    assert len((await client.get_status(run.id)).params["x"]) == 900_000  # A client that reads gets the whole response.


async def test_health_request_flood_causes_one_broker_probe_per_second(
    client: AsyncClient, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    published: list[str] = []
    publish = MemoryBroker.publish

    async def counted(self: MemoryBroker, message: Message) -> None:
        published.append(message.routing_key)
        await publish(self, message)

    monkeypatch.setattr(MemoryBroker, "publish", counted)
    started_s = time.monotonic()
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as anybody:
        for _ in range(10):
            answers = await asyncio.gather(*(anybody.get("/health") for _ in range(5)))
            assert {answer.status_code for answer in answers} == {200}
    assert published.count("probe") <= time.monotonic() - started_s + 1
    assert (await client.get_health()).store
