"""Uploaded files on their way from the client, through gateways, to the store of a worker's site."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Collection, Mapping
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.contract.suites.stores import ContentStoreTestSuite, Damage
from tests.support.databases import POSTGRESQL
from tests.support.gateway import TOKEN, WORKFLOW, make_http_client, make_settings, run_gateway
from tests.support.sampling import sample
from tests.support.servers.process import find_free_port
from warrener.api.uploads import CHUNK_BYTES
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, InvalidRequestError, InvalidWorkflowError, TaskFailedError
from warrener.files.base import ProgressReporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore
from warrener.files.manifest import Entry, Manifest
from warrener.files.run_files import RunFiles, SiteFiles
from warrener.files.uploads import UploadStore
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import UploadDownloadLink
from warrener.packaging.uploads import Upload, read_directory
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store

DATA = os.urandom(CHUNK_BYTES + 1_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
API_TOKEN = "wrn_" + "0a" * 24


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "code/lib").mkdir(parents=True)
    (tmp_path / "code/lib/data").write_bytes(DATA)
    return tmp_path / "code"


async def sign(store: Store, digest: str, within_s: int = 600, project: str = "default") -> UploadDownloadLink:
    row, until_s = await store.read(lambda tx: tx.uploads.get_manifest(project, digest)), int(time.time()) + within_s
    assert row is not None
    return UploadDownloadLink(manifest=digest, until_s=until_s, signature=row.sign(until_s))


def open_files(root: Path, settings: Settings, link: UploadDownloadLink | None) -> RunFiles:
    return SiteFiles(SiteLayout("site", root), gateway=settings.gateway_url).open("default", upload_link=link)


async def send_chunk(raw: httpx.AsyncClient, data: bytes, start: int, end: int, **fields: Any) -> dict[str, Any]:
    chunk = {"digest": hashlib.sha256(data).hexdigest(), "size_bytes": len(data), "start": start, **fields}
    body = {"chunks": [chunk | {"content": b64encode(data[start:end]).decode()}]}
    return dict((await raw.post("/api/v1/uploads/chunks", json=body)).json())


class GatewayStore:
    """A client that uploads and a worker that downloads, as one store."""

    def __init__(self, client: AsyncClient, database: Store, gateway: str, project: str) -> None:
        self._client, self._database, self._gateway, self._project = client, database, gateway, project

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        return {*await self._client.find_missing_uploads(keys, project=self._project)}

    async def put(self, files: Mapping[str, Path], _on_progress: ProgressReporter) -> None:
        entries = (Entry(key, "file", 0, 0, path.stat().st_size, key, source=str(path)) for key, path in files.items())
        try:
            await self._client.upload(Upload(Manifest(entries)), project=self._project)
        except InvalidRequestError as error:
            raise DigestMismatchError(error) from error

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        await self._client.upload(empty := Upload(Manifest()), project=self._project)
        link = await sign(self._database, empty.digest, project=self._project)
        return await UploadStore(self._gateway, link, print).get(keys, into, on_progress)


@pytest.mark.slow
class TestGatewayStore(ContentStoreTestSuite):
    can_collect = False

    @pytest.fixture
    async def database(self, client: AsyncClient, settings: Settings) -> AsyncIterator[Store]:
        await client.apply({"projects": {"other": {}}})
        async with open_store(settings.store_url) as opened:
            yield opened

    @pytest.fixture
    def store(self, client: AsyncClient, database: Store, settings: Settings) -> Any:
        return GatewayStore(client, database, settings.gateway_url, "default")

    @pytest.fixture
    def other_store(self, client: AsyncClient, database: Store, settings: Settings) -> Any:
        return GatewayStore(client, database, settings.gateway_url, "other")

    @pytest.fixture
    def damage(self, settings: Settings) -> Damage:
        async def damage(key: str, content: bytes) -> None:
            path = settings.state / "contents/store/default" / key[:2] / key
            path.unlink()
            path.write_bytes(content)

        return damage


@pytest.mark.slow
@pytest.mark.parametrize("backend", sample(["sqlite", POSTGRESQL], 1))
async def test_cleanup_keeps_only_referenced_files_and_any_gateway_serves_them(
    backend: str, directory: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = f"sqlite:///{tmp_path}/db" if backend == "sqlite" else request.getfixturevalue("postgresql_url")
    shared = {"store": url, "content_dir": tmp_path / "contents"}
    settings = make_settings(tmp_path / "a", **shared)
    async with run_gateway(settings) as client, open_store(url) as store, make_http_client(settings) as raw:
        workflow = await client.prepare(WORKFLOW, code=directory)
        await client.deploy(workflow)
        unused = Upload.from_contents({"shared": DATA, "own": b"own"})
        await client.upload(unused)
        await send_chunk(raw, b"abandoned", 0, 5)
        digest = workflow["code"]["digest"]
        link = await sign(store, digest)
        assert (await client.clean(older_than_s=3600)).items == []
        freed = {item.kind: item.count for item in (await client.clean()).items}
        assert freed == {"abandoned uploads": 1, "uploads and published results": 2}
        assert {*await client.find_missing_uploads([digest, unused.digest, *unused.contents])} == {
            unused.digest,
            unused.manifest.entries["own"].digest,
        }
    other = make_settings(tmp_path / "b", **shared)
    async with run_gateway(other):
        await asyncio.gather(*(open_files(tmp_path / "site", other, link).install_functions(digest) for _ in range(3)))
    assert (tmp_path / "site/code/default" / digest / "lib/data").read_bytes() == DATA


@pytest.mark.slow
async def test_only_valid_signed_address_replaces_token(directory: Path, tmp_path: Path, store: Store) -> None:
    settings = make_settings(tmp_path, token=TOKEN)
    upload, other = read_directory(directory), read_directory(directory / "lib")
    async with run_gateway(settings) as client, make_http_client(settings) as anonymous_client:
        await asyncio.gather(*map(client.upload, (upload, upload, other)))
        links = await sign(store, upload.digest), await sign(store, upload.digest, -60), await sign(store, other.digest)
        good, old, foreign = ({"content": DIGEST, "until_s": one.until_s, "signature": one.signature} for one in links)
        path = f"/api/v1/uploads/manifests/{upload.digest}"
        for proof, status in ((good, 200), (old, 404), (foreign, 404), (good | {"until_s": 2**40}, 404), ({}, 422)):
            assert (await anonymous_client.get(f"{path}/chunks", params=proof)).status_code == status
        for method, rest in (("PUT", ""), ("GET", ""), ("POST", "/chunks"), ("GET", "/chunks/0")):
            assert (await anonymous_client.request(method, path + rest, params=good)).status_code == 401


async def test_upload_that_was_cut_short_continues(
    client: AsyncClient, raw: httpx.AsyncClient, directory: Path
) -> None:
    upload, messages = read_directory(directory), list[str]()
    for _ in range(2):
        assert await send_chunk(raw, DATA, 0, 300_000) == {"missing": {DIGEST: 300_000}, "rejected": {}}
    (directory / "lib/data").write_bytes(bytes(300_000) + DATA[300_000:])  # To send the start again would be an error.
    await client.upload(upload, on_progress=messages.append)
    assert (await client.find_missing_uploads([DIGEST]), messages[0]) == ({}, "Uploading 1 file: 300.0 kB of 525.3 kB")


async def test_whole_file_replaces_an_upload_that_was_cut_short(raw: httpx.AsyncClient) -> None:
    await send_chunk(raw, DATA, 0, 300_000)
    response = await raw.put(f"/api/v1/uploads/contents/{DIGEST}", content=DATA)
    assert response.json() == {"missing": {}, "rejected": {}}


@pytest.mark.slow
async def test_wrong_upload_does_not_block_the_right_one(
    client: AsyncClient, raw: httpx.AsyncClient, directory: Path
) -> None:
    upload = read_directory(directory)
    (directory / "lib/data").write_bytes(bytes(len(DATA)))
    with pytest.raises(InvalidRequestError, match="lib/data changed while it was uploaded"):
        await client.upload(upload)
    (directory / "lib/data").write_bytes(DATA)
    await send_chunk(raw, bytes(1_000), 0, 100, digest=DIGEST)
    for make_request in (client.submit, client.deploy):
        with pytest.raises(InvalidRequestError, match="has not been uploaded"):
            await make_request(WORKFLOW | {"code": upload.code})
    await client.submit(await client.prepare(WORKFLOW, code=directory))


@pytest.mark.parametrize(
    ("entry", "problem"),
    [
        (["a/../../x", "directory"], "'a/../../x', which leads outside"),
        (["/etc/x", "directory"], "'/etc/x', which leads outside"),
        (["x", "link", 0, 0, 0, "", "../etc"], "the link 'x' leads outside"),
        (["x", "file", 0o4755, 0, 0, DIGEST], "invalid entry for 'x'"),
        (["x", "file", 0o644, 0, 0, DIGEST, "", "", "site:other"], "'x', which is not a plain file"),
        (["x", "file", 0o644, 0, len(DATA), DIGEST], "no content with the digest and the size of 'x'"),
    ],
)
async def test_unsafe_or_incomplete_manifest_is_rejected_by_name(
    client: AsyncClient, raw: httpx.AsyncClient, entry: list[Any], problem: str
) -> None:
    await client.apply({"projects": {"other": {}}})
    await client.upload(Upload.from_contents({"x": DATA}), project="other")
    await send_chunk(raw, manifest := json.dumps([entry]).encode(), 0, len(manifest))
    digest = hashlib.sha256(manifest).hexdigest()
    assert problem in (await raw.put(f"/api/v1/uploads/manifests/{digest}")).text
    with pytest.raises(InvalidRequestError, match="has not been uploaded"):
        await client.submit(WORKFLOW | {"code": {"digest": digest}})


@pytest.mark.slow
async def test_quota_counts_each_content_of_a_project_once(tmp_path: Path) -> None:
    async with run_gateway(make_settings(tmp_path)) as client:
        await client.apply({"projects": {"default": {"quotas": {"storage": "1MB"}}}})
        for _ in range(2):
            await client.upload(Upload.from_contents({"a": DATA, "b": DATA}))
        with pytest.raises(ConflictError, match=r"storage quota of the project default.*quotas.storage"):
            await client.upload(more := Upload.from_contents({"c": DATA[1:]}))
        await client.apply({"projects": {"other": {}}})
        await client.upload(more, project="other")


async def test_upload_replaces_a_truncated_content(client: AsyncClient, settings: Settings) -> None:
    await client.upload(upload := Upload.from_contents({"x": DATA}))
    (stored,) = settings.state.rglob(DIGEST)
    stored.unlink()
    stored.write_bytes(DATA[:100])
    await client.upload(upload)
    assert stored.read_bytes() == DATA


@pytest.mark.slow
async def test_worker_repairs_damaged_copies(
    client: AsyncClient, store: Store, settings: Settings, directory: Path, tmp_path: Path
) -> None:
    await client.upload(upload := read_directory(directory))
    with pytest.raises(TaskFailedError, match="the gateway no longer has the manifest"):
        await open_files(tmp_path, settings, None).install_functions(upload.digest)
    link, copy = await sign(store, upload.digest), tmp_path / "code/default" / upload.digest / "lib/data"
    await (files := open_files(tmp_path, settings, link)).install_functions(upload.digest)
    for path in (copy, files.local.get_path(DIGEST), files.local.get_path(upload.digest)):
        path.unlink()
        path.write_text("damaged")
    await open_files(tmp_path, settings, link).install_functions(upload.digest)
    assert copy.read_bytes() == DATA
    with pytest.raises(TaskFailedError, match="WARRENER_GATEWAY"):
        await UploadStore("http://127.0.0.1:1", link, print, timeout_s=0).get(["0" * 64], files.local, print)


async def test_no_file_with_a_token_is_uploaded(directory: Path, tmp_path: Path) -> None:
    async with run_gateway(make_settings(tmp_path, token=TOKEN)) as client:
        for token in (API_TOKEN, TOKEN):
            (directory / "lib/notes").write_text(f"export WARRENER_TOKEN={token}\n")
            with pytest.raises(InvalidRequestError, match="lib/notes contains a Warrener token"):
                await client.prepare(WORKFLOW, code=directory)
            for send in (client.submit, client.deploy):
                with pytest.raises(InvalidWorkflowError, match="contains a Warrener token"):
                    await send({"workflow": "w", "tasks": {"a": {"argv": ["echo", token]}}})


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.parametrize("listen", ["socket", "port"])  # Only a shared gateway checks for room beforehand.
async def test_upload_to_a_full_disk_fails_clearly_and_succeeds_once_there_is_room(
    listen: str, small_disk: Path, tmp_path: Path
) -> None:
    addresses = {"socket": {}, "port": {"listen": f"http://127.0.0.1:{find_free_port()}", "token": TOKEN}}
    settings = make_settings(tmp_path, content_dir=small_disk, **addresses[listen])
    earlier = Upload.from_contents({"data": b"earlier"})
    upload = Upload.from_contents({"data": DATA})
    async with run_gateway(settings) as client:
        await client.upload(earlier)
        (small_disk / "filler").write_bytes(DATA + bytes(200_000))
        with pytest.raises(ConflictError, match="the gateway's disk has no room"):
            await client.upload(upload)
        assert sum(path.stat().st_size for path in small_disk.rglob("incoming/*")) == 0
        (small_disk / "filler").unlink()
        await client.upload(upload)
        assert await client.find_missing_uploads([DIGEST, earlier.digest]) == {}
