"""The targets that the suite runs on; a new one has its entry in `TARGETS`, and nothing else to write."""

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

from tests.support.attempts import ENV, end_all
from tests.support.sampling import some
from tests.support.slurm import QUICK, batch_target, shared_slurm
from tests.support.ssh import close_hosts, remote_target, shared_sshd
from warrener.targets.base import Job, Target
from warrener.targets.local import LocalTarget


@dataclass(frozen=True)
class Place:
    """A target and what the suite does with it. It is asked itself whether it is `Leased`."""

    again: Callable[[], Target]
    """Make the target, each time as another life of its worker does; also in another process, so it is no lambda."""
    silent: Callable[[], AbstractContextManager[None]]
    """Let it not answer for a while."""


@asynccontextmanager
async def local(folder: Path) -> AsyncIterator[Place]:
    yield Place(partial(LocalTarget, folder / "attempts"), without_descriptors)


@contextmanager
def without_descriptors() -> Iterator[None]:
    """Let this process open nothing more."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.dup(0)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@asynccontextmanager
async def slurm(folder: Path) -> AsyncIterator[Place]:
    server = await asyncio.to_thread(shared_slurm)
    at = folder / "site"
    yield Place(partial(batch_target, at, server.env), partial(out_of_reach, at))


@contextmanager
def out_of_reach(folder: Path) -> Iterator[None]:
    """Let a shared file system be gone for a while."""
    away = folder.rename(folder.with_name("away"))
    try:
        yield
    finally:
        away.rename(folder)


@asynccontextmanager
async def ssh(folder: Path, **said: Any) -> AsyncIterator[Place]:
    """Lend the targets of an SSH host, which is this one."""
    server = shared_sshd()
    settings = {"root": str(folder / "site"), "batch_system": "", **said}

    @contextmanager
    def away() -> Iterator[None]:
        server.drop()
        try:
            yield
        finally:
            server.start()

    yield Place(partial(remote_target, server.client, server.port, settings), away)
    await close_hosts()


@asynccontextmanager
async def slurm_by_ssh(folder: Path) -> AsyncIterator[Place]:
    env = (await asyncio.to_thread(shared_slurm)).env
    quick = {"patience": QUICK._asdict(), "heeds_s": 0.1, "options": [], "env": env}
    async with ssh(folder, batch_system="slurm", **quick) as place:
        yield place


TARGETS = {"local": local, "slurm": slurm, "ssh": ssh, "slurm by ssh": slurm_by_ssh}
"""What lends each target, given a folder of the test."""
MARKS = {"slurm": [pytest.mark.slurm], "ssh": [pytest.mark.ssh], "slurm by ssh": [pytest.mark.slurm, pytest.mark.ssh]}
"""The servers that each target needs."""


SAMPLED = {"slurm": 25, "ssh": 15, "slurm by ssh": 8}
"""How many tests run on the targets that take long."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave some tests of the slow targets out."""
    left_out = set()
    for name, number in SAMPLED.items():
        its = [item for item in items if getattr(item, "callspec", None) and item.callspec.params.get("place") == name]
        left_out |= set(its) - set(some(its, number))
    config.hook.pytest_deselected(items=[item for item in items if item in left_out])
    items[:] = [item for item in items if item not in left_out]


@pytest.fixture(params=[pytest.param(name, marks=MARKS.get(name, ())) for name in TARGETS])
async def place(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Place]:
    async with TARGETS[request.param](tmp_path) as place:
        yield place
        await end_all(place.again())


@pytest.fixture
def target(place: Place) -> Target:
    return place.again()


@pytest.fixture
def job(tmp_path: Path) -> Callable[..., Job]:
    def make(*argv: str, **fields) -> Job:
        return Job(argv=argv, folder=tmp_path / "run", env=ENV | fields.pop("env", {}), **fields)

    return make
