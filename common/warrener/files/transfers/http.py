"""HTTP requests to URLs that users supply, restricted to the addresses that `address_checks` allows.

`RestrictedHttpClient` sends single requests for sensors, webhooks and HTTP jobs. The HTTP transfer is built from the
same functions.

`follow_redirects` checks the address of each redirect again, and rejects one from HTTPS to HTTP. Cookies belong to the
httpx client, so each download and each request has its own client.

A proxy would resolve the name again, without the check. It is therefore used only for the hosts that may have any
address, and for trusted URLs: those from an administrator, or from the only user of a personal server.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from datetime import timedelta
from functools import cached_property, partial
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple

from warrener.config.proxies import DEFAULT_PORTS, find_proxy
from warrener.config.settings import DEFAULT_STAGE_MAX_WAIT
from warrener.core.errors import (
    FailureCause,
    TargetDownError,
    TaskFailedError,
    describe_error,
    explain_connection_error,
)
from warrener.core.tls import create_system_tls_context
from warrener.files.transfers.address_checks import Resolver, is_allowed_host, resolve_allowed_addresses, resolve_host
from warrener.files.transfers.busy_servers import BUSY_STATUSES, BusyServerWait
from warrener.files.transfers.content_encoding import DecodingError, decode_body, list_encodings

if TYPE_CHECKING:
    import httpx

_MAX_REDIRECTS = 20


async def send_checked(
    client: httpx.AsyncClient,
    method: str,
    url: httpx.URL,
    allowed: frozenset[str],
    resolve: Resolver = resolve_host,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    is_trusted: bool = False,
) -> httpx.Response:
    """Send a request through its proxy if that is allowed, or else to a checked address. Return the open response.

    Args:
        client: A client from `create_http_client`.
        method: The HTTP method.
        url: The URL, from `parse_url`.
        allowed: The hosts that may have private addresses.
        resolve: The function that resolves host names.
        body: The body of the request.
        headers: Additional headers.
        is_trusted: Whether the author of the URL may reach everything that the proxy can reach.

    Raises:
        TaskFailedError: If the host cannot be resolved, or is not allowed.
        httpx.HTTPError: If the request fails.
    """
    import httpx

    request_headers = httpx.Headers({"Accept": "*/*"})
    request_headers.update(headers)
    request_headers.update({"Host": url.netloc.decode(), "Accept-Encoding": "identity", "User-Agent": "warrener"})
    request = httpx.Request(method, url, content=body, headers=request_headers)
    client.cookies.set_cookie_header(request)  # `build_request` would ignore the policy of the client's cookie jar.
    if _uses_proxy(url, allowed, is_trusted=is_trusted):
        return await client.send(request, stream=True, follow_redirects=False)
    hint = "; the proxy is used only for the hosts in WARRENER_STAGE_HOSTS" if _has_proxy(url) else ""
    try:
        addresses = await resolve_allowed_addresses(url.host, _get_port(url), allowed, resolve)
        return await _send_directly(client, request, addresses)
    except TaskFailedError as error:
        if error.cause is FailureCause.REJECTED or not hint:
            raise
        raise TaskFailedError(error.cause, f"{error}{hint}") from error
    except (httpx.ConnectError, httpx.ConnectTimeout) as error:
        if not hint:
            raise
        raise httpx.ConnectError(explain_connection_error(describe_error(error)) + hint) from error


async def _send_directly(client: httpx.AsyncClient, request: httpx.Request, addresses: Iterable[str]) -> httpx.Response:
    """Send a request to each of its host's addresses until one connects."""
    import httpx

    from warrener.config.http_clients import ADDRESS_EXTENSION

    last_error: httpx.HTTPError = httpx.ConnectError(f"{request.url.host} has no address")
    for address in addresses:
        request.extensions[ADDRESS_EXTENSION] = address
        try:
            return await client.send(request, stream=True, follow_redirects=False)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            last_error = error
    raise last_error


def _uses_proxy(url: httpx.URL, allowed: frozenset[str], *, is_trusted: bool) -> bool:
    return _has_proxy(url) and (is_trusted or is_allowed_host(url.host, _get_port(url), allowed))


def _has_proxy(url: httpx.URL) -> bool:
    try:
        return find_proxy(str(url), has_credentials=False) is not None
    except ConnectionError:  # The client reports an invalid proxy if it has to use it.
        return True


def _get_port(url: httpx.URL) -> int:
    return url.port or DEFAULT_PORTS[url.scheme]


def redact_url(url: httpx.URL) -> str:
    """Format a URL for messages. The query is omitted, because it may contain a signature."""
    return f"{url.copy_with(query=None, fragment=None)}{'?…' if url.query else ''}"


def parse_url(text: str) -> httpx.URL:
    """Parse and validate an HTTP or HTTPS URL. Raises `TaskFailedError` with the cause `REJECTED` if it is invalid."""
    import httpx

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


async def follow_redirects(
    send: Callable[[httpx.URL], Awaitable[httpx.Response]], url: httpx.URL, wait: BusyServerWait
) -> httpx.Response:
    """Return the open response at the end of any redirects and of any waits for a busy server.

    Args:
        send: Sends the request to a URL with `send_checked`. It must be safe to repeat.
        url: The first URL.
        wait: Limits the waiting.

    Raises:
        ServerBusyError: If a server stays busy.
        TaskFailedError: If a redirect is not acceptable.
    """
    current_url = url
    redirects = 0
    while redirects <= _MAX_REDIRECTS:
        await wait.wait_for_turn(current_url)
        response = await send(current_url)
        if response.status_code not in BUSY_STATUSES and not response.has_redirect_location:
            return response
        await response.aclose()
        if response.has_redirect_location:
            redirects += 1
            current_url = _get_redirect_url(response, current_url)
        else:
            wait.record_refusal(current_url, response)
    raise TaskFailedError(FailureCause.REJECTED, f"{redact_url(url)} has more than {_MAX_REDIRECTS} redirects")


def _get_redirect_url(response: httpx.Response, current_url: httpx.URL) -> httpx.URL:
    import httpx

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
        import httpx

        return httpx.codes.is_success(self.status)


class RestrictedHttpClient:
    """An HTTP client for user-supplied URLs, which connects only to public addresses and allowed hosts.

    Args:
        allowed: The hosts that may have private addresses, in the format of `WARRENER_STAGE_HOSTS`.
        is_trusted: Whether the authors of the URLs may reach everything that a proxy can reach.
        has_credentials: Whether the requests may carry credentials, which a proxy must not see.
        max_wait: The longest pause that a busy server may impose on the other requests of this process.
    """

    def __init__(
        self,
        allowed: Iterable[str] = (),
        *,
        is_trusted: bool = False,
        has_credentials: bool = False,
        max_wait: timedelta = DEFAULT_STAGE_MAX_WAIT,
    ) -> None:
        self._max_wait_s = max_wait.total_seconds()
        self.allowed = frozenset(host.lower() for host in allowed)
        self._is_trusted = is_trusted
        self._has_credentials = has_credentials

    async def check_url(self, address: str) -> None:
        """Raise `TaskFailedError` if a URL is invalid, or if its host is not allowed or cannot be resolved."""
        url = parse_url(address)
        if not _uses_proxy(url, self.allowed, is_trusted=self._is_trusted):
            await resolve_allowed_addresses(url.host, _get_port(url), self.allowed)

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

        Only a GET request without custom headers follows redirects, and observes the pause of a busy server. It does
        not wait for its end, because the caller tries again later.

        Raises:
            TaskFailedError: If the URL is invalid or not allowed. The cause is `REJECTED`.
            TargetDownError: If the server is unreachable, too slow or overloaded, or returns a server error.
        """
        import httpx

        from warrener.config.http_clients import create_http_client

        url = parse_url(address)
        try:
            async with (
                asyncio.timeout(REQUEST_TIMEOUT_S),
                create_http_client(self._tls, REQUEST_TIMEOUT_S, has_credentials=self._has_credentials) as client,
            ):
                send = partial(
                    send_checked,
                    client,
                    method,
                    allowed=self.allowed,
                    body=body,
                    headers=headers,
                    is_trusted=self._is_trusted,
                )
                if method == "GET" and not headers:
                    response = await follow_redirects(send, url, BusyServerWait(self._max_wait_s, is_patient=False))
                else:
                    response = await send(url)
                async with aclosing(response):
                    return await _read_response(response, max_bytes)
        except DecodingError as error:
            raise TargetDownError(f"the response of {url.host} is unusable: {error}") from error
        except TaskFailedError as error:
            raise error if error.cause is FailureCause.REJECTED else TargetDownError(f"{url.host}: {error}") from None
        except (TimeoutError, httpx.TimeoutException) as error:
            raise TargetDownError(f"{url.host} did not respond within {REQUEST_TIMEOUT_S:g} s") from error
        except httpx.HTTPError as error:
            raise TargetDownError(
                f"{url.host} cannot be reached: {explain_connection_error(describe_error(error))}"
            ) from error

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return create_system_tls_context()


def is_temporary_failure(response: httpx.Response) -> bool:
    """Return whether a response says that the server is overloaded or broken, so that a later request may succeed."""
    return response.is_server_error or response.status_code in _RETRYABLE_STATUSES


async def _read_response(response: httpx.Response, max_bytes: int) -> HttpResponse:
    if is_temporary_failure(response):
        raise TargetDownError(f"the server answered HTTP {response.status_code}")
    body = b""
    if max_bytes:
        is_empty = response.headers.get("Content-Length") == "0" or response.status_code == HTTPStatus.NO_CONTENT
        encodings = [] if is_empty else list_encodings(response.headers.get("Content-Encoding", ""))
        async with aclosing(decode_body(_iter_raw(response), encodings)) as chunks:
            async for chunk in chunks:
                body += chunk
                if len(body) >= max_bytes:
                    break
    return HttpResponse(response.status_code, response.headers, body[:max_bytes])


async def _iter_raw(response: httpx.Response) -> AsyncGenerator[bytes]:
    async for piece in response.aiter_raw():
        yield piece
