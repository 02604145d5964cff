"""Downloads over HTTP and HTTPS, with the address and redirect checks of `warrener.files.transfers.http`.

A body with a `Content-Encoding` is decoded by the rules of `content_encoding`. Sizes, checksums and limits then apply
to the decoded file.

A download can be resumed if its response has a strong validator and no content coding (RFC 9110, sections 8.8.1 and
13.1.5). A validator applies to only one resource, so the file's version also covers the URL to which the redirects have
led. That URL is hashed, because it may contain a secret, and the query of a signed URL is left out, because it changes
with each request. The stores that sign URLs name an object by its path.
"""

from __future__ import annotations

import asyncio
import copy
import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from email.message import Message
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import PurePosixPath
from typing import Final, Self, TypeVar

import httpx

from warrener.config.http_clients import create_http_client
from warrener.config.settings import DEFAULT_STAGE_MAX_WAIT
from warrener.core.errors import FailureCause, TaskFailedError, describe_error, explain_connection_error
from warrener.core.tls import create_system_tls_context
from warrener.files.transfers.address_checks import Resolver, resolve_host
from warrener.files.transfers.base import (
    MAX_CLOCK_SKEW_S,
    CannotResumeError,
    ResumePoint,
    SourceChangedError,
    Transfer,
    TransferContext,
    TransferInterruptedError,
    TransferSourceFile,
)
from warrener.files.transfers.busy_servers import BusyServerWait, ServerBusyError
from warrener.files.transfers.content_encoding import (
    DecodingError,
    TruncatedBodyError,
    check_decodable,
    decode_body,
    list_encodings,
    select_encodings_to_remove,
)
from warrener.files.transfers.http import follow_redirects, is_temporary_failure, parse_url, redact_url, send_checked
from warrener.ssh.connections import uses_own_credentials

T = TypeVar("T")

_CHUNK_BYTES: Final = 1024 * 1024
_SIGNATURE_PARAMETERS: Final = frozenset({"X-Amz-Signature", "X-Goog-Signature", "Signature", "sig"})
"""The query parameters with which S3, Google Cloud Storage, CloudFront and Azure sign a URL."""
_VALIDATOR_PATTERN: Final = re.compile(r"[!-~][ -~]{0,999}")
_CONTENT_RANGE_PATTERN: Final = re.compile(r"bytes (\d{1,18})-\d{1,18}/(\d{1,18})")


@dataclass(frozen=True, slots=True)
class _FileResponse:
    """An open response whose body is a file, or a part of it.

    Attributes:
        start: The offset in the file at which the body begins.
        size_bytes: The size of the whole file, if the server has stated it.
        version: The file's validator and the digest of its URL, or an empty string if it cannot be resumed.
    """

    response: httpx.Response
    start: int
    size_bytes: int | None
    version: str


class HttpTransfer(Transfer):
    """Downloads files over HTTP/1.1.

    Args:
        allowed: The hosts that may have private addresses.
        limit_bytes: The maximum size of one file.
        timeout: The timeout for connecting, and for each wait for more data.
        chunk_timeout: The timeout for receiving 1 MiB, which stops a server that sends data very slowly. The default
            requires about 1 kB/s, which even slow links reach.
        max_wait: How long a request waits in total for a busy server.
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
        max_wait: timedelta = DEFAULT_STAGE_MAX_WAIT,
        resolve: Resolver = resolve_host,
        is_trusted: bool = False,
    ) -> None:
        self._allowed = frozenset(host.lower() for host in allowed)
        self._limit_bytes = limit_bytes
        self._timeout_s = timeout.total_seconds()
        self._chunk_timeout_s = chunk_timeout.total_seconds()
        self._resolve = resolve
        self._is_trusted = is_trusted
        self._max_wait_s = max_wait.total_seconds()
        self._destination = ""

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        settings = context.settings
        return cls(settings.stage_hosts, max_wait=settings.stage_max_wait, is_trusted=uses_own_credentials(settings))

    def for_destination(self, location: str) -> Self:
        transfer = copy.copy(self)
        transfer._destination = location  # noqa: SLF001 - an instance of this class
        return transfer

    def _create_client(self) -> httpx.AsyncClient:
        timeout = httpx.Timeout(self._timeout_s, connect=min(10.0, self._timeout_s))
        return create_http_client(create_system_tls_context(), timeout)

    async def find_version(self, location: str) -> tuple[int | None, str] | None:
        with suppress(
            TaskFailedError
        ):  # The server may allow only GET. Opening the file waits, or reports the problem.
            async with self._create_client() as client:
                response = await self._send(client, parse_url(location), {}, "HEAD", is_patient=False)
                file = _describe_whole_file(response)
                await file.response.aclose()
                return (file.size_bytes, file.version) if file.version else None
        return None

    def open(self, location: str) -> AbstractAsyncContextManager[TransferSourceFile]:
        return self.reopen(location, ResumePoint(0, ""))

    @asynccontextmanager
    async def reopen(self, location: str, point: ResumePoint) -> AsyncIterator[TransferSourceFile]:
        url = parse_url(location)
        async with self._create_client() as client:
            # The last byte is requested again, because a range that starts at the end of a complete file is invalid.
            first = await self._request(client, url, max(0, point.size_bytes - 1), point.version)
            if (first.size_bytes or 0) > _CHUNK_BYTES and _was_just_written(first.response.headers):
                first = await self._request_again_later(client, url, first)
            async with aclosing(first.response):
                if first.size_bytes is not None and first.size_bytes > self._limit_bytes:
                    raise self._build_too_large_error(url, first.size_bytes)
                if _list_encodings(first.response.headers) and first.size_bytes != 0:
                    async with aclosing(self._iter_body(first, url, 0)) as chunks:
                        yield await self._open_encoded(url, first, chunks)
                else:
                    yield TransferSourceFile(
                        redact_url(url),
                        partial(self._read, client, url, first),
                        first.size_bytes,
                        seekable=bool(first.version),
                        version=first.version,
                    )

    async def _open_encoded(
        self, url: httpx.URL, file: _FileResponse, chunks: AsyncGenerator[bytes]
    ) -> TransferSourceFile:
        """Return the file in a response that has a `Content-Encoding`. It cannot be resumed."""
        head = await anext(chunks, b"")
        names = _list_file_names(url, self._destination, file.response)
        encodings = select_encodings_to_remove(_list_encodings(file.response.headers), names, head)
        with _translate_decoding_errors(url):
            check_decodable(encodings)

        async def read_raw() -> AsyncGenerator[bytes]:
            yield head
            async for chunk in chunks:
                yield chunk

        async def read(_start: int) -> AsyncGenerator[bytes]:
            size_bytes = 0
            with _translate_decoding_errors(url):
                async with aclosing(decode_body(read_raw(), encodings)) as decoded:
                    async for chunk in decoded:
                        size_bytes += len(chunk)
                        if size_bytes > self._limit_bytes:
                            raise self._build_too_large_error(url, size_bytes)
                        yield chunk

        if not encodings:
            return TransferSourceFile(redact_url(url), read, file.size_bytes, seekable=False)
        name = f"{redact_url(url)} (decoded from Content-Encoding: {', '.join(encodings)})"
        return TransferSourceFile(name, read, seekable=False)

    async def _request_again_later(
        self, client: httpx.AsyncClient, url: httpx.URL, first: _FileResponse
    ) -> _FileResponse:
        """Replace the response for a file that was just written with one whose ETag can be trusted."""
        await asyncio.sleep(1)
        try:
            second = _describe_whole_file(await self._send(client, url, {}, is_patient=False))
        except TaskFailedError:  # A link may be valid for only one request.
            return first
        await first.response.aclose()
        return second

    async def _read(
        self, client: httpx.AsyncClient, url: httpx.URL, first: _FileResponse, start: int
    ) -> AsyncGenerator[bytes]:
        """Yield the version of the file that the `first` response has described, from an offset."""
        offset = start
        file = first
        while offset != first.size_bytes:
            is_at_offset = file.start <= offset <= file.start + 1
            if file.response.is_closed or not is_at_offset:
                await file.response.aclose()
                file = await self._request(client, url, offset, first.version)
                if file.version != first.version or first.size_bytes not in (None, file.size_bytes):
                    await file.response.aclose()
                    raise SourceChangedError(redact_url(url))
            requested_offset = offset
            async with aclosing(file.response), aclosing(self._iter_body(file, url, offset)) as chunks:
                async for chunk in chunks:
                    offset += len(chunk)
                    yield chunk
            # A server may send less than the requested range. The caller reports a file that is still incomplete.
            if file.response.status_code == httpx.codes.OK or offset in (requested_offset, file.size_bytes):
                return

    async def _request(self, client: httpx.AsyncClient, url: httpx.URL, start: int, version: str) -> _FileResponse:
        """Request a version of a file from an offset. The response may instead have the whole file, in any version."""
        validator = version.rpartition(" ")[0]
        if start and _VALIDATOR_PATTERN.fullmatch(validator):
            headers = {"Range": f"bytes={start}-", "If-Range": validator}
            response = await self._send(client, url, headers)
            if response.status_code == httpx.codes.OK:
                return _describe_whole_file(response)
            part = _describe_part(response, validator)
            if part is not None and part.version == version and part.start <= start:
                return part
            await response.aclose()
        return _describe_whole_file(await self._send(client, url, {}))

    async def _send(
        self,
        client: httpx.AsyncClient,
        url: httpx.URL,
        headers: dict[str, str],
        method: str = "GET",
        *,
        is_patient: bool = True,
    ) -> httpx.Response:
        """Return the open response at the end of any redirects. Unless it `is_patient`, a busy server is an error."""

        async def send(current_url: httpx.URL) -> httpx.Response:
            request = send_checked(
                client, method, current_url, self._allowed, self._resolve, headers=headers, is_trusted=self._is_trusted
            )
            try:
                return await self._await_with_timeout(request, url)
            except httpx.HTTPError as error:
                raise TransferInterruptedError(FailureCause.STAGE, self._describe_error(error, url)) from error
            except TaskFailedError as error:
                if error.cause is FailureCause.REJECTED:
                    raise
                raise TransferInterruptedError(error.cause, str(error)) from error  # For example, DNS is down.

        try:
            response = await follow_redirects(send, url, BusyServerWait(self._max_wait_s, is_patient=is_patient))
        except ServerBusyError as error:
            raise ServerBusyError(f"cannot stage {redact_url(url)}: {error}") from None
        statuses = {httpx.codes.OK}
        if "Range" in headers:
            statuses |= {httpx.codes.PARTIAL_CONTENT, httpx.codes.REQUESTED_RANGE_NOT_SATISFIABLE}
        if response.status_code in statuses:
            return response
        await response.aclose()
        status = f"{response.status_code} {response.reason_phrase}".strip()
        suffix = "" if response.url == url else f" (after a redirect to {redact_url(response.url)})"
        error_type = TransferInterruptedError if is_temporary_failure(response) else TaskFailedError
        raise error_type(
            FailureCause.STAGE, f"cannot stage {redact_url(url)}: the server answered HTTP {status}{suffix}"
        )

    async def _iter_body(self, file: _FileResponse, url: httpx.URL, start: int) -> AsyncGenerator[bytes]:
        """Yield a response's body from an offset of the file. If the connection fails, first yield what has arrived."""
        pieces = file.response.aiter_raw()
        offset = file.start
        has_more = True
        while has_more:
            chunk = bytearray()
            failure = None
            try:
                has_more = await self._await_with_timeout(_fill_chunk(chunk, pieces), url)
            except httpx.HTTPError as error:
                failure = error
            wanted = bytes(memoryview(chunk)[max(0, start - offset) :])
            offset += len(chunk)
            if offset > self._limit_bytes:
                raise self._build_too_large_error(url, offset)
            if wanted:
                yield wanted
            if failure is not None:
                # A server that ignores ranges and always fails at the same byte must not be asked forever.
                can_advance = offset > start or file.response.status_code == httpx.codes.PARTIAL_CONTENT
                error_type = TransferInterruptedError if file.version and can_advance else CannotResumeError
                raise error_type(FailureCause.STAGE, self._describe_error(failure, url)) from failure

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

    def _describe_error(self, error: httpx.HTTPError, url: httpx.URL) -> str:
        reason = explain_connection_error(describe_error(error))
        if isinstance(error, httpx.ConnectTimeout | httpx.ConnectError):
            reason = f"cannot connect to {url.host}: {reason}"
        elif isinstance(error, httpx.TimeoutException):
            reason = f"no data for {self._timeout_s:g} s"
        return f"cannot stage {redact_url(url)}: {reason}"


async def _fill_chunk(chunk: bytearray, pieces: AsyncIterator[bytes]) -> bool:
    """Append the next pieces of a body to a chunk until that is full. Return False if the body has ended."""
    async for piece in pieces:
        chunk += piece
        if len(chunk) >= _CHUNK_BYTES:
            return True
    return False


@contextmanager
def _translate_decoding_errors(url: httpx.URL) -> Iterator[None]:
    try:
        yield
    except DecodingError as error:
        # If only the end of the connection ends the body, this is how an interruption appears.
        error_type = CannotResumeError if isinstance(error, TruncatedBodyError) else TaskFailedError
        raise error_type(FailureCause.STAGE, f"cannot stage {redact_url(url)}: {error}") from error


def _list_file_names(url: httpx.URL, destination: str, response: httpx.Response) -> list[str]:
    """Return the names that the user has given a file or, if those have no extension, the names from the server."""
    names = [url.path, destination]
    if any(PurePosixPath(name).suffix for name in names):
        return names
    message = Message()
    message["Content-Disposition"] = response.headers.get("Content-Disposition", "")
    return [response.url.path, message.get_filename("")]


def _describe_whole_file(response: httpx.Response) -> _FileResponse:
    length = response.headers.get("Content-Length", "")
    size_bytes = int(length) if length.isdecimal() else None
    validator = _get_strong_validator(response.headers)
    has_ranges = response.headers.get("Accept-Ranges", "").lower() != "none"
    # If only the end of the connection ends the body, an interruption cannot be told from the end of the file.
    has_known_end = size_bytes is not None or "Transfer-Encoding" in response.headers
    # A server may compress a body again for each request, with different results.
    is_repeatable = _VALIDATOR_PATTERN.fullmatch(validator) and not _list_encodings(response.headers)
    if has_ranges and has_known_end and is_repeatable:
        return _FileResponse(response, 0, size_bytes, _build_version(validator, response.url))
    return _FileResponse(response, 0, size_bytes, "")


def _describe_part(response: httpx.Response, validator: str) -> _FileResponse | None:
    """Describe the response to a request with `If-Range`, or return None if it is not a usable part of a file."""
    headers = response.headers
    content_range = _CONTENT_RANGE_PATTERN.fullmatch(headers.get("Content-Range", ""))
    if response.status_code != httpx.codes.PARTIAL_CONTENT or content_range is None or _list_encodings(headers):
        return None
    # Some servers ignore `If-Range`, so the response's own validator decides. It may omit a date, but not an ETag.
    stated = headers.get("ETag") or headers.get("Last-Modified") or ("" if validator[0] == '"' else validator)
    return _FileResponse(response, int(content_range[1]), int(content_range[2]), _build_version(stated, response.url))


def _get_strong_validator(headers: httpx.Headers) -> str:
    """Return the value for `If-Range` that identifies the exact bytes of a response, or else an empty string."""
    if "ETag" in headers:  # This rules out the date, even if the ETag is weak.
        return "" if headers["ETag"].startswith("W/") or _was_just_written(headers) else headers["ETag"]
    with suppress(KeyError, TypeError, ValueError):
        age = parsedate_to_datetime(headers["Date"]) - parsedate_to_datetime(headers["Last-Modified"])
        if age.total_seconds() >= MAX_CLOCK_SKEW_S:  # A newer file could change again without getting another date.
            return headers["Last-Modified"]
    return ""


def _was_just_written(headers: httpx.Headers) -> bool:
    """Return whether a file with an ETag was written in the second of its response.

    nginx builds its ETag from the size and the time in seconds, so another change in that second would keep it.
    """
    return "ETag" in headers and "Date" in headers and headers["Date"] == headers.get("Last-Modified")


def _list_encodings(headers: httpx.Headers) -> list[str]:
    return list_encodings(headers.get("Content-Encoding", ""))


def _build_version(validator: str, url: httpx.URL) -> str:
    is_signed = not _SIGNATURE_PARAMETERS.isdisjoint(url.params)
    resource = str(url.copy_with(query=None if is_signed else url.query, fragment=None))
    return f"{validator} {hashlib.sha256(resource.encode()).hexdigest()}"
