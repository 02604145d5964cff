"""Downloads over HTTP and HTTPS, with the address and redirect checks of `warrener.files.transfers.http`.

The body is stored without decoding, so that sizes and checksums match the source. Retries are left to the scheduler.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Iterable
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial
from typing import Self, TypeVar

import httpx

from warrener.config.http_clients import create_http_client
from warrener.core.errors import FailureCause, TaskFailedError, describe_error, explain_connection_error
from warrener.files.transfers.address_checks import Resolver, resolve_host
from warrener.files.transfers.base import Transfer, TransferContext, TransferSourceFile
from warrener.files.transfers.http import MAX_REDIRECTS, get_redirect_url, parse_url, redact_url, send_checked
from warrener.ssh.connections import uses_own_credentials

T = TypeVar("T")

_CHUNK_BYTES = 1024 * 1024


class HttpTransfer(Transfer):
    """Downloads files over HTTP/1.1.

    Args:
        allowed: The hosts that may have private addresses.
        limit_bytes: The maximum size of one file.
        timeout: The timeout for connecting, and for each wait for more data.
        chunk_timeout: The timeout for receiving 1 MiB, which stops a server that sends data very slowly. The default
            requires about 1 kB/s, which even slow links reach.
        resolve: The function that resolves host names.
        is_trusted: Whether the authors of the URLs may reach everything that a proxy can reach.
    """

    def __init__(
        self,
        allowed: Iterable[str] = (),
        *,
        limit_bytes: int = 1 << 40,
        timeout: timedelta = timedelta(seconds=60),
        chunk_timeout: timedelta = timedelta(seconds=1000),
        resolve: Resolver = resolve_host,
        is_trusted: bool = False,
    ) -> None:
        self._allowed = frozenset(host.lower() for host in allowed)
        self._limit_bytes = limit_bytes
        self._timeout_s = timeout.total_seconds()
        self._chunk_timeout_s = chunk_timeout.total_seconds()
        self._resolve = resolve
        self._is_trusted = is_trusted

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        return cls(context.settings.stage_hosts, is_trusted=uses_own_credentials(context.settings))

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        url = parse_url(location)
        try:
            async with self._open_response(url) as response:
                size_bytes = self._get_content_length(response, url)
                yield TransferSourceFile(
                    redact_url(url), partial(self._iter_chunks, response, url), size_bytes, seekable=False
                )
        except httpx.HTTPError as error:
            raise self._build_error(error, url) from error

    @asynccontextmanager
    async def _open_response(self, url: httpx.URL) -> AsyncIterator[httpx.Response]:
        """Follow any redirects, and yield the open response that contains the file."""
        timeout = httpx.Timeout(self._timeout_s, connect=min(10.0, self._timeout_s))
        async with create_http_client(ssl.create_default_context(), timeout) as client:
            current_url = url
            for _ in range(MAX_REDIRECTS + 1):
                request = send_checked(
                    client, "GET", current_url, self._allowed, self._resolve, is_trusted=self._is_trusted
                )
                response = await self._await_with_timeout(request, url)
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
