"""The S3 client against MinIO."""

from __future__ import annotations

import asyncio
import hashlib
import json
import random
import re
import traceback
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.parse import parse_qs

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.servers.proxy import FaultyProxy
from tests.support.waiting import wait_until
from warrener_plugins.s3.client import (
    PART_BYTES,
    S3AccessError,
    S3Client,
    S3ConflictError,
    S3Error,
    S3UnavailableError,
    choose_part_bytes,
)

ROLE = "arn:aws:iam::123456789012:role/test"
LARGE = random.Random(1).randbytes(6 * PART_BYTES + 17)


@pytest.fixture
async def client(bucket):
    async with S3Client(retry_delays_s=(0, 0), resume_delays_s=(0.01, 0.02, 0.05)) as client:
        yield client


async def upload(client, url, content):
    async def read():
        for start in range(0, len(content), PART_BYTES):
            yield content[start : start + PART_BYTES]

    return await client.upload(read(), url, size_bytes=len(content), sha256=hashlib.sha256(content).hexdigest())


async def download(client, url):
    return b"".join([chunk async for chunk in client.read(await client.head(url))])


@pytest.mark.parametrize("size_bytes", [0, 5, PART_BYTES, 2 * PART_BYTES + 1])
async def test_file_round_trip_stores_the_digest(client, bucket, size_bytes):
    key, content = "a b/%20#é?+.bin", LARGE[:size_bytes]
    url, expected = f"{bucket.url}/{key}", (size_bytes, hashlib.sha256(content).hexdigest())
    assert await upload(client, url, content) == expected
    assert bucket.list_keys() == [key]
    assert (await client.head(url)).sha256 == expected[1]
    assert await download(client, url) == content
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


async def test_system_needs_no_ca_certificates(client, bucket, monkeypatch, tmp_path):
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, str(tmp_path / "missing"))
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    await client.put(f"{bucket.url}/a", b"1")
    assert await client.get(f"{bucket.url}/a") == b"1"


async def test_invalid_ca_certificate_is_a_permanent_error(client, bucket, monkeypatch, tmp_path):
    (tmp_path / "ca.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
    with pytest.raises(S3Error, match=r"InvalidCertificate.*check AWS_CA_BUNDLE") as caught:
        await client.stat(f"{bucket.url}/a")
    assert not isinstance(caught.value, S3UnavailableError)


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


@given(st.integers(0, 5 * 1024**4))
def test_part_size_is_within_the_limits_of_s3(size_bytes):
    part_bytes = choose_part_bytes(size_bytes)
    assert 5 * 1024**2 <= part_bytes <= 5 * 1024**3
    assert part_bytes * 10_000 >= size_bytes


class CuttingProxy(FaultyProxy):
    """Resets all connections whenever `cut_every_bytes` more have passed, until `remaining_cuts` is zero."""

    cut_every_bytes = PART_BYTES
    remaining_cuts = 0

    async def _pump(self, source, drain, direction):
        while data := await source.read(1 << 20):
            self.forwarded_bytes += len(data)
            if self.remaining_cuts and self.forwarded_bytes > self.cut_every_bytes:
                self.forwarded_bytes, self.remaining_cuts = 0, self.remaining_cuts - 1
                self.reset()
                break
            drain.write(data)
            await drain.drain()
        raise ConnectionResetError


@pytest.fixture
async def proxy(bucket, monkeypatch):
    async with CuttingProxy(bucket.server.port) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.port}")
        yield proxy


async def test_transfers_continue_after_cut_connections(client, bucket, proxy):
    proxy.remaining_cuts = 2
    await upload(client, f"{bucket.url}/a", LARGE)
    assert proxy.remaining_cuts == 0
    proxy.remaining_cuts, proxy.forwarded_bytes, proxy.cut_every_bytes = 1, 0, 5 * PART_BYTES
    content = await download(client, f"{bucket.url}/a")
    assert proxy.remaining_cuts == 0
    assert proxy.forwarded_bytes < len(LARGE)  # The download did not start over.
    assert hashlib.sha256(content).digest() == hashlib.sha256(LARGE).digest()


@pytest.mark.parametrize("size_bytes", [PART_BYTES, PART_BYTES + 1, len(LARGE)])
async def test_upload_that_is_always_cut_leaves_only_the_old_object(client, bucket, proxy, size_bytes):
    bucket.write("a", b"old")
    proxy.remaining_cuts, proxy.cut_every_bytes = 1_000, PART_BYTES // 4
    with pytest.raises(S3UnavailableError, match=f"cannot write {bucket.url}/a: the server .* is unavailable"):
        await upload(client, f"{bucket.url}/a", LARGE[:size_bytes])
    assert (bucket.read("a"), bucket.count_open_uploads("a")) == (b"old", 0)


async def test_download_does_not_continue_with_a_replaced_object(client, bucket):
    bucket.write("a", b"old")
    source = await client.head(f"{bucket.url}/a")
    bucket.write("a", b"new")
    with pytest.raises(S3ConflictError, match="written in the meantime"):
        await anext(client.read(source, 1))


@pytest.mark.parametrize(
    ("env", "error", "message"),
    [
        ({}, S3Error, r"has no such bucket \(NoSuchBucket: .*create it"),
        ({"AWS_SECRET_ACCESS_KEY": "hunter2"}, S3AccessError, "SignatureDoesNotMatch.*AWS credentials"),
        ({"AWS_SESSION_TOKEN": "hunter2"}, S3AccessError, "InvalidToken.*renew them"),
        ({"AWS_CREDENTIAL_EXPIRATION": "2020-01-01T00:00:00Z"}, S3AccessError, "expired"),
        ({"AWS_ACCESS_KEY_ID": ""}, S3AccessError, "no credentials were found"),
        ({"AWS_PROFILE": "typo"}, S3AccessError, r"\(typo\) could not be found"),
        ({"AWS_ENDPOINT_URL": "http://127.0.0.1:1"}, S3UnavailableError, "127.0.0.1:1.*AWS_ENDPOINT_URL"),
    ],
)
async def test_reading_and_listing_report_the_reason(bucket, monkeypatch, env, error, message):
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    url = f"{bucket.url}/a" if env else "s3://missing/a"
    async with S3Client(retry_delays_s=()) as client:
        for request in (client.stat, lambda url: anext(client.list_objects(url))):
            with pytest.raises(error, match=message) as failed:
                await request(url)
            assert "hunter2" not in "".join(traceback.format_exception(failed.value))


def create_temporary_keys(bucket, key):
    """Return temporary credentials that permit access to one object only."""
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket.name}/{key}"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    with closing(bucket.server.create_api_client("sts")) as sts:
        return sts.assume_role(RoleArn=ROLE, RoleSessionName="test", Policy=policy)["Credentials"]


async def test_profile_is_read_again_when_its_keys_are_refused(client, bucket, monkeypatch, tmp_path):
    for name in bucket.server.env:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_PROFILE", "lab")
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text(f"[profile lab]\nendpoint_url = {bucket.server.url}\n")
    profile = "[lab]\naws_access_key_id={AccessKeyId}\naws_secret_access_key={SecretAccessKey}\n"
    profile += "aws_session_token={SessionToken}\n"
    for key in ("a", "b"):
        (tmp_path / ".aws/credentials").write_text(profile.format_map(create_temporary_keys(bucket, key)))
        await client.put(f"{bucket.url}/{key}", b"x")
    assert bucket.list_keys() == ["a", "b"]


async def sign_request(client, url):
    import obstore

    return await client._call(
        "read", url, lambda c, key: obstore.sign_async(c.reader, "GET", key, timedelta(minutes=1))
    )


async def test_web_identity_is_exchanged_again_before_its_keys_expire(client, bucket, monkeypatch, tmp_path):
    keys = {key: create_temporary_keys(bucket, key) for key in ("first", "second")}

    class TokenService(BaseHTTPRequestHandler):
        """Hands out MinIO's keys. MinIO's own exchange would need an OpenID provider."""

        def do_POST(self):
            (token,) = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())["WebIdentityToken"]
            fields = keys[token] | {"Expiration": (datetime.now(UTC) + timedelta(minutes=5)).isoformat()}
            body = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
            for tag in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
                body = f"<{tag}>{body}</{tag}>"
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body.encode())

    with HTTPServer(("127.0.0.1", 0), TokenService) as server:
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        monkeypatch.setenv("AWS_ROLE_ARN", ROLE)
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"http://127.0.0.1:{server.server_port}")
        Thread(target=server.serve_forever).start()
        try:
            for key, issued in keys.items():
                (tmp_path / "token").write_text(key)
                # Signing sends no request, so the new keys cannot be the result of a refusal.
                sign = partial(sign_request, client, f"{bucket.url}/{key}")
                await wait_until(sign, re.compile(issued["AccessKeyId"]).search)
                await client.put(f"{bucket.url}/{key}", b"x")
        finally:
            server.shutdown()
    assert bucket.list_keys() == [*keys]
