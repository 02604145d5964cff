"""Target contract: after a failover, the replaced worker is fenced. Jobs without an active worker are stopped."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.attempts import ENV, REF, cancel_all, is_running, shell, wait_for_end
from tests.support.attempts import start as started_by
from tests.support.servers.sshd import SshServer
from tests.support.slurm import get_shared_slurm, make_batch_target
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from warrener.core.errors import FencedError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import JobFile
from warrener.targets.base import FailoverStore, Job, JobHandle, JobPostponed, Target
from warrener.targets.failover import FailoverLeaseDirectory


@dataclass(frozen=True)
class WorkerView:
    """One worker's handles to the target and to the failover store."""

    target: Target
    place: FailoverStore


def by_ssh(directory: Path) -> WorkerView:
    server = get_shared_sshd()
    target = make_remote_target(server.client, server.port, {"root": str(directory), "batch_system": ""})
    return WorkerView(target, target)


def by_slurm(directory: Path) -> WorkerView:
    active_worker = FailoverLeaseDirectory(directory / "failover" / "hpc")
    return WorkerView(make_batch_target(directory, get_shared_slurm().env, failover_dir=active_worker), active_worker)


@pytest.fixture(params=[pytest.param(by_ssh, marks=pytest.mark.ssh), pytest.param(by_slurm, marks=pytest.mark.slurm)])
async def workers(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[WorkerView, WorkerView]]:
    """Provide two workers that have the same name."""
    earlier, later = (request.param(tmp_path / "site") for _ in range(2))
    yield earlier, later
    await cancel_all(later.target)
    await close_hosts()


async def test_replaced_worker_cannot_start_kill_or_clean_up_jobs(
    workers: tuple[WorkerView, WorkerView], tmp_path: Path
) -> None:
    earlier, later = workers
    job = Job(argv=shell("while [ ! -e go ]; do sleep 0.1; done"), directory=tmp_path / "run", env=ENV)
    assert await earlier.place.acquire(1)
    started = await started_by(earlier.target, job)
    assert await later.place.acquire(2)
    assert not await earlier.place.acquire(2)
    with pytest.raises(FencedError):
        await earlier.place.write_active_record("still here")

    await earlier.target.kill(started, "cancelled")
    await earlier.target.clean_up(started)
    answer = await earlier.target.start(AttemptRef(REF.run, 7, 1), job, metadata="note")
    assert isinstance(answer, JobPostponed)
    assert "another worker" in answer.reason

    (found,) = await later.target.list_jobs()
    assert found.ref == started.ref
    assert is_running((await later.target.poll([found], 0))[found.ref]) or isinstance(found, JobHandle)
    (tmp_path / "run" / "go").touch()
    assert (await wait_for_end(later.target, found)).stop_reason is None


@pytest.mark.usefixtures("sshd")
async def test_replaced_worker_cannot_upload_files(tmp_path: Path) -> None:
    earlier, later = by_ssh(tmp_path / "site").target, by_ssh(tmp_path / "site").target
    (tmp_path / "data").write_text("data")
    assert await earlier.acquire(1)
    assert await later.acquire(2)
    with (tmp_path / "data").open() as file, pytest.raises(TimeoutError):
        # The upload hangs instead of failing the job, because this worker is about to exit.
        async with asyncio.timeout(1):
            await earlier.upload(
                tmp_path / "run/files", JobFile("data", "file", 0o600, 4, "0" * 64), file.fileno(), print
            )
    assert not [*tmp_path.glob("run"), *tmp_path.glob("site/inputs")]
    await close_hosts()


@pytest.mark.parametrize("is_kept", [True, False])
async def test_job_is_stopped_as_orphaned_without_active_worker(
    tmp_path: Path, sshd: SshServer, *, is_kept: bool
) -> None:
    text = {"root": str(tmp_path / "site"), "batch_system": "", "orphan_after_s": 1.5}
    target = make_remote_target(sshd.client, sshd.port, text)
    assert await target.acquire(1)
    await target.write_active_record("0")
    started = await started_by(
        target, Job(argv=shell(f"sleep {7 if is_kept else 60}"), directory=tmp_path / "run", env=ENV)
    )
    ending = asyncio.create_task(wait_for_end(target, started))
    count = 0
    while is_kept and not ending.done():
        await target.write_active_record(str(count := count + 1))
        await asyncio.sleep(0.1)
    assert (await ending).stop_reason == (None if is_kept else "orphaned")
    await target.clean_up(started)
    await close_hosts()
