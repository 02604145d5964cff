"""The installation's gauges on a real database: their cost, and what a scrape returns during an outage."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import pytest
from sqlalchemy import event

from tests.support.metrics import Scrape
from tests.support.scheduler_harness import memory_store, migrated_engine
from tests.support.waiting import wait_until
from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db.base import Transaction
from warrener_services.scheduler.loop import installation_metrics
from warrener_services.scheduler.loop.installation_metrics import InstallationMetrics, read_installation_samples


class ControlledStore:
    """Wraps a store to count its reads, and to make them fail or hang."""

    def __init__(self, store: Any) -> None:
        self.now, self._read = store.now, store.read
        self.reads, self.is_down, self.responds = 0, False, asyncio.Event()
        self.responds.set()

    async def read(self, work: Any) -> Any:
        self.reads += 1
        await self.responds.wait()
        if self.is_down:
            raise StoreUnavailableError("the database is down")
        return await self._read(work)


@asynccontextmanager
async def run_metrics(epochs: dict[int, int]) -> AsyncIterator[tuple[InstallationMetrics, ControlledStore]]:
    with memory_store(shards=4) as real:
        store: Any = ControlledStore(real)
        metrics = InstallationMetrics(store, lambda: epochs, str)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(metrics.run())
            yield metrics, store
            running.cancel()


async def test_only_the_leader_reads_and_frequent_scrapes_share_a_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation_metrics, "_PAUSE_FACTOR", 10**9)
    epochs = {1: 0}
    async with run_metrics(epochs) as (metrics, store):
        assert (await metrics.collect(), store.reads) == ((), 0)
        epochs[0] = 0
        await wait_until(metrics.collect)
        for _ in range(10):
            assert Scrape.from_samples(await metrics.collect()).sum("warrener_shards") == 4
        assert store.reads == 1
        del epochs[0]
        assert not await metrics.collect()


async def test_scrape_succeeds_while_the_database_hangs_or_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation_metrics, "_PAUSE_FACTOR", 0)
    monkeypatch.setattr(installation_metrics, "_SCRAPE_WAIT_S", 0.01)
    async with run_metrics({0: 0}) as (metrics, store):
        before = await wait_until(metrics.collect)
        store.responds.clear()
        assert await metrics.collect() == before
        store.is_down = True
        store.responds.set()
        await wait_until(metrics.collect, lambda samples: not samples)
        store.is_down = False
        assert await wait_until(metrics.collect) == before


def test_gauges_read_no_finished_run_or_task_and_no_closed_alert() -> None:
    engine, statements = migrated_engine(4), []
    with engine.connect() as connection:
        event.listen(connection, "before_cursor_execute", lambda *args: statements.append(args[2:4]))
        read_installation_samples(Transaction(connection), epoch=0, now=datetime.now(UTC))
        steps = [
            row.detail.split()
            for sql, parameters in [*statements]
            if sql.startswith("SELECT")
            for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {sql}", parameters)
        ]
    engine.dispose()
    indexes = {step[-1] for step in steps if step[1] in ("runs", "tasks", "alerts")}
    assert indexes == {"runs_open", "tasks_ready", "tasks_in_flight", "alerts_open"}
