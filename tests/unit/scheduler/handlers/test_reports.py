"""Tests for how the scheduler handles the attempt reports of workers."""

from __future__ import annotations

import json

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState


def test_failed_attempt_is_retried_after_delay(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retries={"count": 1, "delay": "10s"})})
    first = harness.last_dispatch()
    harness.deliver(call_worker.report(first, AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="once"))
    assert (harness.get_task(run).state, harness.get_task(run).tries) == (TaskState.WAITING, 1)
    harness.advance(seconds=8)
    assert harness.get_task(run).state is TaskState.WAITING
    harness.deliver(call_worker.heartbeat())
    harness.advance(seconds=4)
    second = harness.last_dispatch()
    assert second.attempt == 2
    harness.deliver(call_worker.report(second, AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_task(run).state is TaskState.FAILED
    (ended,) = harness.transact(lambda tx: tx.tasks.list_attempts(TaskRef(run, 0)))
    assert (ended.attempt, ended.transition, ended.message) == (1, "retry", "once")


def test_unknown_function_waits_ten_minutes_and_uses_no_retry(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    started = harness.now
    while (task := harness.get_task(run)).state is not TaskState.FAILED:
        if task.state is TaskState.DISPATCHED:
            failure = {"cause": FailureCause.UNKNOWN_FUNCTION, "message": "no function a"}
            harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, **failure))
        else:
            harness.deliver(call_worker.heartbeat())
            harness.advance(seconds=(task.due_at - harness.now).total_seconds())
    assert (harness.now - started).total_seconds() == 600
    assert (task.cause, task.message, task.visible_attempt, task.tries) == ("rejected", "no function a", 1, 1)


def test_non_retryable_cause_fails_task_immediately(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retries={"count": 5, "on": ["timeout"]})})
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_task(run).state is TaskState.FAILED


def test_retry_depends_on_exit_code(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retries={"count": 5, "delay": 0, "not_on": ["exit:3"]})})
    for code, state in [(4, TaskState.WAITING), (3, TaskState.FAILED)]:
        grant = harness.grant(worker, harness.last_dispatch())
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=code))
        assert harness.get_task(run).state is state
        harness.advance(seconds=1)


def test_failed_job_phase_is_recorded_as_cause(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retries={"count": 1, "on": ["before"]})
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.BEFORE, exit_code=2))
    row = harness.get_task(run)
    assert (row.state, row.cause, row.exit_code) == (TaskState.WAITING, "before", 2)


def test_success_keeps_message_about_exit_codes_of_job_phases(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(worker.report(grant, message="main exit 3, masked by after"))
    row = harness.get_task(run)
    assert (row.state, row.message, row.exit_code) == (TaskState.SUCCEEDED, "main exit 3, masked by after", 0)


@pytest.mark.parametrize(("causes", "state"), [(["exit"], TaskState.FAILED), (["oom"], TaskState.WAITING)])
def test_out_of_memory_is_separate_failure_cause(
    harness: SchedulerHarness, worker: FakeWorker, causes: list[str], state: TaskState
) -> None:
    run = harness.submit({"a": job(retries={"count": 1, "on": causes})})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.OOM, exit_code=137))
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (state, FailureCause.OOM)


def test_failed_direct_call_records_worker_of_every_attempt(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retries={"count": 1, "delay": "1s"})})
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_task(run).worker is None
    assert [row.worker for row in harness.transact(lambda tx: tx.tasks.list_attempts(TaskRef(run, 0)))] == [
        call_worker.name
    ]
    harness.advance(seconds=2)
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_task(run).worker == call_worker.name


def test_oversized_output_fails_task(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output="x" * 70_000))
    row = harness.get_task(run)
    assert row.state is TaskState.FAILED
    assert "65,536" in (row.message or "")


@pytest.mark.parametrize("text", ["я" * 32_000, "兔" * 21_000, "🐇" * 16_000])
def test_output_size_limit_counts_utf8_bytes(harness: SchedulerHarness, call_worker: FakeWorker, text: str) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output=text))
    assert json.loads(harness.get_task(run).output or "") == text


def test_duplicate_report_is_applied_once(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, output=1))
    harness.deliver(worker.report(grant, output=2))
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert harness.get_task(run).output == "1"
    assert harness.list_stale_reasons(run) == []
    assert harness.list_published_states(run).count("succeeded") == 1


def test_duplicate_failure_report_uses_only_one_retry(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retries=3)})
    grant = harness.grant(worker, harness.last_dispatch())
    for _ in range(2):
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_task(run).tries == 1
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert harness.list_stale_reasons(run) == []


def test_stale_report_is_recorded_but_not_applied(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    assert harness.get_task(run).state is TaskState.READY
    harness.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(run) == ["its attempt has already ended"]
    assert harness.get_task(run).state in (TaskState.READY, TaskState.DISPATCHED)


def test_stale_report_with_invalid_token_is_not_recorded(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    harness.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    assert worker.receipts == []
    assert harness.list_stale_reasons(run) == []


def test_success_after_task_failed_as_lost_is_recorded_as_stale(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(on_lost="fail")})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (TaskState.FAILED, FailureCause.LOST)
    harness.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(run) == ["its attempt has already ended"]


def test_forged_report_is_not_applied_and_is_recorded_if_token_was_stolen(
    harness: SchedulerHarness, worker: FakeWorker, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": job(), "b": call()})
    grant, direct = harness.grant(worker, harness.last_dispatch("a")), harness.last_dispatch("b")
    impostor = FakeWorker("job-z", TaskKind.JOB)
    harness.add_workers(impostor)
    harness.deliver(impostor.report(grant))  # The token is valid, but the worker is wrong.
    harness.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    harness.deliver(call_worker.report(direct.model_copy(update={"token": "0" * 32})))
    assert harness.get_states(run) == {"a": TaskState.RUNNING, "b": TaskState.DISPATCHED}
    assert harness.list_stale_reasons(run, 0) == ["its claim token is not valid for this attempt"]
    assert harness.list_stale_reasons(run, 1) == []
    assert worker.receipts == impostor.receipts == call_worker.receipts == []


def test_job_report_without_claim_is_not_applied(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    token = harness.config.keys.claims.direct_token(dispatch.ref, "job")
    harness.deliver(worker.report(dispatch.model_copy(update={"token": token})))
    assert harness.get_task(run).state is TaskState.DISPATCHED


def test_direct_call_gets_no_receipt(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output="x"))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    assert call_worker.receipts == []


def test_attempt_not_started_because_of_late_grant_is_requeued_without_penalty(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job(on_lost="fail")})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.LOST, started=False))
    assert (harness.get_task(run).state, harness.get_task(run).attempt, harness.get_task(run).tries) == (
        TaskState.DISPATCHED,
        2,
        0,
    )


def test_reported_duration_is_used_when_lease_was_requested_late(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.advance(seconds=1)
    grant = harness.grant(worker, dispatch)
    harness.advance(seconds=1)
    harness.deliver(worker.report(grant, seconds=1.9))
    task = harness.get_task(run)
    assert task.started_at is not None
    assert task.finished_at is not None
    assert (task.finished_at - task.started_at).total_seconds() == pytest.approx(1.9, abs=0.1)
