"""The gateway fetches the full text of a long log from the worker that stores it, through the broker."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.scheduler_harness import SchedulerHarness, call, memory_store
from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.errors import NotFoundError
from warrener.messages.reports import FullLogPage
from warrener.model.ids import AttemptRef, WorkerName
from warrener_services.control_plane.db.base import Store
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.storage import full_logs


@pytest.fixture
def store() -> Iterator[Store]:
    with memory_store(shards=1) as opened:
        yield opened


async def read_full_stdout(gateway: GatewayContext, worker: str, ref: AttemptRef) -> str:
    text, start = "", 0
    while start is not None:
        page = await full_logs._request_page(gateway, WorkerName(worker), ref, start)
        assert isinstance(page, FullLogPage)
        assert page.available
        text += "".join(piece.text for piece in page.chunks if piece.stream == "stdout")
        start = page.next
    return text


@pytest.mark.slow
async def test_full_log_is_available_while_job_runs_and_after_receipt(
    store: Store, tmp_path: Path, monkeypatch
) -> None:
    scheduler = FakeScheduler()
    await scheduler.listen()
    worker = JobExecutorHarness(tmp_path, "w1")
    site, executor = worker.site, worker.executor
    clock = DatabaseSyncedClock(SystemClock(), None)  # type: ignore[arg-type]
    gateway = GatewayContext(store, MemoryBroker(scheduler.broker.node), clock, Random(2), "gateway-1")
    gateway.shards = 1
    async with asyncio.timeout(100), WorkerHarness(scheduler, executor, site, clock=SystemClock()):
        script = f"echo first; while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; seq 1 300000"
        dispatch = scheduler.make_dispatch(0, body={"argv": ["/bin/sh", "-c", script]})
        await scheduler.send_dispatches(dispatch)
        await scheduler.grant(await scheduler.next_claims())
        await scheduler.next_logs()
        assert await read_full_stdout(gateway, "w1", dispatch.ref) == "first\n"
        (tmp_path / "go").touch()
        await scheduler.send_receipts(await scheduler.next_report())
        await wait_until(lambda: not site.attempts_dir.joinpath(dispatch.ref.file_name).exists())
        assert (await read_full_stdout(gateway, "w1", dispatch.ref)).split() == ["first", *map(str, range(1, 300_001))]
        other = await full_logs._request_page(gateway, WorkerName("w1"), AttemptRef(dispatch.run, 0, 2), 0)
        assert other == FullLogPage(available=False)
        monkeypatch.setattr(full_logs, "REPLY_TIMEOUT_S", 0.2)
        assert await full_logs._request_page(gateway, WorkerName("away"), dispatch.ref, 0) is None
    await scheduler.close()


@pytest.mark.slow
def test_full_log_is_not_available_for_calls(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    with pytest.raises(NotFoundError, match=r"full logs are kept only for jobs; omit --full to see the start"):
        harness.transact(lambda tx: full_logs._locate_attempt(tx, run, "a", None))
