"""What every target promises of jobs that are ended: why is told, and nothing is left of them."""

from __future__ import annotations

import signal

import pytest

from tests.support.attempts import REF, end_of, has_printed, has_said, shell, soon, start
from tests.support.waiting import until, until_now
from warrener.core.ids import AttemptRef
from warrener.targets.base import Leased

SOON_S = 2.0
NEXT = AttemptRef(REF.run, REF.n, REF.attempt + 1)
LEAVES_A_DAEMON = """
setsid flock lock sleep 300 &
while flock --nonblock lock true; do sleep 0.02; done
echo begun
wait
"""


@pytest.fixture(params=["timeout", "lease"])
def runs_out(request, target):
    """Name what runs out, and give the job's fields and its lease."""
    if request.param == "timeout":
        return "timeout", {"timeout_s": SOON_S}, 60.0
    if not isinstance(target, Leased):
        pytest.skip("this target holds no leases")
    return "lease", {}, SOON_S


@pytest.mark.parametrize("reason", ["cancelled", "not yours"])
async def test_on_request_with_its_whole_process_tree(target, job, reason):
    started = await start(target, job(*shell(LEAVES_A_DAEMON)))
    await has_printed(target, started, "begun")
    await target.end(started, reason)
    ended = await end_of(target, started)
    assert (ended.stopped, ended.exit_code) == (reason, -signal.SIGTERM)
    assert await is_unlocked(target, job)


async def test_when_its_time_runs_out_with_its_whole_process_tree(target, job, runs_out):
    what, fields, lease_s = runs_out
    started = await start(target, job(*shell(LEAVES_A_DAEMON), **fields), lease_s=lease_s)
    assert (await end_of(target, started)).stopped == what
    assert await is_unlocked(target, job)


async def is_unlocked(target, job):
    """Tell whether the daemon is gone, wherever it ran: it held a lock in the folder of the run."""
    trying = await start(target, job("flock", "--nonblock", "lock", "true"), ref=NEXT)
    return (await end_of(target, trying)).exit_code == 0


async def test_when_its_time_runs_out_though_its_worker_is_frozen(target, job, runs_out):
    what, fields, lease_s = runs_out
    script = "trap 'exit 5' TERM; echo begun; while :; do sleep 0.02; done"
    started = await start(target, job(*shell(script), **fields), lease_s=lease_s)
    begun_s = soon(0)
    await has_printed(target, started, "begun")
    until_now(lambda: soon(0) > begun_s + SOON_S + 2.0)  # the loop stands still meanwhile
    ended = await end_of(target, started)
    assert (ended.stopped, ended.exit_code) == (what, 5)


async def test_an_extended_lease_holds(target, job):
    if not isinstance(target, Leased):
        pytest.skip("this target holds no leases")
    started = await start(target, job(*shell("while [ ! -e go ]; do sleep 0.02; done")), lease_s=SOON_S)
    await target.extend(started, soon(60))
    await until(lambda: soon(0) > started.lease_until_s + 0.2)
    await end_of(target, await start(target, job("touch", "go"), ref=NEXT))
    assert (await end_of(target, started)).stopped is None
    await target.extend(started, soon(60))


async def test_one_that_ignores_sigterm_is_killed_after_its_grace(target, job):
    started = await start(target, job(*shell("trap '' TERM; echo begun; while :; do sleep 1; done"), grace_s=0.3))
    await has_printed(target, started, "begun")
    await target.end(started, "cancelled")
    ended = await end_of(target, started)
    assert (ended.stopped, ended.exit_code) == ("cancelled", -signal.SIGKILL)


async def test_one_may_clean_up_within_its_grace(target, job):
    script = "trap 'sleep 0.2; echo cleaned; exit 5' TERM; echo begun; while :; do sleep 0.05; done"
    started = await start(target, job(*shell(script), grace_s=30))
    await has_printed(target, started, "begun")
    await target.end(started, "cancelled")
    ended = await end_of(target, started)
    assert (ended.stopped, ended.exit_code) == ("cancelled", 5)
    assert await has_said(target, started, "cleaned")


async def test_one_that_has_ended_stays_as_it_is(target, job):
    started = await start(target, job("true"))
    first = await end_of(target, started)
    await target.end(started, "cancelled")
    assert await end_of(target, started) == first
