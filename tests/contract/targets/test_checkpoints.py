"""Target contract: jobs that write checkpoints."""

from __future__ import annotations

import signal

from tests.support.attempts import read_output, shell, start, wait_for_end
from warrener.targets.base import CheckpointConfig

CHECKPOINT_SIGNAL = signal.SIGUSR1.value
WAITS = "while :; do sleep 0.02; done"


async def test_job_can_write_checkpoint_on_timeout(target, job):
    saves = shell(f"trap 'echo saved; exit 85' USR1; {WAITS}")
    started = await start(target, job(*saves, checkpoint=CheckpointConfig(CHECKPOINT_SIGNAL, 60.0), timeout_s=0.4))
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.stop_reason) == (85, "timeout")
    assert (await read_output(target, started))["both"] == "saved\n"


async def test_job_is_terminated_if_checkpoint_takes_too_long(target, job):
    started = await start(
        target,
        job(*shell(f"trap '' USR1; {WAITS}"), checkpoint=CheckpointConfig(CHECKPOINT_SIGNAL, 0.3), timeout_s=0.3),
    )
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.stop_reason) == (-signal.SIGTERM, "timeout")


async def test_checkpoint_signal_is_sent_periodically(target, job):
    counts = shell("trap 'n=x$n; echo $n' USR1; while test \"$n\" != xxx; do sleep 0.02; done")
    started = await start(target, job(*counts, checkpoint=CheckpointConfig(CHECKPOINT_SIGNAL, 1.0, 0.2)))
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["both"] == "x\nxx\nxxx\n"
