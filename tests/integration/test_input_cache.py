"""Files that are kept at a site: none is fetched twice, and no job can change one for others."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.web_server import Page, WebServer
from warrener.core.errors import TaskFailed
from warrener.core.ids import RunId
from warrener.fs.site import Site
from warrener.transfers.base import Source, Transfer
from warrener.transfers.factory import open_transfers
from warrener.transfers.input_cache import KeptInputs

DATA = os.urandom(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()


class Meadow:
    """A site that keeps up to a megabyte, and a web server beside it."""

    def __init__(self, site: Site, web: WebServer) -> None:
        self.site, self.web = site, web
        self.transfer: Transfer = open_transfers(site, hosts=[f"127.0.0.1:{web.port}"])["http"]
        self.came_bytes = 0

    async def fetch(self, run: int, name: str = "data", sha256: str = DIGEST) -> bytes:
        """Fetch a file for a run, with a worker of its own."""
        to = self.site.run_folder(RunId(f"{run:016}")) / "in" / name
        there = await KeptInputs(self.site, 1_000_000).fetch(
            self.transfer, self.web.url(f"/{name}"), to, sha256=sha256, along=self.count
        )
        assert (there.path, there.sha256) == (str(to), sha256)
        return to.read_bytes()

    def count(self, source: Source) -> Source:
        self.came_bytes += (source.size_bytes or 0) * source.name.startswith("http") * (not source.seeks)
        return source

    def serve(self, name: str, data: bytes) -> str:
        self.web.pages[f"/{name}"] = Page(data)
        return hashlib.sha256(data).hexdigest()

    @property
    def kept(self) -> set[str]:
        return {path.name for path in self.site.inputs.iterdir()}


@pytest.fixture
def meadow(tmp_path: Path) -> Iterator[Meadow]:
    with WebServer().running() as web:
        meadow = Meadow(Site("meadow", tmp_path), web)
        meadow.serve("data", DATA)
        yield meadow


async def test_a_file_travels_once_for_all_who_want_it_at_a_time(meadow: Meadow) -> None:
    assert await asyncio.gather(*(meadow.fetch(run) for run in range(5))) == [DATA] * 5
    assert await meadow.fetch(5) == DATA
    assert meadow.came_bytes == len(DATA)
    assert meadow.kept == {DIGEST}


async def test_a_job_that_changes_its_file_or_the_kept_one_harms_no_other_run(meadow: Meadow) -> None:
    await meadow.fetch(1)
    for path in meadow.site.root.rglob("*"):
        if path.is_file():
            path.write_bytes(b"changed")
    assert await meadow.fetch(2) == DATA
    assert meadow.came_bytes == 2 * len(DATA)


async def test_whoever_may_not_fetch_a_file_gets_no_copy_either(meadow: Meadow) -> None:
    await meadow.fetch(1)
    meadow.web.pages["/data"] = Page(status=403)
    with pytest.raises(TaskFailed, match="403"):
        await meadow.fetch(2)


async def test_files_go_whose_last_use_is_the_longest_ago(meadow: Meadow) -> None:
    sums = {name: meadow.serve(name, os.urandom(300_000)) for name in ("a", "b", "c", "d")}
    for age, name in enumerate(("a", "b", "c")):
        await meadow.fetch(1, name, sums[name])
        os.utime(meadow.site.inputs / sums[name], (1000 + age, 1000 + age))
    await meadow.fetch(2, "a", sums["a"])
    await meadow.fetch(2, "d", sums["d"])
    assert meadow.kept == {sums["a"], sums["d"]}


async def test_a_file_that_is_too_large_to_keep_arrives_all_the_same(meadow: Meadow) -> None:
    large = os.urandom(900_000)
    assert await meadow.fetch(1, "large", meadow.serve("large", large)) == large
    assert meadow.kept == set()


async def test_a_wrong_checksum_is_told_and_nothing_is_kept(meadow: Meadow) -> None:
    with pytest.raises(TaskFailed, match="was expected"):
        await meadow.fetch(1, sha256="0" * 64)
    assert meadow.kept == set()


async def test_a_file_that_goes_while_room_is_made_holds_nobody_up(
    meadow: Meadow, monkeypatch: pytest.MonkeyPatch
) -> None:
    listdir = os.listdir
    monkeypatch.setattr("os.listdir", lambda folder: [*listdir(folder), ".just-finished.part"])
    assert await meadow.fetch(1) == DATA
