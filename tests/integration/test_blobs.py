"""Content-addressed files on a real S3 server."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.support.servers.s3 import Bucket
from warrener_plugins.s3.blobs import BlobStore
from warrener_plugins.s3.client import S3Client, S3Error, S3Object

DIGEST = hashlib.sha256(b"data").hexdigest()


async def test_blob_is_kept_until_its_last_reference_is_released(bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "in").write_bytes(b"data")
    async with S3Client() as client:
        blobs = BlobStore(client, f"{bucket.url}/prefix")
        for name in ("run-1", "run-10"):
            await blobs.add_references(name, [DIGEST])
        with pytest.raises(S3Error, match="sha256"):
            await blobs.upload(tmp_path / "in", "0" * 64)
        await blobs.upload(tmp_path / "in", DIGEST)
        await blobs.release("run-1")
        assert await blobs.collect() == 0
        await blobs.download(DIGEST, tmp_path / "out")
        assert (tmp_path / "out").read_bytes() == b"data"
        await blobs.release("run-10", [DIGEST])
        assert await blobs.collect() == 1
    assert bucket.list_keys() == []


@pytest.mark.parametrize("moment", ["announcement", "deletion"])
async def test_collection_never_deletes_a_blob_that_a_writer_has_found(bucket: Bucket, moment: str) -> None:
    bucket.write(f"blobs/{DIGEST}", b"data")
    is_paused, has_checked = asyncio.Event(), asyncio.Event()

    async def pause(now: str) -> None:
        if now == moment:
            is_paused.set()
            await has_checked.wait()

    class PausingClient(S3Client):
        async def put(self, url: str, content: bytes, **_: object) -> str:
            await pause("announcement" if "/sweeps/" in url else "")
            return await super().put(url, content)

        async def delete(self, urls: Iterable[str]) -> None:
            await pause("deletion")
            await super().delete(urls)

        async def stat(self, url: str) -> S3Object | None:
            found = await super().stat(url)
            has_checked.set()
            return found

    async with PausingClient() as client:
        blobs = BlobStore(client, bucket.url)
        collecting = asyncio.create_task(blobs.collect())
        await is_paused.wait()
        await blobs.add_references("run-1", [DIGEST])
        found = await blobs.get_size(DIGEST)
        await collecting
        assert found == await blobs.get_size(DIGEST) == (4 if moment == "announcement" else None)


async def test_other_files_in_the_bucket_are_ignored(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_plugins.s3.blobs._SWEEP_EXPIRY_S", -1)
    keys = ["blobs/cells.tif", f"blobs/old/{DIGEST}", "sweeps/model.pt"]
    for key in keys:
        bucket.write(key, b"\xff")
    async with S3Client() as client:
        assert await BlobStore(client, bucket.url).collect() == 0
        assert bucket.list_keys() == keys
        await BlobStore(client, bucket.url).add_references("run-1", [DIGEST])


async def test_download_survives_another_upload_of_the_blob(bucket: Bucket, tmp_path: Path) -> None:
    api, names = bucket.server.api, {"Bucket": bucket.name, "Key": f"blobs/{DIGEST}"}
    names["UploadId"] = api.create_multipart_upload(**names)["UploadId"]  # This gives the same content another ETag.
    part = {"PartNumber": 1, "ETag": api.upload_part(**names, PartNumber=1, Body=b"data")["ETag"]}
    api.complete_multipart_upload(**names, MultipartUpload={"Parts": [part]})

    class RacingClient(S3Client):
        async def head(self, url: str) -> S3Object:
            found = await super().head(url)
            await self.put(url, b"data")
            return found

    async with RacingClient() as client:
        await BlobStore(client, bucket.url).download(DIGEST, tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == b"data"
