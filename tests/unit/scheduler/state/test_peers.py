"""Tests for multiple schedulers: handling runs in each other's shards, and sharing the slots of a task queue."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FencedError
from warrener.messages.base import decode, encode
from warrener.messages.control import QueueDemand, QueueWait, SchedulerDemand, SchedulerWakeupMessage
from warrener.messages.submissions import CancelRunsMessage, RunSubmission
from warrener.model.ids import get_run_shard
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState, WaitReason
from warrener_services.scheduler.state.peer_demand import DEMAND_TTL

TASK_QUEUE = "call.demo"


@pytest.fixture
def harness() -> SchedulerHarness:
    """Provide one of two schedulers. The other one's runs are in the database, but not in this one's memory."""
    harness = SchedulerHarness()
    harness.engine.state.peers.name = "here"
    harness.engine.state.peers.others = {"there"}
    return harness


def demand(
    ready: int, *, in_flight: int = 0, scheduler: str = "there", used: dict[str, int] | None = None
) -> SchedulerDemand:
    task_queues = {TASK_QUEUE: QueueDemand(in_flight=in_flight, ready=ready)}
    return SchedulerDemand(scheduler=scheduler, task_queues=task_queues if ready or in_flight else {}, used=used or {})


def deliver_demands(harness: SchedulerHarness, *demands: SchedulerDemand) -> None:
    for demand in demands:
        harness.engine.state.peers.record_demand(demand, harness.now)


def list_published_demands(harness: SchedulerHarness) -> list[SchedulerDemand]:
    return [hint for hint in harness.hints if isinstance(hint, SchedulerDemand)]


def heavy(number: int, slots: int = 3) -> dict[str, object]:
    return {f"t{n}": {**call(), "slots": slots} for n in range(number)}


# ── Runs in other shards ──────────────────────────────────────────────────────────────────────────────────────────


def test_shard_leader_is_woken_immediately_for_new_run(harness: SchedulerHarness) -> None:
    harness.acquire_shards([0])
    harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, *(RunSubmission(key=f"k{n}") for n in range(20)))
    )
    woken = [
        (message.routing_key, message.kind)
        for message in harness.effects.best_effort_messages
        if message.kind == SchedulerWakeupMessage.KIND
    ]
    assert woken == [("wake.1", "wake/1"), ("wake.2", "wake/1"), ("wake.3", "wake/1")]


def test_shard_leader_is_woken_immediately_for_cancel(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    harness.acquire_shards([shard for shard in range(4) if shard != get_run_shard(run)])
    harness.hints.clear()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert [(hint.KIND, hint.shards) for hint in harness.hints if isinstance(hint, SchedulerWakeupMessage)] == [
        ("wake/1", [get_run_shard(run)])
    ]
    assert all(hint.expires_at is not None for hint in harness.hints)


def test_wakeup_for_other_shards_is_ignored(harness: SchedulerHarness) -> None:
    harness.acquire_shards([0])
    harness.deliver()
    harness.deliver(SchedulerWakeupMessage(shards=[1, 2]))
    assert not harness.engine._tick.should_poll
    harness.deliver(SchedulerWakeupMessage(shards=[0, 2]))
    assert harness.engine._tick.should_poll


def test_fenced_scheduler_sends_no_replies_from_stale_state(harness: SchedulerHarness) -> None:
    worker = FakeWorker("call-a")
    harness.add_workers(worker)
    run = harness.submit({"a": call(once=True)})
    harness.deliver(worker.claim(harness.last_dispatch()))
    (grant,) = worker.grants
    # Simulate an attempt that the new shard leader granted.
    stale = harness.engine.state.attempts.in_flight.pop(harness.get_task(run).ref)
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "there"))
    for late in (worker.heartbeat(grant), worker.claim(grant), worker.report(grant)):
        with pytest.raises(FencedError):
            harness.deliver(late)
    assert (worker.stops, worker.refusals, worker.receipts) == ([], [], [])
    assert harness.get_task(run).state is stale.state is TaskState.RUNNING


def test_reports_for_all_batches_of_scheduler_are_routed_to_one_shard(harness: SchedulerHarness) -> None:
    harness.acquire_shards([1, 2, 3])
    harness.add_workers(FakeWorker("call-a", slots=40))
    harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, *(RunSubmission(key=f"k{n}") for n in range(20)))
    )
    assert set(harness.homes) == {1}
    assert len({get_run_shard(dispatch.run) for dispatch in harness.dispatches}) == 3


# ── Sharing slots ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_single_scheduler_uses_all_slots_of_task_queue(harness: SchedulerHarness) -> None:
    harness.engine.state.peers.others = set()
    harness.add_workers(FakeWorker("call-a", slots=10))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 10


def test_slots_are_shared_by_demand(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 5


def test_scheduler_with_little_demand_gets_at_least_one_slot(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(4_000))
    harness.submit({"a": call(), "b": call()})
    assert len(harness.dispatches) == 1


def test_share_grows_when_other_schedulers_have_no_demand(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    deliver_demands(harness, demand(0))
    harness.deliver()
    assert len(harness.dispatches) == 10


def test_share_of_silent_scheduler_is_redistributed_after_ttl(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    harness.advance(seconds=DEMAND_TTL.total_seconds() - 0.1)
    assert len(harness.dispatches) == 5
    harness.advance(seconds=0.2)
    assert len(harness.dispatches) == 10


def test_demand_from_non_peers_is_ignored(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(4_000, scheduler="nobody"), demand(4_000, scheduler="here"))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 10


def test_tasks_placed_by_other_schedulers_use_worker_capacity(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4), FakeWorker("call-b", slots=4))
    deliver_demands(harness, demand(0, in_flight=4, used={"call-a": 4}))
    harness.submit(heavy(2))
    assert [task_queue for task_queue, _, _ in harness.routes] == ["worker.call-b"]


# ── Publishing demand ─────────────────────────────────────────────────────────────────────────────────────────────


def test_demand_is_published_periodically(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=2))
    harness.submit({f"t{n}": call() for n in range(5)})
    harness.hints.clear()
    harness.advance(seconds=1)
    published = QueueDemand(in_flight=2, ready=3, queued=3, oldest_s=1)
    (sent,) = list_published_demands(harness)
    assert sent == SchedulerDemand(scheduler="here", task_queues={TASK_QUEUE: published}, waits=sent.waits)
    assert [*sent.waits.values()] == [QueueWait(reason=WaitReason.SLOTS_BUSY, slots=2)]
    harness.advance(seconds=1)
    assert len(list_published_demands(harness)) == 2


def test_demand_change_is_published_immediately_when_slots_are_scarce(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    deliver_demands(harness, demand(100))
    harness.engine.state.peers.mark_published({}, harness.now)
    harness.hints.clear()
    harness.advance(milliseconds=250)
    harness.submit({"a": call()})
    assert [demand.task_queues[TASK_QUEUE].total for demand in list_published_demands(harness)] == [1]
    harness.now += DEMAND_TTL / 10
    harness.deliver(harness.workers["call-a"].report(harness.last_dispatch()))
    assert [demand.task_queues for demand in list_published_demands(harness)][1:] == [{}]


def test_demand_change_is_not_published_immediately_when_slots_are_free(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    deliver_demands(harness, demand(1))
    harness.engine.state.peers.mark_published({}, harness.now)
    harness.hints.clear()
    harness.advance(milliseconds=250)
    harness.submit({"a": call()})
    assert list_published_demands(harness) == []


def test_empty_demand_is_published_once(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    harness.submit({"a": call()})
    harness.advance(seconds=1)
    harness.deliver(harness.workers["call-a"].report(harness.last_dispatch()))
    for _ in range(5):
        harness.advance(seconds=1)
    assert [bool(demand.task_queues) for demand in list_published_demands(harness)][-2:] == [True, False]


# ── Publishing demand as the only scheduler ───────────────────────────────────────────────────────────────────────


@pytest.fixture
def alone(harness: SchedulerHarness) -> SchedulerHarness:
    harness.engine.state.peers.others = set()
    return harness


def test_single_scheduler_publishes_changes_once_per_second(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=2))
    alone.submit({f"t{n}": call() for n in range(3)})
    alone.advance(milliseconds=200)  # A new reason for waiting is published earlier than a new number of tasks.
    alone.hints.clear()
    alone.submit({f"t{n}": call() for n in range(2)})
    alone.advance(milliseconds=900)
    assert list_published_demands(alone) == []
    alone.advance(milliseconds=200)
    assert [
        (demand.task_queues[TASK_QUEUE].in_flight, demand.task_queues[TASK_QUEUE].queued)
        for demand in list_published_demands(alone)
    ] == [(2, 3)]


def test_single_scheduler_repeats_unchanged_demand_every_five_seconds(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=2))
    alone.hints.clear()
    for _ in range(49):
        alone.advance(milliseconds=100)
    assert list_published_demands(alone) == []
    alone.advance(milliseconds=100)
    assert list_published_demands(alone) == [SchedulerDemand(scheduler="here")]


def test_demand_includes_queued_slots_oldest_age_and_mean_run_time(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=4))
    alone.submit({"first": call()})
    alone.deliver(alone.workers["call-a"].report(alone.last_dispatch("first"), seconds=3.0))
    alone.submit({"heavy": {**call(), "slots": 4}})
    alone.hints.clear()
    alone.submit({f"t{n}": {**call(), "slots": 2} for n in range(3)})
    alone.advance(seconds=7)
    published = list_published_demands(alone)[-1].task_queues[TASK_QUEUE]
    assert (published.in_flight, published.ready, published.queued) == (4, 4, 6), "ready: the slots they can fill"
    assert (published.oldest_s, published.mean_s) == (7.0, 3.0)


def test_demand_includes_site_that_run_is_pinned_to(alone: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=1, site="east")
    alone.add_workers(worker)
    alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.last_dispatch())
    alone.hints.clear()
    alone.advance(seconds=2)
    assert list_published_demands(alone)[-1].task_queues["job"].sites == {"east": 2}


def test_invalid_run_site_does_not_prevent_publishing_demand(alone: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=1, site="east")
    alone.add_workers(worker)
    run = alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.last_dispatch())
    alone.engine.state.runs.pin(run, "default", SiteLocation("No Site!"))
    alone.hints.clear()
    alone.advance(seconds=2)
    published = list_published_demands(alone)[-1]
    assert (published.task_queues["job"].queued, published.task_queues["job"].sites) == (2, {})
    assert decode(published.KIND, encode(published), SchedulerDemand) == published


def test_demand_with_more_in_reserve_than_in_flight_frees_no_slots(harness: SchedulerHarness) -> None:
    deliver_demands(
        harness,
        SchedulerDemand(
            scheduler="there", task_queues={TASK_QUEUE: QueueDemand(in_flight=1, ready=0, in_reserve=1000)}
        ),
    )
    assert harness.engine.state.peers.get_reserve_allocations(TASK_QUEUE, 10, harness.now)["there"].taken == 0
