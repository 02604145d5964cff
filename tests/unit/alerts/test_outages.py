"""Tests for the alerts about outages, with the real membership publisher and alert processor on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.alerting import AlertingTestbed, FlakyStore, refuse
from tests.support.membership import FakeMembership
from tests.support.worker_harness import run_in_virtual_time
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import BrokerUnavailableError, MembershipUnavailableError
from warrener.membership.base import GossipMember, MembershipChange, MemberStatus
from warrener.model.alerts import AlertKind
from warrener_services.control_plane.db.rows.alerts import AlertFilter, AlertRow
from warrener_services.gossip.membership_publisher import MembershipPublisher

pytestmark = pytest.mark.expensive

BROKER = AlertKind.BROKER_UNAVAILABLE
DATABASE = AlertKind.STORE_UNAVAILABLE
SERF = AlertKind.MEMBERSHIP_UNAVAILABLE
HOST = AlertKind.MEMBER_FAILED
SCHEDULER = AlertKind.NO_SCHEDULER
RESTART = "restart"


class BlockedBroker(MemoryBroker):
    """During its outage, this broker accepts subscriptions but no messages, like RabbitMQ with a full disk."""

    def __init__(self, faults: set[str]) -> None:
        super().__init__()
        self._faults = faults

    async def publish(self, message: Message) -> None:
        if BROKER in self._faults:
            raise BrokerUnavailableError("the broker is blocked")
        await super().publish(message)


class FaultyMembership(FakeMembership):
    def __init__(self, faults: set[str]) -> None:
        super().__init__()
        self._faults = faults

    async def watch_changes(self) -> AsyncIterator[MembershipChange]:
        while SERF not in self._faults:
            status = MemberStatus.FAILED if HOST in self._faults else MemberStatus.ALIVE
            yield MembershipChange([GossipMember("host-1", status)], is_snapshot=True)
            await asyncio.sleep(1)
        raise MembershipUnavailableError("the agent is gone")


class Installation(AlertingTestbed):
    """A gossip service whose dependencies fail. Each fault is named by the kind of alert that it causes."""

    def __init__(self) -> None:
        super().__init__()
        self.faults: set[str] = set()
        self.periods: list[tuple[str, datetime, datetime]] = []
        """The start and the end of each fault that has ended."""
        self.broker = BlockedBroker(self.faults)
        self._flaky_store = FlakyStore(self.store)
        self._started_at: dict[str, datetime] = {}

    def toggle(self, fault: str) -> None:
        self.faults ^= {fault}
        if fault in self.faults:
            self._started_at[fault] = self.clock.now()
        else:
            self.periods.append((fault, self._started_at[fault], self.clock.now()))
        # The database becomes read-only, which also keeps the schedulers from renewing their leases.
        self._flaky_store.faults = {"transact": refuse, "migrate": refuse} if DATABASE in self.faults else {}
        self.has_scheduler = not self.faults & {SCHEDULER, DATABASE}

    async def _serve(self) -> None:
        processor = self.make_processor(f"processor-{self.clock.now()}", self._flaky_store)
        publisher = MembershipPublisher(
            membership=FaultyMembership(self.faults),
            broker=self.broker,
            process_id="gossip-1",
            rng=Random(1),
            listener=processor,
        )
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(processor.run())
            tasks.create_task(publisher.run())

    async def play(self, steps: Sequence[tuple[str, float]]) -> Sequence[AlertRow]:
        """Start or end each step's fault and wait for its seconds. Then end all faults, and return the incidents."""
        async with self.running():
            service = asyncio.create_task(self._serve())
            await asyncio.sleep(12)
            for step, seconds in steps:
                if step == RESTART:
                    await cancel_and_wait(service)
                    service = asyncio.create_task(self._serve())
                else:
                    self.toggle(step)
                await asyncio.sleep(seconds)
            for fault in sorted(self.faults):
                self.toggle(fault)
            await asyncio.sleep(20)
            await cancel_and_wait(service)
            return await self.store.read(lambda tx: tx.alerts.list(AlertFilter(limit=1000)))


def play(steps: Sequence[tuple[str, float]]) -> tuple[Installation, Sequence[AlertRow]]:
    result: list[Any] = []

    async def main() -> None:
        installation = Installation()
        result.extend([installation, await installation.play(steps)])

    run_in_virtual_time(main)
    return result[0], result[1]


STEPS = st.tuples(st.sampled_from([BROKER, DATABASE, SERF, HOST, SCHEDULER, RESTART]), st.sampled_from([2, 15, 55]))
OBSERVATION_DELAY = timedelta(seconds=10)
"""The age that evidence can have when it is seen, because shard leases are compared between two checks."""


@pytest.mark.slow
@given(st.lists(STEPS, min_size=3, max_size=10))
@example([(BROKER, 15), (SERF, 55)])
@example([(BROKER, 15), (SERF, 2), (RESTART, 55)])
@example([(SCHEDULER, 55), (HOST, 15), (RESTART, 55)])
@settings(max_examples=15, deadline=None)
def test_incident_is_resolved_when_its_cause_has_gone_and_never_before(steps: list[tuple[str, float]]) -> None:
    installation, rows = play(steps)

    incidents = [row for row in rows if row.alert.kind != AlertKind.MEMBER_FLAPPING]
    assert [row.incident for row in incidents if row.resolved_at is None] == []
    premature = [
        row.incident
        for row in incidents
        for fault, started_at, ended_at in installation.periods
        if fault == row.alert.kind and started_at + OBSERVATION_DELAY < row.resolved_at < ended_at
    ]
    assert premature == []


def test_stopped_schedulers_cause_one_email_within_a_minute_and_one_when_they_are_back() -> None:
    installation, _ = play([(SCHEDULER, 60), (RESTART, 60)])

    assert installation.mail.subjects == ["No scheduler: installation", "No scheduler: installation (resolved)"]
    assert installation.mail.send_times[0] < 12 + 60


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([(SCHEDULER, 30), (SCHEDULER, 10), (SCHEDULER, 30)], id="restarts of the scheduler"),
        pytest.param([(SCHEDULER, 0), (RESTART, 30)], id="start of the installation"),
    ],
)
def test_planned_absence_of_schedulers_raises_no_alert(steps: list[tuple[str, float]]) -> None:
    _, rows = play(steps)

    assert rows == []


def test_installation_that_starts_without_a_scheduler_is_reported() -> None:
    _, rows = play([(SCHEDULER, 0), (RESTART, 45)])

    assert [row.alert.kind for row in rows] == [SCHEDULER]


def test_database_that_accepts_no_lease_renewals_is_the_only_incident() -> None:
    _, rows = play([(DATABASE, 90)])

    assert [row.alert.kind for row in rows] == [DATABASE]
