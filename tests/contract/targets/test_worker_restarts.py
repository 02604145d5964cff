"""What every target promises of jobs whose worker ends, begins again, or asks twice."""

from __future__ import annotations

import asyncio
import signal
from multiprocessing import get_context

import pytest

from tests.support.attempts import REF, end_of, has_printed, is_running, printed, shell, soon, start, start_and_die
from warrener.core.ids import AttemptRef
from warrener.targets.base import Leased

NEXT = AttemptRef(REF.run, REF.n, REF.attempt + 1)


async def runs(target, job):
    """Count how often the job ran that leaves a line in `count`: another one, in the same folder, reads it."""
    started = await start(target, job("cat", "count"), ref=NEXT)
    await end_of(target, started)
    return (await printed(target, started))["stdout"].count("ran\n")


async def test_starting_twice_runs_once(target, job):
    work = job(*shell("echo ran >> count"))
    first, second = await asyncio.gather(start(target, work), start(target, work))
    await asyncio.gather(end_of(target, first), end_of(target, second))
    assert await end_of(target, await start(target, work)) == await end_of(target, first)
    assert await runs(target, job) == 1


async def test_several_lives_that_start_it_at_the_same_time_run_it_once(place, job):
    work, others = job(*shell("echo ran >> count")), [place.again() for _ in range(4)]
    started = await asyncio.gather(*(start(other, work) for other in others))
    for other, one in zip(others, started, strict=True):
        assert (await end_of(other, one)).exit_code == 0
    assert await runs(place.again(), job) == 1


async def test_another_life_finds_it_with_its_note_and_sees_it_run_and_end(place, job):
    note, work = '{"a": "ü"}', job(*shell("echo begun; sleep 60"))
    await has_printed(place.again(), await start(place.again(), work, note=note), "begun")
    later = place.again()
    [found] = await later.found()
    assert (found.ref, found.note) == (REF, note)
    if isinstance(later, Leased):
        assert found.lease_until_s == pytest.approx(soon(60), abs=30)
    else:
        assert found.lease_until_s is None
    assert is_running((await later.look([found], 0))[REF])
    assert (await printed(later, found))["stdout"] == "begun\n"
    await later.end(found, "cancelled")
    ended = await end_of(later, found)
    assert ended.stopped == "cancelled"
    [ended_one] = await place.again().found()
    assert await end_of(place.again(), ended_one) == ended


async def test_it_outlives_the_process_of_its_worker(place, job):
    worker = get_context("spawn").Process(target=start_and_die, args=(place.again, job(*shell("echo begun; sleep 60"))))
    worker.start()
    await asyncio.to_thread(worker.join)
    assert worker.exitcode == -signal.SIGKILL
    target = place.again()
    [found] = await target.found()
    await has_printed(target, found, "begun")
    assert is_running((await target.look([found], 0))[REF])


async def test_to_wait_no_longer_leaves_it_alone(target, job):
    started = await start(target, job(*shell("echo begun; sleep 60")))
    waiting = asyncio.create_task(end_of(target, started))
    await has_printed(target, started, "begun")
    waiting.cancel()
    await asyncio.wait({waiting})
    assert is_running((await target.look([started], 0))[REF])


async def test_nothing_is_found_of_what_was_forgotten(place, target, job):
    kept, gone = [await start(target, job("true"), ref=ref) for ref in (REF, NEXT)]
    await end_of(target, gone)
    await target.forget(gone)
    assert [one.ref for one in await target.found()] == [kept.ref]
    assert [one.ref for one in await place.again().found()] == [kept.ref]
