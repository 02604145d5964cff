"""The S3 client takes the configuration of the AWS CLI, and explains an archived object."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.forward_proxy import ForwardProxy, clear_proxy_variables, run_forward_proxy
from tests.support.mail_server import CertificateAuthority
from tests.support.servers.s3 import Bucket
from tests.support.web_server import FakeResponse, WebServer
from warrener_plugins.s3.client import PART_BYTES, S3AccessError, S3Client, S3Error

SESSION = "arn:aws:iam::123456789012:user/ada"


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide the configuration file of the AWS CLI, whose profile `lab` is selected."""
    clear_proxy_variables(monkeypatch)
    for name in ("AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", "lab")
    return tmp_path / "config"


@pytest.fixture
def proxy(config: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ForwardProxy]:
    with run_forward_proxy() as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        yield proxy


@pytest.mark.parametrize(
    ("style", "prefix"),
    [
        ("virtual", "{bucket}.s3.invalid:{port}"),
        ("path", "s3.invalid:{port}/{bucket}"),
        ("auto", "s3.invalid:{port}/{bucket}"),
    ],
)
async def test_all_requests_use_the_addressing_style_of_the_profile(
    bucket: Bucket, config: Path, proxy: ForwardProxy, monkeypatch: pytest.MonkeyPatch, *, style: str, prefix: str
) -> None:
    async def read():
        yield bytes(PART_BYTES + 1)

    port = bucket.server.port
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    config.write_text(f"[profile lab]\nendpoint_url = http://s3.invalid:{port}\ns3 =\n  addressing_style = {style}\n")
    async with S3Client() as client, S3Client(await client.get_access(bucket.url)) as pod_client:
        await client.put(f"{bucket.url}/a", b"1")
        await client.upload(read(), f"{bucket.url}/b")
        assert await pod_client.get(f"{bucket.url}/a") == b"1"
        await client.delete([f"{bucket.url}/a"])
        assert [found.size_bytes async for found in pod_client.list_objects(bucket.url)] == [PART_BYTES + 1]
    assert bucket.list_keys() == ["b"]
    expected = f"http://{prefix.format(bucket=bucket.name, port=port)}"
    assert {request.split()[1].startswith(expected) for request in proxy.requests} == {True}


async def test_profile_of_aws_login_uses_its_cached_keys(
    bucket: Bucket, config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config.write_text(f"[profile lab]\nlogin_session = {SESSION}\n")
    with closing(bucket.server.create_api_client("sts")) as sts:
        keys = sts.assume_role(RoleArn="arn:aws:iam::123456789012:role/test", RoleSessionName="test")["Credentials"]
    access_token = {
        "accessKeyId": keys["AccessKeyId"],
        "secretAccessKey": keys["SecretAccessKey"],
        "sessionToken": keys["SessionToken"],
        "expiresAt": keys["Expiration"].isoformat(),
        "accountId": "123456789012",
    }
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_LOGIN_CACHE_DIRECTORY", str(config.parent))
    async with S3Client() as client:
        with pytest.raises(S3AccessError, match="aws login"):
            await client.put(f"{bucket.url}/a", b"1")
        token = {"accessToken": access_token, "refreshToken": "r", "dpopKey": "k", "clientId": "c"}
        (config.parent / f"{hashlib.sha256(SESSION.encode()).hexdigest()}.json").write_text(json.dumps(token))
        await client.put(f"{bucket.url}/a", b"1")
    assert bucket.read("a") == b"1"


async def test_profile_gives_the_region_and_a_bundle_of_several_authorities(config: Path, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    authority = CertificateAuthority(tmp_path)
    bundle = tmp_path / "bundle.pem"
    bundle.write_text(CertificateAuthority(tmp_path / "other").file.read_text() + authority.file.read_text())
    with WebServer(authority.make_server_context("127.0.0.1")).serve() as web:
        web.pages["/lab/a"] = FakeResponse(
            b"1", headers={"ETag": '"e"', "Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT"}
        )
        endpoint = web.url("", scheme="https")
        config.write_text(f"[profile lab]\nendpoint_url = {endpoint}\nca_bundle = {bundle}\nregion = eu-west-3\n")
        async with S3Client(retry_delays_s=()) as client:
            assert await client.get("s3://lab/a") == b"1"
            assert (await client.get_access("s3://lab")).region == "eu-west-3"


async def test_archived_object_is_reported_with_the_command_that_restores_it(config: Path) -> None:
    with WebServer().serve() as web:  # MinIO has no archive.
        web.pages["/lab/a%20b"] = FakeResponse(b"<Error><Code>InvalidObjectState</Code></Error>", 403)
        config.write_text(f"[profile lab]\nendpoint_url = {web.url('')}\n")
        async with S3Client() as client:
            with pytest.raises(S3Error, match=r"is archived .* restore-object --bucket lab --key='a b' ") as failed:
                await client.get("s3://lab/a b")
    assert type(failed.value) is S3Error
