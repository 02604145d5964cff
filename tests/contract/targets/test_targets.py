"""Runs the conformance suite against the local, Slurm and SSH targets."""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import TargetTestbed, TargetTestSuite
from tests.support.slurm import FAST_TIMEOUTS, get_shared_slurm, make_batch_target
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from warrener.config.settings import Settings
from warrener.model.pilots import PilotConfig
from warrener.targets.local import LocalTarget
from warrener.targets.sandbox import Sandbox
from warrener_plugins.hpc.batch.adapter_code import pack_adapter
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem


@asynccontextmanager
async def open_local(directory: Path) -> AsyncIterator[TargetTestbed]:
    yield TargetTestbed(partial(LocalTarget, directory / "attempts"), without_descriptors)


class SandboxedTarget(LocalTarget):
    """Runs every job in a sandbox that can write the test's directory."""

    async def start(self, ref, job, *, metadata):
        sandbox = Sandbox(Settings()).build_command(writable=[self._attempts.parent])
        return await super().start(ref, replace(job, sandbox=sandbox), metadata=metadata)


@asynccontextmanager
async def open_sandbox(directory: Path) -> AsyncIterator[TargetTestbed]:
    yield TargetTestbed(partial(SandboxedTarget, directory / "attempts"))


@pytest.fixture(autouse=True)
def skip_ineffective_outage(request: pytest.FixtureRequest) -> None:
    if request.node.name == "test_unresponsive_target_reports_status_unknown[local-the same-60]":
        pytest.skip("the local target needs no further descriptor to wait for a job that it has started")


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


@asynccontextmanager
async def open_pilots(directory: Path) -> AsyncIterator[TargetTestbed]:
    server, at = await asyncio.to_thread(get_shared_slurm), directory / "site"
    pilots = PilotConfig(2, cpus=8, idle_s=1)
    yield TargetTestbed(partial(make_batch_target, at, server.env, pilots=pilots), partial(hide_directory, at))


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
    async with open_ssh(directory, batch_system=pack_adapter(SlurmBatchSystem), **quick) as testbed:
        yield testbed


TARGETS = {
    "local": open_local,
    "sandbox": open_sandbox,
    "slurm": open_slurm,
    "pilots": open_pilots,
    "ssh": open_ssh,
    "slurm over ssh": open_slurm_over_ssh,
}
"""For each target, the context manager that provides its testbed in the test's temporary directory."""
MARKS = {
    "sandbox": [pytest.mark.sandbox, pytest.mark.slow],
    "pilots": [pytest.mark.slurm],
    "slurm": [pytest.mark.slurm],
    "ssh": [pytest.mark.ssh],
    "slurm over ssh": [pytest.mark.slurm, pytest.mark.ssh],
}
"""The servers that each target needs."""


class TestTargets(TargetTestSuite):
    @pytest.fixture(params=[pytest.param(name, marks=MARKS.get(name, ())) for name in TARGETS])
    async def testbed(self, request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[TargetTestbed]:
        async with TARGETS[request.param](tmp_path) as testbed:
            yield testbed
