"""What every target promises of jobs that are ended: why is told, and nothing is left of them."""

from __future__ import annotations

import signal

import pytest

from tests.support.attempts import REF, get_deadline_s, output_contains, shell, start, wait_for_end, wait_for_output
from tests.support.waiting import wait_until, wait_until_sync
from warrener.core.ids import AttemptRef
from warrener.targets.base import LeaseEnforcingTarget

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
    if not isinstance(target, LeaseEnforcingTarget):
        pytest.skip("this target holds no leases")
    return "lease", {}, SOON_S


@pytest.mark.parametrize("reason", ["cancelled", "not yours"])
async def test_on_request_with_its_whole_process_tree(target, job, reason):
    started = await start(target, job(*shell(LEAVES_A_DAEMON)))
    await wait_for_output(target, started, "begun")
    await target.kill(started, reason)
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == (reason, -signal.SIGTERM)
    assert await is_unlocked(target, job)


async def test_when_its_time_runs_out_with_its_whole_process_tree(target, job, runs_out):
    what, fields, lease_s = runs_out
    started = await start(target, job(*shell(LEAVES_A_DAEMON), **fields), lease_s=lease_s)
    assert (await wait_for_end(target, started)).stop_reason == what
    assert await is_unlocked(target, job)


async def is_unlocked(target, job):
    """Tell whether the daemon is gone, wherever it ran: it held a lock in the folder of the run."""
    trying = await start(target, job("flock", "--nonblock", "lock", "true"), ref=NEXT)
    return (await wait_for_end(target, trying)).exit_code == 0


async def test_when_its_time_runs_out_though_its_worker_is_frozen(target, job, runs_out):
    what, fields, lease_s = runs_out
    script = "trap 'exit 5' TERM; echo begun; while :; do sleep 0.02; done"
    started = await start(target, job(*shell(script), **fields), lease_s=lease_s)
    started_s = get_deadline_s(0)
    await wait_for_output(target, started, "begun")
    wait_until_sync(lambda: get_deadline_s(0) > started_s + SOON_S + 2.0)  # the loop stands still meanwhile
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == (what, 5)


async def test_an_extended_lease_holds(target, job):
    if not isinstance(target, LeaseEnforcingTarget):
        pytest.skip("this target holds no leases")
    started = await start(target, job(*shell("while [ ! -e go ]; do sleep 0.02; done")), lease_s=SOON_S)
    await target.extend_lease(started, get_deadline_s(60))
    await wait_until(lambda: get_deadline_s(0) > started.lease_until_s + 0.2)
    await wait_for_end(target, await start(target, job("touch", "go"), ref=NEXT))
    assert (await wait_for_end(target, started)).stop_reason is None
    await target.extend_lease(started, get_deadline_s(60))


async def test_one_that_ignores_sigterm_is_killed_after_its_grace(target, job):
    started = await start(target, job(*shell("trap '' TERM; echo begun; while :; do sleep 1; done"), grace_s=0.3))
    await wait_for_output(target, started, "begun")
    await target.kill(started, "cancelled")
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == ("cancelled", -signal.SIGKILL)


async def test_one_may_clean_up_within_its_grace(target, job):
    script = "trap 'sleep 0.2; echo cleaned; exit 5' TERM; echo begun; while :; do sleep 0.05; done"
    started = await start(target, job(*shell(script), grace_s=30))
    await wait_for_output(target, started, "begun")
    await target.kill(started, "cancelled")
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == ("cancelled", 5)
    assert await output_contains(target, started, "cleaned")


async def test_one_that_has_ended_stays_as_it_is(target, job):
    started = await start(target, job("true"))
    first = await wait_for_end(target, started)
    await target.kill(started, "cancelled")
    assert await wait_for_end(target, started) == first
