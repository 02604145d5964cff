"""Tests for the alerts and task states that result when a worker stops sending heartbeats."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.dispatches import ClaimGrant
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.scheduler.state.peer_demand import PeerSchedulerDemand


@pytest.fixture
def two_workers(harness: SchedulerHarness) -> tuple[FakeWorker, FakeWorker]:
    """Provide two workers, one to fail and one to survive, after 20 seconds of normal broker traffic."""
    failing, survivor = FakeWorker("job-a", TaskKind.JOB), FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(failing, survivor)
    advance_with_heartbeats(harness, 20, failing, survivor)
    return failing, survivor


def advance_with_heartbeats(
    harness: SchedulerHarness, seconds: int, *two_workers: FakeWorker, held: dict[str, list[ClaimGrant]] | None = None
) -> None:
    """Advance the clock while the given workers send a heartbeat every five seconds."""
    for second in range(seconds):
        heartbeats = (
            [worker.heartbeat(*(held or {}).get(worker.name, [])) for worker in two_workers] if second % 5 == 0 else []
        )
        harness.now += timedelta(seconds=1)
        harness.deliver(*heartbeats)


def list_lost_alerts(harness: SchedulerHarness) -> list[tuple[str, bool]]:
    return [(alert.subject, alert.resolved) for alert in harness.alerts if alert.kind == "worker-lost"]


def test_one_alert_is_raised_when_worker_dies_and_resolved_when_it_returns(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    failing, survivor = two_workers
    advance_with_heartbeats(harness, 9, survivor)
    assert list_lost_alerts(harness) == []
    advance_with_heartbeats(harness, 40, survivor)
    assert list_lost_alerts(harness) == [("job-a", False)]
    advance_with_heartbeats(harness, 5, failing, survivor)
    assert list_lost_alerts(harness) == [("job-a", False), ("job-a", True)]


@pytest.mark.parametrize("has_task", [True, False])
def test_death_of_drained_worker_is_an_alert_only_if_it_has_a_task(harness, two_workers, has_task):
    failing, survivor = two_workers
    if has_task:
        harness.start_job(failing)
    harness.drain("worker", failing.name)
    advance_with_heartbeats(harness, 30, survivor)
    assert list_lost_alerts(harness) == [("job-a", False)] * has_task


def test_task_of_silent_worker_is_unreachable_until_next_heartbeat(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    failing, survivor = two_workers
    run, grant = harness.start_job(failing)
    advance_with_heartbeats(harness, 17, survivor)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    advance_with_heartbeats(harness, 1, failing, survivor, held={"job-a": [grant]})
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.RUNNING, 1)


def test_task_is_unreachable_if_worker_is_silent_since_scheduler_restart(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    failing, survivor = two_workers
    run, _ = harness.start_job(failing)
    harness.crash()
    advance_with_heartbeats(harness, 18, survivor)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    assert list_lost_alerts(harness) == [("job-a", False)]


def test_restarted_scheduler_resolves_alert_when_worker_returns(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    failing, survivor = two_workers
    advance_with_heartbeats(harness, 20, survivor)
    harness.crash()
    advance_with_heartbeats(harness, 5, failing, survivor)
    assert list_lost_alerts(harness) == [("job-a", False), ("job-a", True)]


def test_no_alert_for_worker_that_left_is_drained_or_whose_host_failed(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    failing, survivor = two_workers
    drained, cut_off = FakeWorker("job-c", TaskKind.JOB), FakeWorker("job-d", TaskKind.JOB)
    harness.add_workers(drained, cut_off)
    harness.transact(lambda tx: tx.suspensions.set(SuspensionRow("worker", "job-c", "ada", "", harness.now)))
    advance_with_heartbeats(harness, 3, failing, survivor, drained, cut_off)
    harness.deliver(failing.heartbeat(state="leaving"))
    harness.deliver(
        MembershipUpdate(members=[GossipMemberInfo(name="job-d", status="failed", address="")], is_snapshot=False)
    )
    advance_with_heartbeats(harness, 40, survivor)
    assert list_lost_alerts(harness) == []


def test_no_alert_for_worker_that_restarts_while_its_job_keeps_running(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    restarts, survivor = two_workers
    run, grant = harness.start_job(restarts)
    harness.deliver(restarts.heartbeat(grant, state="leaving"))
    advance_with_heartbeats(harness, 5, survivor)
    assert harness.get_task(run).state is TaskState.RUNNING
    advance_with_heartbeats(harness, 15, survivor)
    assert harness.get_task(run).state is TaskState.UNREACHABLE
    assert list_lost_alerts(harness) == []


def test_broker_outage_does_not_mark_workers_as_lost(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    failing, _ = two_workers
    run, _ = harness.start_job(failing)
    with monkeypatch.context() as cut:
        cut.setattr(PeerSchedulerDemand, "record_demand", lambda *_: None)
        advance_with_heartbeats(harness, 25)
    advance_with_heartbeats(harness, 5)
    assert harness.get_task(run).state is TaskState.RUNNING
    assert list_lost_alerts(harness) == []


def send_membership_status(harness: SchedulerHarness, member: str, status: str) -> None:
    harness.deliver(
        MembershipUpdate(members=[GossipMemberInfo(name=member, status=status, address="")], is_snapshot=False)
    )


@pytest.mark.parametrize(("reconnects_s", "alerts"), [(20, []), (50, [("job-a", False), ("job-a", True)])])
def test_worker_of_returning_host_gets_time_to_reconnect(
    harness: SchedulerHarness,
    two_workers: tuple[FakeWorker, FakeWorker],
    reconnects_s: int,
    alerts: list[tuple[str, bool]],
) -> None:
    unavailable, survivor = two_workers
    send_membership_status(harness, "job-a", "failed")
    advance_with_heartbeats(harness, 30, survivor)
    send_membership_status(harness, "job-a", "alive")
    advance_with_heartbeats(harness, reconnects_s, survivor)
    advance_with_heartbeats(harness, 5, unavailable, survivor)
    assert list_lost_alerts(harness) == alerts


def test_full_worker_still_counts_as_full_after_false_failure(harness: SchedulerHarness) -> None:
    full = FakeWorker("job-a", TaskKind.JOB, slots=2)
    harness.add_workers(full)
    run, grant = harness.start_job(full, slots=2)
    send_membership_status(harness, "job-a", "failed")
    send_membership_status(harness, "job-a", "alive")
    waiting = harness.submit({"b": job(slots=2)})
    assert (harness.get_task(run).state, harness.get_task(waiting).state) == (TaskState.UNREACHABLE, TaskState.READY)
    advance_with_heartbeats(harness, 1, full, held={"job-a": [grant]})
    assert (harness.get_task(run).state, harness.get_task(waiting).state) == (TaskState.RUNNING, TaskState.READY)


def simulate_broker_outage(harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    with monkeypatch.context() as cut:
        cut.setattr(harness, "_publish", lambda _: None)
        advance_with_heartbeats(harness, seconds)


@pytest.mark.slow
def test_job_that_finishes_during_long_broker_outage_is_not_repeated(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, quick = two_workers
    run, grant = harness.start_job(slow)
    simulate_broker_outage(harness, monkeypatch, 60)
    advance_with_heartbeats(harness, 12, quick)
    harness.deliver(slow.report(grant))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.SUCCEEDED, 1)


def test_job_of_worker_that_died_during_outage_is_requeued_afterwards(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    failing, survivor = two_workers
    run, _ = harness.start_job(failing)
    simulate_broker_outage(harness, monkeypatch, 40)
    advance_with_heartbeats(harness, 21, survivor)
    assert harness.get_task(run).attempt == 2


@pytest.mark.expensive
@pytest.mark.parametrize("returns", [True, False])
def test_worker_that_cannot_reach_its_target_is_not_lost_until_it_dies(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker], returns: bool
) -> None:
    failing, survivor = two_workers
    for _ in range(12):
        harness.deliver(failing.heartbeat(state="disconnected", target_error="Permission denied"))
        advance_with_heartbeats(harness, 5, survivor)
    assert [(alert.kind, "Permission denied" in alert.text) for alert in harness.alerts] == [
        ("target-unreachable", True)
    ]
    advance_with_heartbeats(harness, 30, *(two_workers if returns else [survivor]))
    expected = ("target-unreachable", True) if returns else ("worker-lost", False)
    assert [(alert.kind, alert.resolved) for alert in harness.alerts[1:]] == [expected]


def test_standby_that_cannot_reach_the_target_raises_no_alert(
    harness: SchedulerHarness, two_workers: tuple[FakeWorker, FakeWorker]
) -> None:
    heartbeat = two_workers[0].heartbeat(state="disconnected", target_error="Permission denied")
    harness.deliver(heartbeat.model_copy(update={"host": "standby"}))
    assert not harness.alerts
