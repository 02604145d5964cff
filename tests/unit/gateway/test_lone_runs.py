"""How a scheduler learns of a lone run, and of a series of runs."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest

from tests.simulation.faults import FaultRates
from tests.simulation.store import SimDatabase, SimStore
from tests.simulation.trace import Trace
from tests.support.scheduler_harness import SchedulerHarness
from tests.support.worker_harness import virtual_time
from warrener.core.clock import SystemClock
from warrener.core.cpu_limit import stopped_cpu_clock
from warrener.messages.submissions import CancelRunsMessage
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.runs.submission_admission import accept_submission

BODY = json.dumps({"owner": "ada", "workflow": {"workflow": "w", "tasks": {"t": {"shell": "true"}}}}).encode()


class RecordingStore(SimStore):
    def __init__(self, database, *, has_notices):
        super().__init__(database, Random(1), FaultRates(), Trace(asyncio.get_running_loop().time), lambda: None)
        self.has_notices = has_notices
        self.notices = []

    async def _simulate_latency(self):
        await asyncio.sleep(0.001)

    async def apply(self, work):
        def record(tx):
            result, changes = work(tx)
            self.notices += [changes.notified_shard] * (changes.notified_shard is not None)
            return result, changes

        return await super().apply(record)


@asynccontextmanager
async def start_gateway(*, has_notices):
    wakeups = []

    async def publish(message):
        wakeups.append(message)

    database = SimDatabase(1)
    store = RecordingStore(database, has_notices=has_notices)
    broker = SimpleNamespace(publish=publish)
    gateway = GatewayContext(store, broker, SystemClock(), Random(1), "g", shards=1, cpu_clock=stopped_cpu_clock)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work) for work in (gateway.publish_wakeups(), gateway.submission_writer.run())]
        yield gateway, wakeups
        for task in tasks:
            task.cancel()
    database.close()


async def submit(gateway):
    return (await accept_submission(gateway, "default", BODY)).runs[0].id


@virtual_time
async def test_runs_that_come_every_20_ms_never_wait_for_a_later_one():
    async with start_gateway(has_notices=False) as (gateway, wakeups):
        for count in range(1, 6):
            await submit(gateway)
            await asyncio.sleep(0.001)
            assert len(wakeups) == count
            await asyncio.sleep(0.019)


@pytest.mark.parametrize("is_heard", [True, False])
@virtual_time
async def test_wakeup_follows_only_a_notice_that_was_lost(is_heard):
    async with start_gateway(has_notices=True) as (gateway, wakeups):
        run = await submit(gateway)
        await asyncio.sleep(0.01)
        assert (gateway.store.notices, wakeups) == ([0], [])
        gateway.run_watchers.notify([run] * is_heard)
        await asyncio.sleep(0.05)
        assert (len(wakeups), gateway.run_watchers.without_events) == (int(not is_heard), set())


@virtual_time
async def test_series_of_runs_shares_its_wakeups():
    async with start_gateway(has_notices=True) as (gateway, wakeups):
        for _ in range(40):
            await submit(gateway)
        await asyncio.sleep(0.1)
        assert len(gateway.store.notices) == 1
        assert 1 <= len(wakeups) <= 5


def test_late_notice_does_not_revive_a_cancelled_run():
    harness = SchedulerHarness()
    run = harness.submit({"t": {"shell": "true"}})
    harness.deliver(CancelRunsMessage(owner=harness.get_run(run).owner, runs=[run]))
    state = harness.engine.state
    state.run_notice_at = harness.get_run(run).accepted_at
    harness.deliver()
    assert (harness.get_run(run).state, state.run_notice_at) == ("cancelled", None)
