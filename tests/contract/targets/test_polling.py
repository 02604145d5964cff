"""Target contract: polling the status of jobs."""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.support.attempts import REF, is_running, shell, start, wait_for_end, wait_for_output
from tests.support.waiting import wait_until
from warrener.core.ids import AttemptRef
from warrener.targets.base import JobActive, JobStatusUnknown


async def test_one_poll_returns_status_of_all_jobs(target, job):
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


async def test_poll_of_running_job_returns_within_timeout(target, job):
    started = await start(target, job("sleep", "60"))
    async with asyncio.timeout(10):
        for within_s in (0, 0.1):
            assert isinstance((await target.poll([started], within_s))[REF], JobActive)


@pytest.mark.parametrize("within_s", [0, 60])
@pytest.mark.parametrize("instance", ["the same", "another"])
async def test_unresponsive_target_reports_status_unknown(testbed, target, job, instance, within_s):
    started = await start(target, job(*shell("echo begun; sleep 60")))
    await wait_for_output(target, started, "begun")
    target = target if instance == "the same" else testbed.make_target()
    with testbed.make_unresponsive():
        assert isinstance((await target.poll([started], within_s))[REF], JobStatusUnknown)
    await wait_until(lambda: target.poll([started], 0), lambda seen: is_running(seen[REF]))


async def test_finished_job_reports_exit_code_and_duration(target, job):
    ended = await wait_for_end(target, await start(target, job(*shell("sleep 0.3; exit 3"))))
    assert (ended.exit_code, ended.stop_reason, ended.error) == (3, None, None)
    assert 0.3 <= ended.duration_s < 30


async def test_repeated_polls_return_same_result(target, job):
    started = await start(target, job("true"))
    assert await wait_for_end(target, started) == await wait_for_end(target, started)


async def test_killed_command_reports_its_signal(target, job):
    ended = await wait_for_end(target, await start(target, job(*shell("kill -KILL $$"))))
    assert (ended.exit_code, ended.error) == (-signal.SIGKILL, None)


async def test_command_that_cannot_start_reports_error(target, job):
    ended = await wait_for_end(target, await start(target, job("no-such-command-here")))
    assert "no-such-command-here" in ended.error
