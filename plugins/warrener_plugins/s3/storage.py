"""The storage backend for `s3://`. It keeps a run's objects in `<storage>/runs/<run>/`, beside those of `blobs.py`."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from warrener.core.ids import RunId
from warrener.storage.base import RunUsage, Storage, StorageAccessError
from warrener_plugins.s3.blobs import BlobStore
from warrener_plugins.s3.client import S3AccessError, S3Client, S3ConflictError, S3NotFoundError

_RUN_PATTERN = re.compile(r"/(?:runs|refs)/([0-9a-hjkmnp-tv-z]{16})[-/]")


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except S3AccessError as error:
        raise StorageAccessError(str(error)) from error


class S3Storage(Storage):
    """Stores the files of runs in a bucket whose server supports conditional writes."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._client = S3Client()
        self._blobs = BlobStore(self._client, url)

    async def close(self) -> None:
        await self._client.close()

    async def read(self, run: RunId, key: str) -> bytes | None:
        with _translate_errors(), suppress(S3NotFoundError):
            return (await self._client.get(f"{self.url}/runs/{run}/{key}"))[0]
        return None

    async def create(self, run: RunId, key: str, content: bytes) -> bool:
        with _translate_errors(), suppress(S3ConflictError):
            await self._client.put(f"{self.url}/runs/{run}/{key}", content, if_absent=True)
            return True
        return False

    async def add_references(self, name: str, digests: Collection[str]) -> None:
        with _translate_errors():
            await self._blobs.add_references(name, digests)

    async def release(self, name: str, digests: Collection[str]) -> None:
        with _translate_errors():
            await self._blobs.release(name, digests)

    async def has_blob(self, sha256: str) -> bool:
        with _translate_errors():
            return await self._blobs.get_size(sha256) is not None

    async def upload(self, descriptor: int, sha256: str) -> None:
        with _translate_errors():
            await self._blobs.upload(descriptor, sha256)

    async def download(self, sha256: str, path: Path) -> None:
        with _translate_errors():
            await self._blobs.download(sha256, path)

    async def read_range(self, sha256: str, start: int, end: int) -> bytes:
        with _translate_errors():
            source = replace(await self._client.head(self._blobs.get_url(sha256)), size_bytes=end)
            return b"".join([chunk async for chunk in self._client.read(source, start)])

    async def list_runs(self) -> Mapping[RunId, RunUsage]:
        written_s, blobs = defaultdict[RunId, int](int), defaultdict[RunId, set[str]](set)
        with_objects: set[RunId] = set()
        with _translate_errors():
            sizes = {blob.url: blob.size_bytes async for blob in self._client.list_objects(self._blobs.get_url(""))}
            for directory in ("runs", "refs"):
                async for entry in self._client.list_objects(f"{self.url}/{directory}/"):
                    if found := _RUN_PATTERN.match(entry.url.removeprefix(self.url)):
                        run = RunId(found[1])
                        written_s[run] = max(written_s[run], entry.mtime_s)
                        if directory == "runs":
                            with_objects.add(run)
                        elif (url := self._blobs.get_url(entry.url.rpartition("/")[2])) in sizes:
                            blobs[run].add(url)
        return {
            run: RunUsage(sum(sizes[url] for url in blobs[run]), max(0.0, time.time() - at_s), run in with_objects)
            for run, at_s in written_s.items()
        }

    async def delete_run(self, run: RunId) -> None:
        with _translate_errors():
            prefixes = (f"{self.url}/runs/{run}/", f"{self.url}/refs/{run}-")
            urls = {entry.url for prefix in prefixes async for entry in self._client.list_objects(prefix)}
            first = {url for url in urls if "/" not in url.removeprefix(prefixes[0])}
            references = {url for url in urls if url.startswith(prefixes[1])}
            for batch in (first, references, urls - first - references):  # See `RunUsage.has_objects`.
                await self._client.delete(batch)

    async def collect(self) -> None:
        with _translate_errors():
            await self._blobs.collect()
