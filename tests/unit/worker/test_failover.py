"""Tests for failover between workers that share a name and a target. One is active, and the others are on standby."""

from __future__ import annotations

import asyncio
import errno
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.contract.suites.targets import REF
from tests.support.waiting import wait_until
from warrener.core.clock import SystemClock
from warrener.core.errors import FencedError
from warrener.messages.heartbeats import MAX_STANDBY_HOSTS, EndedWorkerInstance
from warrener.model.ids import InstanceId
from warrener.targets import active_worker_lease
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.processes import ProcessIdentity
from warrener.worker.standby_takeover import WorkerFailoverCoordinator, WorkerFailoverLeaseRecord

LEASE_S = 0.6


class CuttableFailoverStore(FailoverLeaseDirectory):
    """A lease directory whose writes block while `open` is cleared, which simulates a lost connection."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.open = asyncio.Event()
        self.open.set()

    async def write_active_record(self, payload: str) -> Sequence[str]:
        await self.open.wait()
        return await super().write_active_record(payload)


def make_failover(
    lease_dir: FailoverLeaseDirectory, host: str = "one", lease_s: float = LEASE_S
) -> WorkerFailoverCoordinator:
    return WorkerFailoverCoordinator(lease_dir, SystemClock(), name="hpc", host=host, lease_s=lease_s)


@asynccontextmanager
async def run_standby(
    lease_dir: FailoverLeaseDirectory, host: str = "two"
) -> AsyncIterator[tuple[WorkerFailoverCoordinator, asyncio.Event]]:
    """Start a standby worker, and yield it with an event that is set when it becomes active."""
    other, became_active = make_failover(lease_dir, host), asyncio.Event()

    async def hold() -> None:
        async with other.hold_active_role():
            became_active.set()
            await asyncio.Event().wait()

    holding = asyncio.create_task(hold())
    try:
        yield other, became_active
    finally:
        holding.cancel()
        await asyncio.wait({holding})


async def test_standby_waits_for_active_worker_and_role_is_free_immediately_after_exit(tmp_path: Path) -> None:
    first = make_failover(CuttableFailoverStore(tmp_path / "hpc"), lease_s=30)
    # This is a third of the lease, so the test fails if anything waits for the lease to expire.
    async with asyncio.timeout(10):
        async with (
            first.hold_active_role(),
            run_standby(FailoverLeaseDirectory(tmp_path / "hpc")) as (_, became_active),
        ):
            await wait_until(lambda: list((tmp_path / "hpc" / "standbys").glob("two")))
            await first._renew()
            assert first.get_standby_hosts() == ["two"]
            assert first.has_valid_lease()
            assert not became_active.is_set()
        async with make_failover(FailoverLeaseDirectory(tmp_path / "hpc")).hold_active_role():
            pass


@pytest.mark.slow
async def test_disconnected_worker_loses_lease_before_standby_takes_over(tmp_path: Path) -> None:
    lease_dir, lost = CuttableFailoverStore(tmp_path / "hpc"), []
    first = make_failover(lease_dir)

    async def fall_silent() -> None:
        async with (
            first.hold_active_role(lambda: lost.append("its name")),
            run_standby(FailoverLeaseDirectory(tmp_path / "hpc")) as (other, became_active),
        ):
            lease_dir.open.clear()
            await wait_until(lambda: not first.has_valid_lease())
            assert not became_active.is_set()
            await became_active.wait()
            await wait_until(other.has_valid_lease)
            lease_dir.open.set()
            await asyncio.Event().wait()

    with pytest.raises(FencedError, match="another worker named hpc has taken over this worker's jobs"):
        await fall_silent()
    assert lost == ["its name"]
    assert not first.has_valid_lease()


async def test_new_active_worker_inherits_tokens_of_previous_instances(tmp_path: Path) -> None:
    instances = [
        EndedWorkerInstance(run=REF.run, n=n, attempt=1, instance_id=InstanceId(f"b{n}"), token="a" * 32)
        for n in range(2)
    ]
    for instance in instances:
        one = make_failover(FailoverLeaseDirectory(tmp_path / "hpc"))
        async with one.hold_active_role():
            await one.create_spool(tmp_path / "lost disk" / instance.instance_id).save_instance(instance)
    last = make_failover(FailoverLeaseDirectory(tmp_path / "hpc"))
    async with last.hold_active_role():
        spool = last.create_spool(tmp_path / "new disk")
        assert await spool.list_instances() == instances
        await spool.delete_instances([instance.instance_id for instance in instances])
        assert await spool.list_instances() == []


async def test_exited_process_on_same_host_is_detected(tmp_path: Path) -> None:
    lease_dir = FailoverLeaseDirectory(tmp_path / "hpc")
    one = make_failover(lease_dir, lease_s=30)
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    async with one.hold_active_role():
        text = one._record.model_copy(update={"process": tuple(ProcessIdentity(dead.pid, "1", one._record.process[2]))})
        assert text.has_exited
        assert not one._record.has_exited
        # The state of a process in another PID namespace is unknown.
        assert not text.model_copy(update={"pid_namespace": 1}).has_exited


async def test_active_worker_keeps_heartbeating_on_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    lease_dir = FailoverLeaseDirectory(tmp_path / "hpc")
    async with make_failover(lease_dir, lease_s=30).hold_active_role():
        await wait_until(lease_dir.heartbeat_file.exists)
        with monkeypatch.context() as patch:
            patch.setattr(active_worker_lease, "write_atomically", refuse)
            patch.setattr(Path, "mkdir", refuse)
            before = await lease_dir.read_active_record("two")
            await lease_dir.write_active_record("more")
            after = await lease_dir.read_active_record("two")
            assert not lease_dir.is_fenced()
        assert before.payload != after.payload
        assert WorkerFailoverLeaseRecord.parse(before.payload) == WorkerFailoverLeaseRecord.parse(after.payload)
        assert WorkerFailoverLeaseRecord.parse(after.payload).token == 1


async def test_only_one_of_many_workers_acquires_each_token(tmp_path: Path) -> None:
    lease_dirs = [FailoverLeaseDirectory(tmp_path / "hpc") for _ in range(20)]
    for token in range(1, 6):
        assert sum(await asyncio.gather(*(lease_dir.acquire(token) for lease_dir in lease_dirs))) == 1
        assert sum(not lease_dir.is_fenced() for lease_dir in lease_dirs if lease_dir.token) == 1


def test_unreadable_record_does_not_count_as_exited(tmp_path: Path) -> None:
    assert not WorkerFailoverLeaseRecord(token=-1).has_exited


@pytest.mark.slow
@pytest.mark.parametrize("args", ["", '{"token": 1, "lease_s": 99999}'])
async def test_files_planted_by_job_do_not_prevent_becoming_active(args: str, tmp_path: Path) -> None:
    directory = tmp_path / "hpc"
    (directory / "007").mkdir(parents=True)
    (directory / "٣").mkdir()
    if args:
        (directory / "1").mkdir()
        (directory / "heartbeat").write_text(args)
    else:
        (directory / "heartbeat").mkdir()
    one = make_failover(FailoverLeaseDirectory(directory))
    async with asyncio.timeout(20), one.hold_active_role():
        await wait_until(one.has_valid_lease)


async def test_standby_host_list_is_bounded_and_skips_invalid_names(tmp_path: Path) -> None:
    standby_dir = tmp_path / "standbys"
    standby_dir.mkdir()
    for name in (*(f"host-{n}" for n in range(150)), "x" * 250, "no\udcfftext"):
        (standby_dir / name).touch()
    one = make_failover(FailoverLeaseDirectory(tmp_path))
    async with asyncio.timeout(20), one.hold_active_role():
        await wait_until(one.has_valid_lease)
        hosts = one.get_standby_hosts()
        assert len(hosts) == MAX_STANDBY_HOSTS
        assert all(host.startswith("host-") for host in hosts)


async def test_concurrent_threads_share_read_of_token_but_not_earlier_one(tmp_path: Path) -> None:
    reads = []
    waiting = []
    proceed = threading.Event()
    proceed.set()

    class Slow(FailoverLeaseDirectory):
        def _list_tokens(self) -> list[int]:
            reads.append(tokens := super()._list_tokens())
            proceed.wait(30)
            return tokens

    class ObservedLock(threading.Semaphore):
        def __enter__(self, *_: object) -> bool:  # type: ignore[override]
            waiting.append(None)
            return self.acquire()

    first = Slow(tmp_path)
    assert await first.acquire(1)
    first._read_lock = ObservedLock()  # type: ignore[assignment]
    proceed.clear()
    earlier = asyncio.create_task(asyncio.to_thread(first.is_fenced))
    await wait_until(lambda: len(reads) == 2)
    assert await FailoverLeaseDirectory(tmp_path).acquire(2)
    late = asyncio.gather(*(asyncio.to_thread(first.is_fenced) for _ in range(3)))
    await wait_until(lambda: len(waiting) == 4)
    proceed.set()
    assert (await earlier, await late, reads) == (False, [True] * 3, [[1], [1], [2]])


async def test_concurrent_callers_share_fencing_check_but_not_earlier_one(tmp_path: Path) -> None:
    polls, proceed = [], threading.Event()

    class Slow(FailoverLeaseDirectory):
        def is_fenced(self) -> bool:
            polls.append(is_fenced := super().is_fenced())
            proceed.wait(30)
            return is_fenced

    first = Slow(tmp_path)
    assert await first.acquire(1)
    earlier = asyncio.gather(*(first.is_fenced_now() for _ in range(3)))
    await wait_until(lambda: polls)
    assert await FailoverLeaseDirectory(tmp_path).acquire(2)
    late = asyncio.gather(*(first.is_fenced_now() for _ in range(3)))
    await asyncio.sleep(0)
    proceed.set()
    assert (await earlier, await late, polls) == ([False] * 3, [True] * 3, [False, True])
