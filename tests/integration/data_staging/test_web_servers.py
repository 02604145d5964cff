"""Downloads and sensors work with servers that set cookies, encode their responses, or are busy."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import zlib
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest

from tests.support.transfers import fetch_file
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import TargetDownError, TaskFailedError
from warrener.files.base import wait_reporter
from warrener.files.transfers.busy_servers import parse_retry_after
from warrener.files.transfers.http import RestrictedHttpClient
from warrener_services.data_staging.transfers.http import HttpTransfer

TEXT = b"row\n" * 500
GZIP = gzip.compress(TEXT, mtime=0)
HOSTS = ("127.0.0.1", "localhost", "example.test", "data.example.test", "other.test")


@pytest.fixture
def web(monkeypatch: pytest.MonkeyPatch) -> Iterator[WebServer]:
    monkeypatch.setattr("warrener.files.transfers.busy_servers._pauses", {})
    monkeypatch.setattr("warrener.files.transfers.busy_servers._MIN_DELAY_S", 0.01)
    with WebServer().serve() as server:
        yield server


def create_transfer(**options: Any) -> HttpTransfer:
    async def resolve(_host: str, _port: int) -> list[str]:
        return ["127.0.0.1"]

    return HttpTransfer(HOSTS, resolve=resolve, **options)


async def download(url: str, transfer: HttpTransfer | None = None) -> bytes:
    async with (transfer or create_transfer()).open(url) as source:
        return b"".join([chunk async for chunk in source.read(0)])


def redirect(location: str, cookie: str, then: FakeResponse | None = None) -> FakeResponse:
    return FakeResponse(status=302, headers={"Location": location, "Set-Cookie": cookie}, then=then)


def encoded(body: bytes, encoding: str = "gzip") -> FakeResponse:
    return FakeResponse(body, headers={"Content-Encoding": encoding})


def busy(retry_after: str, then: FakeResponse | None = None, status: int = 429) -> FakeResponse:
    return FakeResponse(status=status, headers={"Retry-After": retry_after}, then=then)


# ── Cookies ──────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("first", "cookie", "second", "sent"),
    [
        ("localhost", "a=1", "localhost", "a=1"),
        ("127.0.0.1", "a=1", "127.0.0.1", "a=1"),
        ("example.test", "a=\xc3\xa9", "example.test", ""),
        ("example.test", "a=1; Domain=example.test", "data.example.test", "a=1"),
        ("data.example.test", "a=1; Domain=example.test", "example.test", "a=1"),
        ("example.test", "a=1", "data.example.test", ""),
        ("example.test", "a=1", "other.test", ""),
        ("example.test", "a=1", "127.0.0.1", ""),
        ("example.test", "a=1; Domain=other.test", "other.test", ""),
        ("example.test", "a=1; Domain=test", "other.test", ""),
        ("example.test", "a=1; Path=/private", "example.test", ""),
        ("example.test", "a=1; Secure", "example.test", ""),
    ],
)
async def test_cookie_of_a_redirect_goes_only_where_it_belongs(
    web: WebServer, first: str, cookie: str, second: str, sent: str
) -> None:
    web.pages["/start"] = redirect(web.url("/a", second), cookie)
    web.pages["/a"] = FakeResponse(TEXT)
    assert await download(web.url("/start", first)) == TEXT
    assert web.cookies == ["", sent]


async def test_cookie_does_not_reach_the_next_download(web: WebServer) -> None:
    web.pages["/a"] = redirect("/a", "a=1", FakeResponse(TEXT))
    transfer = create_transfer()
    await download(web.url("/a", "example.test"), transfer)
    await download(web.url("/a", "example.test"), transfer)
    assert web.cookies == ["", "a=1", ""]


async def test_sensor_keeps_a_cookie_for_one_check(web: WebServer) -> None:
    web.pages["/a"] = redirect("/a", "a=1", FakeResponse(TEXT))
    client = RestrictedHttpClient(HOSTS)
    await client.request("GET", web.url("/a", "localhost"))
    await client.request("GET", web.url("/a", "localhost"))
    assert web.cookies == ["", "a=1", ""]


# ── Content-Encoding ─────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("path", "response", "expected"),
    [
        pytest.param("/a.tsv", encoded(GZIP), TEXT, id="gzip"),
        pytest.param("/a.tsv", encoded(GZIP, "X-GZIP"), TEXT, id="x-gzip"),
        pytest.param("/a.tsv", encoded(GZIP + gzip.compress(b"") + GZIP + bytes(9)), TEXT * 2, id="members"),
        pytest.param("/a.tsv", encoded(zlib.compress(TEXT), "deflate"), TEXT, id="deflate"),
        pytest.param("/a.tsv", encoded(zlib.compress(TEXT, wbits=-15), "deflate"), TEXT, id="raw-deflate"),
        pytest.param("/a.tsv", encoded(gzip.compress(zlib.compress(TEXT)), "deflate, gzip"), TEXT, id="layers"),
        pytest.param("/a.tsv", encoded(b""), b"", id="empty"),
        pytest.param("/a.tsv", encoded(TEXT, "UTF-8"), TEXT, id="charset"),
        pytest.param("/a.tsv?name=.gz", encoded(GZIP), TEXT, id="query"),
        pytest.param("/a.zip", encoded(GZIP), TEXT, id="other-format"),
        pytest.param("/a.GZ?download=1", encoded(GZIP), GZIP, id="gz"),
        pytest.param("/a.tgz", encoded(GZIP), GZIP, id="tgz"),
        pytest.param("/a.bam", encoded(GZIP), GZIP, id="bam"),
        pytest.param("/a.gz", encoded(gzip.compress(GZIP)), GZIP, id="gz-compressed-again"),
        pytest.param("/a.gz", encoded(gzip.compress(GZIP), "gzip, gzip"), GZIP, id="gz-with-two-layers"),
        pytest.param("/a.zst", encoded(b"as it is", "zstd"), b"as it is", id="zst"),
    ],
)
async def test_body_is_decoded_unless_the_name_says_that_it_is_compressed(
    web: WebServer, path: str, response: FakeResponse, expected: bytes
) -> None:
    web.pages[path] = response
    assert await download(web.url(path)) == expected


@pytest.mark.parametrize(
    ("path", "target", "disposition", "expected"),
    [
        ("/17", "/a.gz", "inline", GZIP),
        ("/17", "/b", 'attachment; filename="a.gz"', GZIP),
        ("/17", "/b", "inline", TEXT),
        ("/a.tsv", "/a.tsv.gz", "inline", TEXT),
    ],
    ids=["redirect", "disposition", "no-name", "own-name"],
)
async def test_name_from_the_server_counts_only_for_a_url_without_extension(
    web: WebServer, path: str, target: str, disposition: str, expected: bytes
) -> None:
    web.pages[path] = FakeResponse(status=302, headers={"Location": target})
    web.pages[target] = FakeResponse(GZIP, headers={"Content-Encoding": "gzip", "Content-Disposition": disposition})
    assert await download(web.url(path)) == expected


async def test_body_of_several_chunks_is_decoded_whole(web: WebServer) -> None:
    members = [Random(0).randbytes(1_200_000), bytes(3 * 1024 * 1024), TEXT]
    web.pages["/a"] = encoded(b"".join(gzip.compress(member, 1) for member in members))
    assert await download(web.url("/a")) == b"".join(members)


@pytest.mark.parametrize(
    ("response", "message"),
    [
        pytest.param(encoded(GZIP[:-1]), "gzip, but the compressed data is truncated", id="truncated"),
        pytest.param(encoded(GZIP + GZIP[:1]), "gzip, but the compressed data is truncated", id="second-member"),
        pytest.param(encoded(GZIP[:-8] + bytes(8)), "gzip, but it cannot be decoded .incorrect data check", id="crc"),
        pytest.param(encoded(GZIP + b"more"), "gzip, but it cannot be decoded", id="trailing-data"),
        pytest.param(encoded(TEXT), "mislabelled; .* whose `to` ends with .gz", id="not-compressed"),
        pytest.param(encoded(GZIP, "br"), "'br', and only gzip and deflate .* ends with .br", id="brotli"),
        pytest.param(encoded(GZIP, "gzip," * 4), "4 layers", id="layers"),
        pytest.param(encoded(gzip.compress(bytes(20_000))), r"20000 bytes or more \(maximum: 10000\)", id="large"),
    ],
)
async def test_body_that_cannot_be_decoded_leaves_no_file(
    web: WebServer, tmp_path: Path, response: FakeResponse, message: str
) -> None:
    web.pages["/a.tsv"] = response
    with pytest.raises(TaskFailedError, match=message):
        await fetch_file(create_transfer(limit_bytes=10_000), web.url("/a.tsv"), tmp_path / "runs/r/a.tsv")
    assert [path for path in tmp_path.glob("runs/**/*") if path.is_file()] == []


async def test_checksum_is_that_of_the_decoded_file(web: WebServer, tmp_path: Path) -> None:
    web.pages["/a.tsv"] = encoded(GZIP)
    to = tmp_path / "runs/r/a.tsv"
    with pytest.raises(TaskFailedError, match=r"\(decoded from Content-Encoding: gzip\) .* its sha256 is"):
        await fetch_file(create_transfer(), web.url("/a.tsv"), to, sha256=hashlib.sha256(GZIP).hexdigest())
    file = await fetch_file(create_transfer(), web.url("/a.tsv"), to, sha256=hashlib.sha256(TEXT).hexdigest())
    assert file.size_bytes == 2000


async def test_response_to_a_single_request_is_decoded(web: WebServer) -> None:
    web.pages["/a"] = encoded(GZIP)
    response = await RestrictedHttpClient(HOSTS).request("POST", web.url("/a"), body=b"{}", max_bytes=8)
    assert response.body == b"row\nrow\n"


# ── Busy servers ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("120", 120),
        ("1.5", 1.5),
        ("Mon, 01 Jan 2024 00:01:30 GMT", 90),
        ("Mon Jan  1 00:01:30 2024", 90),
        ("Sun, 01 Jan 2023 00:00:00 GMT", 0),
        ("-1", None),
        ("nan", None),
        ("", None),
    ],
)
def test_retry_after_is_seconds_or_a_date_on_the_servers_clock(text: str, seconds: float | None) -> None:
    assert parse_retry_after(httpx.Headers({"Retry-After": text, "Date": "Mon, 01 Jan 2024 00:00:00 GMT"})) == seconds


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("retry_after", ["0.02", "0", "soon"])
async def test_download_waits_for_a_busy_server(web: WebServer, status: int, retry_after: str) -> None:
    web.pages["/a"] = busy(retry_after, busy(retry_after, FakeResponse(TEXT), status), status)
    assert await download(web.url("/a")) == TEXT


async def test_wait_is_bounded_and_its_error_names_the_cause(web: WebServer) -> None:
    web.pages["/a?signature=s3cr3t"] = busy("0.01", status=503)
    message = r"/a\?…: 127.0.0.1 is busy: the server answered HTTP 503 .* WARRENER_STAGE_MAX_WAIT, .* to 0.05 s$"
    with pytest.raises(TaskFailedError, match=message):
        await download(web.url("/a?signature=s3cr3t"), create_transfer(max_wait=timedelta(seconds=0.05)))


@pytest.mark.parametrize(
    ("retry_after", "wait"), [("86400", "86400 s"), ("9" * 400, "more than 3650 days")], ids=["day", "infinite"]
)
async def test_pause_beyond_the_limit_fails_only_its_own_download(web: WebServer, retry_after: str, wait: str) -> None:
    web.pages["/a"] = busy(retry_after)
    web.pages["/b"] = FakeResponse(TEXT)
    with pytest.raises(TaskFailedError, match=f"HTTP 429 Too Many Requests, and asks to wait {wait};"):
        await download(web.url("/a"))
    assert await download(web.url("/b")) == TEXT


async def test_pause_holds_back_all_requests_to_its_host_and_no_others(web: WebServer) -> None:
    web.pages["/a"] = busy("500")
    web.pages["/b"] = FakeResponse(TEXT)
    reasons = asyncio.Queue[str]()
    wait_reporter.set(reasons.put_nowait)
    async with asyncio.TaskGroup() as group:
        first = group.create_task(download(web.url("/a")))
        assert " s for 127.0.0.1: the server answered HTTP 429 Too Many Requests" in await reasons.get()
        second = group.create_task(download(web.url("/b")))
        await reasons.get()
        assert await create_transfer().find_version(web.url("/b")) is None
        with pytest.raises(TargetDownError, match="HTTP 429"):
            await RestrictedHttpClient(HOSTS).request("GET", web.url("/b"))
        assert web.requests == [("GET", "/a")]
        assert await download(web.url("/b", "other.test")) == TEXT
        first.cancel()
        second.cancel()


async def test_download_does_not_fail_because_of_the_refusal_of_another(web: WebServer) -> None:
    web.pages["/a"] = busy("500")
    web.pages["/b"] = FakeResponse(TEXT)
    with pytest.raises(TargetDownError, match="HTTP 429"):
        await RestrictedHttpClient(HOSTS).request("GET", web.url("/a"))
    reasons: list[str] = []
    wait_reporter.set(reasons.append)
    assert await download(web.url("/b"), create_transfer(max_wait=timedelta(seconds=0.01))) == TEXT
    assert [reason[:7] for reason in reasons] == ["waiting", ""]
