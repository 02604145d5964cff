"""`http:` and `https:` transfers: fetching only, from addresses that were checked first.

Redirects are followed by hand, five at most, each to an address checked anew; never from https down to http.
The body is stored as it travels (no decoding), so that sizes and checksums are those of the source. Proxies
of the environment are not used: a proxy would resolve the name again, unchecked. Trying again is the
scheduler's business.

Single requests to addresses that users write: sensors, webhooks, HTTP jobs. All pass the guard of staging.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import cached_property, partial
from pathlib import Path
from typing import NamedTuple, TypeVar

import httpx

from warrener.core.closeable import Closing
from warrener.core.errors import Cause, TargetDown, TaskFailed, in_short, plain_words
from warrener.fs.site import Site
from warrener.transfers import address_checks
from warrener.transfers.address_checks import checked
from warrener.transfers.base import Along, Source, Transferred, unseen
from warrener.transfers.local import in_run
from warrener.transfers.receiver import receive

T = TypeVar("T")

MAX_REDIRECTS = 5
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
PORTS = {"http": 80, "https": 443}
_PIECE_BYTES = 1024 * 1024


class HttpTransfer(Closing):
    """Fetches over HTTP 1.1.

    `allowed` are the hosts that may have private addresses; `limit_bytes` bounds what one file may have; `timeout`
    bounds connecting, and each wait for more data; `piece_within` bounds a server that sends a little now and then. The
    default means 1 kB/s, which even slow links reach.
    """

    schemes: tuple[str, ...] = ("http", "https")

    def __init__(
        self,
        site: Site,
        allowed: Iterable[str] = (),
        *,
        limit_bytes: int = 1 << 40,
        timeout: timedelta = timedelta(seconds=60),
        piece_within: timedelta = timedelta(seconds=1000),
        resolve: address_checks.Resolve = address_checks.resolve,
    ) -> None:
        self._runs = site.root / "runs"
        self._allowed = frozenset(host.lower() for host in allowed)
        self._limit_bytes = limit_bytes
        self._timeout_s = timeout.total_seconds()
        self._piece_within_s = piece_within.total_seconds()
        self._resolve = resolve

    async def fetch(self, source: str, destination: Path, *, sha256: str | None, along: Along = unseen) -> Transferred:
        to = in_run(self._runs, destination)
        async with self.opened(source) as file:
            return await receive(along(replace(file, sha256=sha256)), to)

    @asynccontextmanager
    async def opened(self, place: str) -> AsyncIterator[Source]:
        url = read_url(place)
        try:
            async with self._response(url) as response:
                size_bytes = self._announced(response, url)
                yield Source(shown(url), partial(self._pieces, response, url), size_bytes, seeks=False)
        except httpx.HTTPError as error:
            raise self._failure(error, url) from error

    async def close(self) -> None:
        """Close nothing: each connection ends with its file."""

    async def deliver(self, source: Path, destination: str, *, along: Along = unseen) -> Transferred:  # noqa: ARG002
        raise TaskFailed(
            Cause.REFUSED,
            f"cannot deliver {source} to {destination}: HTTP cannot write; deliver to a file: URL",
        )

    @asynccontextmanager
    async def _response(self, url: httpx.URL) -> AsyncIterator[httpx.Response]:
        """Hold the answer with the file open, behind all redirects."""
        timeout = httpx.Timeout(self._timeout_s, connect=min(10.0, self._timeout_s))
        async with httpx.AsyncClient(verify=ssl.create_default_context(), timeout=timeout, trust_env=False) as client:
            here = url
            for _ in range(MAX_REDIRECTS + 1):
                response = await self._in_time(send_checked(client, "GET", here, self._allowed, self._resolve), url)
                try:
                    if response.status_code == httpx.codes.OK:
                        yield response
                        return
                    here = redirected(response, here, url)
                finally:
                    await response.aclose()
        raise TaskFailed(Cause.STAGE, f"cannot stage {shown(url)}: more than {MAX_REDIRECTS} redirects")

    def _announced(self, response: httpx.Response, url: httpx.URL) -> int | None:
        text = response.headers.get("Content-Length", "")
        size_bytes = int(text) if text.isdecimal() else None
        if size_bytes is not None and size_bytes > self._limit_bytes:
            raise self._too_large(url, size_bytes)
        return size_bytes

    async def _pieces(self, response: httpx.Response, url: httpx.URL, _start: int) -> AsyncIterator[bytes]:
        so_far_bytes = 0
        pieces = response.aiter_raw(_PIECE_BYTES)
        while piece := await self._in_time(anext(pieces, b""), url):
            so_far_bytes += len(piece)
            if so_far_bytes > self._limit_bytes:
                raise self._too_large(url, so_far_bytes)
            yield piece

    async def _in_time(self, sent: Awaitable[T], url: httpx.URL) -> T:
        """Wait for the head of an answer, or a piece of its body; raises TaskFailed if the server is too slow."""
        try:
            async with asyncio.timeout(self._piece_within_s):
                return await sent
        except TimeoutError as error:
            raise TaskFailed(
                Cause.STAGE,
                f"cannot stage {shown(url)}: the server is too slow, less than 1 MiB came within"
                f" {self._piece_within_s:g} s",
            ) from error

    def _too_large(self, url: httpx.URL, size_bytes: int) -> TaskFailed:
        return TaskFailed(
            Cause.STAGE,
            f"cannot stage {shown(url)}: it has {size_bytes} bytes or more, {self._limit_bytes} are allowed",
        )

    def _failure(self, error: httpx.HTTPError, url: httpx.URL) -> TaskFailed:
        reason = plain_words(in_short(error))
        if isinstance(error, httpx.ConnectTimeout | httpx.ConnectError):
            reason = f"{url.host} does not take the connection: {reason}"
        elif isinstance(error, httpx.TimeoutException):
            reason = f"no data for {self._timeout_s:g} s"
        return TaskFailed(Cause.STAGE, f"cannot stage {shown(url)}: {reason}")


async def send_checked(
    client: httpx.AsyncClient,
    method: str,
    url: httpx.URL,
    allowed: frozenset[str],
    resolve: address_checks.Resolve = address_checks.resolve,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
) -> httpx.Response:
    """Send a request to the checked addresses of its host, in turn until one accepts; the answer is still open."""
    refused: httpx.HTTPError = httpx.ConnectError(f"{url.host} has no address")
    own = {**(headers or {}), "Host": url.netloc.decode(), "Accept-Encoding": "identity", "User-Agent": "warrener"}
    for address in await address_checks.checked(url.host, url.port or PORTS[url.scheme], allowed, resolve):
        request = client.build_request(
            method, url.copy_with(host=address), content=body, headers=own, extensions={"sni_hostname": url.host}
        )
        try:
            return await client.send(request, stream=True, follow_redirects=False)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            refused = error
    raise refused


def shown(url: httpx.URL) -> str:
    """Spell a URL for people; a query may hold a signature, so it is left out."""
    return f"{url.copy_with(query=None, fragment=None)}{'?…' if url.query else ''}"


def read_url(text: str) -> httpx.URL:
    """Read an http: or https: URL; raises TaskFailed(REFUSED)."""
    try:
        url = httpx.URL(text)
        _ = url.host  # read here: an invalid name (`xn--`) is found out only now
    except (httpx.InvalidURL, ValueError) as error:
        raise TaskFailed(Cause.REFUSED, f"{text[:200]!r} is not a URL; write it as https://host/path") from error
    if url.userinfo:
        raise TaskFailed(
            Cause.REFUSED, f"the URL of {url.host} holds a user or password: workflows are stored and shown"
        )
    if url.scheme not in PORTS or not url.host:
        raise TaskFailed(Cause.REFUSED, f"{shown(url)} is not an http: or https: URL with a host")
    if url.port is not None and url.port not in range(2**16):
        raise TaskFailed(Cause.REFUSED, f"the URL of {url.host} has an impossible port; ports end at 65535")
    return url


def redirected(response: httpx.Response, here: httpx.URL, asked: httpx.URL) -> httpx.URL:
    """Return the address that an answer other than 200 sends us to; raises TaskFailed without one."""
    if response.status_code not in _REDIRECTS or "Location" not in response.headers:
        status = f"{response.status_code} {response.reason_phrase}".strip()
        behind = "" if here == asked else f" (after a redirect to {shown(here)})"
        raise TaskFailed(Cause.STAGE, f"cannot stage {shown(asked)}: the server answered HTTP {status}{behind}")
    try:
        there = here.join(response.headers["Location"])
    except httpx.InvalidURL as error:
        raise TaskFailed(Cause.STAGE, f"{shown(here)} redirects to an invalid URL") from error
    if here.scheme == "https" and there.scheme == "http":
        raise TaskFailed(Cause.REFUSED, f"{shown(here)} redirects from https down to http: {shown(there)}")
    return read_url(str(there))


WITHIN_S = 15.0
_LATER = frozenset({408, 425, 429})


class HttpAnswer(NamedTuple):
    """An answer, with the beginning of its body."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_success(self) -> bool:
        return httpx.codes.is_success(self.status)


class GuardedHttp:
    """`allowed`: the hosts that may have private addresses, as WARRENER_STAGE_HOSTS names them."""

    def __init__(self, allowed: Iterable[str] = ()) -> None:
        self.allowed = frozenset(host.lower() for host in allowed)

    async def check(self, place: str) -> None:
        """Raise TaskFailed if no request could go to an address now."""
        url = read_url(place)
        await checked(url.host, url.port or PORTS[url.scheme], self.allowed)

    async def request(
        self,
        method: str,
        place: str,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        most_bytes: int = 0,
    ) -> HttpAnswer:
        """Send a request, and read at most so much of its answer. Only a GET without headers follows redirects.

        Raises TaskFailed(REFUSED) for the address, and TargetDown if the server is away, slow, busy or broken.
        """
        url = here = read_url(place)
        try:
            async with (
                asyncio.timeout(WITHIN_S),
                httpx.AsyncClient(verify=self._tls, timeout=WITHIN_S, trust_env=False) as client,
            ):
                for _ in range(MAX_REDIRECTS + 1):
                    async with aclosing(
                        await send_checked(client, method, here, self.allowed, body=body, headers=headers)
                    ) as answer:
                        if not answer.has_redirect_location or method != "GET" or headers:
                            return await _read(answer, most_bytes)
                        here = redirected(answer, here, url)
        except TaskFailed as error:
            raise error if error.cause is Cause.REFUSED else TargetDown(f"{url.host}: {error}") from None
        except (TimeoutError, httpx.TimeoutException) as error:
            raise TargetDown(f"{url.host} has not answered within {WITHIN_S:g} s") from error
        except httpx.HTTPError as error:
            raise TargetDown(f"{url.host} cannot be reached: {plain_words(in_short(error))}") from error
        raise TaskFailed(Cause.REFUSED, f"{shown(url)} redirects more than {MAX_REDIRECTS} times")

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return ssl.create_default_context()


async def _read(answer: httpx.Response, most_bytes: int) -> HttpAnswer:
    if answer.is_server_error or answer.status_code in _LATER:
        raise TargetDown(f"it has answered HTTP {answer.status_code}")
    body = await anext(answer.aiter_raw(most_bytes), b"") if most_bytes else b""
    return HttpAnswer(answer.status_code, answer.headers, body)
