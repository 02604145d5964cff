"""Target contract: after a failover, the replaced worker is fenced. Jobs without an active worker are stopped."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from tests.contract.suites.targets import (
    ENV,
    REF,
    FailoverStoreTestSuite,
    WorkerFactory,
    shell,
    start_job,
    wait_for_end,
)
from tests.support.servers.sshd import SshServer
from tests.support.slurm import get_shared_slurm, make_batch_target
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from warrener.files.workspace import WorkspacePlan
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import FailoverStore, Job, Target
from warrener_plugins.hpc.remote.target import RemoteTarget


def make_ssh_worker(directory: Path) -> tuple[RemoteTarget, RemoteTarget]:
    server = get_shared_sshd()
    target = make_remote_target(server.client, server.port, {"root": str(directory), "batch_system": ""})
    return target, target


def make_slurm_worker(directory: Path) -> tuple[Target, FailoverStore]:
    store = FailoverLeaseDirectory(directory / "failover" / "hpc")
    return make_batch_target(directory, get_shared_slurm().env, failover_dir=store), store


class TestFailover(FailoverStoreTestSuite):
    @pytest.fixture(
        params=[
            pytest.param(make_ssh_worker, marks=pytest.mark.ssh),
            pytest.param(make_slurm_worker, marks=pytest.mark.slurm),
        ]
    )
    async def make_worker(self, request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[WorkerFactory]:
        yield partial(request.param, tmp_path / "site")
        await close_hosts()


@pytest.mark.usefixtures("sshd")
async def test_replaced_worker_cannot_change_the_directory_of_a_job(tmp_path: Path) -> None:
    earlier, later = make_ssh_worker(tmp_path / "site")[0], make_ssh_worker(tmp_path / "site")[0]
    assert await earlier.acquire(1)
    assert await later.acquire(2)
    await later.call_for_files("fill", ref=REF, project="p", owner="", plan=WorkspacePlan())
    await earlier.call_for_files("remove", ref=REF)
    with pytest.raises(
        TimeoutError
    ):  # The call hangs instead of failing the job, because this worker is about to exit.
        await asyncio.wait_for(earlier.call_for_files("fill", ref=REF._replace(n=7), project="p", owner="", plan=[]), 1)
    assert [path.name for path in tmp_path.glob("site/work/[!.]*")] == [REF.file_name]
    await close_hosts()


@pytest.mark.parametrize("has_worker", [True, False])
async def test_job_is_stopped_as_orphaned_without_active_worker(
    tmp_path: Path, sshd: SshServer, *, has_worker: bool
) -> None:
    options = {"root": str(tmp_path / "site"), "batch_system": "", "orphan_after_s": 1.5}
    target = make_remote_target(sshd.client, sshd.port, options)
    assert await target.acquire(1)
    await target.write_active_record("0")
    started = await start_job(
        target, Job(argv=shell(f"sleep {7 if has_worker else 60}"), directory=tmp_path / "run", env=ENV)
    )
    ending = asyncio.create_task(wait_for_end(target, started))
    count = 0
    while has_worker and not ending.done():
        await target.write_active_record(str(count := count + 1))
        await asyncio.sleep(0.1)
    assert (await ending).stop_reason == (None if has_worker else "orphaned")
    await target.clean_up(started)
    await close_hosts()
