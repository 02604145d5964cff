"""What every driver of a pool promises."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from tests.support.waiting import until
from tests.support.worker_pools import DOCKER, compose_driver, pool_in
from warrener_services.autoscaler.config import Command
from warrener_services.autoscaler.drivers.base import Driver, DriverFailed
from warrener_services.autoscaler.drivers.command import CommandDriver

Again = Callable[[], Driver]
VITAL = {"processes": "pool", "a command": "jobs", "compose": "docker.py"}
"""What each cannot do without."""


@pytest.fixture(params=VITAL)
def vital(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return tmp_path / VITAL[request.param]


@pytest.fixture
async def again(vital: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Again]:
    """Make the driver of one pool, as each life of the program does."""
    monkeypatch.chdir(tmp_path)
    if vital.name == "pool":
        async with pool_in(tmp_path) as pool:
            yield pool.driver
    elif vital.name == "jobs":
        (tmp_path / "jobs").write_text("0")
        told = Command(argv=("sh", "-c", 'echo "$1" > "$0"', "{pool}", "{count}"), count=("cat", "{pool}"))
        yield lambda: CommandDriver("jobs", told)
    else:
        (tmp_path / "docker.py").write_text(DOCKER)
        yield lambda: compose_driver(tmp_path)


async def brought_to(driver: Driver, count: int) -> None:
    """Scale until it is so: who has only just begun cannot be told to leave yet."""

    async def reached() -> bool:
        await driver.scale(count, {})
        return (await driver.look()).count == count

    await until(reached)


async def test_the_number_of_members_is_what_it_should_be(again: Again) -> None:
    driver = again()
    assert (await driver.look()).count == 0
    for count in (3, 1, 2, 0):
        await brought_to(driver, count)


async def test_doing_it_twice_does_no_harm_nor_does_a_new_life_of_the_program(again: Again) -> None:
    await again().scale(2, {})
    seen = await again().look()
    await again().scale(2, {})
    assert (await again().look()).working == seen.working
    assert len(seen.working) == 2


async def test_a_failure_is_told_and_can_be_tried_again(again: Again, vital: Path) -> None:
    assert (await again().look()).count == 0
    whole = vital.rename(vital.with_name("aside"))
    vital.write_text("nothing")
    with pytest.raises(DriverFailed, match=r"\w+ \w+"):
        await again().look()
    vital.unlink()
    whole.rename(vital)
    await brought_to(again(), 1)
