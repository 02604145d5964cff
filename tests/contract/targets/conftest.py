"""Fixtures that run the target contract suite against every target. To cover a new target, add it to `TARGETS`."""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.attempts import ENV, cancel_all
from tests.support.sampling import sample
from tests.support.slurm import FAST_TIMEOUTS, get_shared_slurm, make_batch_target
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from warrener.targets.base import Job, Target
from warrener.targets.local import LocalTarget


@dataclass(frozen=True)
class TargetTestbed:
    """A target under test, with the operations that the suite needs. Tests detect lease support with `isinstance`."""

    make_target: Callable[[], Target]
    """Creates the target, as each new worker instance does. It is also sent to a subprocess, so it cannot be a lambda.
    """
    make_unresponsive: Callable[[], AbstractContextManager[None]]
    """Returns a context manager during which the target does not respond."""


@asynccontextmanager
async def open_local(directory: Path) -> AsyncIterator[TargetTestbed]:
    yield TargetTestbed(partial(LocalTarget, directory / "attempts"), without_descriptors)


@contextmanager
def without_descriptors() -> Iterator[None]:
    """Temporarily prevent this process from opening any more file descriptors."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.dup(0)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@asynccontextmanager
async def open_slurm(directory: Path) -> AsyncIterator[TargetTestbed]:
    server = await asyncio.to_thread(get_shared_slurm)
    at = directory / "site"
    yield TargetTestbed(partial(make_batch_target, at, server.env), partial(hide_directory, at))


@contextmanager
def hide_directory(directory: Path) -> Iterator[None]:
    """Temporarily hide a directory, to simulate an outage of a shared file system."""
    hidden = directory.rename(directory.with_name("away"))
    try:
        yield
    finally:
        hidden.rename(directory)


@asynccontextmanager
async def open_ssh(directory: Path, **overrides: Any) -> AsyncIterator[TargetTestbed]:
    """Provide a testbed for an SSH target that connects to this host."""
    server = get_shared_sshd()
    settings = {"root": str(directory / "site"), "batch_system": "", **overrides}

    @contextmanager
    def disconnect() -> Iterator[None]:
        server.drop_connections()
        try:
            yield
        finally:
            server.start()

    yield TargetTestbed(partial(make_remote_target, server.client, server.port, settings), disconnect)
    await close_hosts()


@asynccontextmanager
async def open_slurm_over_ssh(directory: Path) -> AsyncIterator[TargetTestbed]:
    env = (await asyncio.to_thread(get_shared_slurm)).env
    quick = {"timeouts": FAST_TIMEOUTS._asdict(), "stop_poll_interval_s": 0.1, "options": [], "env": env}
    async with open_ssh(directory, batch_system="slurm", **quick) as place:
        yield place


TARGETS = {"local": open_local, "slurm": open_slurm, "ssh": open_ssh, "slurm by ssh": open_slurm_over_ssh}
"""For each target, the context manager that provides its testbed in the test's temporary directory."""
MARKS = {"slurm": [pytest.mark.slurm], "ssh": [pytest.mark.ssh], "slurm by ssh": [pytest.mark.slurm, pytest.mark.ssh]}
"""The servers that each target needs."""


SAMPLE_SIZES = {"slurm": 25, "ssh": 15, "slurm by ssh": 8}
"""The number of tests to run on each of the slow targets."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run only a sample of the tests on the slow targets, and deselect the rest."""
    left_out = set()
    for name, number in SAMPLE_SIZES.items():
        its = [
            item for item in items if getattr(item, "callspec", None) and item.callspec.params.get("testbed") == name
        ]
        left_out |= set(its) - set(sample(its, number))
    config.hook.pytest_deselected(items=[item for item in items if item in left_out])
    items[:] = [item for item in items if item not in left_out]


@pytest.fixture(params=[pytest.param(name, marks=MARKS.get(name, ())) for name in TARGETS])
async def testbed(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[TargetTestbed]:
    async with TARGETS[request.param](tmp_path) as place:
        yield place
        await cancel_all(place.make_target())


@pytest.fixture
def target(testbed: TargetTestbed) -> Target:
    return testbed.make_target()


@pytest.fixture
def job(tmp_path: Path) -> Callable[..., Job]:
    def make(*argv: str, **fields) -> Job:
        return Job(argv=argv, directory=tmp_path / "run", env=ENV | fields.pop("env", {}), **fields)

    return make
