"""Tests that the gateway timestamps runs with the database's clock, even if its host's clock is wrong."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from tests.support.scheduler_harness import memory_store
from tests.support.waiting import wait_until
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import DatabaseSyncedClock
from warrener.model.ids import RunId
from warrener_services.control_plane.db.store import SqlStore
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.runs.submission_admission import accept_submission


class WrongClock:
    """A host clock that is off by `ahead`."""

    def __init__(self, ahead: timedelta) -> None:
        self._ahead = ahead

    def now(self) -> datetime:
        return datetime.now(UTC) + self._ahead

    def uptime_s(self) -> float:
        return 0.0


@pytest.fixture
def store() -> Iterator[SqlStore]:
    with memory_store() as store:
        yield store


@pytest.mark.parametrize("ahead", [timedelta(days=-800), timedelta(hours=-1), timedelta(days=1)], ids=str)
async def test_run_is_accepted_with_database_time(store: SqlStore, ahead: timedelta) -> None:
    gateway = GatewayContext(
        store, MemoryBroker(), DatabaseSyncedClock(WrongClock(ahead), store.now), Random(1), "gateway-1"
    )
    background_tasks = [asyncio.create_task(work) for work in (gateway.open(shards=4), gateway.submission_writer.run())]
    async with asyncio.timeout(30):
        await wait_until(lambda: gateway.shards is not None)
        workflow = {"workflow": "w", "tasks": {"a": {"argv": ["true"]}}}
        submitted = await accept_submission(
            gateway, "default", json.dumps({"owner": "ada", "workflow": workflow, "runs": [{}]}).encode()
        )
    for task in background_tasks:
        task.cancel()
    run = RunId(submitted.runs[0].id)
    row = (await store.read(lambda tx: tx.runs.load([run])))[run]
    assert abs(row.accepted_at - datetime.now(UTC)) < timedelta(seconds=40)
