"""A site's input cache: no file is downloaded twice, and no job can corrupt a file for other runs."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.transfers import open_transfers
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import TaskFailedError
from warrener.core.ids import RunId
from warrener.fs.site_layout import SiteLayout
from warrener.transfers.base import Transfer, TransferSourceFile
from warrener.transfers.confined_paths import confine_to_run_dir
from warrener_services.data_staging.input_cache import InputCache

DATA = os.urandom(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()


class InputCacheTestbed:
    """A site with a 1 MB input cache, and a web server to download from."""

    def __init__(self, site: SiteLayout, web: WebServer) -> None:
        self.site, self.web = site, web
        self.transfer: Transfer = open_transfers(site, stage_hosts=[f"127.0.0.1:{web.port}"]).load("http")
        self.downloaded_bytes = 0

    async def fetch(self, run: int, name: str = "data", sha256: str = DIGEST, project: str = "default") -> bytes:
        """Fetch a file for a run through a new `InputCache`, as a separate worker would."""
        to = self.site.get_run_dir(RunId(f"{run:016}")) / "in" / name
        there = await InputCache(self.site, project, 1_000_000).fetch(
            self.transfer,
            self.web.url(f"/{name}"),
            confine_to_run_dir(self.site.runs_dir, to),
            sha256=sha256,
            observer=self.count,
        )
        assert (there.path, there.sha256) == (str(to), sha256)
        return to.read_bytes()

    def count(self, source: TransferSourceFile) -> TransferSourceFile:
        self.downloaded_bytes += (source.size_bytes or 0) * source.name.startswith("http") * (not source.seekable)
        return source

    def serve(self, name: str, data: bytes) -> str:
        self.web.pages[f"/{name}"] = FakeResponse(data)
        return hashlib.sha256(data).hexdigest()

    @property
    def cached_digests(self) -> set[str]:
        return {path.stem for path in self.site.input_cache_dir.iterdir()}


@pytest.fixture
def cache_testbed(tmp_path: Path) -> Iterator[InputCacheTestbed]:
    with WebServer().serve() as web:
        testbed = InputCacheTestbed(SiteLayout("node", tmp_path), web)
        testbed.serve("data", DATA)
        yield testbed


async def test_concurrent_fetches_download_file_once(cache_testbed: InputCacheTestbed) -> None:
    assert await asyncio.gather(*(cache_testbed.fetch(run) for run in range(5))) == [DATA] * 5
    assert await cache_testbed.fetch(5) == DATA
    assert cache_testbed.downloaded_bytes == len(DATA)
    assert cache_testbed.cached_digests == {DIGEST}


async def test_modified_run_or_cache_file_does_not_affect_other_runs(cache_testbed: InputCacheTestbed) -> None:
    await cache_testbed.fetch(1)
    for path in cache_testbed.site.root.rglob("*"):
        if path.is_file():
            path.write_bytes(b"changed")
    assert await cache_testbed.fetch(2) == DATA
    assert cache_testbed.downloaded_bytes == 2 * len(DATA)


async def test_cached_file_is_not_served_if_source_denies_access(cache_testbed: InputCacheTestbed) -> None:
    await cache_testbed.fetch(1)
    cache_testbed.web.pages["/data"] = FakeResponse(status=403)
    with pytest.raises(TaskFailedError, match="403"):
        await cache_testbed.fetch(2)


async def test_least_recently_used_files_are_evicted(cache_testbed: InputCacheTestbed) -> None:
    sums = {name: cache_testbed.serve(name, os.urandom(300_000)) for name in ("a", "b", "c", "d")}
    for age, name in enumerate(("a", "b", "c")):
        await cache_testbed.fetch(1, name, sums[name])
        os.utime(cache_testbed.site.input_cache_dir / f"{sums[name]}.default", (1000 + age, 1000 + age))
    await cache_testbed.fetch(2, "a", sums["a"])
    await cache_testbed.fetch(2, "d", sums["d"])
    assert cache_testbed.cached_digests == {sums["a"], sums["d"]}


async def test_file_too_large_for_cache_is_still_fetched(cache_testbed: InputCacheTestbed) -> None:
    large = os.urandom(900_000)
    assert await cache_testbed.fetch(1, "large", cache_testbed.serve("large", large)) == large
    assert cache_testbed.cached_digests == set()


async def test_checksum_mismatch_fails_and_caches_nothing(cache_testbed: InputCacheTestbed) -> None:
    with pytest.raises(TaskFailedError, match="was expected"):
        await cache_testbed.fetch(1, sha256="0" * 64)
    assert cache_testbed.cached_digests == set()


async def test_file_vanishing_during_eviction_is_ignored(
    cache_testbed: InputCacheTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    listdir = os.listdir
    monkeypatch.setattr("os.listdir", lambda directory: [*listdir(directory), ".just-finished.part"])
    assert await cache_testbed.fetch(1) == DATA


async def test_digest_does_not_give_access_to_file_of_another_project(cache_testbed: InputCacheTestbed) -> None:
    digest = cache_testbed.serve("private", b"private")
    cache_testbed.serve("decoy", b"decoy")
    await cache_testbed.fetch(1, "private", digest, "ocean")
    assert await cache_testbed.fetch(2, "decoy", digest, "ocean") == b"private"
    for project in ("default", "land"):
        with pytest.raises(TaskFailedError):
            await cache_testbed.fetch(3, "decoy", digest, project)
