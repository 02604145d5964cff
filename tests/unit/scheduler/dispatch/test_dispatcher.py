"""Ready tasks become orders."""

from __future__ import annotations

from datetime import timedelta

import pytest
from pydantic import ValidationError

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.core.ids import TaskRef
from warrener.core.kinds import TaskKind
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.messages.submissions import RunSubmission


def test_nothing_is_ordered_without_workers(harness: SchedulerHarness) -> None:
    harness.submit({"a": call(), "b": job()})
    assert harness.dispatches == []


def test_a_task_that_nobody_starts_within_its_grace_expires(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(grace="10s"), "b": call(needs=["a"])})
    harness.advance(seconds=9)
    assert harness.get_states(run)["a"] is TaskState.READY
    harness.advance(seconds=1)
    assert harness.get_states(run) == {"a": TaskState.EXPIRED, "b": TaskState.UPSTREAM_FAILED}
    assert harness.get_run(run).state == RunState.FAILED


def test_priority_then_deadline_then_age(harness: SchedulerHarness) -> None:
    harness.submit({"plain": call()})
    harness.now += timedelta(seconds=1)
    harness.submit({"later": call(), "soon": call(deadline="1m"), "high": call(priority=9), "low": call(priority=0)})
    harness.add_workers(FakeWorker("call-a", slots=1))
    for place in range(5):
        harness.now += timedelta(seconds=1)
        harness.deliver(
            harness.workers["call-a"].report(harness.dispatches[place]), harness.workers["call-a"].heartbeat()
        )
    names = [dispatch.task_name for dispatch in harness.dispatches]
    assert names == ["high", "soon", "plain", "later", "low"]


@pytest.mark.parametrize(("priority", "first"), [(7, "low"), (6, "high")])
def test_waiting_makes_up_for_two_priorities_at_most(harness: SchedulerHarness, priority: int, first: str) -> None:
    harness.submit({"low": call(priority=priority)})
    for _ in range(9):
        harness.advance(minutes=10)
    harness.submit({"high": call(priority=9)})
    harness.add_workers(FakeWorker("call-a", slots=1))
    assert harness.last_dispatch().task_name == first


def test_no_more_is_ordered_than_the_slots_take(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({f"t{number}": job() for number in range(10)})
    assert len(harness.dispatches) == worker.slots
    grant = harness.grant(worker, harness.dispatches[0])
    harness.deliver(worker.report(grant))
    assert len(harness.dispatches) <= worker.slots + 2


def test_a_heavy_task_goes_to_a_worker_with_room(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("small", TaskKind.JOB, slots=2), FakeWorker("large", TaskKind.JOB, slots=8))
    harness.submit({"heavy": job(weight=5)})
    assert harness.routes == [("worker.large", ["heavy"], True)]
    dispatch = harness.last_dispatch()
    small, large = harness.workers["small"], harness.workers["large"]
    harness.deliver(small.claim(dispatch))
    assert small.refusals == [(dispatch.ref, "it was meant for another worker")]
    assert harness.engine.state.used_slots["large"] == 5
    harness.grant(large, dispatch)
    assert harness.engine.state.used_slots["large"] == 5
    harness.submit({"other": job(weight=4)})
    assert harness.last_dispatch() is dispatch


def test_a_task_too_heavy_for_all_lets_others_pass(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"giant": job(weight=100, priority=9), "light": job(priority=0)})
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["light"]


def test_a_worker_that_leaves_gets_nothing_more(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.deliver(worker.heartbeat(state="leaving"))
    harness.submit({"a": job()})
    assert harness.dispatches == []


def test_light_calls_travel_together_when_many_wait(harness: SchedulerHarness) -> None:
    harness.submit({f"t{number}": call() for number in range(200)})
    harness.add_workers(FakeWorker("call-a", slots=100))
    assert max(len(names) for _, names, _ in harness.routes) > 5
    assert len(harness.dispatches) == 100


def test_a_bundle_is_never_larger_than_a_message_may_be(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=100))
    harness.submit(
        {f"t{n}": call(args={"text": "x" * 24_000}) for n in range(40)}, *(RunSubmission(key=k) for k in "ab")
    )
    sizes = [len(names) * 24_000 for _, names, _ in harness.routes]
    assert len(harness.dispatches) == 80
    assert 300_000 < max(sizes) <= 512 * 1024


def test_a_task_with_a_grace_is_not_ordered_ahead_of_a_free_slot(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    harness.grant(worker, harness.last_dispatch("a"))
    for _ in range(worker.slots - 1):
        harness.submit({"more": job()})
        harness.grant(worker, harness.last_dispatch("more"))
    late = harness.submit({"late": job(grace="1s")})
    harness.advance(seconds=2)
    assert harness.get_task(late).state is TaskState.EXPIRED


def test_a_task_that_nothing_can_be_done_with_takes_no_other_out_of_the_line(harness: SchedulerHarness) -> None:
    run = harness.submit({name: job() for name in "abc"})
    row = harness.engine.state.ready[TaskRef(run, 1)]
    row.policy = "broken"
    with pytest.raises(ValidationError):
        harness.add_workers(FakeWorker("job-a", TaskKind.JOB))
    assert not harness.engine.is_untouched
    harness.acquire_shards()  # so the loop reads the book anew
    harness.deliver()
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["a", "b", "c"]


def test_a_worker_that_lets_its_orders_lapse_gets_them_last(harness: SchedulerHarness) -> None:
    zombie, other = make_job_worker("zombie", slots=9), make_job_worker("other", slots=2)
    harness.add_workers(zombie, other)
    harness.submit({"a": job(weight=2)})
    assert harness.routes[-1][0] == "worker.zombie"
    for _ in range(7):
        harness.advance(seconds=10)
        harness.deliver(zombie.heartbeat(), other.heartbeat())
    assert harness.routes[-1][0] == "worker.other"
    grant = harness.grant(other, harness.last_dispatch())
    harness.deliver(other.report(grant))


def test_what_is_held_for_a_worker_that_is_gone_takes_nothing_from_the_others(harness: SchedulerHarness) -> None:
    gone, there = make_job_worker("gone", slots=2), make_job_worker("there", instance_id="b2", slots=2)
    harness.add_workers(gone)
    harness.submit({"a": job(on_lost="hold"), "b": job(on_lost="hold")})
    for name in ("a", "b"):
        harness.grant(gone, harness.last_dispatch(name))
    harness.expire_other_workers(there)
    harness.advance(hours=1)
    harness.crash()
    harness.deliver(there.heartbeat())
    run = harness.submit({"c": job(), "d": job()})
    assert set(harness.get_states(run).values()) == {TaskState.DISPATCHED}
