"""Code packages on their way from the client, through gateways, to the run directory."""

from __future__ import annotations

import asyncio
import os
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from tests.support.databases import POSTGRESQL
from tests.support.gateway import TOKEN, WORKFLOW, make_http_client, make_settings, run_gateway
from tests.support.sampling import sample
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, TaskFailedError
from warrener.db.backup import back_up_store, restore_store
from warrener.db.base import Store
from warrener.db.store import open_store
from warrener.fs.code_package import CodePackage, build_package
from warrener.messages.dispatches import CodePackageDownloadLink
from warrener.worker.code_fetcher import CodePackageFetcher

DATA = os.urandom(700_000)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "code/lib").mkdir(parents=True)
    (tmp_path / "code/lib/data").write_bytes(DATA)
    return tmp_path / "code"


async def make_signed_address(store: Store, digest: str, within_s: int = 600) -> CodePackageDownloadLink:
    row, until_s = await store.read(lambda tx: tx.packages.get_complete("default", digest)), int(time.time()) + within_s
    return CodePackageDownloadLink(chunks=len(row.chunks), until_s=until_s, signature=row.sign(until_s))


@pytest.mark.parametrize("database", sample(["sqlite", POSTGRESQL], 1))
async def test_referenced_package_survives_cleanup_and_restore_and_any_gateway_serves_it(
    database: str, directory: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = f"sqlite:///{tmp_path}/db" if database == "sqlite" else request.getfixturevalue("postgresql_url")
    async with run_gateway(make_settings(tmp_path / "a", store=url)) as client, open_store(url) as store:
        await client.deploy(workflow := await client.prepare(WORKFLOW, code=directory))
        await client.upload_package(build_package(directory / "lib"))
        address = await make_signed_address(store, digest := workflow["code"]["digest"])
        moments = [datetime.now(UTC) + timedelta(days=days) for days in (-1, 1, 1)]
        assert await store.transact(lambda tx: [*map(tx.packages.delete_unused, moments)]) == [0, 1, 0]
    await back_up_store(url, directory)
    await restore_store(url, directory)
    async with run_gateway(other := make_settings(tmp_path / "b", store=url)):
        workers = [CodePackageFetcher(tmp_path / "cache", other.gateway_url) for _ in range(3)]
        await asyncio.gather(*(worker.install(digest, address, print, tmp_path / "run") for worker in workers))
    assert (tmp_path / "run/lib/data").read_bytes() == DATA


async def test_only_valid_signed_address_replaces_token(directory: Path, tmp_path: Path, store: Store) -> None:
    settings, package, other = (
        make_settings(tmp_path, token=TOKEN),
        build_package(directory),
        build_package(directory / "lib"),
    )
    async with run_gateway(settings) as client, make_http_client(settings) as anonymous_client:
        await asyncio.gather(*map(client.upload_package, (package, package, other)))
        path, good = f"/api/v1/code-packages/{package.digest}", dict(await make_signed_address(store, package.digest))
        old, foreign = (
            dict(await make_signed_address(store, package.digest, -60)),
            dict(await make_signed_address(store, other.digest)),
        )
        for proof, status in ((good, 200), (old, 404), (foreign, 404), (good | {"until_s": 2**40}, 404), ({}, 422)):
            assert (await anonymous_client.get(f"{path}/chunks/0", params=proof)).status_code == status
        for method, rest in (("PUT", ""), ("POST", "/chunks"), ("POST", "/chunks/0"), ("GET", "/chunks/0/x")):
            assert (await anonymous_client.request(method, path + rest, params=good)).status_code == 401


async def test_invalid_packages_are_rejected_and_do_not_block_valid_upload(
    client: AsyncClient, raw: httpx.AsyncClient, directory: Path
) -> None:
    package, forged = build_package(directory), build_package(directory / "lib")
    vars(forged)["digest"] = package.digest
    for wrong, description in ((forged, "does not match the code package"), (CodePackage(b"no archive"), "damaged")):
        with pytest.raises(InvalidRequestError, match=description):
            await client.upload_package(wrong)
    assert (await raw.post(f"/api/v1/code-packages/{package.digest}/chunks", json={"content": "?"})).status_code == 422
    for make_request in (client.submit, client.deploy):
        with pytest.raises(InvalidRequestError, match="has not been uploaded"):
            await make_request(WORKFLOW | {"code": package.code})
    await client.submit(await client.prepare(WORKFLOW, code=directory))


async def test_worker_verifies_cached_package_and_rejects_symlinks_in_run_directory(
    client: AsyncClient, store: Store, settings: Settings, directory: Path, tmp_path: Path
) -> None:
    await client.upload_package(package := build_package(directory))
    address, run = await make_signed_address(store, package.digest), tmp_path / "run"
    (tmp_path / package.digest).write_bytes(build_package(directory / "lib").content)
    with pytest.raises(TaskFailedError, match="WARRENER_GATEWAY"):
        await CodePackageFetcher(tmp_path, "http://127.0.0.1:1", timeout_s=0).install(
            package.digest, address, print, run
        )
    (run / "lib").symlink_to(tmp_path)
    half = address.model_copy(update={"chunks": 1})
    for given, description in (
        (None, "does not have it"),
        (half, "does not match"),
        (address, "lib"),
        (None, "does not have it"),  # By now it is cached, but perhaps for another project.
    ):
        with pytest.raises(TaskFailedError, match=description):
            await CodePackageFetcher(tmp_path, settings.gateway_url).install(package.digest, given, print, run)
    assert not (tmp_path / "data").exists()


async def test_no_file_with_a_token_is_uploaded(directory: Path, tmp_path: Path) -> None:
    api_token = "wrn_" + "0a" * 24
    async with run_gateway(make_settings(tmp_path, token=TOKEN)) as client:
        for token in (api_token, TOKEN):
            (directory / "lib/notes").write_text(f"export WARRENER_TOKEN={token}\n")
            with pytest.raises(InvalidRequestError, match="lib/notes contains a Warrener token"):
                await client.prepare(WORKFLOW, code=directory)
            for send in (client.submit, client.deploy):
                with pytest.raises(InvalidWorkflowError, match="contains a Warrener token"):
                    await send({"workflow": "w", "tasks": {"a": {"argv": ["echo", token]}}})
