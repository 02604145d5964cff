"""Downloads code packages from a gateway, verifies their digests, and extracts each once per run directory.

Jobs may have modified the run directory or the site's package cache. Symlinks are therefore never followed, and a
cached package is verified every time it is used.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import cached_property, partial
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakValueDictionary

from warrener.api.links import API_PREFIX
from warrener.api.run_files import JsonTextPage
from warrener.config.transport_security import create_https_context
from warrener.core.backoff import Backoff
from warrener.core.errors import (
    FailureCause,
    InvalidRequestError,
    TaskFailedError,
    describe_error,
    explain_connection_error,
)
from warrener.core.redaction import redact_secrets
from warrener.core.system import sync_filesystem
from warrener.files.base import WaitReporter
from warrener.fs.cache_eviction import evict_files
from warrener.fs.code_package import MAX_PACKAGE_BYTES, PACKAGE_MARKER_FILE, list_package_files
from warrener.fs.safe_io import open_directory, open_for_append, open_parent, read_regular_file, write_atomically
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.messages.dispatches import CodePackageDownloadLink, Dispatch

if TYPE_CHECKING:
    import ssl

    import httpx

T = TypeVar("T")
_CACHE_BYTES = 16 * MAX_PACKAGE_BYTES
_TIMEOUT_S = 300.0
_MAX_CONCURRENT_PACKAGES = 2
"""The maximum number of packages that are held in memory at the same time."""


class CodePackageFetcher:
    """Downloads the code that users upload with their workflows, and extracts it into run directories.

    Args:
        cache: The site's package cache directory.
        gateway: The URL of the gateway.
        timeout_s: How long a job waits for an unreachable gateway.
    """

    def __init__(self, cache: Path, gateway: str, timeout_s: float = _TIMEOUT_S) -> None:
        self._cache, self._gateway, self._timeout_s = cache, gateway, timeout_s
        self._semaphore = asyncio.Semaphore(_MAX_CONCURRENT_PACKAGES)
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def install(
        self, digest: str, address: CodePackageDownloadLink | None, report_wait: WaitReporter, directory: Path
    ) -> Sequence[str]:
        """Extract a package into a directory unless it is already there, and return the names of its files.

        Raises:
            TaskFailedError: If the package cannot be downloaded or extracted.
        """
        try:
            install = partial(self._install_once, digest, address, directory)
            return await self._retry(install, "the code package", report_wait)
        except (OSError, InvalidRequestError) as error:
            raise TaskFailedError(
                FailureCause.STAGE, f"cannot install the code package {digest[:12]}: {error}"
            ) from error

    async def download_run_value(
        self, dispatch: Dispatch, query: Mapping[str, str], path: Path, report_wait: WaitReporter
    ) -> str:
        """Download the output of a task, or a parameter, that is an argument of a function. Return its SHA-256 digest.

        Raises:
            TaskFailedError: If the gateway is unreachable.
            InvalidRequestError: If the gateway refuses the request.
        """
        address = dispatch.code_address
        if address is None or address.run_signature is None:
            raise InvalidRequestError("a function with such large arguments needs a code package; submit it with --dir")
        params = {**query, "run": dispatch.run, "until_s": address.until_s, "signature": address.run_signature}

        async def download() -> str:
            digest, page = hashlib.sha256(), JsonTextPage(text="", next=0)
            async with self._connect(dispatch.body["code"]) as http:
                with await run_in_thread(path.open, "wb") as file:
                    while page.next is not None:
                        await _download_chunk(http, "run-values", {**params, "start": page.next}, body := bytearray())
                        page = JsonTextPage.model_validate_json(body)
                        digest.update(content := page.text.encode())
                        await run_in_thread(file.write, content)
            return digest.hexdigest()

        return await self._retry(download, "the function's arguments", report_wait)

    async def _retry(self, download: Callable[[], Awaitable[T]], subject: str, report_wait: WaitReporter) -> T:
        until_s, backoff = monotonic() + self._timeout_s, Backoff(max_s=10.0)
        while True:
            try:
                return await download()
            except ConnectionError as error:
                message = (
                    f"the gateway at {redact_secrets(self._gateway)} is unavailable ({error}); "
                    "check the worker's WARRENER_GATEWAY"
                )
                if monotonic() >= until_s:
                    raise TaskFailedError(FailureCause.STAGE, f"cannot download {subject}: {message}") from error
                report_wait(f"waiting for {subject}: {message}")
                await backoff.wait()
                report_wait("")

    async def _install_once(
        self, digest: str, address: CodePackageDownloadLink | None, directory: Path
    ) -> Sequence[str]:
        installed, names = await run_in_thread(_read_manifest, directory)
        if installed == digest:
            return names
        # All projects share the cache. Only an address shows that the job's own project has this package.
        if address is None:
            raise InvalidRequestError(
                "the gateway does not have it; upload it with `warrener rerun RUN --with FILE --dir DIR`"
            )
        async with (
            self._locks.setdefault(digest, asyncio.Lock()),
            _lock_manifest(directory) as manifest_fd,
            self._semaphore,
        ):
            installed, names = await run_in_thread(_read_manifest, directory)
            if installed == digest:
                return names
            if (content := await run_in_thread(self._read_cached, digest)) is None:
                content = await self._download(digest, address)
                await run_in_thread(self._verify_and_cache, digest, content)
            return await run_in_thread(_unpack, digest, content, directory, manifest_fd, names)

    def _read_cached(self, digest: str) -> bytes | None:
        with suppress(OSError):
            content = read_regular_file(self._cache / digest, MAX_PACKAGE_BYTES)
            if hashlib.sha256(content).hexdigest() == digest:
                return content
        return None

    def _verify_and_cache(self, digest: str, content: bytes) -> None:
        if hashlib.sha256(content).hexdigest() != digest:
            raise InvalidRequestError(
                f"the data from {redact_secrets(self._gateway)} does not match the package's digest"
            )
        with suppress(OSError):  # If caching fails, the next run downloads the package again.
            self._cache.mkdir(mode=0o700, parents=True, exist_ok=True)
            evict_files(self._cache, len(content), _CACHE_BYTES)
            with open_directory(self._cache) as cache:
                write_atomically(cache, digest, content)

    async def _download(self, digest: str, address: CodePackageDownloadLink) -> bytes:
        params, content = address.model_dump(include={"until_s", "signature"}), bytearray()
        async with self._connect(digest) as http:
            for n in range(address.chunks):
                await _download_chunk(http, f"chunks/{n}", params, content)
        return bytes(content)

    @cached_property
    def _tls_context(self) -> ssl.SSLContext:
        return create_https_context()

    @asynccontextmanager
    async def _connect(self, digest: str) -> AsyncIterator[httpx.AsyncClient]:
        """Yield a client for the routes of a code package. Its errors become `ConnectionError`."""
        import httpx

        socket = self._gateway.removeprefix("unix:") if self._gateway.startswith("unix:") else None
        base = "http://warrener" if socket else self._gateway.rstrip("/")
        transport = httpx.AsyncHTTPTransport(uds=socket, verify=base.startswith("https:") and self._tls_context)
        url = f"{base}{API_PREFIX}/code-packages/{digest}/"
        try:
            async with httpx.AsyncClient(transport=transport, base_url=url, timeout=30, trust_env=False) as http:
                yield http
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise ConnectionError(explain_connection_error(describe_error(error))) from None


async def _download_chunk(http: httpx.AsyncClient, url: str, params: Mapping[str, Any], content: bytearray) -> None:
    """Download one chunk of a code package, and append it to `content`.

    Each chunk uses a new connection, because a busy gateway closes old connections that have no bearer token.
    """
    async with http.stream(
        "GET", url, params=params, headers={"Connection": "close", "Accept-Encoding": "identity"}
    ) as response:
        if response.is_server_error or response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
            raise ConnectionError("it is overloaded or cannot reach its database")
        if not response.is_success:
            raise InvalidRequestError(
                f"the gateway answered HTTP {response.status_code}; check the worker's WARRENER_GATEWAY, and retry"
            )
        async for part in response.aiter_raw():
            content += part
            if len(content) > MAX_PACKAGE_BYTES:
                raise InvalidRequestError("the gateway sent more than the maximum size of a code package")


@asynccontextmanager
async def _lock_manifest(directory: Path) -> AsyncIterator[int]:
    """Lock the file that records which code package a directory contains, and yield its file descriptor.

    The lock keeps the site's other workers from extracting a package there at the same time.
    """
    until_s, backoff = monotonic() + _TIMEOUT_S, Backoff(initial_s=0.05)
    async with acquire_in_thread(partial(_open_manifest, directory), os.close) as manifest_fd:
        while True:
            with suppress(BlockingIOError):
                await run_in_thread(fcntl.flock, manifest_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if monotonic() > until_s:
                raise InvalidRequestError(f"another process keeps {directory / PACKAGE_MARKER_FILE} locked")
            await backoff.wait()
        yield manifest_fd


def _open_manifest(directory: Path) -> int:
    with open_parent(directory, PACKAGE_MARKER_FILE, create=True) as parent_fd:
        return open_for_append(PACKAGE_MARKER_FILE, dir_fd=parent_fd)


def list_installed_code(directory: Path) -> frozenset[str]:
    """Return the names of the files of the code package that was extracted into a directory, if any."""
    return frozenset(_read_manifest(directory)[1])


def _read_manifest(directory: Path) -> tuple[str, list[str]]:
    """Return the digest and the file names of the package that was extracted into a directory."""
    try:
        digest, *names = map(
            str, json.loads(read_regular_file(directory / PACKAGE_MARKER_FILE, MAX_PACKAGE_BYTES // 8))
        )
    except (OSError, ValueError, TypeError, RecursionError):
        return "", []
    return digest, names


def _unpack(digest: str, content: bytes, directory: Path, manifest_fd: int, previous_names: Sequence[str]) -> list[str]:
    """Extract a code package into a directory, replacing the files of an earlier one, and return the file names.

    The file that records the installed package is written last, so that a crash leads to a fresh extraction.
    """
    files = list_package_files(content)
    names = [file.name for file in files]
    os.ftruncate(manifest_fd, 0)
    for name in {*previous_names}.difference(names):
        with suppress(OSError), open_parent(directory, name) as parent_fd:
            os.unlink(Path(name).name, dir_fd=parent_fd)
    for file in files:
        with open_parent(directory, file.name, create=True) as parent_fd:
            write_atomically(parent_fd, Path(file.name).name, bytes(file.content), mode=file.mode)
    sync_filesystem(manifest_fd)
    os.write(manifest_fd, json.dumps([digest, *names]).encode())
    return names
