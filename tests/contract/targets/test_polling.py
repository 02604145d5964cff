"""What every target tells of its jobs."""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.support.attempts import REF, is_running, shell, start, wait_for_end, wait_for_output
from tests.support.waiting import wait_until
from warrener.core.ids import AttemptRef
from warrener.targets.base import JobActive, JobStatusUnknown


async def test_all_jobs_are_looked_at_at_once(target, job):
    scripts = ("exit 0", "echo begun; sleep 60", "exit 7")
    quick, slow, failing = [
        await start(target, job(*shell(script)), ref=AttemptRef(REF.run, n, 1)) for n, script in enumerate(scripts)
    ]
    for one in (quick, failing):
        await wait_for_end(target, one)
    await wait_for_output(target, slow, "begun")
    async with asyncio.timeout(30):
        seen = await target.poll([quick, slow, failing], 60)
    assert is_running(seen[slow.ref])
    assert [seen[quick.ref].exit_code, seen[failing.ref].exit_code] == [0, 7]


async def test_one_that_runs_is_waited_for_no_longer_than_asked(target, job):
    started = await start(target, job("sleep", "60"))
    async with asyncio.timeout(10):
        for within_s in (0, 0.1):
            assert isinstance((await target.poll([started], within_s))[REF], JobActive)


@pytest.mark.parametrize("within_s", [0, 60])
@pytest.mark.parametrize("instance", ["the same", "another"])
async def test_that_the_target_does_not_answer_is_no_end(testbed, target, job, instance, within_s):
    started = await start(target, job(*shell("echo begun; sleep 60")))
    await wait_for_output(target, started, "begun")
    target = target if instance == "the same" else testbed.make_target()
    with testbed.make_unresponsive():
        assert isinstance((await target.poll([started], within_s))[REF], JobStatusUnknown)
    await wait_until(lambda: target.poll([started], 0), lambda seen: is_running(seen[REF]))


async def test_an_end_is_told_with_its_exit_code_and_time(target, job):
    ended = await wait_for_end(target, await start(target, job(*shell("sleep 0.3; exit 3"))))
    assert (ended.exit_code, ended.stop_reason, ended.error) == (3, None, None)
    assert 0.3 <= ended.duration_s < 30


async def test_an_end_is_told_again(target, job):
    started = await start(target, job("true"))
    assert await wait_for_end(target, started) == await wait_for_end(target, started)


async def test_the_signal_that_killed_the_command_is_told(target, job):
    ended = await wait_for_end(target, await start(target, job(*shell("kill -KILL $$"))))
    assert (ended.exit_code, ended.error) == (-signal.SIGKILL, None)


async def test_why_a_command_could_not_be_started_is_told(target, job):
    ended = await wait_for_end(target, await start(target, job("no-such-command-here")))
    assert "no-such-command-here" in ended.error
