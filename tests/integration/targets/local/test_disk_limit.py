"""On a shared host, the runner of the job that fills a disk stops that job, and frees its files."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause
from warrener.core.system.host import get_uptime_s

pytestmark = pytest.mark.root

MIB = 1024**2
REASON = "the job was filling its worker's disk"
UNNAMED_FILE = (
    "import os, tempfile, time; f = tempfile.TemporaryFile(dir='.'); os.posix_fallocate(f.fileno(), 0, 39 << 20)"
)
GREEDY = {
    "one file": "cat /dev/zero > big; sleep 600",
    "many files": "mkdir -p a/b; while head -c 100000 /dev/zero > a/b/$((i += 1)); do :; done; sleep 600",
    "its log": "yes",
    "a deleted file": f'{sys.executable} -c "{UNNAMED_FILE}; time.sleep(600)"',
    "a job that succeeds at once": "fallocate -l 39MiB big",
}


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Provide a file system of 40 MiB, whose reserve is 2 MiB."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def create_worker(disk: Path, name: str = "worker") -> JobExecutorHarness:
    (disk / name).mkdir()
    return JobExecutorHarness(disk / name, is_shared=True)


@pytest.mark.parametrize("case", GREEDY)
async def test_job_that_fills_the_disk_fails_and_its_files_are_freed(case: str, disk: Path) -> None:
    worker = create_worker(disk)
    error = await worker.expect_failure(worker.make_assignment(GREEDY[case], lease_s=600))
    assert (error.cause, REASON in str(error), "2.1 MB must stay free" in str(error)) == (
        FailureCause.REJECTED,
        True,
        True,
    )
    assert shutil.disk_usage(disk).free > 30 * MIB


@pytest.mark.slow
async def test_larger_job_of_another_worker_survives(disk: Path) -> None:
    innocent = create_worker(disk, "innocent")
    script = (
        f"head -c 25M /dev/zero > big; touch {disk}/written; until [ -e {disk}/end ]; do echo >> big; sleep 0.1; done"
    )
    running = asyncio.create_task(innocent.executor.execute(innocent.make_assignment(script, lease_s=600)))
    await wait_until((disk / "written").exists)

    greedy = create_worker(disk, "greedy")
    script = "sleep 1; while head -c 200000 /dev/zero >> big; do sleep 0.01; done; sleep 600"
    assert REASON in str(await greedy.expect_failure(greedy.make_assignment(script, lease_s=600)))
    (disk / "end").touch()
    assert await running == {"exit_code": 0}


@pytest.mark.slow
async def test_suspended_job_is_stopped_without_its_worker(disk: Path) -> None:
    worker = create_worker(disk)
    worker.executor._starter._max_suspension_s = 600
    directory = await worker.start_and_abandon(f"fallocate -l 30MiB big; echo $$ > {disk}/pid; sleep 600", lease_s=3)
    (handle,) = await worker.target.list_jobs()

    async def has_written() -> bool:
        await worker.target.extend_lease(handle, get_uptime_s() + 1)
        return bool((disk / "pid").read_text())

    await wait_until(has_written, ignore=OSError)
    status = Path(f"/proc/{(disk / 'pid').read_text().strip()}/status")
    await wait_until(lambda: "(stopped)" in status.read_text())

    (disk / "other").write_bytes(bytes(9 * MIB))
    await wait_until((directory / "exit.json").exists, timeout_s=60)
    assert REASON in (directory / "exit.json").read_text()
    assert shutil.disk_usage(disk).free > 30 * MIB


async def test_small_job_succeeds_on_a_disk_that_was_low_already(disk: Path) -> None:
    (disk / "other").write_bytes(bytes(38 * MIB + MIB // 2))
    worker = create_worker(disk)
    assert await worker.executor.execute(worker.make_assignment("head -c 200K /dev/zero > a")) == {"exit_code": 0}


async def test_no_job_starts_while_half_of_the_reserve_is_used(disk: Path) -> None:
    (disk / "other").write_bytes(bytes(39 * MIB + MIB // 2))
    worker = create_worker(disk)
    worker.site.root.mkdir(exist_ok=True)
    assignment = worker.make_assignment()
    running = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: "no job starts below 1.0 MB" in str(assignment.progress))
    (disk / "other").unlink()
    assert await running == {"exit_code": 0}
