"""Downloads the files that a client has uploaded with a workflow, from any gateway.

They enter the site's store like other contents, and jobs get them from there. Only code is also placed in a directory,
because Python's import system and the search for a script's imports need one.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import cache
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakValueDictionary

from pydantic import BaseModel, ValidationError

from warrener.api.links import API_PREFIX
from warrener.core.backoff import Backoff
from warrener.core.errors import FailureCause, TaskFailedError, describe_error, explain_connection_error
from warrener.core.redaction import redact_secrets
from warrener.files.base import ProgressReporter, WaitReporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore
from warrener.files.manifest import Entry
from warrener.fs.safe_io import open_regular_file
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import UploadDownloadLink

if TYPE_CHECKING:
    import ssl

    import httpx

    from warrener.api.uploads import ContentChunk

M = TypeVar("M", bound=BaseModel)
_MAX_RESPONSE_BYTES = 16 * 1024 * 1024
_locks = WeakValueDictionary[Path, asyncio.Lock]()


class UploadStore:
    """The reading half of a `ContentStore`, for the uploads of the project whose manifest has signed a link.

    The methods raise `TaskFailedError` if the gateway refuses a request, or stays unavailable.

    Args:
        gateway: The URL of the gateway.
        link: The link from the dispatch message. Without one, all contents are missing.
        report_wait: Receives a message while the gateway is unavailable.
        timeout_s: How long a request waits for it.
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
                await self._download(sorted(await run_in_thread(into.find_missing, batch)), into, on_progress)
                missing |= await run_in_thread(into.find_missing, batch)
        return missing

    async def _download(self, pending: list[str], into: DirectoryStore, on_progress: ProgressReporter) -> None:
        from warrener.api.uploads import DownloadedChunksResponse

        path = await run_in_thread(into.get_incoming_path, secrets.token_hex(16))
        start = 0
        try:
            while pending and self._link is not None:
                params = {"content": pending, "start": start, "signature": self._link.signature}
                page = await self._request(DownloadedChunksResponse, "chunks", params)
                chunks = [chunk for chunk in page.chunks if chunk.digest in pending]
                await run_in_thread(_receive, chunks, path, into)
                on_progress(sum(len(chunk.content) for chunk in chunks))
                ends = {chunk.digest: chunk.start + len(chunk.content) for chunk in chunks}
                done = {*page.missing, *(chunk.digest for chunk in chunks if ends[chunk.digest] == chunk.size_bytes)}
                pending = [key for key in pending if key not in done]
                start = ends.get(pending[0], 0) if pending else 0
        finally:
            path.unlink(missing_ok=True)

    async def download_parameter(self, run: str, name: str, path: Path) -> None:
        """Download a large parameter that is an argument of a function."""
        from warrener.api.run_files import JsonTextPage

        if self._link is None or self._link.run_signature is None:
            message = "a function with such large arguments needs uploaded code; submit it with --dir"
            raise TaskFailedError(FailureCause.REJECTED, message)
        params = {"run": run, "parameter": name, "signature": self._link.run_signature}
        await run_in_thread(path.write_bytes, (await self._request(JsonTextPage, "run-values", params)).text.encode())

    async def _request(self, model: type[M], route: str, params: Mapping[str, Any]) -> M:
        until_s = monotonic() + self._timeout_s
        backoff = Backoff(max_s=10.0)
        while True:
            try:
                return model.model_validate_json(await self._request_once(route, params))
            except ValidationError:
                raise self._build_error("has sent an invalid response") from None
            except ConnectionError as error:
                failure = self._build_error(f"is unavailable ({error})")
                if monotonic() >= until_s:
                    raise failure from error
                self._report_wait(f"waiting: {failure}")
                await backoff.wait()
                self._report_wait("")

    async def _request_once(self, route: str, params: Mapping[str, Any]) -> bytearray:
        assert self._link is not None
        url = f"{API_PREFIX}/uploads/manifests/{self._link.manifest}/{route}"
        body = bytearray()
        headers = {"Accept-Encoding": "identity"}
        params = {**params, "until_s": self._link.until_s}
        async with _connect(self._gateway) as http, http.stream("GET", url, params=params, headers=headers) as response:
            if response.is_server_error or response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
                raise ConnectionError("it is overloaded or cannot reach its database")
            if not response.is_success:
                raise self._build_error(f"has answered HTTP {response.status_code}")
            async for part in response.aiter_raw():
                body += part
                if len(body) > _MAX_RESPONSE_BYTES:
                    raise self._build_error("has sent too long a response")
        return body

    def _build_error(self, problem: str) -> TaskFailedError:
        return TaskFailedError(
            FailureCause.STAGE,
            f"cannot download the workflow's files: the gateway at {redact_secrets(self._gateway)} {problem}; "
            "check the worker's WARRENER_GATEWAY",
        )


def _receive(chunks: Iterable[ContentChunk], path: Path, into: DirectoryStore) -> None:
    """Assemble contents at a path, one after the other, and store each one that is complete and intact."""
    for chunk in chunks:
        with path.open("ab" if chunk.start else "wb") as file:
            file.write(chunk.content)
        if chunk.start + len(chunk.content) == chunk.size_bytes:
            with suppress(DigestMismatchError):
                into.adopt(chunk.digest, path)


@cache
def _get_tls_context() -> ssl.SSLContext:
    from warrener.config.transport_security import create_https_context

    return create_https_context()


@asynccontextmanager
async def _connect(gateway: str) -> AsyncIterator[httpx.AsyncClient]:
    """Yield a client for a gateway. Its errors become `ConnectionError`."""
    import httpx

    from warrener.config.http_clients import create_http_client

    socket = gateway.removeprefix("unix:") if gateway.startswith("unix:") else None
    tls = _get_tls_context() if gateway.startswith("https:") else None
    try:
        async with create_http_client(tls, 30, socket=socket, has_credentials=True) as http:
            http.base_url = httpx.URL("http://warrener" if socket else gateway)
            yield http
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        raise ConnectionError(explain_connection_error(describe_error(error))) from None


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

    return [entry for entry in files if entry.path.endswith((".py", ".sh", ".R", ".r")) or may_be_script(entry)]
