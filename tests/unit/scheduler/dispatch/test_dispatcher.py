"""Tests for dispatching ready tasks to workers."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import TaskRef
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_job_queue
from warrener.model.task_states import TaskState


def test_nothing_is_dispatched_without_workers(harness: SchedulerHarness) -> None:
    harness.submit({"a": call(), "b": job()})
    assert harness.dispatches == []


def test_task_expires_if_not_started_within_start_timeout(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(start_timeout="10s"), "b": call(needs=["a"])})
    harness.advance(seconds=9)
    assert harness.get_states(run)["a"] is TaskState.READY
    harness.advance(seconds=1)
    assert harness.get_states(run) == {"a": TaskState.EXPIRED, "b": TaskState.UPSTREAM_FAILED}
    assert harness.get_run(run).state == RunState.FAILED


def test_tasks_are_ordered_by_priority_then_deadline_then_age(harness: SchedulerHarness) -> None:
    harness.submit({"plain": call()})
    harness.now += timedelta(seconds=1)
    harness.submit({"later": call(), "soon": call(deadline="1m"), "high": call(priority=9), "low": call(priority=0)})
    harness.add_workers(FakeWorker("call-a", slots=1))
    for index in range(5):
        harness.now += timedelta(seconds=1)
        harness.deliver(
            harness.workers["call-a"].report(harness.dispatches[index]), harness.workers["call-a"].heartbeat()
        )
    names = [dispatch.task_name for dispatch in harness.dispatches]
    assert names == ["high", "soon", "plain", "later", "low"]


@pytest.mark.parametrize(("priority", "first"), [(7, "low"), (6, "high")])
def test_aging_raises_priority_by_at_most_two_levels(harness: SchedulerHarness, priority: int, first: str) -> None:
    harness.submit({"low": call(priority=priority)})
    for _ in range(9):
        harness.advance(minutes=10)
    harness.submit({"high": call(priority=9)})
    harness.add_workers(FakeWorker("call-a", slots=1))
    assert harness.last_dispatch().task_name == first


def test_dispatches_are_limited_by_worker_slots(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({f"t{number}": job() for number in range(10)})
    assert len(harness.dispatches) == worker.slots
    grant = harness.grant(worker, harness.dispatches[0])
    harness.deliver(worker.report(grant))
    assert len(harness.dispatches) <= worker.slots + 2


def test_multi_slot_task_is_sent_to_worker_with_enough_free_slots(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("small", TaskKind.JOB, slots=2), FakeWorker("large", TaskKind.JOB, slots=8))
    harness.submit({"heavy": job(slots=5)})
    assert harness.routes == [("worker.large", ["heavy"], True)]
    dispatch = harness.last_dispatch()
    small, large = harness.workers["small"], harness.workers["large"]
    harness.deliver(small.claim(dispatch))
    assert small.refusals == [(dispatch.ref, "it was dispatched to another worker")]
    assert harness.engine.state.attempts.used_slots["large"] == 5
    harness.grant(large, dispatch)
    assert harness.engine.state.attempts.used_slots["large"] == 5
    harness.submit({"other": job(slots=4)})
    assert harness.last_dispatch() is dispatch


def test_task_too_large_for_any_worker_does_not_block_others(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"giant": job(slots=100, priority=9), "light": job(priority=0)})
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["light"]


def test_leaving_worker_receives_no_dispatches(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.deliver(worker.heartbeat(state="leaving"))
    harness.submit({"a": job()})
    assert harness.dispatches == []


def test_short_calls_are_batched_when_many_are_ready(harness: SchedulerHarness) -> None:
    harness.submit({f"t{number}": call() for number in range(200)})
    harness.add_workers(FakeWorker("call-a", slots=100))
    assert max(len(names) for _, names, _ in harness.routes) > 5
    assert len(harness.dispatches) == 100


def test_batch_does_not_exceed_maximum_message_size(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=100))
    harness.submit(
        {f"t{n}": call(args={"text": "x" * 24_000}) for n in range(40)}, *(RunSubmission(key=k) for k in "ab")
    )
    sizes = [len(names) * 24_000 for _, names, _ in harness.routes]
    assert len(harness.dispatches) == 80
    assert 300_000 < max(sizes) <= 512 * 1024


def test_task_with_start_timeout_is_not_dispatched_before_slot_is_free(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    harness.submit({"a": job()})
    harness.grant(worker, harness.last_dispatch("a"))
    for _ in range(worker.slots - 1):
        harness.submit({"more": job()})
        harness.grant(worker, harness.last_dispatch("more"))
    late = harness.submit({"late": job(start_timeout="1s")})
    harness.advance(seconds=2)
    assert harness.get_task(late).state is TaskState.EXPIRED


def test_error_in_one_task_does_not_drop_others_from_ready_queue(harness: SchedulerHarness) -> None:
    run = harness.submit({name: job() for name in "abc"})
    row = harness.engine.state.ready_queues.rows[TaskRef(run, 1)]
    row.policy = "broken"
    with pytest.raises(AttributeError):
        harness.add_workers(FakeWorker("job-a", TaskKind.JOB))
    assert not harness.engine.is_untouched
    harness.acquire_shards()  # The tick loop reloads the scheduler state after such an error.
    harness.deliver()
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["a", "b", "c"]


def test_worker_that_leaves_dispatches_unclaimed_is_chosen_last(harness: SchedulerHarness) -> None:
    zombie, other = make_job_worker("zombie", slots=9), make_job_worker("other", slots=2)
    harness.add_workers(zombie, other)
    harness.submit({"a": job(slots=2)})
    assert harness.routes[-1][0] == "worker.zombie"
    for _ in range(7):
        harness.advance(seconds=10)
        harness.deliver(zombie.heartbeat(), other.heartbeat())
    assert harness.routes[-1][0] == "worker.other"
    grant = harness.grant(other, harness.last_dispatch())
    harness.deliver(other.report(grant))


def test_tasks_held_for_dead_worker_do_not_use_capacity_of_other_workers(harness: SchedulerHarness) -> None:
    dead_worker, live_worker = make_job_worker("gone", slots=2), make_job_worker("there", instance_id="b2", slots=2)
    harness.add_workers(dead_worker)
    harness.submit({"a": job(on_lost="hold"), "b": job(on_lost="hold")})
    for name in ("a", "b"):
        harness.grant(dead_worker, harness.last_dispatch(name))
    harness.expire_other_workers(live_worker)
    harness.advance(hours=1)
    harness.crash()
    harness.deliver(live_worker.heartbeat())
    run = harness.submit({"c": job(), "d": job()})
    assert set(harness.get_states(run).values()) == {TaskState.DISPATCHED}


def test_urgent_job_overtakes_prefetched_jobs_that_turn_out_to_be_slow(harness: SchedulerHarness) -> None:
    worker = make_job_worker("job-a", slots=2)
    harness.add_workers(worker)
    harness.engine.state.attempts.queue_loads[get_job_queue(None)].per_second = 20
    harness.submit({f"bulk{n}": job(expected_duration="10ms") for n in range(30)})
    prefetched = [name for _, names, _ in harness.routes for name in names]
    harness.advance(seconds=5)

    harness.submit({f"urgent{n}": job(priority=9, expected_duration="1h") for n in range(3)})

    dispatched = [name for _, names, _ in harness.routes for name in names]
    assert len(prefetched) == 12
    assert dispatched == [*prefetched, "urgent0", "urgent1"]
