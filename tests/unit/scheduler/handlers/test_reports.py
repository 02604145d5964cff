"""What workers report of their attempts, and what becomes of it."""

from __future__ import annotations

import json

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.messages.reports import AttemptOutcome


def test_a_failed_try_is_followed_by_another_after_its_delay(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(retry={"count": 1, "delay": "10s"})})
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
    assert (ended.attempt, ended.ended, ended.message) == (1, "retry", "once")


def test_a_cause_that_is_not_retried_fails_at_once(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retry={"count": 5, "on": ["timeout"]})})
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_task(run).state is TaskState.FAILED


def test_a_try_follows_one_exit_code_and_not_another(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retry={"count": 5, "delay": 0, "not_on": ["exit:3"]})})
    for code, state in [(4, TaskState.WAITING), (3, TaskState.FAILED)]:
        grant = harness.grant(worker, harness.last_dispatch())
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=code))
        assert harness.get_task(run).state is state
        harness.advance(seconds=1)


def test_the_part_that_failed_is_the_cause(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker, retry={"count": 1, "on": ["before"]})
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.BEFORE, exit_code=2))
    row = harness.get_task(run)
    assert (row.state, row.cause, row.exit_code) == (TaskState.WAITING, "before", 2)


def test_a_success_tells_the_exits_of_its_parts(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)
    harness.deliver(worker.report(grant, message="main exit 3, masked by after"))
    row = harness.get_task(run)
    assert (row.state, row.message, row.exit_code) == (TaskState.SUCCEEDED, "main exit 3, masked by after", 0)


@pytest.mark.parametrize(("causes", "state"), [(["exit"], TaskState.FAILED), (["oom"], TaskState.WAITING)])
def test_want_of_memory_is_a_cause_of_its_own(
    harness: SchedulerHarness, worker: FakeWorker, causes: list[str], state: TaskState
) -> None:
    run = harness.submit({"a": job(retry={"count": 1, "on": causes})})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.OOM, exit_code=137))
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (state, FailureCause.OOM)


def test_a_quick_call_that_failed_names_its_worker_in_every_attempt(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(retry={"count": 1, "delay": "1s"})})
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_task(run).worker is None
    assert [one.worker for one in harness.transact(lambda tx: tx.tasks.list_attempts(TaskRef(run, 0)))] == [
        call_worker.name
    ]
    harness.advance(seconds=2)
    harness.deliver(call_worker.report(harness.last_dispatch(), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_task(run).worker == call_worker.name


def test_an_output_that_is_too_large_is_an_error(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output="x" * 70_000))
    row = harness.get_task(run)
    assert row.state is TaskState.FAILED
    assert "65,536" in (row.message or "")


@pytest.mark.parametrize("text", ["я" * 32_000, "兔" * 21_000, "🐇" * 16_000])
def test_an_output_may_have_as_many_bytes_in_any_script(
    harness: SchedulerHarness, call_worker: FakeWorker, text: str
) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output=text))
    assert json.loads(harness.get_task(run).output or "") == text


def test_a_report_is_applied_once(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, output=1))
    harness.deliver(worker.report(grant, output=2))
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert harness.get_task(run).output == "1"
    assert harness.list_stale_reasons(run) == []
    assert harness.list_published_states(run).count("succeeded") == 1


def test_a_failure_that_is_tried_again_is_reported_twice_and_counted_once(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job(retry=3)})
    grant = harness.grant(worker, harness.last_dispatch())
    for _ in range(2):
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    assert harness.get_task(run).tries == 1
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert harness.list_stale_reasons(run) == []


def test_a_late_report_is_evidence(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    assert harness.get_task(run).state is TaskState.READY
    harness.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(run) == ["its attempt is over"]
    assert harness.get_task(run).state in (TaskState.READY, TaskState.DISPATCHED)


def test_a_strangers_word_on_a_past_attempt_is_not_kept(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    harness.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    assert worker.receipts == []
    assert harness.list_stale_reasons(run) == []


def test_success_after_the_task_was_given_up_is_evidence(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(on_lost="fail")})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=36)
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (TaskState.FAILED, FailureCause.LOST)
    harness.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert harness.list_stale_reasons(run) == ["its attempt is over"]


def test_a_forged_report_moves_nothing_and_is_evidence_if_a_token_was_stolen(
    harness: SchedulerHarness, worker: FakeWorker, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": job(), "b": call()})
    grant, direct = harness.grant(worker, harness.last_dispatch("a")), harness.last_dispatch("b")
    thief = FakeWorker("job-z", TaskKind.JOB)
    harness.add_workers(thief)
    harness.deliver(thief.report(grant))  # the right token, another worker
    harness.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    harness.deliver(call_worker.report(direct.model_copy(update={"token": "0" * 32})))
    assert harness.get_states(run) == {"a": TaskState.RUNNING, "b": TaskState.DISPATCHED}
    assert harness.list_stale_reasons(run, 0) == ["its token does not prove this attempt"]
    assert harness.list_stale_reasons(run, 1) == []
    assert worker.receipts == thief.receipts == call_worker.receipts == []


def test_a_job_is_not_reported_without_a_claim(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    token = harness.config.keys.claims.direct_token(dispatch.ref, "job")
    harness.deliver(worker.report(dispatch.model_copy(update={"token": token})))
    assert harness.get_task(run).state is TaskState.DISPATCHED


def test_a_direct_call_needs_no_receipt(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    harness.deliver(call_worker.report(harness.last_dispatch(), output="x"))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    assert call_worker.receipts == []


@pytest.mark.parametrize("column", ["policy", "state"])
def test_a_report_of_a_task_that_is_left_aside_is_kept_by_its_worker(
    harness: SchedulerHarness, worker: FakeWorker, column: str
) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(worker, harness.last_dispatch())
    was = harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"SELECT {column} FROM tasks").scalar_one())
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = 'broken'"))
    harness.crash()
    harness.add_workers(worker)
    harness.deliver(worker.report(grant))
    assert worker.receipts == []
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = ?", (was,)))
    harness.crash()
    harness.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [True]
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_a_grant_that_came_too_late_costs_a_task_nothing(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(on_lost="fail")})
    grant = harness.grant(worker, harness.last_dispatch())
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.LOST, begun=False))
    assert (harness.get_task(run).state, harness.get_task(run).attempt, harness.get_task(run).tries) == (
        TaskState.DISPATCHED,
        2,
        0,
    )


def test_a_call_that_asked_for_its_lease_late_took_as_long_as_it_says(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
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
