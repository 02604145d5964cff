"""Tests for detecting poison tasks, which crash their workers, without blaming the tasks that ran next to them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.support.scheduler_harness import (
    DISPATCH_TIMEOUT,
    WORKER_DEAD_AFTER_S,
    FakeWorker,
    SchedulerHarness,
    call,
    job,
    make_job_worker,
)
from warrener.core.errors import FailureCause
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import TaskRef
from warrener.model.task_states import TaskState
from warrener_services.gateway.routes.tasks import explain_task


def crash_worker_running(harness: SchedulerHarness, name: str, number: int, *, alive: FakeWorker) -> None:
    """Start a new worker, grant it the task, and let the worker die."""
    worker = make_job_worker(f"w{number}", instance_id=f"b{number}")
    harness.add_workers(worker)
    harness.advance(seconds=1)
    harness.grant(worker, harness.last_dispatch(name))
    harness.expire_other_workers(alive)


def test_task_that_crashes_three_workers_is_poison(harness: SchedulerHarness, other_worker: FakeWorker) -> None:
    run = harness.submit({"a": job(retries=5)})
    for number in (1, 2):
        crash_worker_running(harness, "a", number, alive=other_worker)
        assert harness.get_states(run) == {"a": TaskState.READY}
    crash_worker_running(harness, "a", 3, alive=other_worker)
    task = harness.get_task(run)
    assert (task.state, task.cause, task.tries) == (TaskState.FAILED, FailureCause.POISON, 0)
    assert task.message == (
        "workers crashed 3 times while running this task (w1, w2, w3); it will not be retried automatically"
    )
    (alert,) = harness.alerts
    assert (alert.kind, alert.subject, alert.resolved) == ("task-poison", f"{run}/a", False)
    assert (alert.owner, alert.site) == (harness.get_run(run).owner, "local")


def test_worker_crash_count_survives_scheduler_restart(harness: SchedulerHarness, other_worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    crash_worker_running(harness, "a", 1, alive=other_worker)
    crash_worker_running(harness, "a", 2, alive=other_worker)
    harness.crash()
    harness.deliver(other_worker.heartbeat())
    crash_worker_running(harness, "a", 3, alive=other_worker)
    assert harness.get_task(run).cause == FailureCause.POISON


def test_manual_retry_of_poison_task_resets_crash_count(harness: SchedulerHarness, other_worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    for number in (1, 2, 3):
        crash_worker_running(harness, "a", number, alive=other_worker)
    run = harness.rerun(run)
    assert [alert.resolved for alert in harness.alerts if alert.kind == "task-poison"] == [False, True]
    for number in (4, 5):
        crash_worker_running(harness, "a", number, alive=other_worker)
    assert harness.get_states(run) == {"a": TaskState.READY}


def start_instance_with(harness: SchedulerHarness, task: str, number: int) -> tuple[FakeWorker, EndedWorkerInstance]:
    """Start a worker instance that holds the task.

    Returns the worker and the `EndedWorkerInstance` that its successor would report.
    """
    worker = make_job_worker("one", instance_id=f"b{number}")
    harness.add_workers(worker)
    grant = harness.grant(worker, harness.last_dispatch(task))
    return worker, EndedWorkerInstance(
        run=grant.run, n=grant.n, attempt=grant.attempt, instance_id=worker.instance_id, token=grant.token
    )


def test_crash_reported_by_next_worker_instance_counts_immediately(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job()})
    for number in range(1, 4):
        _, instance = start_instance_with(harness, "a", number)
        harness.deliver(make_job_worker("one", instance_id=f"b{number + 1}").heartbeat(ended_instances=[instance]))
    assert harness.get_task(run).cause == FailureCause.POISON


def test_direct_call_that_crashed_worker_is_retried_unbatched_with_claim(harness: SchedulerHarness) -> None:
    """Under `warrener up`, scheduler, broker and worker die together; only the worker's disk records the call."""
    run = harness.submit({"die": call(), "near": call()})
    harness.add_workers(FakeWorker("one"))
    dispatch = next(dispatch for dispatch in harness.dispatches if dispatch.task_name == "die")
    harness.crash()
    harness.lose_queues()
    harness.routes.clear()
    instance = EndedWorkerInstance(
        run=dispatch.run, n=dispatch.n, attempt=dispatch.attempt, instance_id="b1", token=dispatch.token
    )
    restarted = FakeWorker("one", instance_id="b2")
    harness.deliver(restarted.heartbeat(ended_instances=[instance]))
    harness.deliver(restarted.heartbeat(ended_instances=[instance]))
    harness.advance(seconds=1)
    assert sorted(harness.routes) == [("call.demo", ["near"], False), ("worker.one", ["die"], True)]
    assert [crash.instance_id for crash in harness.engine.state.crashes.by_task[TaskRef(run, dispatch.n)]] == ["b1"]


def crash_instance_running_call(harness: SchedulerHarness, number: int, **more: Any) -> None:
    """Start the call on worker instance `number`, and have the next instance report that it died."""
    worker = FakeWorker("one", instance_id=f"b{number}")
    harness.workers["one"] = worker
    harness.deliver(worker.heartbeat(**more))
    grant = harness.grant(worker, harness.last_dispatch("a"))
    instance = EndedWorkerInstance(
        run=grant.run, n=grant.n, attempt=grant.attempt, instance_id=worker.instance_id, token=grant.token
    )
    harness.deliver(FakeWorker("one", instance_id=f"b{number + 1}").heartbeat(ended_instances=[instance], **more))


def test_call_is_retried_in_isolation_before_it_is_poison(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(once=True)})
    for number in range(1, 4):
        crash_instance_running_call(harness, number, supports_isolation=True)
    dispatch = harness.last_dispatch("a")
    assert (dispatch.attempt, dispatch.isolated) == (4, True)
    worker = harness.workers["one"] = FakeWorker("one", instance_id="b4")
    grant = harness.grant(worker, dispatch)
    harness.deliver(
        worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.POISON, message="its process crashed (SIGSEGV)")
    )
    task = harness.get_task(run)
    assert (task.state, task.cause, task.tries) == (TaskState.FAILED, FailureCause.POISON, 0)
    assert "workers crashed 3 times while running this task (one)" in task.message
    assert "SIGSEGV" in task.message


@pytest.mark.usefixtures("without_backoff")
def test_worker_restarts_during_long_call_do_not_fail_it(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(once=True)})
    for number in range(1, 10):
        crash_instance_running_call(harness, number, supports_isolation=True)
    worker = harness.workers["one"] = FakeWorker("one", instance_id="b10")
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch("a"))))
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED}


def test_call_that_often_failed_or_went_unclaimed_is_not_isolated(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    harness.submit({"a": call(retries={"count": 9, "delay": 0})})
    for _ in range(9):
        dispatch = harness.last_dispatch("a")
        assert not dispatch.isolated
        harness.deliver(call_worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.ERROR))
        harness.advance(seconds=1)
        harness.advance(seconds=DISPATCH_TIMEOUT.total_seconds() + 1)
        harness.deliver(call_worker.heartbeat())


@pytest.mark.usefixtures("without_backoff")
def test_isolated_retry_is_skipped_after_ten_crashes_or_if_unsupported(harness: SchedulerHarness) -> None:
    for isolates, crashes in ((True, 10), (False, 3)):
        run = harness.submit({"a": call(once=True)})
        for number in range(1, crashes + 1):
            assert harness.get_states(run) != {"a": TaskState.FAILED}
            crash_instance_running_call(harness, 100 * crashes + number, supports_isolation=isolates)
        assert harness.get_task(run).cause == FailureCause.POISON


def test_crash_report_requires_token_of_dispatch(harness: SchedulerHarness) -> None:
    harness.submit({"a": call()})
    worker = FakeWorker("one")
    harness.add_workers(worker)
    [dispatch] = harness.dispatches
    instance = EndedWorkerInstance(
        run=dispatch.run, n=dispatch.n, attempt=dispatch.attempt, instance_id="b0", token="0" * 32
    )
    harness.deliver(worker.heartbeat(ended_instances=[instance]))
    assert not harness.engine.state.crashes.by_task


@pytest.mark.usefixtures("without_backoff")
def test_graceful_worker_shutdown_is_not_a_crash(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job()})
    for number in range(1, 6):
        worker, instance = start_instance_with(harness, "a", number)
        harness.deliver(worker.heartbeat(ended_instances=[instance], state="leaving"))
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_no_crash_is_counted_when_all_workers_are_silent(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": job()})
    for number in range(1, 6):
        worker = make_job_worker(f"w{number}", instance_id=f"b{number}")
        harness.add_workers(worker)
        harness.grant(worker, harness.last_dispatch("a"))
        harness.advance(seconds=WORKER_DEAD_AFTER_S)
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_crash_is_not_counted_if_worker_instance_returns(harness: SchedulerHarness, other_worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    for number in range(1, 6):
        crash_worker_running(harness, "a", number, alive=other_worker)
        harness.deliver(make_job_worker(f"w{number}", instance_id=f"b{number}").heartbeat(state="draining"))
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_poison_task_is_distinguished_from_task_that_ran_next_to_it(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    """Two workers crash while running both tasks. The tasks then run separately, and only one causes another crash."""
    run = harness.submit({"a": job(), "b": job()})
    for number in (1, 2):
        worker = make_job_worker(f"w{number}", slots=2, instance_id=f"b{number}")
        harness.add_workers(worker)
        harness.advance(seconds=1)
        for name in ("a", "b"):
            harness.grant(worker, harness.last_dispatch(name))
        harness.expire_other_workers(other_worker)
    harness.dispatches.clear()
    third = make_job_worker("w3", slots=2, instance_id="b3")
    harness.add_workers(third)
    harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["a"], "one suspect at a time on one host"
    assert asyncio.run(explain_task(run, "b", harness.gateway)).summary == "Isolated after it crashed workers"
    harness.deliver(third.report(harness.grant(third, harness.last_dispatch("a"))))
    harness.advance(seconds=1)
    harness.grant(third, harness.last_dispatch("b"))
    harness.expire_other_workers(other_worker)
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "b": TaskState.FAILED}


def test_three_power_failures_do_not_mark_thirty_healthy_tasks_as_poison(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    run = harness.submit({f"a{n}": job() for n in range(30)})
    for number in (1, 2, 3):
        workers = [make_job_worker(f"w{k}", slots=10, instance_id=f"b{number}x{k}") for k in range(3)]
        harness.dispatches.clear()
        harness.deliver(*(worker.heartbeat(host="node7") for worker in workers))
        harness.advance(seconds=1)
        for n, dispatch in enumerate(list(harness.dispatches)):
            harness.deliver(next(h for h in workers if h.name == f"w{n % 3}").claim(dispatch))
        harness.expire_other_workers(other_worker)
    failed = [name for name, state in harness.get_states(run).items() if state is TaskState.FAILED]
    assert len(failed) <= 1


def test_task_from_crashed_worker_is_dispatched_unbatched_with_claim(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    del other_worker
    one, two = FakeWorker("one"), FakeWorker("two")
    harness.add_workers(one)
    run = harness.submit({"a": call(once=True)})
    harness.grant(one, harness.last_dispatch("a"))
    harness.deliver(two.heartbeat())
    harness.expire_other_workers(two)
    task_queue, names, claim = harness.routes[-1]
    assert (task_queue, names, claim) == ("worker.two", ["a"], True)
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}


def test_task_from_crashed_worker_avoids_workers_that_missed_heartbeat(
    harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    one, two = make_job_worker("one"), make_job_worker("two", instance_id="b2")
    harness.add_workers(one)
    run = harness.submit({"a": job()})
    harness.grant(one, harness.last_dispatch("a"))
    harness.advance(seconds=WORKER_DEAD_AFTER_S - 26)
    harness.deliver(other_worker.heartbeat(), two.heartbeat())
    for _ in range(2):
        harness.advance(seconds=13)
        harness.deliver(other_worker.heartbeat())
    assert harness.get_states(run) == {"a": TaskState.READY}
    harness.deliver(two.heartbeat())
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}


@pytest.mark.parametrize(("sends_heartbeats", "expected_queue"), [(True, "worker.two"), (False, "worker.three")])
def test_dispatch_addressed_to_worker_waits_while_worker_sends_heartbeats(
    sends_heartbeats: bool, expected_queue: str, harness: SchedulerHarness, other_worker: FakeWorker
) -> None:
    one, two, three = (
        make_job_worker("one"),
        make_job_worker("two", instance_id="b2"),
        make_job_worker("three", instance_id="b3"),
    )
    harness.add_workers(one)
    run = harness.submit({"a": job()})
    harness.grant(one, harness.last_dispatch("a"))
    harness.expire_other_workers(other_worker)
    harness.deliver(two.heartbeat())
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}
    for _ in range(3):
        harness.advance(seconds=7)
        harness.deliver(three.heartbeat(), *([two.heartbeat()] if sends_heartbeats else []))
    assert harness.routes[-1][0] == expected_queue


@pytest.mark.usefixtures("without_backoff")
def test_attempt_ended_by_graceful_shutdown_is_not_a_crash(harness: SchedulerHarness) -> None:
    """The last heartbeat still lists a call that runs in a thread. The next instance reports that it has ended."""
    run = harness.submit({"a": job()})
    for number in range(1, 6):
        worker = make_job_worker("one", instance_id=f"b{number}")
        harness.add_workers(worker)
        grant = harness.grant(worker, harness.last_dispatch("a"))
        harness.deliver(worker.heartbeat(grant, state="leaving"))
        instance = EndedWorkerInstance(
            run=grant.run,
            n=grant.n,
            attempt=grant.attempt,
            instance_id=worker.instance_id,
            token=grant.token,
            graceful=True,
        )
        harness.deliver(make_job_worker("one", instance_id=f"b{number}x").heartbeat(ended_instances=[instance]))
    assert harness.get_states(run) != {"a": TaskState.FAILED}
    assert not harness.engine.state.crashes.by_task
