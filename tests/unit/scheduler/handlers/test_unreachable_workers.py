"""Tests for the alerts and task states that result when a worker stops sending heartbeats."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.core.kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.db.rows.suspensions import SuspensionRow
from warrener.messages.control import MemberInfo, MembershipUpdate
from warrener.messages.dispatches import ClaimGrant
from warrener_services.scheduler.state.peers import PeerSchedulers


@pytest.fixture
def two_workers(harness: SchedulerHarness) -> tuple[FakeWorker, FakeWorker]:
    """Provide two workers, one to fail and one to survive, after 20 seconds of normal broker traffic."""
    dies, instances = FakeWorker("job-a", TaskKind.JOB), FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(dies, instances)
    live(harness, 20, dies, instances)
    return dies, instances


def live(
    harness: SchedulerHarness, seconds: int, *two_workers: FakeWorker, held: dict[str, list[ClaimGrant]] | None = None
) -> None:
    """Advance the clock while the given workers send a heartbeat every five seconds."""
    for second in range(seconds):
        beats = (
            [worker.heartbeat(*(held or {}).get(worker.name, [])) for worker in two_workers] if second % 5 == 0 else []
        )
        harness.now += timedelta(seconds=1)
        harness.deliver(*beats)


def list_lost_alerts(harness: SchedulerHarness) -> list[tuple[str, bool]]:
    return [(alert.subject, alert.resolved) for alert in harness.alerts if alert.kind == "worker-lost"]


def test_one_alert_is_raised_when_worker_dies_and_resolved_when_it_returns(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    dies, instances = two_workers
    live(harness, 9, instances)
    assert list_lost_alerts(harness) == []
    live(harness, 40, instances)
    assert list_lost_alerts(harness) == [("job-a", False)]
    live(harness, 5, dies, instances)
    assert list_lost_alerts(harness) == [("job-a", False), ("job-a", True)]


def test_task_of_silent_worker_is_unreachable_until_next_heartbeat(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    dies, instances = two_workers
    run, grant = harness.start_job(dies)
    live(harness, 17, instances)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    live(harness, 1, dies, instances, held={"job-a": [grant]})
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


def test_task_is_unreachable_if_worker_is_silent_since_scheduler_restart(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    dies, instances = two_workers
    run, _ = harness.start_job(dies)
    harness.crash()
    live(harness, 18, instances)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    assert list_lost_alerts(harness) == [("job-a", False)]


def test_restarted_scheduler_resolves_alert_when_worker_returns(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    dies, instances = two_workers
    live(harness, 20, instances)
    harness.crash()
    live(harness, 5, dies, instances)
    assert list_lost_alerts(harness) == [("job-a", False), ("job-a", True)]


def test_no_alert_for_worker_that_left_is_drained_or_whose_host_failed(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    dies, instances = two_workers
    drained, cut_off = FakeWorker("job-c", TaskKind.JOB), FakeWorker("job-d", TaskKind.JOB)
    harness.add_workers(drained, cut_off)
    harness.transact(lambda tx: tx.suspensions.set(SuspensionRow("worker", "job-c", "ada", "", harness.now)))
    live(harness, 3, dies, instances, drained, cut_off)
    harness.deliver(dies.heartbeat(state="leaving"))
    harness.deliver(
        MembershipUpdate(members=[MemberInfo(name="job-d", status="failed", address="")], is_snapshot=False)
    )
    live(harness, 40, instances)
    assert list_lost_alerts(harness) == []


def test_no_alert_for_worker_that_restarts_while_its_job_keeps_running(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    restarts, instances = two_workers
    run, grant = harness.start_job(restarts)
    harness.deliver(restarts.heartbeat(grant, state="leaving"))
    live(harness, 5, instances)
    assert harness.get_task(run).state is TaskState.RUNNING
    live(harness, 15, instances)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    assert list_lost_alerts(harness) == []


def test_broker_outage_does_not_mark_workers_as_lost(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    dies, _ = two_workers
    run, _ = harness.start_job(dies)
    with monkeypatch.context() as cut:
        cut.setattr(PeerSchedulers, "record_demand", lambda *_: None)
        live(harness, 25)
    live(harness, 5)
    assert harness.get_task(run).state is TaskState.RUNNING
    assert list_lost_alerts(harness) == []


def gossip(harness: SchedulerHarness, member: str, status: str) -> None:
    harness.deliver(MembershipUpdate(members=[MemberInfo(name=member, status=status, address="")], is_snapshot=False))


@pytest.mark.parametrize(("reconnects_s", "alerts"), [(20, []), (40, [("job-a", False), ("job-a", True)])])
def test_worker_of_returning_host_gets_time_to_reconnect(
    harness: SchedulerHarness,
    two_workers: tuple[FakeWorker, FakeWorker],
    reconnects_s: int,
    alerts: list[tuple[str, bool]],
) -> None:
    unavailable, instances = two_workers
    gossip(harness, "job-a", "failed")
    live(harness, 30, instances)
    gossip(harness, "job-a", "alive")
    live(harness, reconnects_s, instances)
    live(harness, 5, unavailable, instances)
    assert list_lost_alerts(harness) == alerts


def test_full_worker_still_counts_as_full_after_false_failure(harness: SchedulerHarness) -> None:
    full = FakeWorker("job-a", TaskKind.JOB, slots=2)
    harness.add_workers(full)
    run, grant = harness.start_job(full, slots=2)
    gossip(harness, "job-a", "failed")
    gossip(harness, "job-a", "alive")
    waiting = harness.submit({"b": job(slots=2)})
    assert (harness.get_task(run).state, harness.get_task(waiting).state) == (TaskState.UNREACHABLE, TaskState.READY)
    live(harness, 1, full, held={"job-a": [grant]})
    assert (harness.get_task(run).state, harness.get_task(waiting).state) == (TaskState.RUNNING, TaskState.READY)


def outage(harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    with monkeypatch.context() as cut:
        cut.setattr(harness, "_publish", lambda _: None)
        live(harness, seconds)


def test_job_that_finishes_during_long_broker_outage_is_not_repeated(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, quick = two_workers
    run, grant = harness.start_job(slow)
    outage(harness, monkeypatch, 60)
    live(harness, 12, quick)
    harness.deliver(slow.report(grant))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.SUCCEEDED, 1)


def test_job_of_worker_that_died_during_outage_is_requeued_afterwards(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    dies, instances = two_workers
    run, _ = harness.start_job(dies)
    outage(harness, monkeypatch, 40)
    live(harness, 21, instances)
    assert harness.get_task(run).attempt == 2
