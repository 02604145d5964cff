"""Tests for how the group controller backs off after driver errors, and when it considers an error resolved."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from tests.support.worker_harness import LoopClock
from warrener.broker.memory import MemoryBroker, MemoryBrokerServer
from warrener.config.settings import Settings
from warrener_plugins.autoscaler.config import ProcessDriverConfig, ScalingGroupConfig
from warrener_plugins.autoscaler.demand_tracker import DemandTracker
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupMembers
from warrener_plugins.autoscaler.service import GroupLeaderLock, _GroupScalingController

BACKOFF_DELAYS_S = [5, 10, 20, 40, 60]


class FakeDriver:
    """A driver that counts calls to `list_members`, and fails with the message in `fails` if one is set."""

    lock_name = "jobs"

    def __init__(self) -> None:
        self.list_count = 0
        self.fails = ""
        self.breaks = False

    async def list_members(self) -> ScalingGroupMembers:
        self.list_count += 1
        if self.breaks:
            raise OverflowError("cannot convert float infinity to integer")
        if self.fails:
            raise ScalingDriverError(self.fails)
        return ScalingGroupMembers()

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        raise AssertionError("it is nobody's turn")


class GroupTestbed:
    """A group controller with a fake driver and a clock that advances in whole seconds."""

    def __init__(self, tmp_path: Path) -> None:
        self.now_s = 0.0
        self.driver = FakeDriver()
        leader_lock = GroupLeaderLock("jobs", "who", MemoryBroker(MemoryBrokerServer()), lambda: self.now_s, Random(1))
        self.controller = _GroupScalingController(
            "jobs",
            ScalingGroupConfig(serves=("job",), maximum=3, processes=ProcessDriverConfig()),
            self.driver,
            Settings(state=tmp_path, host="here"),
            clock=LoopClock(),
            tracker=DemandTracker(0.0),
            leader_lock=leader_lock,
            rng=Random(2),
        )

    async def wait(self, seconds: int) -> list[float]:
        """Advance the clock, reconciling once per second, and return the times at which the driver was called."""
        call_times = []
        for _ in range(seconds):
            before, self.now_s = self.driver.list_count, self.now_s + 1
            await self.controller.reconcile(self.now_s)
            call_times += [self.now_s] * (self.driver.list_count - before)
        return call_times

    @property
    def error(self) -> str:
        return self.controller.build_report("who").error


@pytest.fixture
def testbed(tmp_path: Path) -> GroupTestbed:
    return GroupTestbed(tmp_path)


async def test_backoff_grows_after_each_driver_error(testbed: GroupTestbed) -> None:
    testbed.driver.fails = "the pond is frozen"
    delays = [later - sooner for sooner, later in pairwise(await testbed.wait(300))]
    assert all(
        0.75 * delay_s <= seen_s <= 1.25 * delay_s + 1
        for delay_s, seen_s in zip(BACKOFF_DELAYS_S, delays, strict=False)
    )
    assert len(delays) >= len(BACKOFF_DELAYS_S)


async def test_unexpected_exception_is_reported_and_controller_continues(testbed: GroupTestbed) -> None:
    testbed.driver.breaks = True
    assert len(await testbed.wait(8)) == 2
    assert testbed.error == "cannot convert float infinity to integer"
    testbed.driver.breaks = False
    await testbed.wait(60)
    assert testbed.error == ""


async def test_quickly_recurring_error_counts_as_one_incident(testbed: GroupTestbed) -> None:
    """Workers that crash on startup are restarted after each backoff, and the group seems healthy until they crash."""
    for _ in range(3):
        testbed.driver.fails = "jobs-here-1 ended with 2"
        await testbed.wait(1)
        testbed.driver.fails = ""
        await testbed.wait(25)
        assert testbed.error == "jobs-here-1 ended with 2"
    await testbed.wait(60)
    assert testbed.error == ""
    testbed.driver.fails = "something else"
    assert len(await testbed.wait(8)) == 2  # The backoff starts from its first delay again.


async def test_error_that_ends_while_alert_is_sent_is_reported_as_resolved(testbed: GroupTestbed) -> None:
    testbed.driver.fails = "the pond is frozen"
    await testbed.wait(1)
    alert = testbed.controller.get_pending_alert()
    assert alert is not None
    testbed.driver.fails = ""
    await testbed.wait(60)
    testbed.controller.mark_alerted(alert)
    resolution = testbed.controller.get_pending_alert()
    assert resolution is not None
    assert resolution.resolved
