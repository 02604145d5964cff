"""Content-addressed files in a bucket, and their garbage collection.

    <storage>/blobs/<sha256>        the content of a file
    <storage>/refs/<name>/<sha256>  an empty object that keeps the blob; the name starts with a run's ID and a hyphen
    <storage>/sweeps/<id>           the digests that a collection is about to delete

A blob without a reference may be deleted at any time, so a writer adds its reference before it checks for the blob. A
collection announces its candidates, and then reads the references again. A writer adds its references, and then reads
the announcements. At least one of them therefore sees the other: the collection spares the blob, or the writer waits
for the collection and finds the blob missing. An announcement expires, because its collection may have been killed.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from warrener.core.concurrency import map_concurrently
from warrener_plugins.s3.client import S3ChecksumError, S3Client, S3ConflictError, S3NotFoundError, S3Object

_MAX_SWEEP_S = 300
"""A collection deletes nothing later than this after its announcement."""
_SWEEP_EXPIRY_S = 3 * _MAX_SWEEP_S
_POLL_INTERVAL_S = 0.5
_DELETE_BATCH_SIZE = 500
_MAX_REPLACEMENTS = 10
_OWN_KEY_PATTERN = re.compile(r"/(?:(?:blobs|refs/[^/]+)/[0-9a-f]{64}|sweeps/[0-9a-f]{16})")
"""Other objects are never read or deleted, because a user may have directories with the same names."""


class BlobStore:
    """The blobs below one `storage` URL. All asynchronous methods raise `S3Error`."""

    def __init__(self, client: S3Client, storage_url: str) -> None:
        self._client, self._url = client, storage_url.rstrip("/")

    def get_url(self, sha256: str) -> str:
        """Return the `s3://` URL of a blob."""
        return f"{self._url}/blobs/{sha256}"

    async def add_references(self, name: str, digests: Iterable[str]) -> None:
        """Keep the blobs that exist after this call, or are uploaded later, until `release` is called with the name."""
        urls = {digest: f"{self._url}/refs/{name}/{digest}" for digest in digests}
        if not urls:
            return
        await map_concurrently(lambda url: self._client.put(url, b""), urls.values())
        for sweep in filter(self._is_own, await self._client.list_own_objects(f"{self._url}/sweeps")):
            with suppress(S3NotFoundError):
                if urls.keys().isdisjoint((await self._client.get(sweep.url))[0].decode().split()):
                    continue
                now_s = await self._get_server_time_s()
                until_s = time.monotonic() + sweep.mtime_s + _SWEEP_EXPIRY_S - now_s
                while time.monotonic() < until_s and await self._client.stat(sweep.url):  # noqa: ASYNC110 - a poll
                    await asyncio.sleep(_POLL_INTERVAL_S)

    async def release(self, name: str, digests: Iterable[str] | None = None) -> None:
        """Remove some or all of the references with a name. The next collection deletes the unreferenced blobs."""
        digests = await self._list_names(f"refs/{name}") if digests is None else digests
        await self._client.delete(f"{self._url}/refs/{name}/{digest}" for digest in digests)

    async def get_size(self, sha256: str) -> int | None:
        """Return the size of a blob in bytes, or `None` if it does not exist."""
        found = await self._client.stat(self.get_url(sha256))
        return None if found is None else found.size_bytes

    async def upload(self, file: Path | int, sha256: str) -> None:
        """Store a file, given as a path or a descriptor. Nothing is stored if it does not have this digest."""
        await self._client.upload_file(file, self.get_url(sha256), sha256=sha256)

    async def download(self, sha256: str, path: Path) -> None:
        """Write a verified blob to a path in an existing directory.

        Raises:
            S3NotFoundError: If there is none.
            S3ChecksumError: If it is damaged. It is then deleted, because no writer would replace it.
        """
        url, was_damaged, replacements = self.get_url(sha256), False, 0
        while True:
            try:
                await self._client.download_file(url, path, sha256=sha256)
            except S3ConflictError:  # With encryption, each upload of the same content has another ETag.
                if (replacements := replacements + 1) > _MAX_REPLACEMENTS:
                    raise
            except S3ChecksumError:
                if was_damaged:  # A single mismatch may have arisen in transit.
                    await self._client.delete([url])
                    raise
                was_damaged = True
            else:
                return

    async def collect(self) -> int:
        """Delete the blobs without references, and return their number. Any process may do this at any time."""
        if sweeps := [
            sweep async for sweep in self._client.list_objects(f"{self._url}/sweeps/") if self._is_own(sweep)
        ]:
            now_s = await self._get_server_time_s()
            await self._client.delete(sweep.url for sweep in sweeps if now_s - sweep.mtime_s > _SWEEP_EXPIRY_S)
        if not (candidates := await self._list_names("blobs") - await self._list_names("refs")):
            return 0
        # The monotonic clock stops while a laptop sleeps.
        announcement, until_s = f"{self._url}/sweeps/{secrets.token_hex(8)}", time.time() + _MAX_SWEEP_S
        await self._client.put(announcement, " ".join(candidates).encode())
        unused, count = [*candidates - await self._list_names("refs")], 0
        with suppress(TimeoutError):
            while count < len(unused) and time.time() < until_s:
                batch = unused[count : count + _DELETE_BATCH_SIZE]
                await asyncio.wait_for(self._client.delete(map(self.get_url, batch)), until_s - time.time())
                count += len(batch)
            # After an error, a deletion may still be under way, so the announcement is left to expire.
            await self._client.delete([announcement])
        return count

    async def _list_names(self, directory: str) -> set[str]:
        found = self._client.list_objects(f"{self._url}/{directory}/")
        return {entry.url.rpartition("/")[2] async for entry in found if self._is_own(entry)}

    def _is_own(self, entry: S3Object) -> bool:
        return _OWN_KEY_PATTERN.fullmatch(entry.url, len(self._url)) is not None

    async def _get_server_time_s(self) -> int:
        await self._client.put(url := f"{self._url}/clock", b"")
        return (await self._client.head(url)).mtime_s
