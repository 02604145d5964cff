"""Target contract: jobs whose worker exits, restarts, or starts the same job twice."""

from __future__ import annotations

import asyncio
import signal
from multiprocessing import get_context

import pytest

from tests.support.attempts import (
    REF,
    get_deadline_s,
    is_running,
    read_output,
    shell,
    start,
    start_and_die,
    wait_for_end,
    wait_for_output,
)
from warrener.core.ids import AttemptRef
from warrener.targets.base import LeaseEnforcingTarget

NEXT = AttemptRef(REF.run, REF.n, REF.attempt + 1)


async def runs(target, job):
    """Return how often a job appended its line to `count`. A second job in the same directory reads the file."""
    started = await start(target, job("cat", "count"), ref=NEXT)
    await wait_for_end(target, started)
    return (await read_output(target, started))["stdout"].count("ran\n")


async def test_job_started_twice_runs_once(target, job):
    work = job(*shell("echo ran >> count"))
    first, second = await asyncio.gather(start(target, work), start(target, work))
    await asyncio.gather(wait_for_end(target, first), wait_for_end(target, second))
    assert await wait_for_end(target, await start(target, work)) == await wait_for_end(target, first)
    assert await runs(target, job) == 1


async def test_job_started_concurrently_by_several_worker_instances_runs_once(testbed, job):
    work, others = job(*shell("echo ran >> count")), [testbed.make_target() for _ in range(4)]
    started = await asyncio.gather(*(start(other, work) for other in others))
    for other, one in zip(others, started, strict=True):
        assert (await wait_for_end(other, one)).exit_code == 0
    assert await runs(testbed.make_target(), job) == 1


async def test_restarted_worker_finds_job_with_metadata_and_can_poll_and_kill_it(testbed, job):
    note, work = '{"a": "ü"}', job(*shell("echo begun; sleep 60"))
    await wait_for_output(testbed.make_target(), await start(testbed.make_target(), work, note=note), "begun")
    later = testbed.make_target()
    [found] = await later.list_jobs()
    assert (found.ref, found.metadata) == (REF, note)
    if isinstance(later, LeaseEnforcingTarget):
        assert found.lease_until_s == pytest.approx(get_deadline_s(60), abs=30)
    else:
        assert found.lease_until_s is None
    assert is_running((await later.poll([found], 0))[REF])
    assert (await read_output(later, found))["stdout"] == "begun\n"
    await later.kill(found, "cancelled")
    ended = await wait_for_end(later, found)
    assert ended.stop_reason == "cancelled"
    [ended_one] = await testbed.make_target().list_jobs()
    assert await wait_for_end(testbed.make_target(), ended_one) == ended


async def test_job_survives_its_worker_process(testbed, job):
    worker = get_context("spawn").Process(
        target=start_and_die, args=(testbed.make_target, job(*shell("echo begun; sleep 60")))
    )
    worker.start()
    await asyncio.to_thread(worker.join)
    assert worker.exitcode == -signal.SIGKILL
    target = testbed.make_target()
    [found] = await target.list_jobs()
    await wait_for_output(target, found, "begun")
    assert is_running((await target.poll([found], 0))[REF])


async def test_cancelling_wait_leaves_job_running(target, job):
    started = await start(target, job(*shell("echo begun; sleep 60")))
    waiting = asyncio.create_task(wait_for_end(target, started))
    await wait_for_output(target, started, "begun")
    waiting.cancel()
    await asyncio.wait({waiting})
    assert is_running((await target.poll([started], 0))[REF])


async def test_cleaned_up_job_is_not_listed(testbed, target, job):
    stored, gone = [await start(target, job("true"), ref=ref) for ref in (REF, NEXT)]
    await wait_for_end(target, gone)
    await target.clean_up(gone)
    assert [one.ref for one in await target.list_jobs()] == [stored.ref]
    assert [one.ref for one in await testbed.make_target().list_jobs()] == [stored.ref]
