"""Tests that every kind of requeue has a backoff and a limit, and that no task starts after its start timeout."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

from tests.support.scheduler_harness import START, FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.alerts import AlertKind
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState
from warrener_services.scheduler.lifecycle import attempts
from warrener_services.scheduler.lifecycle.attempts import MAX_LOST_ATTEMPTS


@pytest.fixture
def worker(harness: SchedulerHarness) -> FakeWorker:
    worker = make_job_worker("job-a")
    harness.add_workers(worker)
    return worker


def report_lost_attempt(harness: SchedulerHarness, worker: FakeWorker, *, begun: bool = True) -> None:
    harness.deliver(
        worker.report(
            harness.grant(worker, harness.last_dispatch()),
            AttemptOutcome.FAILED,
            cause=FailureCause.LOST,
            started=begun,
        )
    )


def grant_too_late(harness: SchedulerHarness, worker: FakeWorker) -> None:
    report_lost_attempt(harness, worker, begun=False)


def lose_queue(harness: SchedulerHarness, _: FakeWorker) -> None:
    harness.lose_queues()
    harness.advance(seconds=1)


def never_claim(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.now += timedelta(seconds=61)
    harness.deliver(worker.heartbeat())


def wait_for_backoff(harness: SchedulerHarness, worker: FakeWorker, run: RunId) -> None:
    if harness.get_task(run).state is TaskState.WAITING:
        harness.now = harness.get_task(run).due_at
        harness.deliver(worker.heartbeat())


@pytest.mark.sampled
@pytest.mark.parametrize("fault", [report_lost_attempt, grant_too_late, lose_queue, never_claim])
def test_repeated_requeues_back_off_and_eventually_fail_task(
    harness: SchedulerHarness,
    worker: FakeWorker,
    fault: Callable[[SchedulerHarness, FakeWorker], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(attempts, "MAX_REQUEUES", 12)
    run, dispatched_at = harness.submit({"a": job()}), []
    while harness.get_task(run).state is TaskState.DISPATCHED and len(dispatched_at) < 20:
        assert harness.get_task(run).ready_at == START, "it keeps its age"
        dispatched_at.append(harness.get_task(run).dispatched_at)
        fault(harness, worker)
        wait_for_backoff(harness, worker, run)
    row = harness.get_task(run)
    assert (row.state, row.cause, row.attempt, row.tries) == (
        TaskState.FAILED,
        "lost",
        MAX_LOST_ATTEMPTS if fault is report_lost_attempt else 12,
        0,
    )
    gaps_s = [(after - before).total_seconds() for before, after in pairwise(dispatched_at)]
    assert all(gap_s >= min_s for gap_s, min_s in zip(gaps_s[3:9], (1, 2, 4, 8, 16, 32), strict=True))


@pytest.mark.parametrize(
    "task", [job(), job(requires="worker == 'job-a'")], ids=["shared queue", "queue of one worker"]
)
def test_waiting_for_busy_worker_costs_no_attempt(
    harness: SchedulerHarness, worker: FakeWorker, task: dict[str, Any]
) -> None:
    run = harness.submit({"a": task})
    first = harness.last_dispatch()
    for _ in range(30):
        harness.now += timedelta(seconds=10)
        harness.deliver(worker.heartbeat(free=0))
    harness.deliver(worker.report(harness.grant(worker, first)))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.SUCCEEDED, 1)
    assert harness.transact(lambda tx: tx.tasks.list_attempts(first.task)) == []


def test_dispatch_that_is_lost_while_workers_are_busy_is_sent_again(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    harness.dispatches.clear()
    harness.now += timedelta(seconds=61)
    harness.deliver(worker.heartbeat(free=0))
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch())))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.SUCCEEDED, 1)


def test_dispatch_that_waited_for_busy_worker_is_lost_once_that_worker_is_idle(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    harness.now += timedelta(seconds=61)
    harness.deliver(worker.heartbeat(free=0))
    never_claim(harness, worker)
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.DISPATCHED, 2)


def test_prefetched_jobs_behind_slow_ones_keep_their_attempt(harness: SchedulerHarness) -> None:
    worker = make_job_worker("job-a", slots=1)
    harness.add_workers(worker)
    run = harness.submit({f"t{number}": job() for number in range(30)})
    for number in range(20):  # Quick jobs make the scheduler dispatch more than the worker has slots for.
        grant = harness.grant(worker, harness.dispatches[number])
        harness.now += timedelta(milliseconds=10)
        harness.deliver(worker.report(grant))
    slow = harness.grant(worker, harness.dispatches[20])
    for _ in range(20):
        harness.now += timedelta(seconds=10)
        harness.deliver(worker.heartbeat(slow, free=1))  # A heartbeat may be sent just between two jobs.
    assert (harness.get_task(run, 21).state, harness.get_task(run, 21).attempt) == (TaskState.DISPATCHED, 1)


def test_ordinary_failure_resets_count_of_lost_attempts(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retries={"count": 1, "delay": 5})})
    for _ in range(2):
        for _ in range(MAX_LOST_ATTEMPTS - 1):
            report_lost_attempt(harness, worker)
            wait_for_backoff(harness, worker, run)
        harness.deliver(
            worker.report(
                harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT
            )
        )
        wait_for_backoff(harness, worker, run)
    assert (harness.get_task(run).cause, harness.get_task(run).tries) == ("exit", 2)


def test_too_short_lease_is_rejected(harness: SchedulerHarness) -> None:
    answer = harness.submit_and_get_reply(harness.make_submission({"a": job(lease="1ms")})).results[0]
    assert "must be 2s or more" in str(answer.problems)


def assert_expired(harness: SchedulerHarness, run: RunId) -> None:
    assert (harness.get_task(run).state, harness.get_run(run).state) == (TaskState.EXPIRED, "failed")
    assert AlertKind.START_TIMEOUT in {alert.kind for alert in harness.alerts}


@pytest.mark.sampled
@pytest.mark.parametrize("task", [job(start_timeout="3s"), job(start_timeout="3s", slots=2), call(start_timeout="3s")])
@pytest.mark.parametrize("first", ["claim", "timer", "restart"])
def test_dispatched_task_expires_at_start_timeout(harness: SchedulerHarness, task: dict[str, Any], first: str) -> None:
    worker = make_job_worker("a", slots=2) if "argv" in task else FakeWorker("a")
    harness.add_workers(worker)
    run = harness.submit({"a": task})
    assert harness.last_dispatch().token is None, "it must not start without a claim"
    if first == "restart":
        harness.crash()
    harness.now += timedelta(seconds=3)
    if first != "claim":
        harness.deliver(worker.heartbeat())
        assert_expired(harness, run)
    harness.deliver(worker.claim(harness.last_dispatch()))
    assert (len(worker.grants), len(worker.refusals)) == (0, 1)
    assert_expired(harness, run)


def test_grants_that_start_nothing_do_not_stop_start_timeout(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(start_timeout="5s")})
    while harness.now < START + timedelta(seconds=5):
        grant_too_late(harness, worker)
        wait_for_backoff(harness, worker, run)
    harness.deliver()
    assert_expired(harness, run)
    assert harness.get_task(run).finished_at == START + timedelta(seconds=5)


def test_task_that_has_started_once_does_not_expire(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(start_timeout="3s")})
    report_lost_attempt(harness, worker)
    harness.advance(seconds=9)
    harness.grant(worker, harness.last_dispatch())
    assert harness.get_task(run).state is TaskState.RUNNING


def test_task_with_zero_start_timeout_runs_on_idle_worker(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job(start_timeout=0)})
    harness.advance(milliseconds=100)
    harness.grant(worker, harness.last_dispatch())
    assert harness.get_task(run).state is TaskState.RUNNING


def test_call_with_distant_start_timeout_needs_no_claim(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("a"))
    harness.submit({"a": call(start_timeout="7d")})
    assert harness.last_dispatch().token is not None


def test_task_does_not_wait_for_overbooked_worker_while_another_is_idle(harness: SchedulerHarness) -> None:
    first, second = make_job_worker("a", slots=2), make_job_worker("b", slots=2)
    harness.add_workers(first, second)
    harness.submit({"shared": job()})
    run = harness.submit({"heavy": job(slots=2)})
    chosen, idle = (first, second) if harness.get_task(run).worker == "a" else (second, first)
    harness.grant(chosen, harness.last_dispatch("shared"))
    for _ in range(4):
        harness.advance(seconds=1)
    assert (harness.get_task(run).state, harness.get_task(run).worker) == (TaskState.DISPATCHED, idle.name)
