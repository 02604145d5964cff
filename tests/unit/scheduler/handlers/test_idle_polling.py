"""An idle scheduler sleeps, and still meets every deadline."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.dispatches import ClaimGrant
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow

TENTHS = st.integers(0, 100).map(lambda tenths: timedelta(seconds=tenths / 10))


def sleep_until(harness: SchedulerHarness, condition: Callable[[], object]) -> int:
    """Run only the ticks that the scheduler asks for until the condition is true, and return their number."""
    ticks = 0
    while not condition():
        assert ticks < 100
        harness.now = max(harness.now, harness.engine.state.next_tick_at or harness.now)
        harness.deliver()
        ticks += 1
    return ticks


def sleep_for(harness: SchedulerHarness, duration: timedelta) -> int:
    end = harness.now + duration
    ticks = sleep_until(harness, lambda: (harness.engine.state.next_tick_at or end) >= end)
    harness.now = end
    return ticks


def start_long_job() -> tuple[SchedulerHarness, FakeWorker, ClaimGrant]:
    """Return a scheduler whose only slot has been occupied for half a minute, while another job waits."""
    harness = SchedulerHarness()
    worker = FakeWorker("job-a", TaskKind.JOB, slots=1)
    harness.add_workers(worker)
    _, grant = harness.start_job(worker)
    harness.submit({"next": job()})
    for _ in range(3):
        sleep_for(harness, timedelta(seconds=10))
        harness.deliver(worker.heartbeat(grant))
    return harness, worker, grant


def test_scheduler_with_running_and_waiting_jobs_sleeps() -> None:
    harness, worker, grant = start_long_job()
    ticks = 0
    for _ in range(60):
        ticks += sleep_for(harness, timedelta(seconds=10))
        harness.deliver(worker.heartbeat(grant))
    assert ticks < 240  # Polling every second would take 600.


@settings(max_examples=10)
@given(TENTHS)
def test_silent_worker_is_detected_and_its_lease_expires_on_time(phase: timedelta) -> None:
    harness, worker, grant = start_long_job()
    sleep_for(harness, phase)
    harness.deliver(worker.heartbeat(grant))
    heard_at = harness.now

    sleep_until(harness, lambda: any(alert.kind == "worker-lost" for alert in harness.alerts))
    assert timedelta(seconds=15) <= harness.now - heard_at <= timedelta(seconds=16)
    sleep_until(harness, lambda: harness.get_task(grant.run).state is not TaskState.UNREACHABLE)
    assert timedelta(seconds=35) <= harness.now - heard_at <= timedelta(seconds=36)  # The lease and its margin.


@settings(max_examples=10)
@given(st.integers(1, 200))
def test_delayed_task_is_dispatched_when_it_is_due(tenths: int) -> None:
    harness = SchedulerHarness()
    harness.add_workers(FakeWorker("a"))
    due_at = harness.now + timedelta(seconds=tenths / 10)
    harness.submit({"later": call(delay=tenths / 10)})
    sleep_until(harness, lambda: harness.dispatches)
    assert due_at <= harness.now <= due_at + timedelta(milliseconds=50)


@settings(max_examples=10)
@given(TENTHS)
def test_announced_change_of_configuration_is_applied_within_a_second(phase: timedelta) -> None:
    harness, worker, _ = start_long_job()
    sleep_for(harness, phase)
    row = SuspensionRow("worker", worker.name, "anna", "", harness.now)
    harness.transact_quietly(lambda tx: tx.suspensions.set(row))
    written_at = harness.now
    harness.deliver(SchedulerWakeupMessage(shards=[]))
    sleep_until(harness, lambda: worker.slot_limits)
    assert harness.now - written_at <= timedelta(seconds=1)
