"""Tests for the heartbeats and leases of a worker that holds many attempts."""

from __future__ import annotations

import asyncio
from unittest.mock import create_autospec

import pytest

from tests.support.spool import MemorySpool
from tests.support.worker_harness import (
    SITE,
    FakeScheduler,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    run_forever,
    run_in_virtual_time,
    start_fake_scheduler,
    virtual_time,
)
from warrener.formats.field_types import MAX_INT32
from warrener.messages.base import encode
from warrener.messages.heartbeats import EndedWorkerInstance, Heartbeat, HeartbeatAttempt
from warrener.messages.usage_and_progress import ProgressReport
from warrener.model.attempt_progress import MAX_MESSAGE_LENGTH, AttemptProgressSample
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.protocol import heartbeats
from warrener.worker.protocol.leases import AttemptLeaseTracker

PREVIOUS_INSTANCE, TOKEN = InstanceId("b" * 16), "a" * 32


@pytest.mark.parametrize(
    "progress",
    [None, ProgressReport(fraction=1 / 3, message="\x01" * MAX_MESSAGE_LENGTH, remaining_s=1 / 3, is_waiting=True)],
)
def test_full_heartbeat_stays_within_size_limit(progress: ProgressReport | None) -> None:
    held = HeartbeatAttempt(
        run="0" * 16, n=MAX_INT32, attempt=MAX_INT32, token=TOKEN, instance_id=PREVIOUS_INSTANCE, progress=progress
    )
    some = next(heartbeats._split_into_batches([held] * 10_000))
    heartbeat = Heartbeat(
        worker="w",
        instance_id=PREVIOUS_INSTANCE,
        seq=1,
        task_kind=TaskKind.JOB,
        site="s",
        host="h",
        slots=1,
        free=0,
        attempts=some,
    )
    # The remaining space is for host attributes and ended instances.
    assert len(encode(heartbeat)) < Heartbeat.MAX_BYTES - 100_000


def make_recovering_executor(owner: FakeScheduler, number: int) -> ScriptedExecutor:
    """Return an executor that recovers `number` jobs of the previous worker instance, each with a progress message."""
    executor = ScriptedExecutor()
    for n in range(number):
        executor.actions[n] = run_forever
        executor.recoverable.append(
            AssignedAttempt(owner.make_dispatch(n, on_lost="hold"), SITE, TOKEN, PREVIOUS_INSTANCE, None, discard_log)
        )
        executor.recoverable[-1].progress = AttemptProgressSample(None, "in the queue", 0.0)
    return executor


@pytest.mark.parametrize(("number", "is_reported"), [(2, True), (16, True), (17, False)])
def test_ended_instance_is_reported_only_with_all_its_recovered_attempts(
    monkeypatch: pytest.MonkeyPatch, number: int, is_reported: bool
) -> None:
    monkeypatch.setattr(heartbeats, "MAX_ATTEMPTS_PER_HEARTBEAT", 16)

    async def main() -> None:
        owner, spool = await start_fake_scheduler(), MemorySpool()
        await spool.save_instance(
            EndedWorkerInstance(run=owner.run, n=0, attempt=1, instance_id=PREVIOUS_INSTANCE, token=TOKEN)
        )
        async with WorkerHarness(owner, make_recovering_executor(owner, number), SITE, spool=spool):
            heartbeats = [await owner.next_heartbeat() for _ in range(20)]
        assert {len(heartbeat.attempts) for heartbeat in heartbeats if heartbeat.ended_instances} == (
            {number} if is_reported else set()
        )
        assert {heartbeat.attempt_count for heartbeat in heartbeats} == {number}
        assert {held.n for heartbeat in heartbeats for held in heartbeat.attempts if held.progress} == set(
            range(number)
        )

    run_in_virtual_time(main)


def test_new_lease_does_not_scan_all_other_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    polls = [
        create_autospec(poll, side_effect=poll)
        for poll in (AttemptLeaseTracker._expire_leases, AttemptLeaseTracker.get_shortest_lease_s)
    ]
    for poll in polls:
        monkeypatch.setattr(AttemptLeaseTracker, poll.__name__, poll)

    async def main() -> None:
        owner, executor = await start_fake_scheduler(), ScriptedExecutor()
        executor.actions = dict.fromkeys(range(30), run_forever)
        async with WorkerHarness(owner, executor, SITE, slots=30):
            for n in range(30):
                await dispatch_and_grant(owner, n)
            assert sum(poll.call_count for poll in polls) < 15

    run_in_virtual_time(main)


@virtual_time
async def test_short_lease_is_renewed_and_stopped_on_time_alongside_long_one() -> None:
    owner, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions = {0: run_forever, 1: run_forever}
    async with WorkerHarness(owner, executor, SITE):
        await dispatch_and_grant(owner, 0, lease_s=30)
        await dispatch_and_grant(owner, 1, lease_s=1)
        await asyncio.sleep(0.6)
        assert [(ref.n, why) for ref, why in executor.stopped] == [(1, "revoked")]
        assert len(owner.received[Heartbeat].get_nowait().attempts) == 2
