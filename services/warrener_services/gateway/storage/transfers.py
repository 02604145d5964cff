"""Streams contents into and out of the gateway, with the ranges and entity tags of RFC 9110, sections 13 and 14."""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from http import HTTPStatus
from typing import BinaryIO

from fastapi import Request, Response
from fastapi.responses import StreamingResponse
from starlette.requests import ClientDisconnect

from warrener.api.uploads import ContentChunk, MissingContentsResponse
from warrener.core.errors import ConflictError, InvalidRequestError
from warrener.files.directory_store import DigestMismatchError
from warrener.files.disk_space import get_usable_bytes
from warrener.formats.sizes import format_size
from warrener.fs.threads import run_in_thread
from warrener.model.users import Role
from warrener_services.control_plane.db.rows.runs import SentContentRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.request_guard import IS_HEAD_SCOPE_KEY
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.state.contents import FULL_DISK_MESSAGE, explain_store_errors

RangeReader = Callable[[int, int], AsyncGenerator[bytes]]
"""Yields the bytes of a content from the first offset to before the second."""

_SILENCE_TIMEOUT_S = 60.0
_WRITE_BYTES = 1024 * 1024
_CHECK_INTERVAL_BYTES = 64 * 1024 * 1024
"""How much of an upload arrives between two checks of the quota and the disk, which other uploads use too."""
_RANGE_PATTERN = re.compile(r"bytes=(\d{1,18})?-(\d{1,18})?", re.ASCII)
_CONTENT_RANGE_PATTERN = re.compile(r"bytes (?:\*|(\d{1,18})-\d{1,18})/(\d{1,15})", re.ASCII)
_DAMAGED = "does not match its digest"


class Receiver:
    """Puts what one sender uploads into a project's store.

    A sender who may not read the project's files must send every content itself. Otherwise a digest would tell it what
    other users have uploaded, and let it start a run on their files.

    The methods raise `ConflictError` if the quota or the disk is full, and `UnavailableError` if the store fails.

    Args:
        gateway: The gateway.
        project: The project.
        worker_link: The manifest whose link a worker has presented. Without it, the sender is the request's caller.
    """

    def __init__(self, gateway: GatewayContext, project: str, worker_link: str = "") -> None:
        caller = current_access.get().caller
        self._gateway = gateway
        self._store = gateway.contents
        self._project = project
        self._sender = worker_link or caller.user
        self._must_send = not worker_link and not caller.has_role(project, Role.VIEWER)

    async def find_sizes(self, digests: Collection[str]) -> dict[str, int]:
        """Return the sizes in bytes of those contents that the project has, and that the sender may use."""
        if self._must_send:
            digests = await self._gateway.read(lambda tx: tx.uploads.list_sent(self._project, self._sender, digests))
        with explain_store_errors():
            return await self._store.find_sizes(self._project, digests, renews=True)

    async def find_missing(self, digests: Collection[str]) -> dict[str, int]:
        """Return the contents that have to be sent, each with the offset at which its upload continues."""
        found = await self.find_sizes(digests)

        def list_offsets() -> dict[str, int]:
            missing = (digest for digest in digests if digest not in found)
            return {digest: self._store.get_received_bytes(self._project, self._sender, digest) for digest in missing}

        return {} if len(found) == len(digests) else await run_in_thread(list_offsets)

    async def receive_chunks(self, chunks: Sequence[ContentChunk]) -> MissingContentsResponse:
        """Store small files, and append the other chunks to their uploads."""
        response = MissingContentsResponse(missing={}, rejected={})
        whole = {}
        for chunk in chunks:
            if len(chunk.content) < chunk.size_bytes:
                part = await self._append(chunk.digest, chunk.start, chunk.size_bytes, _iter_once(chunk.content))
                response.missing.update(part.missing)
                response.rejected.update(part.rejected)
            elif hashlib.sha256(chunk.content).hexdigest() == chunk.digest:
                whole[chunk.digest] = chunk.content
            else:
                response.missing[chunk.digest] = 0
                response.rejected[chunk.digest] = _DAMAGED
        if whole:
            await self.add_small(whole)
            await self.record_sent(whole)
        return response

    async def add_small(self, contents: Mapping[str, bytes]) -> None:
        """Store contents by their digests, which the caller has verified."""
        size_bytes = sum(map(len, contents.values()))
        with explain_store_errors():
            await self._check_room(size_bytes)
            await self._store.add_small(self._project, contents)
        await self._charge(size_bytes)

    async def receive_stream(self, digest: str, request: Request) -> MissingContentsResponse:
        """Append a request's body to an upload, if its `Content-Range` continues that, and return what is missing.

        Raises:
            InvalidRequestError: If the headers do not say how large the content is.
        """
        start, size_bytes = _parse_content_range(request.headers)
        if await self.find_sizes([digest]):
            return MissingContentsResponse(missing={})
        return await self._append(digest, start, size_bytes, iter_body(request))

    async def _append(
        self, digest: str, start: int | None, size_bytes: int, parts: AsyncIterator[Sequence[bytes]]
    ) -> MissingContentsResponse:
        with explain_store_errors(), self._store.open_incomplete(self._project, self._sender, digest) as file:
            # The sender starts again, or an earlier request has claimed another size.
            if start == 0 or file.tell() > size_bytes:
                await self._charge(-file.tell())
                file.truncate(0)
                file.seek(0)
            await self._check_room(size_bytes - file.tell())
            if start == file.tell():
                await self._write(file, size_bytes, parts)
            if file.tell() < size_bytes:
                return MissingContentsResponse(missing={digest: file.tell()})
            try:
                await self._store.complete(self._project, self._sender, digest)
            except DigestMismatchError:
                await self._charge(-size_bytes)
                return MissingContentsResponse(missing={digest: 0}, rejected={digest: _DAMAGED})
        await self.record_sent([digest])
        return MissingContentsResponse(missing={})

    async def _write(self, file: BinaryIO, size_bytes: int, batches: AsyncIterator[Sequence[bytes]]) -> None:
        charged_bytes = file.tell()
        try:
            async for parts in batches:
                await write_parts(file, parts, size_bytes)
                if file.tell() - charged_bytes >= _CHECK_INTERVAL_BYTES:
                    await self._charge(file.tell() - charged_bytes)
                    charged_bytes = file.tell()
                    await self._check_room(size_bytes - file.tell())
        finally:
            await self._charge(file.tell() - charged_bytes)

    async def record_sent(self, digests: Collection[str]) -> None:
        """Let the sender use contents that it has sent, now or for an earlier run."""
        if self._must_send and digests:
            rows = [SentContentRow(self._project, self._sender, one, self._gateway.clock.now()) for one in digests]
            await self._gateway.write(lambda tx: tx.uploads.record_sent(rows))

    async def _get_quota_bytes(self) -> int | None:
        limits = (await self._gateway.get_active_policy()).projects.get(self._project)
        return None if limits is None else limits.max_stored_bytes

    async def _charge(self, size_bytes: int) -> None:
        """Add to what the project is known to store, until the next measurement replaces that."""
        if size_bytes and await self._get_quota_bytes() is not None:
            await self._gateway.write(lambda tx: tx.projects.add_stored_bytes(self._project, size_bytes))

    async def _check_room(self, size_bytes: int) -> None:
        quota_bytes = await self._get_quota_bytes()
        if quota_bytes is not None and size_bytes:
            project = await self._gateway.read(lambda tx: tx.projects.get(self._project))
            if project is not None and project.stored_bytes + size_bytes > quota_bytes:
                raise ConflictError(
                    f"another {format_size(size_bytes)} would exceed the storage quota of the project {self._project}, "
                    f"which stores {format_size(project.stored_bytes)} of {format_size(quota_bytes)}; ask a maintainer "
                    "to run `warrener clean`, or an administrator to raise `quotas.storage`"
                )
        if not self._gateway.is_single_user:
            self._store.site.root.mkdir(mode=0o700, parents=True, exist_ok=True)
            if size_bytes > get_usable_bytes(self._store.site.root):
                raise ConflictError(FULL_DISK_MESSAGE)


async def _iter_once(content: bytes) -> AsyncIterator[Sequence[bytes]]:
    yield [content]


async def iter_body(request: Request) -> AsyncIterator[Sequence[bytes]]:
    """Yield a request's body in batches that are worth a switch to a thread, until it ends, breaks off or stalls."""
    parts = list[bytes]()
    size_bytes = 0
    with suppress(ClientDisconnect, TimeoutError, StopAsyncIteration):
        stream = request.stream()
        while True:
            async with asyncio.timeout(_SILENCE_TIMEOUT_S):
                parts.append(await anext(stream))
            size_bytes += len(parts[-1])
            if size_bytes >= _WRITE_BYTES:
                yield parts
                parts = []
                size_bytes = 0
    yield parts


async def write_parts(file: BinaryIO, parts: Sequence[bytes], max_bytes: int) -> None:
    """Append to a file. Raise `InvalidRequestError` if it would become larger than `max_bytes`."""

    def write() -> None:
        file.writelines(parts)
        file.flush()

    if file.tell() + sum(map(len, parts)) > max_bytes:
        raise InvalidRequestError(f"the body goes beyond the {max_bytes:,} bytes that the file may have")
    await run_in_thread(write)


def _parse_content_range(headers: Mapping[str, str]) -> tuple[int | None, int]:
    """Return the offset of a request's body in its content, or None if it has no body, and the content's size."""
    length = headers.get("content-length", "")
    if "content-range" not in headers and length.isdigit():
        return 0, int(length)
    match = _CONTENT_RANGE_PATTERN.fullmatch(headers.get("content-range", ""))
    if match is None:
        raise InvalidRequestError(
            "send Content-Length for a whole file, `Content-Range: bytes FIRST-LAST/SIZE` for a part of it, "
            "or `Content-Range: bytes */SIZE` to ask where its upload continues"
        )
    return (int(match[1]) if match[1] else None), int(match[2])


async def build_content_response(
    request: Request, digest: str, size_bytes: int, read: RangeReader, *, media_type: str, headers: Mapping[str, str]
) -> Response:
    """Return a response with a content, or with the range of it that a request asks for.

    The errors that `read` raises before its first bytes are raised here. After a later one, the response ends early.
    """
    tag = f'"{digest}"'
    headers = {**headers, "ETag": tag, "Accept-Ranges": "bytes"}
    if tag in request.headers.get("if-none-match", ""):
        return Response(status_code=HTTPStatus.NOT_MODIFIED, headers=headers)
    wanted = _parse_range(request.headers.get("range", ""), size_bytes)
    status = HTTPStatus.PARTIAL_CONTENT
    if wanted is None or request.headers.get("if-range", tag) != tag:
        wanted = range(size_bytes)
        status = HTTPStatus.OK
    elif wanted:
        headers["Content-Range"] = f"bytes {wanted.start}-{wanted.stop - 1}/{size_bytes}"
    else:
        headers = {"Content-Range": f"bytes */{size_bytes}"}
        return Response(status_code=HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE, headers=headers)
    headers["Content-Length"] = str(len(wanted))
    if not wanted or request.scope.get(IS_HEAD_SCOPE_KEY):
        return Response(None, status, headers, media_type)
    return await start_stream(read(wanted.start, wanted.stop), status, headers, media_type)


async def start_stream(
    parts: AsyncGenerator[bytes], status: int, headers: Mapping[str, str], media_type: str
) -> StreamingResponse:
    """Return a response once its first part is there, so that an early error is raised here and gets its own status."""
    first = await anext(parts)

    async def stream() -> AsyncIterator[bytes]:
        async with aclosing(parts):
            yield first
            async for part in parts:
                yield part

    return StreamingResponse(stream(), status, headers, media_type)


def _parse_range(header: str, size_bytes: int) -> range | None:
    """Return the offsets that a `Range` header selects. It is ignored if it is invalid or has several ranges."""
    match = _RANGE_PATTERN.fullmatch(header)
    if match is None or not any(match.groups()):
        return None
    first, last = match.groups()
    if first is None:
        return range(max(0, size_bytes - int(last)), size_bytes)
    if last is None:
        return range(int(first), size_bytes)
    return range(int(first), min(int(last) + 1, size_bytes)) if int(last) >= int(first) else None
