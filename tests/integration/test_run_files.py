"""A gateway that has no access to a run directory reads its files through a worker, and never leaves that directory."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import CONTROL_EXCHANGE, get_inbox_queue
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.ids import WorkerName
from warrener.db.rows.pools import PoolDirectory
from warrener.fs.site_layout import SiteLayout
from warrener.messages.run_files import PAGE_BYTES, read_run_file
from warrener.targets.local import LocalTarget
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes import run_files
from warrener_services.job_submission.executor import JobExecutor

RUN = SimpleNamespace(id="0123456789abcdef", project="default", site="s1")


def test_listing_omits_no_file(tmp_path: Path) -> None:
    ordinary = ["a\N{NARROW NO-BREAK SPACE}PM.png", "b\N{IDEOGRAPHIC SPACE}c", "c\N{ZERO WIDTH NON-JOINER}d"]
    for name in (*ordinary, "d\ne", os.fsdecode(b"e\xff")):
        (tmp_path / name).touch()
    page = read_run_file(SiteLayout("here", tmp_path), tmp_path, "", 0)
    assert [(entry.name, entry.type) for entry in page.entries] == [
        *((name, "file") for name in ordinary), ("d\ufffde", "other"), ("e\ufffd", "other"),
    ]  # fmt: skip


async def test_file_is_streamed_through_a_worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site, content = SiteLayout("s1", tmp_path), os.urandom(2 * PAGE_BYTES + 1)
    (directory := site.get_run_dir(RUN.id) / "out").mkdir(parents=True)
    (directory / "big").write_bytes(content)
    (tmp_path / "secret").write_text("secret")
    (directory / "link").symlink_to(tmp_path / "secret")
    (directory / "up").symlink_to(tmp_path)
    os.mkfifo(directory / "pipe")

    async def read_without_store(_gateway, function):
        return function(SimpleNamespace(pools=SimpleNamespace(load=PoolDirectory)))

    monkeypatch.setattr(GatewayContext, "read", read_without_store)
    monkeypatch.setattr(run_files, "find_run", lambda *_: RUN)
    scheduler = FakeScheduler()
    await scheduler.listen()
    monkeypatch.setattr(
        run_files, "find_job_worker", lambda *_: SimpleNamespace(name="w1", instance_id=scheduler.instance_id)
    )
    # A process that saw a request would know its token, and could answer before the worker does.
    spy = get_inbox_queue("spy", "c")
    overheard = await scheduler.broker.subscribe([spy], prefetch=10)
    executor = JobExecutor(LocalTarget(site.attempts_dir), tmp_path, site=site, worker=WorkerName("w1"))
    clock = DatabaseSyncedClock(SystemClock(), None)
    gateway = GatewayContext(None, MemoryBroker(scheduler.broker.node), clock, Random(2), "gateway-1")
    async with asyncio.timeout(100), WorkerHarness(scheduler, executor, site, clock=SystemClock()):
        while not scheduler.instance_id:  # The worker has not sent its first heartbeat yet.
            await asyncio.sleep(0)
        response = await run_files.download_file(RUN.id, "out/big", gateway)
        assert b"".join([part async for part in response.body_iterator]) == content
        listing = await run_files.get_file_page(RUN.id, "out", gateway)
        assert listing.local_path is None
        assert [(entry.name, entry.type, entry.size_bytes) for entry in listing.entries] == [
            ("big", "file", len(content)), ("link", "other", 0), ("pipe", "other", 0), ("up", "other", 0),
        ]  # fmt: skip
        (top,) = (await run_files.get_file_page(RUN.id, "", gateway)).entries
        assert (top.name, top.type) == ("out", "directory")
        for path in ("out/link", "out/up/secret", "out/pipe", "missing"):
            with pytest.raises(NotFoundError):
                await run_files.download_file(RUN.id, path, gateway)
        for path in ("../../secret", str(tmp_path / "secret")):
            with pytest.raises(InvalidRequestError):
                await run_files.download_file(RUN.id, path, gateway)
        await scheduler.broker.publish(
            Message(CONTROL_EXCHANGE, "heartbeat-request", "marker", b"{}", "1", durable=False)
        )
        assert [delivery.kind for delivery in await overheard.receive(10)] == ["marker"]
    await scheduler.close()
