"""Downloads over HTTP and HTTPS, restricted to the addresses that `address_checks` allows.

Up to five redirects are followed. The address of each one is checked again, and a redirect from HTTPS to HTTP is
rejected. The body is stored without decoding, so that sizes and checksums match the source. Proxy settings from the
environment are ignored, because a proxy would resolve the name again without the check. Retries are left to the
scheduler.

`RestrictedHttpClient` applies the same address checks to single requests to user-supplied URLs, for sensors, webhooks
and HTTP jobs.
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

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import (
    FailureCause,
    TargetDownError,
    TaskFailedError,
    describe_error,
    explain_connection_error,
)
from warrener.fs.site import SiteLayout
from warrener.transfers import address_checks
from warrener.transfers.address_checks import resolve_allowed_addresses
from warrener.transfers.base import SourceFile, TransferObserver, TransferredFile, pass_through
from warrener.transfers.local import confine_to_run_dir
from warrener.transfers.receiver import receive_file

T = TypeVar("T")

MAX_REDIRECTS = 5
_REDIRECT_STATUSES = frozenset({301, 302, 303, 307, 308})
DEFAULT_PORTS = {"http": 80, "https": 443}
_CHUNK_BYTES = 1024 * 1024


class HttpTransfer(AsyncCloseable):
    """Downloads files over HTTP/1.1.

    Args:
        site: The site whose run directories receive the files.
        allowed: The hosts that may have private addresses.
        limit_bytes: The maximum size of one file.
        timeout: The timeout for connecting, and for each wait for more data.
        chunk_timeout: The timeout for receiving 1 MiB, which stops a server that sends data very slowly. The default
            requires about 1 kB/s, which even slow links reach.
        resolve: The function that resolves host names.
    """

    schemes: tuple[str, ...] = ("http", "https")

    def __init__(
        self,
        site: SiteLayout,
        allowed: Iterable[str] = (),
        *,
        limit_bytes: int = 1 << 40,
        timeout: timedelta = timedelta(seconds=60),
        chunk_timeout: timedelta = timedelta(seconds=1000),
        resolve: address_checks.Resolver = address_checks.resolve_host,
    ) -> None:
        self._runs = site.root / "runs"
        self._allowed = frozenset(host.lower() for host in allowed)
        self._limit_bytes = limit_bytes
        self._timeout_s = timeout.total_seconds()
        self._chunk_timeout_s = chunk_timeout.total_seconds()
        self._resolve = resolve

    async def fetch(
        self, source: str, destination: Path, *, sha256: str | None, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        to = confine_to_run_dir(self._runs, destination)
        async with self.open(source) as file:
            return await receive_file(observer(replace(file, sha256=sha256)), to)

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[SourceFile]:
        url = parse_url(location)
        try:
            async with self._open_response(url) as response:
                size_bytes = self._get_content_length(response, url)
                yield SourceFile(redact_url(url), partial(self._iter_chunks, response, url), size_bytes, seekable=False)
        except httpx.HTTPError as error:
            raise self._build_error(error, url) from error

    async def close(self) -> None:
        """Do nothing, because each connection is closed together with its file."""

    async def deliver(
        self,
        source: Path,
        destination: str,
        *,
        observer: TransferObserver = pass_through,  # noqa: ARG002
    ) -> TransferredFile:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"cannot deliver {source} to {destination}: HTTP uploads are not supported; deliver to a file: URL",
        )

    @asynccontextmanager
    async def _open_response(self, url: httpx.URL) -> AsyncIterator[httpx.Response]:
        """Follow any redirects, and yield the open response that contains the file."""
        timeout = httpx.Timeout(self._timeout_s, connect=min(10.0, self._timeout_s))
        async with httpx.AsyncClient(verify=ssl.create_default_context(), timeout=timeout, trust_env=False) as client:
            current_url = url
            for _ in range(MAX_REDIRECTS + 1):
                response = await self._await_with_timeout(
                    send_checked(client, "GET", current_url, self._allowed, self._resolve), url
                )
                try:
                    if response.status_code == httpx.codes.OK:
                        yield response
                        return
                    current_url = get_redirect_url(response, current_url, url)
                finally:
                    await response.aclose()
        raise TaskFailedError(
            FailureCause.STAGE, f"cannot stage {redact_url(url)}: more than {MAX_REDIRECTS} redirects"
        )

    def _get_content_length(self, response: httpx.Response, url: httpx.URL) -> int | None:
        text = response.headers.get("Content-Length", "")
        size_bytes = int(text) if text.isdecimal() else None
        if size_bytes is not None and size_bytes > self._limit_bytes:
            raise self._build_too_large_error(url, size_bytes)
        return size_bytes

    async def _iter_chunks(self, response: httpx.Response, url: httpx.URL, _start: int) -> AsyncIterator[bytes]:
        received_bytes = 0
        chunks = response.aiter_raw(_CHUNK_BYTES)
        while chunk := await self._await_with_timeout(anext(chunks, b""), url):
            received_bytes += len(chunk)
            if received_bytes > self._limit_bytes:
                raise self._build_too_large_error(url, received_bytes)
            yield chunk

    async def _await_with_timeout(self, awaitable: Awaitable[T], url: httpx.URL) -> T:
        """Wait for the response headers or a chunk of the body. Raises `TaskFailedError` if the server is too slow."""
        try:
            async with asyncio.timeout(self._chunk_timeout_s):
                return await awaitable
        except TimeoutError as error:
            raise TaskFailedError(
                FailureCause.STAGE,
                f"cannot stage {redact_url(url)}: the server is too slow, "
                f"less than 1 MiB was received in {self._chunk_timeout_s:g} s",
            ) from error

    def _build_too_large_error(self, url: httpx.URL, size_bytes: int) -> TaskFailedError:
        return TaskFailedError(
            FailureCause.STAGE,
            f"cannot stage {redact_url(url)}: it has {size_bytes} bytes or more (maximum: {self._limit_bytes})",
        )

    def _build_error(self, error: httpx.HTTPError, url: httpx.URL) -> TaskFailedError:
        reason = explain_connection_error(describe_error(error))
        if isinstance(error, httpx.ConnectTimeout | httpx.ConnectError):
            reason = f"cannot connect to {url.host}: {reason}"
        elif isinstance(error, httpx.TimeoutException):
            reason = f"no data for {self._timeout_s:g} s"
        return TaskFailedError(FailureCause.STAGE, f"cannot stage {redact_url(url)}: {reason}")


async def send_checked(
    client: httpx.AsyncClient,
    method: str,
    url: httpx.URL,
    allowed: frozenset[str],
    resolve: address_checks.Resolver = address_checks.resolve_host,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
) -> httpx.Response:
    """Send a request to each allowed address of its host until one connects, and return the open response."""
    last_error: httpx.HTTPError = httpx.ConnectError(f"{url.host} has no address")
    request_headers = {
        **(headers or {}),
        "Host": url.netloc.decode(),
        "Accept-Encoding": "identity",
        "User-Agent": "warrener",
    }
    for address in await address_checks.resolve_allowed_addresses(
        url.host, url.port or DEFAULT_PORTS[url.scheme], allowed, resolve
    ):
        request = client.build_request(
            method,
            url.copy_with(host=address),
            content=body,
            headers=request_headers,
            extensions={"sni_hostname": url.host},
        )
        try:
            return await client.send(request, stream=True, follow_redirects=False)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            last_error = error
    raise last_error


def redact_url(url: httpx.URL) -> str:
    """Format a URL for messages. The query is omitted, because it may contain a signature."""
    return f"{url.copy_with(query=None, fragment=None)}{'?…' if url.query else ''}"


def parse_url(text: str) -> httpx.URL:
    """Parse and validate an HTTP or HTTPS URL. Raises `TaskFailedError` with the cause `REJECTED` if it is invalid."""
    try:
        url = httpx.URL(text)
        _ = url.host  # An invalid IDNA name (`xn--`) is only detected when the host is accessed.
    except (httpx.InvalidURL, ValueError) as error:
        raise TaskFailedError(
            FailureCause.REJECTED, f"{text[:200]!r} is not a URL; write it as https://host/path"
        ) from error
    if url.userinfo:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"the URL for {url.host} contains a user or password; remove it, "
            "because workflows are stored and displayed",
        )
    if url.scheme not in DEFAULT_PORTS or not url.host:
        raise TaskFailedError(FailureCause.REJECTED, f"{redact_url(url)} is not an http: or https: URL with a host")
    if url.port is not None and url.port not in range(2**16):
        raise TaskFailedError(FailureCause.REJECTED, f"the URL for {url.host} has an invalid port (maximum: 65535)")
    return url


def get_redirect_url(response: httpx.Response, current_url: httpx.URL, original_url: httpx.URL) -> httpx.URL:
    """Return the redirect target of a non-200 response. Raises `TaskFailedError` if it has no acceptable one."""
    if response.status_code not in _REDIRECT_STATUSES or "Location" not in response.headers:
        status = f"{response.status_code} {response.reason_phrase}".strip()
        suffix = "" if current_url == original_url else f" (after a redirect to {redact_url(current_url)})"
        raise TaskFailedError(
            FailureCause.STAGE, f"cannot stage {redact_url(original_url)}: the server answered HTTP {status}{suffix}"
        )
    try:
        next_url = current_url.join(response.headers["Location"])
    except httpx.InvalidURL as error:
        raise TaskFailedError(FailureCause.STAGE, f"{redact_url(current_url)} redirects to an invalid URL") from error
    if current_url.scheme == "https" and next_url.scheme == "http":
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"{redact_url(current_url)} redirects from https to insecure http: {redact_url(next_url)}",
        )
    return parse_url(str(next_url))


REQUEST_TIMEOUT_S = 15.0
_RETRYABLE_STATUSES = frozenset({408, 425, 429})


class HttpResponse(NamedTuple):
    """An HTTP response with the first part of its body."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_success(self) -> bool:
        return httpx.codes.is_success(self.status)


class RestrictedHttpClient:
    """An HTTP client for user-supplied URLs, which connects only to public addresses and allowed hosts.

    `allowed` lists the hosts that may have private addresses, in the format of `WARRENER_STAGE_HOSTS`.
    """

    def __init__(self, allowed: Iterable[str] = ()) -> None:
        self.allowed = frozenset(host.lower() for host in allowed)

    async def check_url(self, address: str) -> None:
        """Raise `TaskFailedError` if a URL is invalid, or if its host is not allowed or cannot be resolved."""
        url = parse_url(address)
        await resolve_allowed_addresses(url.host, url.port or DEFAULT_PORTS[url.scheme], self.allowed)

    async def request(
        self,
        method: str,
        address: str,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        max_bytes: int = 0,
    ) -> HttpResponse:
        """Send a request, and read at most `max_bytes` of the response body.

        Redirects are followed only for a GET request without custom headers.

        Raises:
            TaskFailedError: If the URL is invalid or not allowed. The cause is `REJECTED`.
            TargetDownError: If the server is unreachable, too slow or overloaded, or returns a server error.
        """
        url = current_url = parse_url(address)
        try:
            async with (
                asyncio.timeout(REQUEST_TIMEOUT_S),
                httpx.AsyncClient(verify=self._tls, timeout=REQUEST_TIMEOUT_S, trust_env=False) as client,
            ):
                for _ in range(MAX_REDIRECTS + 1):
                    async with aclosing(
                        await send_checked(client, method, current_url, self.allowed, body=body, headers=headers)
                    ) as response:
                        if not response.has_redirect_location or method != "GET" or headers:
                            return await _read_response(response, max_bytes)
                        current_url = get_redirect_url(response, current_url, url)
        except TaskFailedError as error:
            raise error if error.cause is FailureCause.REJECTED else TargetDownError(f"{url.host}: {error}") from None
        except (TimeoutError, httpx.TimeoutException) as error:
            raise TargetDownError(f"{url.host} did not respond within {REQUEST_TIMEOUT_S:g} s") from error
        except httpx.HTTPError as error:
            raise TargetDownError(
                f"{url.host} cannot be reached: {explain_connection_error(describe_error(error))}"
            ) from error
        raise TaskFailedError(FailureCause.REJECTED, f"{redact_url(url)} redirects more than {MAX_REDIRECTS} times")

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return ssl.create_default_context()


async def _read_response(response: httpx.Response, max_bytes: int) -> HttpResponse:
    if response.is_server_error or response.status_code in _RETRYABLE_STATUSES:
        raise TargetDownError(f"the server answered HTTP {response.status_code}")
    body = await anext(response.aiter_raw(max_bytes), b"") if max_bytes else b""
    return HttpResponse(response.status_code, response.headers, body)
