"""A gateway that cannot reach a run's store asks a job worker, and gets only what the run's manifests list."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from fastapi import Request

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.run_files import read_directory
from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import CONTROL_EXCHANGE, get_inbox_queue
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.files import requests
from warrener.files.manifest import Entry, Manifest
from warrener.files.uploads import UploadStore
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.file_requests import (
    DigestQuery,
)
from warrener.messages.files import MAX_LAYERS, Layer
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes import run_files
from warrener_services.gateway.state.contents import GatewayStore
from warrener_services.gateway.storage import run_reader
from warrener_services.gateway.storage.site_files import SiteFileClient

RUN = "0123456789abcdef"


class Fleet:
    """A gateway without a database or files, and a job worker. `layers` stands for the run's succeeded tasks."""

    def __init__(self, site: SiteLayout, scheduler: FakeScheduler) -> None:
        self.site, self.scheduler, self.layers = site, scheduler, list[Layer]()
        self.run = SimpleNamespace(id=RUN, project="default", site=site.name, finished_at=None)
        clock = DatabaseSyncedClock(SystemClock(), None)
        self.gateway = GatewayContext(None, MemoryBroker(scheduler.broker.node), clock, Random(2), "gateway-1")
        self.gateway.contents = GatewayStore(SiteLayout("gateway", site.root.with_name("contents")))

    def add_task(self, files: dict[str, bytes], *others: Entry) -> None:
        store = open_store(self.site, "default")
        entries = [Entry(path, "file", 0o644, 0, len(data), store.add_bytes(data)) for path, data in files.items()]
        self.layers.append(Layer(len(self.layers), store.add_bytes(Manifest([*entries, *others]).to_bytes())))

    async def download(self, path: str) -> bytes:
        response = await run_files.download_file(Request({"type": "http", "headers": []}), RUN, path, self.gateway)
        return b"".join([part async for part in response.body_iterator])

    async def list(self, path: str) -> list[tuple[str, str]]:
        return [(entry.name, entry.type) for entry in (await run_files.get_file_page(RUN, path, self.gateway)).entries]


@pytest.fixture
async def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Fleet]:
    async def read_without_store(_gateway, function):
        references = SimpleNamespace(list_extended_runs=lambda _: [], get_publication=lambda _: None)
        return function(SimpleNamespace(pools=SimpleNamespace(load=PoolDirectory), file_references=references))

    async def send_without_http(_store, name, descriptor, start, end):  # `test_transfers.py` has the real way.
        fleet.gateway.contents.locate_piece(name).write_bytes(os.pread(descriptor, end - start, start))

    scheduler, worker = FakeScheduler(), JobExecutorHarness(tmp_path, "w1")
    fleet = Fleet(worker.site, scheduler)
    monkeypatch.setattr(GatewayContext, "read", read_without_store)
    monkeypatch.setattr(run_reader, "find_run", lambda *_: fleet.run)
    monkeypatch.setattr(run_reader, "list_run_layers", lambda *_: fleet.layers)
    monkeypatch.setattr(run_reader, "MAX_PIECE_BYTES", 1_000)
    monkeypatch.setattr(UploadStore, "send_piece", send_without_http)
    monkeypatch.setattr(SiteFileClient, "_list_workers", lambda *_: [SimpleNamespace(name="w1", site=worker.site.name)])
    await scheduler.listen()
    async with WorkerHarness(scheduler, worker.executor, worker.site, clock=SystemClock()):
        await wait_until(lambda: scheduler.instance_id)
        yield fleet
    await scheduler.close()


async def test_file_is_streamed_through_a_worker(fleet: Fleet) -> None:
    content = os.urandom(2_001)
    links = Entry("out/link", "link", target="big"), Entry("out/broken", "link", target="nothing")
    fleet.add_task({"out/big": b"old", "dropped": b""})
    fleet.add_task({"out/big": content, "d\ne": b"", os.fsdecode(b"e\xff"): b""}, *links, Entry("dropped", "removed"))
    # A process that saw a request would know its token, and could answer before the worker does.
    overheard = await fleet.scheduler.broker.subscribe([get_inbox_queue("spy", "c")], prefetch=10)
    assert await fleet.download("out/big") == await fleet.download("out/link") == content
    assert await fleet.list("") == [("d\ufffde", "other"), ("e\ufffd", "other"), ("out", "directory")]
    assert await fleet.list("out") == [("big", "file"), ("broken", "other"), ("link", "file")]
    for path in ("out/broken", "dropped"):
        with pytest.raises(NotFoundError):
            await fleet.download(path)
    for path in ("../../site-id", "/etc/passwd"):
        with pytest.raises(InvalidRequestError):
            await fleet.download(path)
    await fleet.scheduler.broker.publish(
        Message(CONTROL_EXCHANGE, "heartbeat-request", "marker", b"{}", "1", durable=False)
    )
    assert [delivery.kind for delivery in await overheard.receive(10)] == ["marker"]


async def test_digest_gives_no_access_to_another_project(fleet: Fleet) -> None:
    digest = open_store(fleet.site, "other").add_bytes(b"secret")
    fleet.add_task({}, Entry("stolen", "file", 0o644, 0, 6, digest))
    with pytest.raises(NotFoundError, match="no longer stored"):
        await fleet.download("stolen")
    assert (await run_files.get_run_directory(RUN, fleet.gateway)).lost.paths == ["stolen"]


@pytest.mark.slow
async def test_run_with_more_layers_than_fit_into_a_message(fleet: Fleet) -> None:
    fleet.add_task({"first": b"1", "replaced": b"old"})
    fleet.layers *= 4 * MAX_LAYERS
    fleet.add_task({"replaced": b"new"})
    assert (await fleet.download("first"), await fleet.download("replaced")) == (b"1", b"new")


async def test_directory_links_to_the_store_and_is_restored_after_edits(fleet: Fleet) -> None:
    remote = Entry("far", "file", 0o644, 0, 5, hashlib.sha256(b"far").hexdigest(), store="hpc")
    fleet.add_task({"a/b": b"1", "c": b"2"}, remote)
    view = await run_files.get_run_directory(RUN, fleet.gateway)
    assert (view.remote.paths, view.remote.size_bytes) == (["far"], 5)
    directory = Path(view.path)
    (directory / "c").unlink()
    (directory / "c").write_text("edited")
    (directory / "a").rename(outside := fleet.site.root / "outside")
    (outside / "mine").touch()
    (directory / "a").symlink_to(outside)
    await run_files.get_run_directory(RUN, fleet.gateway)
    assert read_directory(directory, [".backups"]) == {"a/b": "1", "c": "2"}
    assert [*read_directory(directory / ".backups").values()] == ["edited"]
    assert [*read_directory(outside)] == ["b", "mine"]


async def test_slow_queries_are_repeated_until_all_are_answered(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "REPLY_INTERVAL_S", 0)
    fleet.add_task({"in": b"1"})
    jobs = [{"argv": ["x"], "inputs": [name], "produced": [name]} for name in ("in", "absent", "in")]
    queries = [DigestQuery(n=7, job=job, layers=fleet.layers) for job in jobs]
    async with asyncio.timeout(100):
        first, second, third = await SiteFileClient(fleet.gateway, "default").query_inputs(queries, "job.local")
    assert ([*first.parts], first == third, second.is_task_error) == (["in"], True, True)
