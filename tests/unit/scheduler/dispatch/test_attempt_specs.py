"""Tests for task settings that change between attempts: timeouts, memory, templates and parameters."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState


def fail_attempt(harness: SchedulerHarness, worker: FakeWorker, cause: FailureCause) -> float | None:
    """Fail the current attempt, and return the timeout in seconds that it was dispatched with."""
    dispatch = harness.last_dispatch()
    harness.deliver(
        worker.report(harness.grant(worker, dispatch), AttemptOutcome.FAILED, cause=cause, message="late\nlast lines")
    )
    harness.advance(seconds=1)
    return dispatch.timeout_s


def submit(harness: SchedulerHarness, **grow: object) -> RunId:
    return harness.submit({"a": job(timeout="1m", retries={"count": 9, "delay": 0, "grow": grow})})


@pytest.mark.slow
def test_timeout_grows_only_after_timeout_failure(harness: SchedulerHarness, worker: FakeWorker) -> None:
    submit(harness, timeout="2x")
    causes = [FailureCause.TIMEOUT, FailureCause.EXIT, FailureCause.TIMEOUT, FailureCause.ERROR]
    assert [fail_attempt(harness, worker, cause) for cause in causes] == [60, 120, 120, 240]


def test_dispatch_says_after_which_failures_its_task_is_retried(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job(retries={"count": 1, "delay": 0, "not_on": ["timeout"]})})
    assert harness.last_dispatch().retried_causes == [FailureCause.STAGE]
    fail_attempt(harness, worker, FailureCause.STAGE)
    assert (harness.last_dispatch().attempt, harness.last_dispatch().retried_causes) == (2, [])


def test_task_at_maximum_timeout_fails_without_retry_and_explains_why(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = submit(harness, timeout="3x", max="2m")
    assert [fail_attempt(harness, worker, FailureCause.TIMEOUT) for _ in range(2)] == [60, 120]
    row = harness.get_task(run)
    assert (row.state, row.cause, row.tries) == (TaskState.FAILED, "timeout", 2)
    assert (
        row.message == "late; it will not be retried, because its timeout cannot be increased any further\nlast lines"
    )


def test_grown_timeout_survives_restart_and_is_reset_by_manual_retry(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = submit(harness, timeout=["5m"])
    assert fail_attempt(harness, worker, FailureCause.TIMEOUT) == 60
    harness.crash()
    harness.add_workers(worker)
    assert fail_attempt(harness, worker, FailureCause.TIMEOUT) == 300
    assert harness.get_task(run).state is TaskState.FAILED
    run = harness.rerun(run)
    assert fail_attempt(harness, worker, FailureCause.TIMEOUT) == 60


def test_timeout_grows_when_retry_is_dispatched_in_same_tick_as_failure(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    submit(harness, timeout="2x")
    grant = harness.grant(worker, harness.last_dispatch())
    for _ in range(6):
        harness.now += timedelta(seconds=5)
        harness.deliver(worker.heartbeat(grant))
    # Heartbeats extended the lease only in memory, so the task is now due according to the database.
    harness.now += timedelta(seconds=5.5)
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.TIMEOUT))
    harness.advance(seconds=1)
    assert [dispatch.timeout_s for dispatch in harness.dispatches] == [60, 120]


@pytest.mark.parametrize("lost", [1, 3])
def test_lost_attempts_do_not_grow_timeout(harness: SchedulerHarness, worker: FakeWorker, lost: int) -> None:
    submit(harness, timeout="2x")
    fail_attempt(harness, worker, FailureCause.TIMEOUT)
    for _ in range(lost):
        grant = harness.grant(worker, harness.last_dispatch())
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.LOST))
        harness.advance(seconds=1)
    assert fail_attempt(harness, worker, FailureCause.TIMEOUT) == 120


def job_with_argument(text: str, **fields: object) -> dict[str, object]:
    return {"argv": ["run", text], **fields}


def test_template_using_attempt_number_is_rendered_for_each_attempt(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job_with_argument("{{ run.workflow }}-{{ attempt }}", retries={"count": 2, "delay": 0})})
    harness.advance(seconds=1)
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    harness.advance(seconds=1)
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.LOST)
    )
    harness.crash()
    harness.add_workers(worker)
    assert list(dict.fromkeys(dispatch.body["argv"][1] for dispatch in harness.dispatches)) == ["w-1", "w-2", "w-3"]
    assert harness.get_task(run).templated


def test_template_can_combine_attempt_number_with_upstream_outputs(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    templated_task = job_with_argument("{{ tasks.first.output }}{{ attempt }}", retries={"count": 1, "delay": 0})
    harness.submit({"first": job(), "then": templated_task})
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch("first")), output="x"))
    harness.deliver(
        worker.report(
            harness.grant(worker, harness.last_dispatch("then")), AttemptOutcome.FAILED, cause=FailureCause.EXIT
        )
    )
    harness.advance(seconds=1)
    assert [dispatch.body["argv"][1] for dispatch in harness.dispatches if dispatch.task_name == "then"] == ["x1", "x2"]


def test_task_fails_if_template_cannot_be_rendered_for_later_attempt(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit(
        {"a": job_with_argument("{{ [1][attempt - 1] }}", retries={"count": 2, "delay": 0}), "b": job(needs=["a"])}
    )
    harness.advance(seconds=1)
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    row = harness.get_task(run)
    assert (row.state, row.cause, row.attempt) == (TaskState.FAILED, "template", 1)
    assert harness.get_states(run)["b"] is TaskState.UPSTREAM_FAILED
    harness.check_invariants()


def test_memory_request_grows_after_out_of_memory_failure(harness: SchedulerHarness, worker: FakeWorker) -> None:
    request = {"argv": ["run"], "resources": {"memory": "1GiB", "cpus": 2}}
    run = harness.submit(
        {"a": {**request, "retries": {"count": 9, "delay": 0, "grow": {"memory": "2x", "max": "3GiB"}}}}
    )
    for cause in (FailureCause.EXIT, FailureCause.OOM, FailureCause.OOM):
        grant = harness.grant(worker, harness.last_dispatch())
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=cause, exit_code=137))
        harness.advance(seconds=1)
    grown = [dispatch.body["resources"]["memory"] / 2**30 for dispatch in harness.dispatches]
    assert (grown, harness.get_task(run).state) == ([1, 1, 2, 3], TaskState.DISPATCHED)
