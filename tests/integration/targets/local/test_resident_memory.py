"""Without a cgroup, `memory` limits what a cgroup would count: the resident memory of all processes together."""

from __future__ import annotations

import sys

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import FailureCause

WITHIN_100_MIB = {
    "unused pages": "data = mmap.mmap(-1, 2000 * M, mmap.MAP_PRIVATE)",
    "pages shared by forks": "data = b'x' * (60 * M); os.fork(); os.fork()",
    "subprocesses": "data = b'x' * (60 * M); [subprocess.run('true') for _ in range(100)]",
    "a mapped file": "f = open('f', 'w+b'); f.truncate(150 * M); data = mmap.mmap(f.fileno(), 0); data[::4096]",
}
ABOVE_100_MIB = {
    "one process": "data = b'x' * (150 * M)",
    "four processes": "os.fork(); os.fork(); data = b'x' * (40 * M)",
    "shared memory": "data = mmap.mmap(-1, 150 * M); data[::4096]",
}


def make_job(worker, code, sleep_s):
    program = f"import mmap, os, subprocess, time; M = 2**20; {code}; time.sleep({sleep_s})"
    return worker.make_assignment(f'{sys.executable} -c "{program}" || true', resources={"memory": "100MiB"})


@pytest.mark.slow
@pytest.mark.parametrize("case", WITHIN_100_MIB)
async def test_job_within_its_memory_succeeds(case, tmp_path):
    worker = JobExecutorHarness(tmp_path)
    assert await worker.executor.execute(make_job(worker, WITHIN_100_MIB[case], 0.7)) == {"exit_code": 0}
    assert worker.output["stderr"] == ""


@pytest.mark.slow
@pytest.mark.parametrize("case", ABOVE_100_MIB)
async def test_job_above_its_memory_fails_with_oom(case, tmp_path):
    worker = JobExecutorHarness(tmp_path)
    assert (await worker.expect_failure(make_job(worker, ABOVE_100_MIB[case], 60))).cause is FailureCause.OOM
