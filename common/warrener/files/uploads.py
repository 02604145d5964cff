"""A worker's transfers with the gateway: it downloads a workflow's uploads, and sends results and pieces of files.

Uploads enter the site's store like other contents, and jobs get them from there. Only code is also placed in a
directory, because Python's import system and the search for a script's imports need one.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar
from weakref import WeakValueDictionary

from pydantic import BaseModel, ValidationError

from warrener.api.links import API_PREFIX
from warrener.core.backoff import Backoff
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError, describe_error, explain_connection_error
from warrener.core.shell_and_paths import R_SUFFIXES
from warrener.files.base import ProgressReporter, WaitReporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore
from warrener.files.manifest import Entry
from warrener.formats.json_utils import parse_json_object
from warrener.formats.redaction import redact_secrets
from warrener.fs.safe_io import open_regular_fd, open_regular_file
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import UploadDownloadLink

if TYPE_CHECKING:
    import ssl

    import httpx

    from warrener.api.uploads import ContentChunk

M = TypeVar("M", bound=BaseModel)
T = TypeVar("T")
_MAX_RESPONSE_BYTES = 16 * 1024 * 1024
_PART_BYTES = 1024 * 1024
_CONCURRENT_UPLOADS = 4
_VERIFICATION_TIMEOUT_S = 600.0
"""How long the gateway may take to hash a content before it responds."""
_locks = WeakValueDictionary[Path, asyncio.Lock]()


async def iter_range(descriptor: int, start: int, end: int) -> AsyncIterator[bytes]:
    """Yield the bytes of an open file from `start` to before `end`. Raise `OSError` if it is shorter."""
    while start < end:
        part = await run_in_thread(os.pread, descriptor, min(_PART_BYTES, end - start), start)
        if not part:
            raise OSError("the file has become shorter")
        start += len(part)
        yield part


class UploadStore:
    """The gateway's store, for the project whose manifest has signed a link.

    An interrupted transfer continues where it has stopped. The methods raise `TaskFailedError` if the gateway refuses
    a request, or stays unavailable.

    Args:
        gateway: The URL of the gateway.
        link: The link from the dispatch message. Without one, all contents are missing.
        report_wait: Receives a message while the gateway is unavailable.
        timeout_s: How long a transfer waits for it without progress.
    """

    def __init__(
        self, gateway: str, link: UploadDownloadLink | None, report_wait: WaitReporter, timeout_s: float = 300.0
    ) -> None:
        self._gateway = gateway
        self._link = link
        self._report_wait = report_wait
        self._timeout_s = timeout_s

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        """Copy contents into a local store, and return the keys of those that are missing."""
        from warrener.api.uploads import MAX_DOWNLOADED_DIGESTS

        ordered = sorted(keys)
        missing = set[str]()
        for start in range(0, len(ordered), MAX_DOWNLOADED_DIGESTS):
            batch = ordered[start : start + MAX_DOWNLOADED_DIGESTS]
            async with AsyncExitStack() as stack:
                for key in batch:  # Many jobs may need the same large file at once.
                    await stack.enter_async_context(_locks.setdefault(into.get_path(key), asyncio.Lock()))
                pending = await run_in_thread(into.find_missing, batch)
                if pending and self._link is not None:
                    http = await stack.enter_async_context(self._connect())
                    await self._download(http, sorted(pending), into, on_progress)
                missing |= await run_in_thread(into.find_missing, pending)
        return missing

    async def _download(
        self, http: httpx.AsyncClient, pending: list[str], into: DirectoryStore, on_progress: ProgressReporter
    ) -> None:
        from warrener.api.uploads import DownloadedChunksResponse

        while pending:
            url = self._sign("chunks", content=pending)
            page = await self._retry(partial(self._request, http, DownloadedChunksResponse, "GET", url))
            chunks = [chunk for chunk in page.chunks if chunk.digest in pending]
            await run_in_thread(_receive, chunks, into)
            on_progress(sum(len(chunk.content) for chunk in chunks))
            for key in {*page.large}.intersection(pending):
                await self._download_large(http, key, into, on_progress)
            done = {*page.missing, *page.large, *(chunk.digest for chunk in chunks)}
            pending = [key for key in pending if key not in done]

    async def _download_large(
        self, http: httpx.AsyncClient, key: str, into: DirectoryStore, on_progress: ProgressReporter
    ) -> None:
        async def append(file: BinaryIO) -> None:
            headers = {"Range": f"bytes={file.tell()}-"}
            async with http.stream("GET", self._sign(f"contents/{key}"), headers=headers) as response:
                if response.status_code in (HTTPStatus.NOT_FOUND, HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE):
                    return
                await self._check(response)
                if response.status_code != HTTPStatus.PARTIAL_CONTENT:  # A proxy has ignored the range.
                    file.truncate(file.seek(0))
                async for part in response.aiter_raw(_PART_BYTES):
                    on_progress(await run_in_thread(file.write, part))

        path = await run_in_thread(into.get_incoming_path, secrets.token_hex(16))
        try:
            with path.open("xb") as file:
                await self._retry(partial(append, file), file.tell)
            with suppress(DigestMismatchError):
                await run_in_thread(into.adopt, key, path)
        finally:
            path.unlink(missing_ok=True)

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        """Send the files that the gateway lacks, by their digests. Raise `DigestMismatchError` for a damaged one."""
        from warrener.api.uploads import MAX_LISTED_DIGESTS, MissingContentsResponse

        digests = sorted(files)
        async with self._connect() as http:
            for start in range(0, len(digests), MAX_LISTED_DIGESTS):
                body = {"digests": digests[start : start + MAX_LISTED_DIGESTS]}
                ask = partial(self._request, http, MissingContentsResponse, "POST", self._sign("missing"), json=body)
                missing = {digest: files[digest] for digest in (await self._retry(ask)).missing if digest in files}
                await map_concurrently(
                    lambda item: self._upload(http, *item, on_progress), missing.items(), _CONCURRENT_UPLOADS
                )

    async def _upload(self, http: httpx.AsyncClient, digest: str, path: Path, on_progress: ProgressReporter) -> None:
        from warrener.api.uploads import CHUNK_BYTES, MissingContentsResponse, format_content_range

        put = partial(self._request, http, MissingContentsResponse, "PUT", self._sign(f"contents/{digest}"))
        sent_bytes = 0

        async def read(start: int) -> AsyncIterator[bytes]:
            nonlocal sent_bytes
            async for part in iter_range(descriptor, start, size_bytes):
                yield part
                start += len(part)
                on_progress(max(0, start - sent_bytes))
                sent_bytes = max(sent_bytes, start)

        async def send() -> None:
            # Asking first also gets a refusal that could be lost while a large body is still being sent.
            state = MissingContentsResponse(missing={digest: 0})
            if size_bytes > CHUNK_BYTES:
                state = await put(headers={"Content-Range": format_content_range(None, size_bytes)})
            while digest in state.missing and not state.rejected:
                start = state.missing[digest]
                headers = {
                    "Content-Range": format_content_range(start, size_bytes),
                    "Content-Length": str(size_bytes - start),
                }
                state = await put(headers=headers, content=read(start), timeout=_VERIFICATION_TIMEOUT_S)
            if state.rejected:
                raise DigestMismatchError(f"the content {digest} was damaged")

        with open_regular_fd(path) as descriptor:
            size_bytes = os.fstat(descriptor).st_size
            await self._retry(send, lambda: sent_bytes)

    async def send_piece(self, name: str, descriptor: int, start: int, end: int) -> None:
        """Send a range of an open file to a gateway that has asked for it under a name. This needs no link."""

        async def send() -> None:
            url = f"{API_PREFIX}/uploads/pieces/{name}"
            content = iter_range(descriptor, start, end)
            async with http.stream("PUT", url, content=content, headers={"Content-Length": str(end - start)}) as sent:
                await self._check(sent)

        async with self._connect() as http:
            await self._retry(send)

    async def download_parameter(self, run: str, name: str, path: Path) -> None:
        """Download a large parameter that is an argument of a function."""
        from warrener.api.run_files import JsonTextPage

        if self._link is None or self._link.run_signature is None:
            message = "a function with such large arguments needs uploaded code; submit it with --dir"
            raise TaskFailedError(FailureCause.REJECTED, message)
        url = self._sign("run-values", run=run, parameter=name, signature=self._link.run_signature)
        async with self._connect() as http:
            page = await self._retry(partial(self._request, http, JsonTextPage, "GET", url))
        await run_in_thread(path.write_bytes, page.text.encode())

    def _sign(self, route: str, **params: Any) -> httpx.URL:
        import httpx

        if self._link is None:
            raise self._build_error("no longer has the workflow's upload")
        params = {"until_s": self._link.until_s, "signature": self._link.signature, **params}
        return httpx.URL(f"{API_PREFIX}/uploads/manifests/{self._link.manifest}/{route}", params=params)

    async def _retry(self, attempt: Callable[[], Awaitable[T]], get_progress: Callable[[], int] = int) -> T:
        """Repeat an attempt while the gateway is unavailable. Any progress starts the timeout again."""
        import httpx

        progress = None
        while True:
            try:
                return await attempt()
            except (httpx.HTTPError, ConnectionError) as error:
                if progress != get_progress():
                    progress = get_progress()
                    until_s = monotonic() + self._timeout_s
                    backoff = Backoff(max_s=10.0)
                reason = explain_connection_error(describe_error(error))
                failure = self._build_error(f"is unavailable ({reason}); check the worker's WARRENER_GATEWAY")
                if monotonic() >= until_s:
                    raise failure from error
                self._report_wait(f"waiting: {failure}")
                await backoff.wait()
                self._report_wait("")

    async def _request(self, http: httpx.AsyncClient, model: type[M], method: str, url: httpx.URL, **options: Any) -> M:
        async with http.stream(method, url, **options) as response:
            await self._check(response)
            body = await self._read_body(response)
        try:
            return model.model_validate_json(body)
        except ValidationError:
            raise self._build_error("has sent an invalid response; check the worker's WARRENER_GATEWAY") from None

    async def _check(self, response: httpx.Response) -> None:
        if response.is_server_error or response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
            raise ConnectionError("it is overloaded, or cannot reach its database or its store")
        if not response.is_success:
            body = parse_json_object((await self._read_body(response)).decode(errors="replace")) or {}
            reason = str(body["problems"][0])[:500] if body.get("problems") else "check the worker's WARRENER_GATEWAY"
            raise self._build_error(f"has answered HTTP {response.status_code}: {reason}")

    async def _read_body(self, response: httpx.Response) -> bytearray:
        body = bytearray()
        async for part in response.aiter_raw():
            body += part
            if len(body) > _MAX_RESPONSE_BYTES:
                raise self._build_error("has sent too long a response")
        return body

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[httpx.AsyncClient]:
        import httpx

        from warrener.config.http_clients import create_http_client

        socket = self._gateway.removeprefix("unix:") if self._gateway.startswith("unix:") else None
        tls = _get_tls_context() if self._gateway.startswith("https:") else None
        async with create_http_client(tls, 30, socket=socket, has_credentials=True) as http:
            try:
                http.base_url = httpx.URL("http://warrener" if socket else self._gateway)
            except httpx.InvalidURL:
                raise self._build_error("has an invalid address; check the worker's WARRENER_GATEWAY") from None
            http.headers["Accept-Encoding"] = "identity"
            yield http

    def _build_error(self, problem: str) -> TaskFailedError:
        message = f"cannot transfer files: the gateway at {redact_secrets(self._gateway)} {problem}"
        return TaskFailedError(FailureCause.STAGE, message)


def _receive(chunks: Iterable[ContentChunk], into: DirectoryStore) -> None:
    for chunk in chunks:
        with suppress(DigestMismatchError):
            into.receive(chunk.digest, [chunk.content])


@cache
def _get_tls_context() -> ssl.SSLContext:
    from warrener.config.transport_security import create_https_context

    return create_https_context()


def place_files(entries: Iterable[Entry], directory: Path, store: DirectoryStore) -> list[Entry]:
    """Give the paths below a directory their entries' contents, and return the entries whose contents the store lacks.

    What is there already is verified, because a job may have changed it. This blocks on disk I/O.
    """
    lacking = []
    for entry in entries:
        path = directory / entry.path
        with suppress(OSError), open_regular_file(path) as file:
            if store.digests.get_digest(file.fileno()) == entry.digest:
                continue
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            copy = store.get_incoming_path(secrets.token_hex(16))
            store.check_out(entry, copy)
        except FileNotFoundError:
            lacking.append(entry)
        else:
            if copy.stat().st_dev != path.parent.stat().st_dev:
                copy = Path(shutil.move(copy, path.with_name(copy.name)))
            copy.replace(path)
    with suppress(OSError):
        os.utime(directory)  # The collector spares the directories that have just been used.
    return lacking


def list_scripts(files: Iterable[Entry], store: DirectoryStore) -> list[Entry]:
    """Return those of some stored files that may name other files. This blocks on disk I/O."""

    def may_be_script(entry: Entry) -> bool:
        with suppress(FileNotFoundError), store.open(entry.key) as descriptor:
            return os.pread(descriptor, 200, 0).lstrip().startswith(b"#!")
        return True

    suffixes = (".py", ".sh", ".ipynb", *R_SUFFIXES)
    return [entry for entry in files if entry.path.endswith(suffixes) or may_be_script(entry)]
