"""Clocks that are wrong when a scheduler starts, right later, or the other way round: nothing is stuck for as long."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.scheduler_harness import LEASE, START, Hand, Rig, call, job, memory_store
from warrener.core.clock import SharedClock
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.messages.reports import Outcome
from warrener_services.scheduler.loop.shard_leases import Ownership

WRONG = [timedelta(hours=1), timedelta(days=1)]


@pytest.mark.parametrize("ahead", WRONG, ids=str)
def test_a_lease_that_a_clock_ahead_has_written_runs_out_in_its_own_time(rig: Rig, ahead: timedelta) -> None:
    rig.now += ahead
    dead, other = Hand("job-a", Kind.JOB), Hand("job-b", Kind.JOB)
    rig.hire(dead)
    run = rig.submit({"t": job()})
    rig.grant(dead, rig.take_order())
    rig.now -= ahead
    rig.crash()
    rig.wait(seconds=LEASE.total_seconds() + 6)
    rig.hire(other)
    assert (rig.task(run).state, rig.task(run).attempt) == (State.ORDERED, 2)


@pytest.mark.parametrize("ahead", WRONG, ids=str)
def test_an_order_that_a_clock_ahead_has_written_is_placed_anew_in_time(rig: Rig, ahead: timedelta) -> None:
    rig.now += ahead
    rig.hire(Hand("call-a"))
    run = rig.submit({"t": call()})
    rig.now -= ahead
    rig.crash()
    rig.wait(seconds=61)
    assert rig.task(run).state is State.READY


def ownership(rig: Rig, name: str = "rig") -> Ownership:
    return Ownership(rig.store, name, "life", timedelta(seconds=6), lambda: rig.now)


@pytest.mark.parametrize("ahead", WRONG, ids=str)
async def test_a_retry_that_a_clock_ahead_has_written_comes_after_its_delay(rig: Rig, ahead: timedelta) -> None:
    worker = Hand("job-a", Kind.JOB)
    rig.now += ahead
    rig.hire(worker)
    run = rig.submit({"t": job(retry={"count": 3, "delay": "5s"})})
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause="exit", exit_code=1))
    assert rig.task(run).state is State.WAITING
    await beats(rig)
    rig.now -= ahead
    owner = ownership(rig)
    await owner.take()
    assert owner.ahead == ahead
    rig.crash()
    rig.wait(seconds=6)
    assert rig.task(run).state is State.READY


async def test_a_grace_that_a_clock_ahead_has_written_ends_in_time_and_a_long_delay_stays(rig: Rig) -> None:
    worker = Hand("job-a", Kind.JOB)
    rig.hire(worker)
    waits = rig.submit({"t": job(retry={"count": 3, "delay": "2h"})})
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause="exit", exit_code=1))
    due_at = rig.task(waits).due_at
    rig.now += timedelta(minutes=30)
    run = rig.submit({"t": call(grace="1m")})
    await beats(rig)
    rig.now -= timedelta(minutes=30)
    await ownership(rig).take()
    rig.crash()
    rig.wait(seconds=61)
    assert rig.task(run).state is State.EXPIRED
    assert rig.task(waits).due_at == due_at


async def beats(rig: Rig) -> None:
    """Let the owner of all shards beat with the time that it has."""
    owner = ownership(rig)
    await owner.take()
    await owner.keep()


async def test_a_shared_clock_goes_by_the_database_and_minds_no_slow_answer() -> None:
    own, theirs = Wall(START), Wall(START + timedelta(hours=1))
    clock = SharedClock(own, theirs.ask())
    assert await clock.follow() == timedelta(hours=1)
    assert clock.now() == theirs.at
    assert await clock.follow() == timedelta()
    slow = SharedClock(own, theirs.ask(after=lambda: own.pass_by(hours=3)))
    assert await slow.behind() == timedelta()


class Wall:
    """A clock that the test moves."""

    def __init__(self, at: datetime) -> None:
        self.at = at

    def now(self) -> datetime:
        return self.at

    def boot_s(self) -> float:
        return self.at.timestamp()

    def pass_by(self, **length: float) -> None:
        self.at += timedelta(**length)

    def ask(self, after: Callable[[], None] = lambda: None) -> Callable[[], Awaitable[datetime]]:
        async def now() -> datetime:
            after()
            return self.at

        return now


async def test_a_store_knows_the_time_of_day() -> None:
    with memory_store() as store:
        assert abs(await store.now() - datetime.now(UTC)) < timedelta(seconds=5)
