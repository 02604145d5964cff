"""The watch over the jobs of a target."""

from __future__ import annotations

import asyncio

import pytest

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import JobActive, JobFinished, JobHandle, JobStatusUnknown
from warrener_services.job_submission import poller as watch_of_jobs
from warrener_services.job_submission.poller import JobStatusPoller


@pytest.fixture(autouse=True)
def without_batching(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_of_jobs, "COALESCE_WINDOW_S", 0)


class Site:
    """A target of which only the looks are asked for; `states` is what it says."""

    def __init__(self) -> None:
        self.states = {}
        self.polled = []
        self.changed = asyncio.Event()

    async def poll(self, jobs, within_s):
        self.polled.append({job.ref.n for job in jobs})
        await self.changed.wait()
        self.changed.clear()
        return {job.ref: self.states.get(job.ref.n, JobActive("running")) for job in jobs}

    async def set_states(self, **states) -> None:
        self.states |= {int(name[1:]): state for name, state in states.items()}
        self.changed.set()
        for _ in range(5):
            await asyncio.sleep(0)


def job(n: int) -> JobHandle:
    return JobHandle(AttemptRef(RunId("0123456789abcdef"), n, 1), "")


async def waiting(watch: JobStatusPoller, *numbers: int) -> list[asyncio.Task]:
    tasks = [asyncio.create_task(watch.wait_for_exit(job(n))) for n in numbers]
    for _ in range(5):
        await asyncio.sleep(0)
    return tasks


async def test_one_question_serves_all():
    site = Site()
    first, second, third = await waiting(JobStatusPoller(site), 1, 2, 3)
    await site.set_states(j2=JobFinished(0, 1.0))
    assert (first.done(), second.result(), third.done()) == (False, JobFinished(0, 1.0), False)
    assert site.polled == [{1, 2, 3}, {1, 3}]
    await site.set_states(j1=JobFinished(1, 1.0), j3=JobFinished(3, 1.0))
    assert [first.result().exit_code, third.result().exit_code] == [1, 3]


async def test_a_later_job_is_asked_for_at_once():
    site = Site()
    watch = JobStatusPoller(site)
    await waiting(watch, 1)
    await waiting(watch, 2)
    assert site.polled[-1] == {1, 2}


async def test_no_answer_is_no_end():
    site = Site()
    [task] = await waiting(JobStatusPoller(site), 1)
    await site.set_states(j1=JobStatusUnknown("no route to the host"))
    assert not task.done()
    await site.set_states(j1=JobFinished(0, 1.0))
    assert task.result() == JobFinished(0, 1.0)


async def test_two_may_wait_for_one_and_give_up():
    site = Site()
    watch = JobStatusPoller(site)
    first, second = await waiting(watch, 1, 1)
    first.cancel()
    await site.set_states(j1=JobFinished(0, 1.0))
    assert second.result() == JobFinished(0, 1.0)


async def test_a_look_that_breaks_is_told_to_all_who_wait():
    class Broken(Site):
        async def poll(self, jobs, within_s):
            raise AttributeError("there is nobody to ask")

    for task in await waiting(JobStatusPoller(Broken()), 1, 2):
        with pytest.raises(AttributeError):
            await task


async def test_a_job_that_cannot_be_looked_at_harms_no_other():
    class Sore(Site):
        async def poll(self, jobs, within_s):
            if any(job.ref.n == 1 for job in jobs):
                raise OverflowError("it has written nonsense")
            return {job.ref: JobFinished(0, 1.0) for job in jobs}

    bad, good = await waiting(JobStatusPoller(Sore()), 1, 2)
    with pytest.raises(OverflowError):
        await bad
    assert await good == JobFinished(0, 1.0)
