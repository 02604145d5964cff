"""The watch over the jobs of a target."""

from __future__ import annotations

import asyncio

import pytest

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import CannotTell, Ended, Seen, Started
from warrener_services.job_submission import poller as watch_of_jobs
from warrener_services.job_submission.poller import Watch


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_of_jobs, "TOGETHER_S", 0)


class Site:
    """A target of which only the looks are asked for; `states` is what it says."""

    def __init__(self) -> None:
        self.states = {}
        self.asked = []
        self.news = asyncio.Event()

    async def look(self, jobs, within_s):
        self.asked.append({job.ref.n for job in jobs})
        await self.news.wait()
        self.news.clear()
        return {job.ref: self.states.get(job.ref.n, Seen("running")) for job in jobs}

    async def says(self, **states) -> None:
        self.states |= {int(name[1:]): state for name, state in states.items()}
        self.news.set()
        for _ in range(5):
            await asyncio.sleep(0)


def job(n: int) -> Started:
    return Started(AttemptRef(RunId("0123456789abcdef"), n, 1), "")


async def waiting(watch: Watch, *numbers: int) -> list[asyncio.Task]:
    tasks = [asyncio.create_task(watch.end_of(job(n))) for n in numbers]
    for _ in range(5):
        await asyncio.sleep(0)
    return tasks


async def test_one_question_serves_all():
    site = Site()
    first, second, third = await waiting(Watch(site), 1, 2, 3)
    await site.says(j2=Ended(0, 1.0))
    assert (first.done(), second.result(), third.done()) == (False, Ended(0, 1.0), False)
    assert site.asked == [{1, 2, 3}, {1, 3}]
    await site.says(j1=Ended(1, 1.0), j3=Ended(3, 1.0))
    assert [first.result().exit_code, third.result().exit_code] == [1, 3]


async def test_a_later_job_is_asked_for_at_once():
    site = Site()
    watch = Watch(site)
    await waiting(watch, 1)
    await waiting(watch, 2)
    assert site.asked[-1] == {1, 2}


async def test_no_answer_is_no_end():
    site = Site()
    [task] = await waiting(Watch(site), 1)
    await site.says(j1=CannotTell("no route to the host"))
    assert not task.done()
    await site.says(j1=Ended(0, 1.0))
    assert task.result() == Ended(0, 1.0)


async def test_two_may_wait_for_one_and_give_up():
    site = Site()
    watch = Watch(site)
    first, second = await waiting(watch, 1, 1)
    first.cancel()
    await site.says(j1=Ended(0, 1.0))
    assert second.result() == Ended(0, 1.0)


async def test_a_look_that_breaks_is_told_to_all_who_wait():
    class Broken(Site):
        async def look(self, jobs, within_s):
            raise AttributeError("there is nobody to ask")

    for task in await waiting(Watch(Broken()), 1, 2):
        with pytest.raises(AttributeError):
            await task


async def test_a_job_that_cannot_be_looked_at_harms_no_other():
    class Sore(Site):
        async def look(self, jobs, within_s):
            if any(job.ref.n == 1 for job in jobs):
                raise OverflowError("it has written nonsense")
            return {job.ref: Ended(0, 1.0) for job in jobs}

    bad, good = await waiting(Watch(Sore()), 1, 2)
    with pytest.raises(OverflowError):
        await bad
    assert await good == Ended(0, 1.0)
