"""Tests that the job executor limits the load that many queued jobs put on their target."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.targets.base import NEVER_STARTED, JobActive, JobHandle, JobLost
from warrener_services.job_submission import executor


class QueueingTarget:
    """A target that accepts jobs once `takes` is set. The jobs then stay queued until they are killed."""

    def __init__(self, end: JobLost = NEVER_STARTED) -> None:
        self.takes = asyncio.Event()
        self.calls, self.states, self._end = [], {}, end
        self.record = Mock(**{"read.return_value": (), "read_progress.return_value": ""})

    async def start(self, ref, job, *, metadata):
        self.calls.append(ref.attempt)
        await self.takes.wait()
        return JobHandle(ref, metadata)

    async def poll(self, jobs, timeout_s):
        return {job.ref: self.states.get(job.ref, JobActive("queued", "held")) for job in jobs}

    async def kill(self, job, reason):
        self.states[job.ref] = self._end

    def open_output(self, job):
        return self.record


async def test_starts_are_limited_and_job_cancelled_while_waiting_is_never_submitted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "MAX_CONCURRENT_STARTS", 2)
    queue = QueueingTarget()
    worker = JobExecutorHarness(tmp_path, target=queue)
    assignments = {n: worker.make_assignment(attempt=n) for n in range(1, 5)}
    tasks = {n: asyncio.create_task(worker.executor.execute(assignment)) for n, assignment in assignments.items()}
    try:
        await wait_until(lambda: len(worker.executor._redactors) == 4 and len(queue.calls) >= 2)
        stopped, last = tasks.keys() - queue.calls
        assignments[stopped].stop_reason = "cancelled"
        tasks[stopped].cancel()
        await wait_until(tasks[stopped].done)
    finally:
        queue.takes.set()
    await wait_until(lambda: last in queue.calls)
    assert stopped not in queue.calls
    for n, task in tasks.items():
        assignments[n].stop_reason = "cancelled"
        task.cancel()
    await asyncio.wait(tasks.values())


@pytest.mark.parametrize(("end", "is_read"), [(NEVER_STARTED, False), (JobLost("its node has failed"), True)])
async def test_output_of_cancelled_job_is_read_only_if_job_started(end: JobLost, is_read: bool, tmp_path: Path) -> None:
    queue = QueueingTarget(end)
    worker = JobExecutorHarness(tmp_path, target=queue)
    assignment = worker.make_assignment()
    task = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: queue.calls)
    assignment.stop_reason = "cancelled"
    task.cancel()
    queue.takes.set()
    await asyncio.wait({task})
    assert task.cancelled()
    assert queue.record.read.called == is_read
