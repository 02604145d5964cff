"""Jobs that attack their worker. `scripts/chaos hostile` runs the same jobs against a full installation."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from tests.chaos.campaigns.hostile import JOBS
from tests.support.job_executor_harness import JobExecutorHarness, find_commands_with_env
from tests.support.waiting import wait_until
from warrener.core.errors import TaskFailedError


@pytest.mark.sampled
@pytest.mark.parametrize("name", JOBS)
async def test_job_attacking_its_runner_does_not_block_other_jobs(name: str, tmp_path: Path) -> None:
    worker, mark = JobExecutorHarness(tmp_path), tmp_path / "found"
    hostile = worker.make_assignment(JOBS[name], env={"FOUND": str(mark)}, timeout_s=20)
    execution = asyncio.create_task(worker.executor.execute(hostile))
    await wait_until(lambda: mark.exists() or execution.done())
    assert mark.exists(), "it did not find the directory of its attempt"
    assert await worker.executor.execute(worker.make_assignment(attempt=2)) == {"exit_code": 0}
    if name == "its runner frozen":  # Only the worker can kill this job, and it would wait for the timeout.
        hostile.stop_reason = "cancelled"
        execution.cancel()
    with suppress(TaskFailedError, asyncio.CancelledError):
        await execution
    assert find_commands_with_env(str(mark)) == []
