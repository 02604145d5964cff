"""Tests for `JobStatusPoller`, which polls a target for the status of all its jobs."""

from __future__ import annotations

import asyncio

import pytest

from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import JobActive, JobFinished, JobHandle, JobStatusUnknown
from warrener_services.job_submission.attempts import poller as watch_of_jobs
from warrener_services.job_submission.attempts.poller import JobStatusPoller


@pytest.fixture(autouse=True)
def without_batching(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_of_jobs, "COALESCE_WINDOW_S", 0)


class FakeTarget:
    """A target that reports the job states in `states`."""

    def __init__(self) -> None:
        self.states = {}
        self.polled = []
        self.changed = asyncio.Event()

    async def poll(self, jobs, within_s):
        self.polled.append({job.ref.n for job in jobs})
        await self.changed.wait()
        self.changed.clear()
        return {job.ref: self.states.get(job.ref.n, JobActive("running")) for job in jobs}

    async def extend_lease(self, job, lease_until_s) -> None:
        """Make this a local target."""

    async def set_states(self, **states) -> None:
        self.states |= {int(name[1:]): state for name, state in states.items()}
        self.changed.set()
        for _ in range(5):
            await asyncio.sleep(0)


def job(n: int) -> JobHandle:
    return JobHandle(AttemptRef(RunId("0123456789abcdef"), n, 1), "")


async def waiting(poller: JobStatusPoller, *numbers: int) -> list[asyncio.Task]:
    tasks = [asyncio.create_task(poller.wait_for_exit(job(n))) for n in numbers]
    for _ in range(5):
        await asyncio.sleep(0)
    return tasks


async def test_one_poll_covers_all_jobs():
    target = FakeTarget()
    first, second, third = await waiting(JobStatusPoller(target), 1, 2, 3)
    await target.set_states(j2=JobFinished(0, 1.0))
    assert (first.done(), second.result(), third.done()) == (False, JobFinished(0, 1.0), False)
    assert target.polled == [{1, 2, 3}, {1, 3}]
    await target.set_states(j1=JobFinished(1, 1.0), j3=JobFinished(3, 1.0))
    assert [first.result().exit_code, third.result().exit_code] == [1, 3]


async def test_new_job_is_polled_immediately():
    target = FakeTarget()
    poller = JobStatusPoller(target)
    await waiting(poller, 1)
    await waiting(poller, 2)
    assert target.polled[-1] == {1, 2}


async def test_unknown_status_does_not_end_job():
    target = FakeTarget()
    [task] = await waiting(JobStatusPoller(target), 1)
    await target.set_states(j1=JobStatusUnknown("no route to the host"))
    assert not task.done()
    await target.set_states(j1=JobFinished(0, 1.0))
    assert task.result() == JobFinished(0, 1.0)


async def test_cancelling_one_waiter_does_not_affect_another():
    target = FakeTarget()
    poller = JobStatusPoller(target)
    first, second = await waiting(poller, 1, 1)
    first.cancel()
    await target.set_states(j1=JobFinished(0, 1.0))
    assert second.result() == JobFinished(0, 1.0)


async def test_poll_exception_is_raised_to_all_waiters():
    class Broken(FakeTarget):
        async def poll(self, jobs, within_s):
            raise AttributeError("there is nobody to ask")

    for task in await waiting(JobStatusPoller(Broken()), 1, 2):
        with pytest.raises(AttributeError):
            await task


async def test_job_that_cannot_be_polled_does_not_affect_others():
    class Sore(FakeTarget):
        async def poll(self, jobs, within_s):
            if any(job.ref.n == 1 for job in jobs):
                raise OverflowError("it has written nonsense")
            return {job.ref: JobFinished(0, 1.0) for job in jobs}

    bad, good = await waiting(JobStatusPoller(Sore()), 1, 2)
    with pytest.raises(OverflowError):
        await bad
    assert await good == JobFinished(0, 1.0)
