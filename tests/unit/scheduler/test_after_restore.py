"""Tests that work started before a backup was restored has no effect, and is not confused with new work."""

from __future__ import annotations

from dataclasses import replace

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.model.ids import get_creation_key
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import BackupRestoreRecord


def simulate_restore(harness: SchedulerHarness, number: int) -> None:
    """Restart the scheduler as if the current database had been restored from a backup."""
    restored = BackupRestoreRecord(number, max(harness.list_runs(), key=get_creation_key), harness.now)
    harness.config = replace(harness.config, keys=harness.config.keys.for_restores([number]), restored=restored)
    harness.crash()
    harness.add_workers(*harness.workers.values())


def test_attempt_from_before_restore_is_stopped_and_its_report_is_stale(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    old_grant = harness.grant(worker, harness.last_dispatch())
    simulate_restore(harness, 7)
    harness.deliver(worker.heartbeat(old_grant))
    assert [stop.reason for stop in worker.stops] == ["revoked"]
    harness.deliver(worker.report(old_grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(run) == ["its claim token is not valid for this attempt"]
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.advance(seconds=36)
    harness.add_workers(worker)
    grant = harness.grant(worker, harness.last_dispatch())
    assert grant.attempt > 700
    harness.deliver(worker.report(old_grant), worker.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    assert harness.list_stale_reasons(run)[1:] == ["its attempt has already ended"]


def test_report_for_run_missing_from_backup_is_recorded_if_token_is_valid(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    old_grant = harness.grant(worker, harness.last_dispatch())
    simulate_restore(harness, 7)
    unknown = old_grant.model_copy(update={"run": run[:-1] + ("0" if run[-1] != "0" else "1")})
    token = harness.config.keys.previous_claim_keys[0].token(unknown.ref, worker.name, worker.instance_id)
    harness.deliver(worker.report(unknown.model_copy(update={"token": token})), worker.report(unknown))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(unknown.run) == ["its attempt has already ended"]


def test_new_runs_start_at_attempt_one(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    harness.advance(seconds=1)
    simulate_restore(harness, 7)
    harness.submit({"b": job()})
    assert harness.last_dispatch("b").attempt == 1
    grant = harness.grant(worker, harness.last_dispatch("b"))
    harness.deliver(worker.heartbeat(grant), worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [True]
