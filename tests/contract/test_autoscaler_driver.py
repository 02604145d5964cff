"""Contract tests that every autoscaler `ScalingGroupDriver` must pass."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from tests.support.scaling_groups import FAKE_DOCKER_SCRIPT, make_compose_driver, open_process_harness
from tests.support.waiting import wait_until
from warrener_plugins.autoscaler.config import ScriptDriverConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupDriver
from warrener_plugins.autoscaler.drivers.scaling_script import ScriptDriver

DriverFactory = Callable[[], ScalingGroupDriver]
REQUIRED_PATHS = {"processes": "group", "a command": "jobs", "compose": "docker.py"}
"""For each driver, a path without which it cannot work."""


@pytest.fixture(params=REQUIRED_PATHS)
def required_path(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return tmp_path / REQUIRED_PATHS[request.param]


@pytest.fixture
async def make_driver(
    required_path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[DriverFactory]:
    """Provide a factory of drivers for one group. Each call corresponds to a restart of the autoscaler."""
    monkeypatch.chdir(tmp_path)
    if required_path.name == "group":
        async with open_process_harness(tmp_path) as group:
            yield group.make_driver
    elif required_path.name == "jobs":
        (tmp_path / "jobs").write_text("0")
        config = ScriptDriverConfig(
            argv=("sh", "-c", 'echo "$1" > "$0"', "{group}", "{count}"), count=("cat", "{group}")
        )
        yield lambda: ScriptDriver("jobs", config)
    else:
        (tmp_path / "docker.py").write_text(FAKE_DOCKER_SCRIPT)
        yield lambda: make_compose_driver(tmp_path)


async def scale_to(driver: ScalingGroupDriver, count: int) -> None:
    """Scale repeatedly until the group has `count` members, because a new member cannot be stopped yet."""

    async def reached() -> bool:
        await driver.scale(count, {})
        return (await driver.list_members()).count == count

    await wait_until(reached)


@pytest.mark.sampled
@pytest.mark.expensive
async def test_group_scales_to_requested_size(make_driver: DriverFactory) -> None:
    driver = make_driver()
    assert (await driver.list_members()).count == 0
    for count in (3, 1, 2, 0):
        await scale_to(driver, count)


@pytest.mark.expensive
async def test_scaling_is_idempotent_across_restarts(make_driver: DriverFactory) -> None:
    await make_driver().scale(2, {})
    seen = await make_driver().list_members()
    await make_driver().scale(2, {})
    assert (await make_driver().list_members()).active == seen.active
    assert len(seen.active) == 2


async def test_failure_raises_driver_error_and_can_be_retried(make_driver: DriverFactory, required_path: Path) -> None:
    assert (await make_driver().list_members()).count == 0
    backup = required_path.rename(required_path.with_name("aside"))
    required_path.write_text("nothing")
    with pytest.raises(ScalingDriverError, match=r"\w+ \w+"):
        await make_driver().list_members()
    required_path.unlink()
    backup.rename(required_path)
    await scale_to(make_driver(), 1)
