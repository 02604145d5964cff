"""What many jobs that wait cost their target."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.job_executor_harness import Worker
from tests.support.waiting import until
from warrener.targets.base import NEVER_BEGAN, Lost, Seen, Started
from warrener_services.job_submission import executor


class Queue:
    """A target that takes jobs when a test says so. They wait there until they are ended."""

    def __init__(self, end: Lost = NEVER_BEGAN) -> None:
        self.takes = asyncio.Event()
        self.asked, self.states, self._end = [], {}, end
        self.record = Mock(**{"read.return_value": (), "progress.return_value": ""})

    async def start(self, ref, job, *, note):
        self.asked.append(ref.attempt)
        await self.takes.wait()
        return Started(ref, note)

    async def look(self, jobs, within_s):
        return {job.ref: self.states.get(job.ref, Seen("waiting", "held")) for job in jobs}

    async def end(self, job, reason):
        self.states[job.ref] = self._end

    def recorded(self, job):
        return self.record


async def test_starts_take_turns_and_one_that_is_stopped_meanwhile_never_reaches_the_target(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "MOST_STARTS", 2)
    queue = Queue()
    worker = Worker(tmp_path, target=queue)
    assignments = {n: worker.assignment(attempt=n) for n in range(1, 5)}
    tasks = {n: asyncio.create_task(worker.performer.perform(one)) for n, one in assignments.items()}
    try:
        await until(lambda: len(worker.performer._redactions) == 4 and len(queue.asked) >= 2)
        stopped, last = tasks.keys() - queue.asked
        assignments[stopped].stop = "cancelled"
        tasks[stopped].cancel()
        await until(tasks[stopped].done)
    finally:
        queue.takes.set()
    await until(lambda: last in queue.asked)
    assert stopped not in queue.asked
    for n, task in tasks.items():
        assignments[n].stop = "cancelled"
        task.cancel()
    await asyncio.wait(tasks.values())


@pytest.mark.parametrize(("end", "is_read"), [(NEVER_BEGAN, False), (Lost("its node has failed"), True)])
async def test_the_record_of_a_cancelled_job_is_read_unless_it_never_began(
    end: Lost, is_read: bool, tmp_path: Path
) -> None:
    queue = Queue(end)
    worker = Worker(tmp_path, target=queue)
    assignment = worker.assignment()
    task = asyncio.create_task(worker.performer.perform(assignment))
    await until(lambda: queue.asked)
    assignment.stop = "cancelled"
    task.cancel()
    queue.takes.set()
    await asyncio.wait({task})
    assert task.cancelled()
    assert queue.record.read.called == is_read
