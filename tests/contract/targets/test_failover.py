"""A worker whose jobs are another's by now can change nothing at their place, and jobs that nobody keeps end."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.attempts import ENV, REF, end_all, end_of, is_running, shell
from tests.support.attempts import start as started_by
from tests.support.servers.sshd import SshServer
from tests.support.slurm import batch_target, shared_slurm
from tests.support.ssh import close_hosts, remote_target, shared_sshd
from warrener.core.errors import Fenced
from warrener.core.ids import AttemptRef
from warrener.targets.base import Job, JobFile, KeepersPlace, Postponed, Started, Target
from warrener.targets.failover import KeeperFolder


@dataclass(frozen=True)
class Seen:
    """A worker's view of the place."""

    target: Target
    place: KeepersPlace


def by_ssh(folder: Path) -> Seen:
    server = shared_sshd()
    target = remote_target(server.client, server.port, {"root": str(folder), "batch_system": ""})
    return Seen(target, target)


def by_slurm(folder: Path) -> Seen:
    keeper = KeeperFolder(folder / "keepers" / "hpc")
    return Seen(batch_target(folder, shared_slurm().env, keeper=keeper), keeper)


@pytest.fixture(params=[pytest.param(by_ssh, marks=pytest.mark.ssh), pytest.param(by_slurm, marks=pytest.mark.slurm)])
async def workers(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[Seen, Seen]]:
    """Lend two workers of one name."""
    earlier, later = (request.param(tmp_path / "site") for _ in range(2))
    yield earlier, later
    await end_all(later.target)
    await close_hosts()


async def test_a_worker_whose_name_was_taken_changes_nothing(workers: tuple[Seen, Seen], tmp_path: Path) -> None:
    earlier, later = workers
    job = Job(argv=shell("while [ ! -e go ]; do sleep 0.1; done"), folder=tmp_path / "run", env=ENV)
    assert await earlier.place.take(1)
    started = await started_by(earlier.target, job)
    assert await later.place.take(2)
    assert not await earlier.place.take(2)
    with pytest.raises(Fenced):
        await earlier.place.tell("still here")

    await earlier.target.end(started, "cancelled")
    await earlier.target.forget(started)
    answer = await earlier.target.start(AttemptRef(REF.run, 7, 1), job, note="note")
    assert isinstance(answer, Postponed)
    assert "another worker" in answer.why

    (found,) = await later.target.found()
    assert found.ref == started.ref
    assert is_running((await later.target.look([found], 0))[found.ref]) or isinstance(found, Started)
    (tmp_path / "run" / "go").touch()
    assert (await end_of(later.target, found)).stopped is None


@pytest.mark.usefixtures("sshd")
async def test_files_of_a_worker_whose_name_was_taken_are_refused(tmp_path: Path) -> None:
    earlier, later = by_ssh(tmp_path / "site").target, by_ssh(tmp_path / "site").target
    (tmp_path / "data").write_text("data")
    assert await earlier.take(1)
    assert await later.take(2)
    with (tmp_path / "data").open() as file, pytest.raises(TimeoutError):
        async with asyncio.timeout(1):  # its end is near, and no failure of the job
            await earlier.put(tmp_path / "run/files", JobFile("data", "file", 0o600, 4, "0" * 64), file.fileno(), print)
    assert not [*tmp_path.glob("run"), *tmp_path.glob("site/inputs")]
    await close_hosts()


@pytest.mark.parametrize("is_kept", [True, False])
async def test_a_job_ends_when_nobody_has_kept_it_for_long(tmp_path: Path, sshd: SshServer, *, is_kept: bool) -> None:
    said = {"root": str(tmp_path / "site"), "batch_system": "", "orphan_after_s": 1.5}
    target = remote_target(sshd.client, sshd.port, said)
    assert await target.take(1)
    await target.tell("0")
    started = await started_by(
        target, Job(argv=shell(f"sleep {7 if is_kept else 60}"), folder=tmp_path / "run", env=ENV)
    )
    ending = asyncio.create_task(end_of(target, started))
    count = 0
    while is_kept and not ending.done():
        await target.tell(str(count := count + 1))
        await asyncio.sleep(0.1)
    assert (await ending).stopped == (None if is_kept else "orphaned")
    await target.forget(started)
    await close_hosts()
