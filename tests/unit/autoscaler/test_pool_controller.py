"""One pool, look after look: how it rests after trouble, and when all is well again."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from tests.support.worker_harness import LoopClock
from warrener.broker.memory import MemoryBroker, MemoryNode
from warrener.config.settings import Settings
from warrener_services.autoscaler.config import PoolConfig, ProcessDriverConfig
from warrener_services.autoscaler.drivers.base import PoolDriverError, PoolMembers
from warrener_services.autoscaler.metrics import DemandTracker
from warrener_services.autoscaler.service import PoolLeaderLock, _PoolController

RESTS_S = [5, 10, 20, 40, 60]


class FakeDriver:
    """A driver that counts how often it is asked. `fails`: what is wrong with it."""

    lock_name = "jobs"

    def __init__(self) -> None:
        self.list_count = 0
        self.fails = ""
        self.breaks = False

    async def list_members(self) -> PoolMembers:
        self.list_count += 1
        if self.breaks:
            raise OverflowError("cannot convert float infinity to integer")
        if self.fails:
            raise PoolDriverError(self.fails)
        return PoolMembers()

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        raise AssertionError("it is nobody's turn")


class PoolTestbed:
    """A pool, and time that goes by in seconds."""

    def __init__(self, tmp_path: Path) -> None:
        self.now_s = 0.0
        self.driver = FakeDriver()
        turn = PoolLeaderLock("jobs", "who", MemoryBroker(MemoryNode()), lambda: self.now_s, Random(1))
        self.controller = _PoolController(
            "jobs", PoolConfig(serves=("job",), maximum=3, processes=ProcessDriverConfig()), self.driver,
            Settings(state=tmp_path, host="here"), clock=LoopClock(), tracker=DemandTracker(0.0), leader_lock=turn,
            rng=Random(2),
        )  # fmt: skip

    async def wait(self, seconds: int) -> list[float]:
        """Let time go by, with a look every second; return when the driver was asked."""
        request = []
        for _ in range(seconds):
            before, self.now_s = self.driver.list_count, self.now_s + 1
            await self.controller.reconcile(self.now_s)
            request += [self.now_s] * (self.driver.list_count - before)
        return request

    @property
    def error(self) -> str:
        return self.controller.build_report("who").trouble


@pytest.fixture
def testbed(tmp_path: Path) -> PoolTestbed:
    return PoolTestbed(tmp_path)


async def test_it_rests_longer_each_time(testbed: PoolTestbed) -> None:
    testbed.driver.fails = "the pond is frozen"
    rests = [later - sooner for sooner, later in pairwise(await testbed.wait(300))]
    assert all(0.75 * rest_s <= seen_s <= 1.25 * rest_s + 1 for rest_s, seen_s in zip(RESTS_S, rests, strict=False))
    assert len(rests) >= len(RESTS_S)


async def test_a_look_that_fails_unforeseen_is_trouble_and_not_the_end(testbed: PoolTestbed) -> None:
    testbed.driver.breaks = True
    assert len(await testbed.wait(8)) == 2
    assert testbed.error == "cannot convert float infinity to integer"
    testbed.driver.breaks = False
    await testbed.wait(60)
    assert testbed.error == ""


async def test_trouble_that_comes_again_at_once_is_one_trouble(testbed: PoolTestbed) -> None:
    """Workers that die at their start: they are started after every rest, and it looks well until they have died."""
    for _ in range(3):
        testbed.driver.fails = "jobs-here-1 ended with 2"
        await testbed.wait(1)
        testbed.driver.fails = ""
        await testbed.wait(25)
        assert testbed.error == "jobs-here-1 ended with 2"
    await testbed.wait(60)
    assert testbed.error == ""
    testbed.driver.fails = "something else"
    assert len(await testbed.wait(8)) == 2  # the rests begin anew


async def test_trouble_that_ends_while_it_is_told_is_told_to_be_over(testbed: PoolTestbed) -> None:
    testbed.driver.fails = "the pond is frozen"
    await testbed.wait(1)
    alert = testbed.controller.get_pending_alert()
    assert alert is not None
    testbed.driver.fails = ""
    await testbed.wait(60)
    testbed.controller.mark_alerted(alert)
    over = testbed.controller.get_pending_alert()
    assert over is not None
    assert over.resolved
