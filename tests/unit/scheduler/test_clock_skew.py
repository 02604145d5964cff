"""Tests that correcting a wrong clock does not leave tasks stuck for as long as the clock was off."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.scheduler_harness import LEASE, START, FakeWorker, SchedulerHarness, call, job, memory_store
from warrener.core.clock import DatabaseSyncedClock
from warrener.messages.reports import AttemptOutcome
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.scheduler.loop.shard_leases import ShardLeaseManager

CLOCK_SKEWS = [timedelta(hours=1), timedelta(days=1)]


@pytest.mark.parametrize("ahead", CLOCK_SKEWS, ids=str)
def test_lease_written_by_fast_clock_expires_on_time(harness: SchedulerHarness, ahead: timedelta) -> None:
    harness.now += ahead
    dead, other = FakeWorker("job-a", TaskKind.JOB), FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(dead)
    run = harness.submit({"t": job()})
    harness.grant(dead, harness.last_dispatch())
    harness.now -= ahead
    harness.crash()
    harness.advance(seconds=LEASE.total_seconds() + 6)
    harness.add_workers(other)
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.DISPATCHED, 2)


@pytest.mark.parametrize("ahead", CLOCK_SKEWS, ids=str)
def test_dispatch_written_by_fast_clock_is_requeued_on_time(harness: SchedulerHarness, ahead: timedelta) -> None:
    harness.now += ahead
    harness.add_workers(FakeWorker("call-a"))
    run = harness.submit({"t": call()})
    harness.now -= ahead
    harness.crash()
    harness.advance(seconds=61)
    assert harness.get_task(run).state is TaskState.READY


def make_lease_manager(harness: SchedulerHarness, name: str = "rig") -> ShardLeaseManager:
    return ShardLeaseManager(harness.store, name, "life", timedelta(seconds=6), lambda: harness.now)


@pytest.mark.parametrize("ahead", CLOCK_SKEWS, ids=str)
async def test_retry_written_by_fast_clock_starts_after_its_delay(harness: SchedulerHarness, ahead: timedelta) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.now += ahead
    harness.add_workers(worker)
    run = harness.submit({"t": job(retries={"count": 3, "delay": "5s"})})
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause="exit", exit_code=1)
    )
    assert harness.get_task(run).state is TaskState.WAITING
    await renew_shard_leases(harness)
    harness.now -= ahead
    owner = make_lease_manager(harness)
    await owner.acquire()
    assert owner.previous_leader_skew == ahead
    harness.crash()
    harness.advance(seconds=6)
    assert harness.get_task(run).state is TaskState.READY


async def test_start_timeout_written_by_fast_clock_is_corrected_but_long_delay_is_kept(
    harness: SchedulerHarness,
) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    waits = harness.submit({"t": job(retries={"count": 3, "delay": "2h"})})
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause="exit", exit_code=1)
    )
    due_at = harness.get_task(waits).due_at
    harness.now += timedelta(minutes=30)
    run = harness.submit({"t": call(start_timeout="1m")})
    await renew_shard_leases(harness)
    harness.now -= timedelta(minutes=30)
    await make_lease_manager(harness).acquire()
    harness.crash()
    harness.advance(seconds=61)
    assert harness.get_task(run).state is TaskState.EXPIRED
    assert harness.get_task(waits).due_at == due_at


async def renew_shard_leases(harness: SchedulerHarness) -> None:
    """Acquire and renew all shard leases, so that they record the harness's current time."""
    owner = make_lease_manager(harness)
    await owner.acquire()
    await owner.renew()


async def test_synced_clock_follows_database_and_tolerates_slow_response() -> None:
    own, theirs = ManualClock(START), ManualClock(START + timedelta(hours=1))
    clock = DatabaseSyncedClock(own, theirs.make_time_source())
    assert await clock.sync() == timedelta(hours=1)
    assert clock.now() == theirs.at
    assert await clock.sync() == timedelta()
    slow = DatabaseSyncedClock(own, theirs.make_time_source(after=lambda: own.advance(hours=3)))
    assert await slow.measure_lag() == timedelta()


class ManualClock:
    """A clock that the test advances manually."""

    def __init__(self, at: datetime) -> None:
        self.at = at

    def now(self) -> datetime:
        return self.at

    def uptime_s(self) -> float:
        return self.at.timestamp()

    def advance(self, **length: float) -> None:
        self.at += timedelta(**length)

    def make_time_source(self, after: Callable[[], None] = lambda: None) -> Callable[[], Awaitable[datetime]]:
        async def now() -> datetime:
            after()
            return self.at

        return now


async def test_store_returns_current_time() -> None:
    with memory_store() as store:
        assert abs(await store.now() - datetime.now(UTC)) < timedelta(seconds=5)
