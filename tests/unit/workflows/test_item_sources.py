"""Tests for listing a glob and reading a table in pages: the cost is linear, and any worker can serve any page."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView, Manifest
from warrener.fs.site_layout import SiteLayout
from warrener.workflows import item_sources
from warrener.workflows.planning.map_items import ItemSourceSpec, ListingCursor, ListingPage, ListingSpec
from warrener.workflows.spec import globs

NAMES = [f"{n:02}" for n in range(30)]


class Worker:
    """Serves the pages of one listing from a directory, and optionally from an upload or a bucket."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.files = Mock(load=AsyncMock(return_value=FileView()), load_upload=AsyncMock(return_value=None))
        self.bucket = Mock(match=AsyncMock(return_value=[f"s3://bucket/{name}.txt" for name in NAMES]))
        self.source: dict[str, Any] = {"pattern": "{n}.txt"}
        self.max_items = 100

    def create_files(self) -> None:
        for name in NAMES:
            (self.directory / f"{name}.txt").touch()

    async def read_page(self, cursor: ListingCursor) -> ListingPage:
        source = ItemSourceSpec(directory=str(self.directory), **self.source)
        return await item_sources.read_page(
            ListingSpec(source=source, cursor=cursor, max_items=self.max_items), self.files, [],
            LocalAccess(trusts_workflows=True), get_object_store=lambda _: self.bucket,
            site=SiteLayout("local", self.directory / ".site"),
        )  # fmt: skip

    async def read_all(self, after_page: Callable[[], object] = lambda: None, after: str = "") -> list[Any]:
        page = ListingPage(items=[], next=ListingCursor(after=after))
        entries = []
        while page.next is not None:
            page = await self.read_page(page.next)
            entries += page.items
            after_page()
        return entries


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    monkeypatch.setattr(item_sources, "PAGE_BYTES", 40)
    yield Worker(tmp_path)
    item_sources._snapshots.clear()


@pytest.fixture
def matching(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Count the comparisons of a path with a glob."""
    spy = Mock(wraps=globs.bind_wildcards)
    monkeypatch.setattr(globs, "bind_wildcards", spy)
    return spy


async def test_each_local_file_is_matched_once(worker: Worker, matching: Mock) -> None:
    worker.create_files()
    item_sources._snapshots.clear()
    pages = count()
    assert await worker.read_all(pages.__next__) == NAMES
    assert (next(pages), matching.call_count, len(item_sources._snapshots)) == (6, 30, 0)


async def test_each_uploaded_file_is_matched_once(worker: Worker, matching: Mock) -> None:
    manifest = Manifest(Entry(f"{name}.txt", "file") for name in NAMES)
    worker.files.load_upload.return_value = Mock(manifest=manifest)
    assert (await worker.read_all(), matching.call_count) == (NAMES, 30)


async def test_bucket_is_listed_once(worker: Worker) -> None:
    worker.source = {"pattern": "s3://bucket/{n}.txt"}
    assert (await worker.read_all(), worker.bucket.match.call_count) == (NAMES, 1)


async def test_remote_host_is_asked_once(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    match_paths = AsyncMock(return_value=[f"/scratch/{name}.txt" for name in NAMES])
    monkeypatch.setattr("warrener.files.relay.list_hosts", lambda _: {"job.far": Mock(store="far")})
    monkeypatch.setattr("warrener.files.relay.RelayedStore.match_paths", match_paths)
    worker.source = {"pattern": "/scratch/{n}.txt", "task_queue": "job.far"}
    assert (await worker.read_all(), match_paths.call_count) == (NAMES, 1)


async def test_table_is_read_once_and_a_later_edit_is_not_mixed_in(worker: Worker) -> None:
    table = worker.directory / "a.csv"
    table.write_text("a\n" * 5_000)
    worker.source = {"files": ["a.csv"]}
    pieces = await worker.read_all(lambda: table.write_text("b\n" * 5_000))
    assert [text for _, text in pieces] == ["a\n" * 2_000, "a\n" * 2_000, "a\n" * 1_000]


async def test_new_worker_for_each_page_lists_every_lasting_file_once(worker: Worker) -> None:
    worker.create_files()

    def change_files_and_worker() -> None:
        (worker.directory / "00.txt").unlink(missing_ok=True)
        (worker.directory / "99.txt").touch()
        item_sources._snapshots.clear()

    assert await worker.read_all(change_files_and_worker) == [*NAMES, "99"]


async def test_second_worker_keeps_its_own_snapshot(worker: Worker, matching: Mock) -> None:
    worker.create_files()
    pages = count()
    assert await worker.read_all(lambda: next(pages) or item_sources._snapshots.clear()) == NAMES
    assert matching.call_count == 60


async def test_abandoned_listing_is_not_reused(worker: Worker) -> None:
    worker.create_files()
    await worker.read_page(ListingCursor())
    (worker.directory / "29.txt").unlink()
    assert await worker.read_all() == NAMES[:29]


async def test_listing_of_an_earlier_release_continues_without_a_version(worker: Worker) -> None:
    worker.create_files()
    assert await worker.read_all(after="09.txt") == NAMES[10:]


async def test_search_stops_at_the_limit(worker: Worker, matching: Mock) -> None:
    worker.create_files()
    worker.max_items = 3
    with pytest.raises(TaskFailedError, match=r"\{n\}.txt: more than 3 files match; narrow the glob, or raise max_i"):
        await worker.read_all()
    assert matching.call_count == 4
