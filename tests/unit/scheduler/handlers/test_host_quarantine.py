"""Tests for quarantining hosts that fail tasks which other hosts can run."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job, make_job_worker, run_sync
from warrener.core.errors import FailureCause
from warrener.messages.dispatches import ClaimGrant
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.changes import ChangeSet, WorkerFailureChanges
from warrener_services.control_plane.rules.quarantine import INITIAL_QUARANTINE, record_host_failure
from warrener_services.scheduler.state.storage_quotas import HOURLY_QUOTAS


def fail_jobs_on(harness: SchedulerHarness, worker: FakeWorker, runs: int, **report: Any) -> list[RunId]:
    """Submit `runs` jobs one after another, and report each as failed by the worker."""
    found = []
    for _ in range(runs):
        found.append(harness.submit({"a": job()}))
        grant = harness.grant(worker, harness.last_dispatch("a"))
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, **report))
    return found


def test_full_disk_quarantines_host_and_successful_probe_releases_it(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one, make_job_worker("two", slots=0))
    other = make_job_worker("other", slots=4)
    fail_jobs_on(harness, one, 3, cause=FailureCause.ERROR, message="no space left on device", blames_host=True)
    harness.deliver(other.heartbeat(), one.heartbeat())
    harness.advance(seconds=1)
    assert 0 in one.slot_limits
    assert one.limits[-1].reason == "host quarantine: no space left on device"
    assert [(alert.subject, alert.site) for alert in harness.alerts if alert.kind == "host-quarantined"] == [
        ("one", "local")
    ]
    harness.advance(seconds=INITIAL_QUARANTINE.total_seconds())
    harness.deliver(one.heartbeat(limit=0), other.heartbeat())
    harness.advance(seconds=1)
    assert one.slot_limits[-1] == 1, "a probe"
    harness.dispatches.clear()
    harness.submit({"p": job()})
    harness.deliver(one.report(harness.grant(one, harness.last_dispatch("p"))))
    harness.deliver(one.heartbeat(limit=1))
    harness.advance(seconds=1)
    assert one.slot_limits[-1] is None
    assert [alert.resolved for alert in harness.alerts if alert.kind == "host-quarantined"] == [False, True]


def test_exit_code_of_user_command_does_not_count_against_host(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one, make_job_worker("two"))
    fail_jobs_on(harness, one, 10, cause=FailureCause.EXIT, exit_code=1, message="it ended with exit code 1")
    harness.advance(seconds=1)
    assert not one.limits


def test_task_that_repeatedly_kills_its_worker_counts_once_against_host(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    harness.submit({"a": job()})
    for number in (1, 2, 3):
        worker = make_job_worker("w", instance_id=f"b{number}")
        harness.add_workers(worker)
        harness.advance(seconds=1)
        harness.grant(worker, harness.last_dispatch("a"))
        harness.expire_other_workers(other_worker)
    (quarantine,) = harness.transact(lambda tx: tx.workers.list_quarantines())
    assert (quarantine.host, quarantine.failure_count) == ("w", 1)


@pytest.mark.parametrize(("after_s", "expected_failures"), [(1, 1), (-1, 2)])
def test_host_failure_recorded_since_last_heartbeat_covers_worker_death(
    harness: SchedulerHarness, other_worker: FakeWorker, after_s: int, expected_failures: int
) -> None:
    worker = make_job_worker("w")
    harness.add_workers(worker)
    harness.start_job(worker)
    by_another_scheduler = record_host_failure(None, "w", "its worker w died", harness.now + timedelta(seconds=after_s))
    run_sync(
        harness.store.apply(
            lambda _: (None, ChangeSet(workers=WorkerFailureChanges(quarantines=[by_another_scheduler])))
        )
    )
    harness.expire_other_workers(other_worker)
    assert [quarantine.failure_count for quarantine in harness.transact(lambda tx: tx.workers.list_quarantines())] == [
        expected_failures
    ]


def test_host_that_dies_with_three_workers_counts_one_failure(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    for name in "abc":
        worker = make_job_worker(name, instance_id=f"b{name}")
        worker.host = "node"
        harness.add_workers(worker)
        harness.start_job(worker)
    harness.expire_other_workers(other_worker)
    assert [(row.host, row.failure_count) for row in harness.transact(lambda tx: tx.workers.list_quarantines())] == [
        ("node", 1)
    ]


def restart_worker(harness: SchedulerHarness, name: str, instance_id: str, ended: str, held: ClaimGrant) -> None:
    """Start a new worker instance on the shared test host, and report the attempt that instance `ended` held."""
    worker = harness.workers[name] = make_job_worker(name, instance_id=instance_id, slots=8)
    worker.host = "node"
    harness.now += timedelta(seconds=0.05)
    instance = EndedWorkerInstance(instance_id=ended, run=held.run, n=held.n, attempt=held.attempt, token=held.token)
    harness.deliver(worker.heartbeat(ended_instances=[instance]))


@pytest.mark.parametrize("with_its_scheduler", [False, True])
def test_host_that_restarts_quickly_with_three_workers_counts_one_failure(
    harness: SchedulerHarness, with_its_scheduler: bool
) -> None:
    held = {}
    for name in "abc":
        worker = make_job_worker(name, instance_id=f"b{name}")
        worker.host = "node"
        harness.add_workers(worker)
        held[name] = harness.start_job(worker)[1]
    harness.advance(seconds=15)
    if with_its_scheduler:
        harness.crash()
    for name, grant in held.items():
        restart_worker(harness, name, f"c{name}", f"b{name}", grant)
    assert [(row.host, row.failure_count) for row in harness.transact(lambda tx: tx.workers.list_quarantines())] == [
        ("node", 1)
    ]


def test_worker_restart_adds_host_failure_to_earlier_one(harness: SchedulerHarness) -> None:
    worker = make_job_worker("w")
    worker.host = "node"
    harness.add_workers(worker)
    _, grant = harness.start_job(worker)
    earlier = record_host_failure(None, "node", "its disk is full", harness.now - timedelta(seconds=1))
    run_sync(harness.store.apply(lambda _: (None, ChangeSet(workers=WorkerFailureChanges(quarantines=[earlier])))))
    harness.advance(seconds=15)
    restart_worker(harness, "w", "b2", "b1", grant)
    assert [quarantine.failure_count for quarantine in harness.transact(lambda tx: tx.workers.list_quarantines())] == [
        2
    ]


def test_each_instance_in_crash_loop_counts_even_with_single_heartbeat(harness: SchedulerHarness) -> None:
    worker = make_job_worker("w", instance_id="b0", slots=8)
    worker.host = "node"
    harness.add_workers(worker)
    for instance in (1, 2, 3):
        harness.submit({f"t{instance}": job()})
        held = harness.grant(harness.workers["w"], harness.last_dispatch(f"t{instance}"))
        restart_worker(harness, "w", f"b{instance}", f"b{instance - 1}", held)
        assert [
            quarantine.failure_count for quarantine in harness.transact(lambda tx: tx.workers.list_quarantines())
        ] == [instance]


def test_restart_counts_once_when_old_and_new_heartbeats_arrive_together(harness: SchedulerHarness) -> None:
    before, after = [], []
    for name in "abc":
        old, new = make_job_worker(name, instance_id=f"b{name}"), make_job_worker(name, instance_id=f"c{name}")
        old.host = new.host = "node"
        harness.add_workers(old)
        _, held = harness.start_job(old)
        instance = EndedWorkerInstance(
            instance_id=f"b{name}", run=held.run, n=held.n, attempt=held.attempt, token=held.token
        )
        before.append(old.heartbeat(held))
        after.append(new.heartbeat(ended_instances=[instance]))
    harness.now += timedelta(seconds=8)
    harness.deliver(*before, *after)
    assert [quarantine.failure_count for quarantine in harness.transact(lambda tx: tx.workers.list_quarantines())] == [
        1
    ]


def run_staging_on(
    harness: SchedulerHarness, worker: FakeWorker, outcome: AttemptOutcome, *, workflow: str, **more: Any
) -> None:
    harness.submit({workflow: {"stage": [{"from": "file:/tmp/x", "to": "x"}]}})
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch(workflow)), outcome, **more))


def test_staging_failures_count_against_host_if_other_hosts_succeed(harness: SchedulerHarness) -> None:
    one, two = FakeWorker("one", TaskKind.STAGE), FakeWorker("two", TaskKind.STAGE)
    harness.add_workers(one, two)
    run_staging_on(harness, two, AttemptOutcome.SUCCEEDED, workflow="a")
    for name in ("b", "c", "d"):
        run_staging_on(
            harness, one, AttemptOutcome.FAILED, workflow=name, cause=FailureCause.STAGE, message="no route to host"
        )
    harness.advance(seconds=1)
    assert one.slot_limits[-1] == 0


def test_staging_failures_on_all_hosts_count_against_none(harness: SchedulerHarness) -> None:
    one, two = FakeWorker("one", TaskKind.STAGE), FakeWorker("two", TaskKind.STAGE)
    harness.add_workers(one, two)
    run_staging_on(harness, two, AttemptOutcome.SUCCEEDED, workflow="a")
    for name in ("b", "c", "d"):
        for worker in (two, one):
            run_staging_on(
                harness,
                worker,
                AttemptOutcome.FAILED,
                workflow=name,
                cause=FailureCause.STAGE,
                message="there is no such file",
            )
    harness.advance(seconds=1)
    assert 0 not in one.slot_limits


def test_host_is_quarantined_silently_once_its_pool_has_used_its_quota_of_alerts(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(HOURLY_QUOTAS, "alert", 0)
    harness.add_workers(one := make_job_worker("one", slots=4), make_job_worker("two", slots=0))
    fail_jobs_on(harness, one, 3, cause=FailureCause.ERROR, message="no space left on device", blames_host=True)
    assert harness.engine.state.fleet.restrictions.quarantines["one"].is_quarantined(harness.now)
    assert "host-quarantined" not in {alert.kind for alert in harness.alerts}
