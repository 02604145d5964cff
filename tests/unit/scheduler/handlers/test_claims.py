"""Tests for claims: each attempt is granted to the first worker that claims it."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.messages.base import decode
from warrener.messages.dispatches import SchedulerReplyToWorker
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState


def test_short_call_starts_without_claim(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    harness.submit({"a": call(), "once": call(once=True)})
    assert ("call.demo", ["a"], False) in harness.routes
    assert ("call.demo", ["once"], True) in harness.routes
    assert harness.last_dispatch("a").token is not None
    assert harness.last_dispatch("once").token is None


def test_unclaimed_dispatch_is_requeued_without_using_retry(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    first = harness.last_dispatch()
    harness.advance(seconds=50)
    harness.deliver(worker.heartbeat())
    assert harness.last_dispatch() is first
    harness.advance(seconds=10)
    second = harness.last_dispatch()
    assert (second.attempt, harness.get_task(run).tries) == (2, 0)
    harness.deliver(worker.claim(first))
    assert worker.refusals == [(first.ref, "superseded")]
    harness.grant(worker, second)


def test_attempt_is_granted_only_to_first_claimant(harness: SchedulerHarness, worker: FakeWorker) -> None:
    other, restarted = FakeWorker("job-b", TaskKind.JOB), FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    harness.add_workers(other)
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    grant = harness.grant(worker, dispatch)
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(other.claim(dispatch))
    assert (other.grants, other.refusals) == ([], [(dispatch.ref, "another worker holds it")])
    # The worker may repeat its claim in case the reply was lost.
    assert harness.grant(worker, dispatch).token == grant.token
    harness.workers["job-a"] = restarted
    harness.deliver(restarted.claim(dispatch))
    assert (restarted.grants, restarted.refusals) == ([], [(dispatch.ref, "another worker holds it")])


def test_two_claims_in_one_tick_produce_one_grant(harness: SchedulerHarness, worker: FakeWorker) -> None:
    other = FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(other)
    harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.deliver(other.claim(dispatch), worker.claim(dispatch))
    assert (len(other.grants), len(worker.grants)) == (1, 0)


def test_long_call_that_requests_lease_must_report_with_claim_token(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    dispatch = harness.last_dispatch()
    grant = harness.grant(call_worker, dispatch)
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(call_worker.report(dispatch))  # The direct token is no longer valid.
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(call_worker.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    assert call_worker.receipts[-1].applied


def test_claims_for_shards_of_other_schedulers_are_forwarded(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    shard = harness.get_task(run).shard
    harness.acquire_shards({shard + 1 & 3})
    harness.deliver(worker.claim(dispatch))
    assert [(message.routing_key, message.kind) for message in harness.effects.reliable_messages] == [
        (str(shard), "claims/1")
    ]
    assert worker.grants == []
    harness.acquire_shards()
    assert harness.get_task(run).state is TaskState.DISPATCHED


def test_claim_for_nonexistent_shard_is_not_forwarded(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    invalid_dispatch = harness.last_dispatch().model_copy(update={"run": "0" * 8 + "zzz" + "0" * 5})
    harness.deliver(worker.claim(invalid_dispatch))
    assert harness.effects.reliable_messages == []


def test_first_claim_sets_run_site_when_tasks_are_claimed_at_two_sites(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job()})
    harness.deliver(north.claim(harness.last_dispatch("a")), south.claim(harness.last_dispatch("b")))
    assert [reason for _, reason in south.refusals] == ["its run is bound to site north"]
    harness.advance(seconds=0.5)
    assert harness.routes[-1] == ("worker.job-n", ["b"], True)
    assert harness.get_run(run).site == "north"


def test_worker_without_heartbeat_must_return_dispatch_to_queue(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    unknown_worker = FakeWorker("job-z", TaskKind.JOB)
    harness.deliver(unknown_worker.claim(harness.last_dispatch()))
    harness.advance(seconds=3)
    (answer,) = [item for item in harness.effects.best_effort_messages if item.routing_key == "worker.job-z"]
    assert [refusal.requeue for refusal in decode(answer.kind, answer.body, SchedulerReplyToWorker).rejections] == [
        True
    ]
    assert harness.get_task(run).state is TaskState.DISPATCHED


def test_released_attempt_keeps_its_number_and_goes_to_the_next_claimant(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    other = FakeWorker("job-b", TaskKind.JOB)
    harness.add_workers(other)
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    grant = harness.grant(worker, dispatch)
    harness.deliver(other.release(grant))
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(worker.release(grant))
    assert (harness.get_task(run).state, harness.get_task(run).started_at) == (TaskState.DISPATCHED, None)
    harness.deliver(other.report(harness.grant(other, dispatch)))
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.SUCCEEDED, 1)


def test_late_copy_of_a_release_does_not_end_a_later_grant(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    release = worker.release(harness.grant(worker, dispatch))
    harness.advance(seconds=0.5)
    harness.deliver(release)
    harness.grant(worker, dispatch)
    harness.crash()
    harness.deliver(worker.heartbeat(), release)
    assert harness.get_task(run).state is TaskState.RUNNING
