"""The storage backend for `s3://`. Pods import this module too, so it must import nothing large.

    <url>/store/<project>/<key>        a content
    <url>/store/<project>/<key>.used   an empty object whose time says when a writer last relied on the content
    <url>/<name>                       the objects of `read` and `write`

The server does not know our digests, so the client verifies every transfer. An upload is completed only if it matches
its key, and whoever finds a content damaged deletes it.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from warrener.core.backoff import retry_while_unavailable
from warrener.core.concurrency import map_concurrently
from warrener.files.base import ProgressReporter, Storage, ignore_wait, wait_reporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore, StoredContent
from warrener.files.manifest import KEY_PATTERN
from warrener.fs.safe_io import open_regular_file
from warrener.fs.threads import run_in_thread
from warrener_plugins.s3.client import (
    PART_BYTES,
    S3AccessError,
    S3ChecksumError,
    S3Client,
    S3ConflictError,
    S3Error,
    S3MissingBucketError,
    S3NotFoundError,
    S3Object,
    S3UnavailableError,
)

T = TypeVar("T")

_USED_SUFFIX: Final = ".used"
_MAX_UNMARKED_AGE_S: Final = 120
"""Content that is older is marked when it is found, because the collector spares only what was stored recently."""
_MAX_SMALL_BYTES: Final = 1024 * 1024
_CONCURRENT_REQUESTS: Final = 16
_MAX_REPLACEMENTS: Final = 10


class S3Storage(Storage):
    """The stores below one URL, which share their connections and their limits.

    Args:
        url: The location, as `s3://BUCKET/PREFIX`.
        is_optional: See `Storage`.
        client: Replaces the client with the AWS configuration of this process.
        max_large_transfers: How many large files are transferred at once. Each one needs about 50 MB of memory.
    """

    def __init__(
        self, url: str, *, is_optional: bool = False, client: S3Client | None = None, max_large_transfers: int = 4
    ) -> None:
        super().__init__(url, is_optional=is_optional)
        self.client = client or S3Client()
        self._large_transfers = asyncio.Semaphore(max_large_transfers)
        self._small_transfers = asyncio.Semaphore(4 * _CONCURRENT_REQUESTS)
        self.locks = WeakValueDictionary[object, asyncio.Lock]()
        """Lets the attempts that need the same content share one transfer."""

    async def close(self) -> None:
        await self.client.close()

    def get_store(self, project: str) -> BucketStore:
        return BucketStore(self, project)

    async def find_sizes(self, project: str, keys: Collection[str]) -> dict[str, int]:
        store = self.get_store(project)
        keys = [*keys]
        found = await map_concurrently(lambda key: self.call(partial(store.find, key)), keys, _CONCURRENT_REQUESTS)
        return {key: content.size_bytes for key, content in zip(keys, found, strict=True) if content is not None}

    async def read_content(self, project: str, key: str, start: int) -> AsyncGenerator[bytes]:
        try:
            source = await self.client.head(self.get_store(project).get_url(key))
            async with aclosing(self.client.read(source, start)) as parts:
                async for part in parts:
                    yield part
        except S3NotFoundError:
            raise FileNotFoundError(f"the bucket has no content {key}") from None
        except S3Error as error:
            raise OSError(str(error)) from error

    async def list_projects(self) -> Sequence[str]:
        found = await self.list_objects(f"{self.url}/store/", recursive=False)
        return [entry.url.split("/")[-2] for entry in found if entry.url.endswith("/")]

    async def read(self, name: str) -> bytes | None:
        async def read() -> bytes | None:
            with suppress(S3NotFoundError):
                return await self.client.get(f"{self.url}/{name}")
            return None

        return await self.call(read)

    async def write(self, name: str, content: bytes) -> None:
        await self.call(partial(self.client.put, f"{self.url}/{name}", content))

    async def list_objects(self, prefix: str, *, recursive: bool = True) -> list[S3Object]:
        """Return the result of `S3Client.list_objects`, with the errors of `call`."""

        async def request() -> list[S3Object]:
            return [entry async for entry in self.client.list_objects(prefix, recursive=recursive)]

        return await self.call(request)

    async def call(self, request: Callable[[], Awaitable[T]]) -> T:
        """Make requests, and wait as `Storage` describes. Raise an `OSError` whose cause is the client's error."""
        errors = (S3UnavailableError,) if self.is_optional else (S3UnavailableError, S3AccessError)
        try:
            if (report_wait := wait_reporter.get()) is ignore_wait:
                return await request()
            return await retry_while_unavailable(request, report_wait, errors)
        except S3Error as error:
            raise OSError(str(error)) from error

    def get_limit(self, size_bytes: int) -> asyncio.Semaphore:
        """Return the semaphore to hold during the transfer of a file."""
        return self._large_transfers if size_bytes > _MAX_SMALL_BYTES else self._small_transfers


class BucketStore:
    """The contents of one project in a bucket. It implements `ContentStore`."""

    def __init__(self, storage: S3Storage, project: str) -> None:
        self.name = storage.url
        self._storage = storage
        self._client = storage.client
        self._prefix = f"{storage.url}/store/{project}/"

    def get_url(self, key: str) -> str:
        """Return the URL of the content with a key. Raise `OSError` if the key is malformed."""
        if not KEY_PATTERN.fullmatch(key):
            raise OSError(f"{key[:100]!r} is not the key of any content")
        return self._prefix + key

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        return await self._select_missing(self._has, keys)

    async def _has(self, key: str) -> bool:
        return await self.find(key) is not None

    async def find(self, key: str) -> S3Object | None:
        """Return a content's object, if it exists, and record that it is in use. Raises `S3Error`."""
        url = self.get_url(key)
        found = await self._client.stat(url)
        if found is not None and time.time() - found.mtime_s > _MAX_UNMARKED_AGE_S:
            await self._client.put(url + _USED_SUFFIX, b"")
        return found

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        async def put(key: str) -> None:
            # Another file may not have the content that its key claims, so it cannot share this upload.
            lock = self._storage.locks.setdefault((self.get_url(key), files[key]), asyncio.Lock())
            is_shared = lock.locked()
            async with lock:
                if not is_shared or await self.find_missing([key]):
                    upload = partial(self._upload, key, files[key], _Progress(on_progress))
                    await self._storage.call(upload)

        await map_concurrently(put, files, _CONCURRENT_REQUESTS)

    async def _upload(self, key: str, path: Path, progress: _Progress) -> None:
        async def read() -> AsyncIterator[bytes]:
            offset = 0
            while offset < size_bytes:
                chunk = await run_in_thread(os.pread, file.fileno(), min(PART_BYTES, size_bytes - offset), offset)
                if not chunk:
                    raise DigestMismatchError(f"{path} changed while it was copied")
                yield chunk
                offset = offset + len(chunk)
                progress.set(offset)

        async with self._storage.get_limit((await run_in_thread(path.lstat)).st_size):
            with open_regular_file(path) as file:
                size_bytes = os.fstat(file.fileno()).st_size
                try:
                    await self._client.upload(read(), self.get_url(key), size_bytes=size_bytes, sha256=key[:64])
                except S3ChecksumError:
                    raise DigestMismatchError(f"{path} changed while it was copied") from None

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        async def get(key: str) -> bool:
            lock = self._storage.locks.setdefault((into.root, key), asyncio.Lock())
            is_shared = lock.locked()
            async with lock:
                if is_shared and not await run_in_thread(into.find_missing, [key]):
                    return True
                return await self._get(key, into, _Progress(on_progress))

        return await self._select_missing(get, keys)

    async def _get(self, key: str, into: DirectoryStore, progress: _Progress) -> bool:
        url = self.get_url(key)
        was_damaged = False
        replacements = 0
        while True:
            try:
                source = await self._client.head(url)
                async with self._storage.get_limit(source.size_bytes):
                    await self._download(source, key, into, progress)
            except S3NotFoundError:
                return False
            except S3ConflictError:  # With encryption, each upload of the same content has another ETag.
                if (replacements := replacements + 1) > _MAX_REPLACEMENTS:
                    raise
            except DigestMismatchError:
                if was_damaged:  # A single mismatch may have arisen in transit.
                    await self._client.delete([url + _USED_SUFFIX, url])
                    return False
                was_damaged = True
            else:
                return True

    async def _download(self, source: S3Object, key: str, into: DirectoryStore, progress: _Progress) -> None:
        async with aclosing(self._client.read(source)) as chunks:
            if source.size_bytes <= _MAX_SMALL_BYTES:
                await run_in_thread(into.receive, key, [chunk async for chunk in chunks])
                progress.set(source.size_bytes)
                return
            path = await run_in_thread(into.get_incoming_path, secrets.token_hex(16))
            try:
                with path.open("xb") as file:
                    async for chunk in chunks:
                        await run_in_thread(file.write, chunk)
                        progress.set(file.tell())
                await run_in_thread(into.adopt, key, path)
            finally:
                path.unlink(missing_ok=True)

    async def _select_missing(self, is_found: Callable[[str], Awaitable[bool]], keys: Iterable[str]) -> set[str]:
        async def get_missing(key: str) -> set[str]:
            return set() if await self._storage.call(partial(is_found, key)) else {key}

        try:
            return set[str]().union(*await map_concurrently(get_missing, keys, _CONCURRENT_REQUESTS))
        except OSError as error:
            if self._storage.is_optional and isinstance(error.__cause__, S3AccessError | S3MissingBucketError):
                return {*keys}
            raise

    async def list_contents(self) -> Sequence[StoredContent]:
        found = await self._storage.list_objects(self._prefix)
        objects = {entry.url.removeprefix(self._prefix): entry for entry in found}
        return [
            StoredContent(key, entry.size_bytes, max(entry.mtime_s, objects.get(key + _USED_SUFFIX, entry).mtime_s))
            for key, entry in objects.items()
            if KEY_PATTERN.fullmatch(key)
        ]

    async def delete(self, keys: Collection[str]) -> None:
        urls = [self.get_url(key) + suffix for key in keys for suffix in (_USED_SUFFIX, "")]
        await self._storage.call(partial(self._client.delete, urls))


class _Progress:
    """Reports the progress of one file, without counting again what a repeated transfer has sent before."""

    def __init__(self, report: ProgressReporter) -> None:
        self._report = report
        self._done_bytes = 0

    def set(self, offset: int) -> None:
        if offset > self._done_bytes:
            self._report(offset - self._done_bytes)
            self._done_bytes = offset
