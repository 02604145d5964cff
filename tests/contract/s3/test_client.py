"""The S3 client against MinIO."""

from __future__ import annotations

import asyncio
import hashlib
import random
from datetime import timedelta

import httpx
import pytest

from warrener_plugins.s3.client import PART_BYTES, S3Client, S3ConflictError, S3Error

LARGE = random.Random(1).randbytes(6 * PART_BYTES + 17)


@pytest.fixture
async def client(bucket):
    async with S3Client(retry_delays_s=(0, 0)) as client:
        yield client


@pytest.mark.parametrize("size_bytes", [0, 5, PART_BYTES, 2 * PART_BYTES + 1])
async def test_file_round_trip_stores_the_digest(client, bucket, tmp_path, size_bytes):
    key, content = "a b/%20#é?+.bin", LARGE[:size_bytes]
    url, expected = f"{bucket.url}/{key}", (size_bytes, hashlib.sha256(content).hexdigest())
    (tmp_path / "up").write_bytes(content)
    assert await client.upload_file(tmp_path / "up", url) == expected
    assert bucket.list_keys() == [key]
    assert (await client.head(url)).sha256 == expected[1]
    assert await client.download_file(url, tmp_path / "down") == expected
    assert (tmp_path / "down").read_bytes() == content
    assert [found.url async for found in client.list_objects(bucket.url)] == [url]
    await client.delete([url, f"{bucket.url}/missing"])
    assert await client.stat(url) is None


async def test_resolved_access_replaces_the_aws_configuration(client, bucket, monkeypatch):
    access = await client.get_access(bucket.url)
    for name in (*bucket.server.env, "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    async with S3Client(access) as other:
        await other.put(f"{bucket.url}/a", b"1")
        assert [found.size_bytes async for found in other.list_objects(bucket.url)] == [1]


async def test_conditional_put(client, bucket):
    url = f"{bucket.url}/a"
    first = await client.put(url, b"1", if_absent=True)
    second = await client.put(url, b"2", if_match=first)
    for condition in ({"if_absent": True}, {"if_match": first}):
        with pytest.raises(S3ConflictError):
            await client.put(url, b"3", **condition)
    assert await client.get(url) == (b"2", second)
    assert httpx.get(await client.presign("GET", url, timedelta(minutes=5))).content == b"2"


@pytest.mark.parametrize("error", [OSError, asyncio.CancelledError, S3Error])
async def test_failed_multipart_upload_is_aborted(client, bucket, error):
    async def read():
        yield LARGE[: 2 * PART_BYTES]
        assert bucket.count_open_uploads("a") == 1
        if error is OSError:
            raise OSError("the disk failed")
        if error is asyncio.CancelledError:
            upload.cancel()
            await asyncio.Event().wait()

    bucket.write("a", b"old")
    upload = asyncio.create_task(client.upload(read(), f"{bucket.url}/a", sha256="0" * 64))
    with pytest.raises(error):
        await upload
    assert (bucket.read("a"), bucket.count_open_uploads("a")) == (b"old", 0)
