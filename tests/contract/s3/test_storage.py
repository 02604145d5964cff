"""The store in a bucket: the conformance suite, outages, and the locations that a worker opens."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.contract.suites.stores import ContentStoreTestSuite, Damage, write_contents
from tests.support.servers.s3 import Bucket
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.files.base import ContentStore, MissingContentError, wait_reporter
from warrener.files.directory_store import DigestMismatchError
from warrener.files.manifest import Entry
from warrener.fs.site_layout import SiteLayout
from warrener.targets.site_files import open_site_files
from warrener_plugins.s3.client import S3Client
from warrener_plugins.s3.storage import S3Storage


@pytest.fixture
async def storage(bucket: Bucket) -> AsyncIterator[S3Storage]:
    async with S3Storage(f"{bucket.url}/w", client=S3Client(retry_delays_s=())) as storage:
        yield storage


class TestBucketStore(ContentStoreTestSuite):
    @pytest.fixture
    def store(self, storage: S3Storage) -> ContentStore:
        return storage.get_store("first")

    @pytest.fixture
    def other_store(self, storage: S3Storage) -> ContentStore:
        return storage.get_store("first-2")

    @pytest.fixture
    def damage(self, bucket: Bucket) -> Damage:
        return lambda key, content: asyncio.to_thread(bucket.write, f"w/store/first/{key}", content)


async def test_content_that_a_writer_finds_counts_as_stored_again(
    storage: S3Storage, bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, files = storage.get_store("first"), write_contents(tmp_path, b"old")
    await store.put(files, lambda _: None)
    bucket.write("w/store/first/notes.txt", b"not a content")
    [before] = await store.list_contents()
    await wait_until(lambda: time.time() > before.stored_at_s + 1)  # The server's times are whole seconds.
    monkeypatch.setattr("warrener_plugins.s3.storage._MAX_UNMARKED_AGE_S", 0)
    await store.find_missing(files)
    [after] = await store.list_contents()
    assert after.stored_at_s > before.stored_at_s
    assert await storage.list_projects() == ["first"]
    await store.delete(files)
    assert bucket.list_keys() == ["w/store/first/notes.txt"]


async def test_concurrent_attempts_share_one_upload(storage: S3Storage, tmp_path: Path) -> None:
    files, sent = write_contents(tmp_path, os.urandom(2_000_000)), list[int]()
    await asyncio.gather(*(storage.get_store("first").put(files, sent.append) for _ in range(3)))
    assert sum(sent) == 2_000_000


async def test_wrong_file_cannot_share_the_upload_of_the_right_one(storage: S3Storage, tmp_path: Path) -> None:
    store = storage.get_store("first")
    files = write_contents(tmp_path, b"right")
    forged = tmp_path / "forged"
    forged.write_bytes(b"wrong")
    puts = (store.put(one, lambda _: None) for one in (files, dict.fromkeys(files, forged)))
    right, wrong = await asyncio.gather(*puts, return_exceptions=True)
    assert right is None
    assert isinstance(wrong, DigestMismatchError)


async def test_only_a_request_that_can_report_it_waits_for_the_server(
    storage: S3Storage, bucket: Bucket, tmp_path: Path
) -> None:
    files, reasons = write_contents(tmp_path, b"data"), asyncio.Queue[str]()
    bucket.server.stop()
    try:
        with pytest.raises(OSError, match="is unavailable"):
            await storage.get_store("first").find_missing(files)
        wait_reporter.set(reasons.put_nowait)
        upload = asyncio.create_task(storage.get_store("first").put(files, lambda _: None))
        assert "is unavailable" in await reasons.get()
    finally:
        await asyncio.to_thread(bucket.server.start)
    await upload
    assert bucket.list_keys() == [f"w/store/first/{key}" for key in files]


@pytest.fixture
async def pod_output(storage: S3Storage, tmp_path: Path) -> Entry:
    [key] = files = write_contents(tmp_path, b"data")
    await storage.get_store("first").put(files, lambda _: None)
    return Entry("out", "file", 0o644, size_bytes=4, digest=key, store=storage.url, task=3)


async def fetch(entry: Entry, site: Path, **settings: str) -> bytes:
    async with open_site_files(Settings.read(**settings), SiteLayout("local", site)) as stores:
        files = stores.open("first", lambda _: None)
        await files.fetch([entry])
        return files.local.read(entry.key)


async def test_single_process_reads_a_bucket_that_only_a_manifest_names(pod_output: Entry, tmp_path: Path) -> None:
    assert await fetch(pod_output, tmp_path) == b"data"


async def test_content_in_such_a_bucket_is_missing_without_access(
    pod_output: Entry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(MissingContentError) as caught:
        await fetch(pod_output, tmp_path)
    assert caught.value.tasks == [3]


async def test_worker_of_a_fleet_reads_only_its_own_storage(pod_output: Entry, bucket: Bucket, tmp_path: Path) -> None:
    broker = "amqp://127.0.0.1"
    with pytest.raises(MissingContentError):
        await fetch(pod_output, tmp_path, broker=broker, storage=f"{bucket.url}/other")
    assert await fetch(pod_output._replace(store=""), tmp_path, broker=broker, storage=f"{bucket.url}/w") == b"data"
