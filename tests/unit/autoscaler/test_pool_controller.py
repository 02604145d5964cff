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
from warrener_services.autoscaler.config import Pool, Processes
from warrener_services.autoscaler.drivers.base import Crew, DriverFailed
from warrener_services.autoscaler.metrics import FleetSeen
from warrener_services.autoscaler.service import PoolTurn, _KeptPool

RESTS_S = [5, 10, 20, 40, 60]


class Hand:
    """A driver that counts how often it is asked. `fails`: what is wrong with it."""

    exclusive_to = "jobs"

    def __init__(self) -> None:
        self.looks = 0
        self.fails = ""
        self.breaks = False

    async def look(self) -> Crew:
        self.looks += 1
        if self.breaks:
            raise OverflowError("cannot convert float infinity to integer")
        if self.fails:
            raise DriverFailed(self.fails)
        return Crew()

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        raise AssertionError("it is nobody's turn")


class Place:
    """A pool, and time that goes by in seconds."""

    def __init__(self, tmp_path: Path) -> None:
        self.now_s = 0.0
        self.driver = Hand()
        turn = PoolTurn("jobs", "who", MemoryBroker(MemoryNode()), lambda: self.now_s, Random(1))
        self.kept = _KeptPool(
            "jobs", Pool(serves=("job",), maximum=3, processes=Processes()), self.driver,
            Settings(state=tmp_path, host="here"), clock=LoopClock(), picture=FleetSeen(0.0), turn=turn,
            rng=Random(2),
        )  # fmt: skip

    async def wait(self, seconds: int) -> list[float]:
        """Let time go by, with a look every second; return when the driver was asked."""
        asked = []
        for _ in range(seconds):
            before, self.now_s = self.driver.looks, self.now_s + 1
            await self.kept.look(self.now_s)
            asked += [self.now_s] * (self.driver.looks - before)
        return asked

    @property
    def trouble(self) -> str:
        return self.kept.word("who").trouble


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


async def test_it_rests_longer_each_time(place: Place) -> None:
    place.driver.fails = "the pond is frozen"
    rests = [later - sooner for sooner, later in pairwise(await place.wait(300))]
    assert all(0.75 * rest_s <= seen_s <= 1.25 * rest_s + 1 for rest_s, seen_s in zip(RESTS_S, rests, strict=False))
    assert len(rests) >= len(RESTS_S)


async def test_a_look_that_fails_unforeseen_is_trouble_and_not_the_end(place: Place) -> None:
    place.driver.breaks = True
    assert len(await place.wait(8)) == 2
    assert place.trouble == "cannot convert float infinity to integer"
    place.driver.breaks = False
    await place.wait(60)
    assert place.trouble == ""


async def test_trouble_that_comes_again_at_once_is_one_trouble(place: Place) -> None:
    """Workers that die at their start: they are started after every rest, and it looks well until they have died."""
    for _ in range(3):
        place.driver.fails = "jobs-here-1 ended with 2"
        await place.wait(1)
        place.driver.fails = ""
        await place.wait(25)
        assert place.trouble == "jobs-here-1 ended with 2"
    await place.wait(60)
    assert place.trouble == ""
    place.driver.fails = "something else"
    assert len(await place.wait(8)) == 2  # the rests begin anew


async def test_trouble_that_ends_while_it_is_told_is_told_to_be_over(place: Place) -> None:
    place.driver.fails = "the pond is frozen"
    await place.wait(1)
    alert = place.kept.alert()
    assert alert is not None
    place.driver.fails = ""
    await place.wait(60)
    place.kept.alerted(alert)
    over = place.kept.alert()
    assert over is not None
    assert over.over
