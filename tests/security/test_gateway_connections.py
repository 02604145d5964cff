"""Whoever holds connections to the gateway without a token keeps nobody else out."""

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
from warrener_services.gateway.middleware import connections

TOKEN = "a-token-for-this-test-only-0123456789"
HALF = b"GET /runs HTTP/1.1\r\nHost: gateway\r\n"
WORKFLOW = {"workflow": "w", "tasks": {"t": {"job": {"argv": ["true"]}}}}
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture
def port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        free: int = probe.getsockname()[1]
        return free


@pytest.fixture
async def client(tmp_path: Path, port: int) -> AsyncIterator[AsyncClient]:
    with mock.patch.object(connections, "IO_TIMEOUT_S", 1.0), mock.patch.object(connections, "_SWEEP_INTERVAL_S", 0.1):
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


async def test_a_client_may_open_a_hundred_connections_at_once(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
        with mock.patch.object(connections, "IO_TIMEOUT_S", 60.0):  # a busy machine takes seconds for so many requests
            answers = await asyncio.gather(*(other.get("/runs") for _ in range(100)))
    assert [answer.status_code for answer in answers] == [200] * 100


async def test_half_requests_by_the_hundred_keep_nobody_waiting(client: AsyncClient, port: int) -> None:
    attackers = [await opened(port, HALF) for _ in range(600)]
    started_s = time.monotonic()
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as other:  # a connection of its own
        answer = await other.get("/runs", headers={"Authorization": f"Bearer {TOKEN}"})
    assert answer.status_code == 200
    assert time.monotonic() - started_s < 3  # a second, on a machine that has nothing else to do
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
        b"POST /runs HTTP/1.1\r\nHost: gateway\r\nContent-Length: 100\r\n\r\n{",  # refused, and its body never comes
    ],
    ids=["nothing", "half a head", "an empty line", "a request and a half", "a body without a token"],
)
async def test_a_connection_without_a_whole_request_is_closed(client: AsyncClient, port: int, text: bytes) -> None:
    reader, writer = await opened(port, text)
    assert await closed_within(reader, 5)
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_a_head_in_drops_gains_no_time(client: AsyncClient, port: int) -> None:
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


async def test_a_head_without_end_is_refused(client: AsyncClient, port: int) -> None:
    reader, writer = await opened(port, HALF + b"X-Long: " + b"x" * 100_000)
    assert await closed_within(reader, 5)
    writer.close()
    assert (await client.list_runs()).runs == []


async def test_whoever_waits_for_news_of_a_run_may_take_its_time(client: AsyncClient) -> None:
    run = await client.submit(WORKFLOW)
    seen = (await client.get_status(run.id)).seen
    started_s = time.monotonic()
    assert (await client.get_status(run.id, wait_s=2.5, etag=seen)).seen == seen
    assert time.monotonic() - started_s >= 2.5


async def test_a_proxy_may_carry_more_waiting_requests_than_its_address_may_have_idle_connections(
    client: AsyncClient, port: int
) -> None:
    run = await client.submit(WORKFLOW)
    seen = (await client.get_status(run.id)).seen
    waiting = {"wait": "1", "seen": seen}
    headers = {"Authorization": f"Bearer {TOKEN}"}
    with mock.patch.object(connections, "MAX_PER_ADDRESS", 3):
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as proxy:
            answers = await asyncio.gather(*(proxy.get(f"/runs/{run.id}", params=waiting) for _ in range(12)))
    assert [answer.status_code for answer in answers] == [200] * 12


async def test_whoever_sends_too_much_hears_of_it(client: AsyncClient, port: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    with mock.patch.object(connections, "IO_TIMEOUT_S", 30.0):
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60) as other:
            answer = await other.put("/configuration/log", json={"value": "x" * 10_000_000})
            assert answer.status_code == 413
            assert (await other.get("/health")).status_code == 200


def _is_cut(connection: socket.socket) -> bool:
    """Read what the buffers still hold; tell whether the other side has given the connection up."""
    connection.settimeout(3)
    try:
        while connection.recv(65_536):
            pass
    except ConnectionError:
        return True
    except TimeoutError:
        return False
    return True


async def test_an_answer_that_nobody_reads_is_given_up(client: AsyncClient, port: int) -> None:
    long = {"workflow": "w", "params": {"x": "x" * 900_000}, "tasks": {"t": {"job": {"argv": ["true"]}}}}
    run = await client.submit(long, {"x": "y" * 900_000})
    with socket.socket() as slow:
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        slow.connect(("127.0.0.1", port))
        head = f"GET /runs/{run.id} HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"
        with capture_logs() as reported:
            slow.sendall(head.encode() * 8)  # more than the buffers of the system hold
            await wait_until(lambda: any(line.get("reason") == "the answer is not read" for line in reported))
        assert await asyncio.to_thread(_is_cut, slow)
    assert len((await client.get_status(run.id)).params["x"]) == 900_000  # whoever reads gets it all


async def test_two_thousand_questions_for_health_cost_the_broker_one_message_a_second(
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
        for _ in range(20):
            answers = await asyncio.gather(*(anybody.get("/health") for _ in range(20)))
            assert {answer.status_code for answer in answers} == {200}
    assert published.count("probe") <= time.monotonic() - started_s + 1
    assert (await client.get_health()).store
