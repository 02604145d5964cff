"""What every target promises of jobs that save their state."""

from __future__ import annotations

import signal

from tests.support.attempts import end_of, printed, shell, start
from warrener.targets.base import Checkpoint

ASKED = signal.SIGUSR1.value
WAITS = "while :; do sleep 0.02; done"


async def test_a_job_may_save_its_state_once_its_time_is_over(target, job):
    saves = shell(f"trap 'echo saved; exit 85' USR1; {WAITS}")
    started = await start(target, job(*saves, checkpoint=Checkpoint(ASKED, 60.0), timeout_s=0.4))
    ended = await end_of(target, started)
    assert (ended.exit_code, ended.stopped) == (85, "timeout")
    assert (await printed(target, started))["both"] == "saved\n"


async def test_a_job_that_takes_too_long_to_save_is_ended(target, job):
    started = await start(
        target, job(*shell(f"trap '' USR1; {WAITS}"), checkpoint=Checkpoint(ASKED, 0.3), timeout_s=0.3)
    )
    ended = await end_of(target, started)
    assert (ended.exit_code, ended.stopped) == (-signal.SIGTERM, "timeout")


async def test_a_job_is_asked_again_and_again(target, job):
    counts = shell("trap 'n=x$n; echo $n' USR1; while test \"$n\" != xxx; do sleep 0.02; done")
    started = await start(target, job(*counts, checkpoint=Checkpoint(ASKED, 1.0, 0.2)))
    assert (await end_of(target, started)).exit_code == 0
    assert (await printed(target, started))["both"] == "x\nxx\nxxx\n"
