"""HTTP request smuggling: the gateway rejects requests that two parsers could interpret differently."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.gateway import make_settings, run_gateway
from warrener.config.settings import Settings

INNER = b"GET /api/v1/runs HTTP/1.1\r\nHost: gateway\r\n\r\n"
POST = b"POST /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\n"
LAST = b"GET /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nConnection: close\r\n\r\n"
SMUGGLED = {
    "length and chunks": POST + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + INNER,
    "chunks and length": POST + b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n" + INNER,
    "two lengths": POST + b"Content-Length: 0\r\nContent-Length: 40\r\n\r\n" + INNER,
    "a length with a sign": POST + b"Content-Length: +0\r\n\r\n" + INNER,
    "a blank before the colon": POST + b"Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n" + INNER,
    "chunks of another name": POST + b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n" + INNER,
    "no HTTP": b"\x16\x03\x01\x02\x00\x01\x00" + INNER,
}


@pytest.fixture
async def settings(tmp_path: Path) -> AsyncIterator[Settings]:
    settings = make_settings(tmp_path)
    async with run_gateway(settings):
        yield settings


async def answers(settings: Settings, text: bytes) -> list[str]:
    """Send raw bytes, and return the status codes received until the connection closes or times out."""
    reader, writer = await asyncio.open_unix_connection(settings.listen_url.removeprefix("unix:"))
    writer.write(text)
    received = b""
    try:
        while True:
            async with asyncio.timeout(30):
                received += (part := await reader.read(65_536))
            if not part:
                break
    except (TimeoutError, ConnectionError):
        pass
    writer.close()
    return [status.decode() for status in re.findall(rb"HTTP/1\.1 (\d{3}) ", received)]


async def test_smuggling_attempt_gets_single_400_response(settings: Settings) -> None:
    found = dict(
        zip(SMUGGLED, await asyncio.gather(*(answers(settings, text) for text in SMUGGLED.values())), strict=True)
    )
    assert {name: statuses for name, statuses in found.items() if statuses != ["400"]} == {}


async def test_valid_pipelined_requests_are_both_answered(settings: Settings) -> None:
    whole = POST + b"Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n" + LAST
    assert await answers(settings, whole) == ["422", "200"]
    assert await answers(settings, INNER + LAST) == ["200", "200"]


async def test_body_with_unterminated_string_is_rejected_without_blocking(settings: Settings) -> None:
    body = b"{{" + b'"\\' * 400_000
    assert await answers(settings, POST + b"Content-Length: %d\r\n\r\n" % len(body) + body + LAST) == ["400", "200"]


async def test_protocol_upgrade_is_ignored(settings: Settings) -> None:
    for protocol in (b"websocket", b"h2c"):
        head = (
            b"GET /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nConnection: Upgrade, close\r\nUpgrade: "
            + protocol
            + b"\r\n\r\n"
        )
        assert await answers(settings, head) == ["200"]
