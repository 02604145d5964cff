"""Target contract: a stopped job reports why it was stopped, and leaves no processes behind."""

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
    """Provide the expected stop reason (timeout or lease), and the job fields and lease duration that cause it."""
    if request.param == "timeout":
        return "timeout", {"timeout_s": SOON_S}, 60.0
    if not isinstance(target, LeaseEnforcingTarget):
        pytest.skip("this target holds no leases")
    return "lease", {}, SOON_S


@pytest.mark.parametrize("reason", ["cancelled", "revoked"])
async def test_kill_stops_whole_process_tree(target, job, reason):
    started = await start(target, job(*shell(LEAVES_A_DAEMON)))
    await wait_for_output(target, started, "begun")
    await target.kill(started, reason)
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == (reason, -signal.SIGTERM)
    assert await is_unlocked(target, job)


async def test_timeout_or_lease_expiry_stops_whole_process_tree(target, job, runs_out):
    what, fields, lease_s = runs_out
    started = await start(target, job(*shell(LEAVES_A_DAEMON), **fields), lease_s=lease_s)
    assert (await wait_for_end(target, started)).stop_reason == what
    assert await is_unlocked(target, job)


async def is_unlocked(target, job):
    """Return whether the daemon has exited, by running a job that tries to take its lock in the run directory."""
    trying = await start(target, job("flock", "--nonblock", "lock", "true"), ref=NEXT)
    return (await wait_for_end(target, trying)).exit_code == 0


async def test_timeout_or_lease_expiry_stops_job_while_worker_is_frozen(target, job, runs_out):
    what, fields, lease_s = runs_out
    script = "trap 'exit 5' TERM; echo begun; while :; do sleep 0.02; done"
    started = await start(target, job(*shell(script), **fields), lease_s=lease_s)
    started_s = get_deadline_s(0)
    await wait_for_output(target, started, "begun")
    wait_until_sync(lambda: get_deadline_s(0) > started_s + SOON_S + 2.0)  # This blocks the event loop.
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == (what, 5)


async def test_extended_lease_keeps_job_running(target, job):
    if not isinstance(target, LeaseEnforcingTarget):
        pytest.skip("this target holds no leases")
    started = await start(target, job(*shell("while [ ! -e go ]; do sleep 0.02; done")), lease_s=SOON_S)
    await target.extend_lease(started, get_deadline_s(60))
    await wait_until(lambda: get_deadline_s(0) > started.lease_until_s + 0.2)
    await wait_for_end(target, await start(target, job("touch", "go"), ref=NEXT))
    assert (await wait_for_end(target, started)).stop_reason is None
    await target.extend_lease(started, get_deadline_s(60))


async def test_job_that_ignores_sigterm_is_killed_after_grace_period(target, job):
    started = await start(target, job(*shell("trap '' TERM; echo begun; while :; do sleep 1; done"), grace_s=0.3))
    await wait_for_output(target, started, "begun")
    await target.kill(started, "cancelled")
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == ("cancelled", -signal.SIGKILL)


async def test_job_can_clean_up_during_grace_period(target, job):
    script = "trap 'sleep 0.2; echo cleaned; exit 5' TERM; echo begun; while :; do sleep 0.05; done"
    started = await start(target, job(*shell(script), grace_s=30))
    await wait_for_output(target, started, "begun")
    await target.kill(started, "cancelled")
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.exit_code) == ("cancelled", 5)
    assert await output_contains(target, started, "cleaned")


async def test_killing_finished_job_does_not_change_its_result(target, job):
    started = await start(target, job("true"))
    first = await wait_for_end(target, started)
    await target.kill(started, "cancelled")
    assert await wait_for_end(target, started) == first
