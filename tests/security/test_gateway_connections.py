"""Tests for the limits of the gateway's own HTTP server. Slow clients are left to the proxy in front of it."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest

from tests.support.gateway import make_settings, run_gateway
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.client.async_client import AsyncClient

TOKEN = "a-token-for-this-test-only-0123456789"


@pytest.fixture
def port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        free: int = probe.getsockname()[1]
        return free


@pytest.fixture
async def client(tmp_path: Path, port: int) -> AsyncIterator[AsyncClient]:
    async with run_gateway(make_settings(tmp_path, listen=f"http://127.0.0.1:{port}", token=TOKEN)) as client:
        yield client


async def test_client_can_open_100_concurrent_connections(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
        answers = await asyncio.gather(*(other.get("/api/v1/runs") for _ in range(100)))
    assert [answer.status_code for answer in answers] == [200] * 100


async def test_endless_header_is_rejected(client: AsyncClient, port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /health HTTP/1.1\r\nHost: gateway\r\nX-Long: " + b"x" * 65_536)
    assert await reader.readline() == b"HTTP/1.1 400 Bad Request\r\n"
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_client_sending_oversized_body_receives_413(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
        answer = await other.put("/api/v1/settings/log", json={"value": "x" * 10_000_000})
        assert answer.status_code == 413
        assert (await other.get("/health")).status_code == 200


async def test_response_has_one_date(client: AsyncClient, port: int) -> None:
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", timeout=60) as anybody:
        response = await anybody.get("/health")
    (date,) = response.headers.get_list("Date")
    assert date.endswith(" GMT")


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
