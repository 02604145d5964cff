"""Several schedulers: what one does for the shards of others, and how they share the slots of a lane."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FencedError
from warrener.core.ids import get_run_shard
from warrener.core.kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.messages.base import decode, encode
from warrener.messages.control import QueueDemand, SchedulerDemand, WakeupMessage
from warrener.messages.submissions import CancelRunsMessage, RunSubmission
from warrener_services.scheduler.state.peers import DEMAND_TTL

TASK_QUEUE = "call.demo"


@pytest.fixture
def harness() -> SchedulerHarness:
    """Lend one of two schedulers; what the other one owns is in the store, and not in its book."""
    harness = SchedulerHarness()
    harness.engine.state.peers.name = "here"
    harness.engine.state.peers.others = {"there"}
    return harness


def demand(
    ready: int, *, in_flight: int = 0, scheduler: str = "there", used: dict[str, int] | None = None
) -> SchedulerDemand:
    task_queues = {TASK_QUEUE: QueueDemand(in_flight=in_flight, ready=ready)}
    return SchedulerDemand(scheduler=scheduler, lanes=task_queues if ready or in_flight else {}, used=used or {})


def deliver_demands(harness: SchedulerHarness, *demands: SchedulerDemand) -> None:
    for demand in demands:
        harness.engine.state.peers.record_demand(demand, harness.now)


def list_published_demands(harness: SchedulerHarness) -> list[SchedulerDemand]:
    return [hint for hint in harness.hints if isinstance(hint, SchedulerDemand)]


def heavy(number: int, weight: int = 3) -> dict[str, object]:
    return {f"t{n}": {**call(), "weight": weight} for n in range(number)}


# ── runs of other shards ─────────────────────────────────────────────────────────────────────────────────────


def test_the_owner_of_a_run_is_woken_at_once(harness: SchedulerHarness) -> None:
    harness.acquire_shards([0])
    harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, *(RunSubmission(key=f"k{n}") for n in range(20)))
    )
    woken = [
        (message.routing_key, message.kind)
        for message in harness.effects.best_effort_messages
        if message.kind == WakeupMessage.KIND
    ]
    assert woken == [("1", "wake/1"), ("2", "wake/1"), ("3", "wake/1")]


def test_the_owner_of_a_run_that_is_wanted_gone_is_woken_at_once(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    harness.acquire_shards([shard for shard in range(4) if shard != get_run_shard(run)])
    harness.hints.clear()
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert [(hint.KIND, hint.shards) for hint in harness.hints if isinstance(hint, WakeupMessage)] == [
        ("wake/1", [get_run_shard(run)])
    ]
    assert all(hint.expires_at is not None for hint in harness.hints)


def test_a_wake_for_other_shards_wakes_nobody(harness: SchedulerHarness) -> None:
    harness.acquire_shards([0])
    harness.deliver()
    look_at = harness.engine.state.next_poll_at
    harness.deliver(WakeupMessage(shards=[1, 2]))
    assert harness.engine.state.next_poll_at == look_at
    harness.now += DEMAND_TTL / 30
    harness.deliver(WakeupMessage(shards=[0, 2]))
    assert harness.engine.state.next_poll_at is not None
    assert harness.engine.state.next_poll_at > look_at


def test_what_a_fenced_scheduler_knows_is_not_said(harness: SchedulerHarness) -> None:
    worker = FakeWorker("call-a")
    harness.add_workers(worker)
    run = harness.submit({"a": call(once=True)})
    harness.deliver(worker.claim(harness.last_dispatch()))
    (grant,) = worker.grants
    stale = harness.engine.state.in_flight.pop(harness.get_task(run).ref)  # the new owner granted it
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "there"))
    for late in (worker.heartbeat(grant), worker.claim(grant), worker.report(grant)):
        with pytest.raises(FencedError):
            harness.deliver(late)
    assert (worker.stops, worker.refusals, worker.receipts) == ([], [], [])
    assert harness.get_task(run).state is stale.state is TaskState.RUNNING


def test_the_reports_of_all_bundles_of_an_owner_go_one_way(harness: SchedulerHarness) -> None:
    harness.acquire_shards([1, 2, 3])
    harness.add_workers(FakeWorker("call-a", slots=40))
    harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, *(RunSubmission(key=f"k{n}") for n in range(20)))
    )
    assert set(harness.homes) == {1}
    assert len({get_run_shard(dispatch.run) for dispatch in harness.dispatches}) == 3


# ── sharing ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_without_others_a_lane_is_ours_alone(harness: SchedulerHarness) -> None:
    harness.engine.state.peers.others = set()
    harness.add_workers(FakeWorker("call-a", slots=10))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 10


def test_slots_are_shared_by_demand(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 5


def test_who_has_little_gets_one_at_least(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(4_000))
    harness.submit({"a": call(), "b": call()})
    assert len(harness.dispatches) == 1


def test_a_share_grows_when_the_others_are_done(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    deliver_demands(harness, demand(0))
    harness.deliver()
    assert len(harness.dispatches) == 10


def test_the_share_of_the_silent_goes_to_the_others_after_a_while(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(30))
    harness.submit({f"t{n}": call() for n in range(30)})
    harness.advance(seconds=DEMAND_TTL.total_seconds() - 0.1)
    assert len(harness.dispatches) == 5
    harness.advance(seconds=0.2)
    assert len(harness.dispatches) == 10


def test_who_does_not_take_part_is_not_believed(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=10))
    deliver_demands(harness, demand(4_000, scheduler="nobody"), demand(4_000, scheduler="here"))
    harness.submit({f"t{n}": call() for n in range(30)})
    assert len(harness.dispatches) == 10


def test_what_others_placed_on_a_worker_takes_its_room(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4), FakeWorker("call-b", slots=4))
    deliver_demands(harness, demand(0, in_flight=4, used={"call-a": 4}))
    harness.submit(heavy(2))
    assert [task_queue for task_queue, _, _ in harness.routes] == ["worker.call-b"]


# ── telling ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_demand_is_told_again_and_again(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=2))
    harness.submit({f"t{n}": call() for n in range(5)})
    harness.hints.clear()
    harness.advance(seconds=1)
    text = QueueDemand(in_flight=2, ready=3, queued=3, oldest_s=1)
    assert list_published_demands(harness) == [
        SchedulerDemand(scheduler="here", lanes={TASK_QUEUE: text}, slots={TASK_QUEUE: 2})
    ]
    harness.advance(seconds=1)
    assert len(list_published_demands(harness)) == 2


def test_a_turn_is_told_at_once_where_slots_are_short(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    deliver_demands(harness, demand(100))
    harness.engine.state.peers.mark_published({}, harness.now)
    harness.hints.clear()
    harness.advance(milliseconds=250)
    harness.submit({"a": call()})
    assert [one.lanes[TASK_QUEUE].total for one in list_published_demands(harness)] == [1]
    harness.now += DEMAND_TTL / 10
    harness.deliver(harness.workers["call-a"].report(harness.last_dispatch()))
    assert [one.lanes for one in list_published_demands(harness)][1:] == [{}]


def test_a_turn_is_not_told_at_once_where_there_is_room(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    deliver_demands(harness, demand(1))
    harness.engine.state.peers.mark_published({}, harness.now)
    harness.hints.clear()
    harness.advance(milliseconds=250)
    harness.submit({"a": call()})
    assert list_published_demands(harness) == []


def test_who_wants_nothing_says_so_once(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    harness.submit({"a": call()})
    harness.advance(seconds=1)
    harness.deliver(harness.workers["call-a"].report(harness.last_dispatch()))
    for _ in range(5):
        harness.advance(seconds=1)
    assert [bool(one.lanes) for one in list_published_demands(harness)][-2:] == [True, False]


# ── telling, alone ───────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def alone(harness: SchedulerHarness) -> SchedulerHarness:
    harness.engine.state.peers.others = set()
    return harness


def test_one_alone_tells_a_change_once_a_second(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=2))
    alone.hints.clear()
    alone.submit({f"t{n}": call() for n in range(5)})
    alone.advance(milliseconds=900)
    assert list_published_demands(alone) == []
    alone.advance(milliseconds=200)
    assert [
        (one.lanes[TASK_QUEUE].in_flight, one.lanes[TASK_QUEUE].queued) for one in list_published_demands(alone)
    ] == [(2, 3)]


def test_one_alone_repeats_what_has_not_changed_every_five_seconds(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=2))
    alone.hints.clear()
    for _ in range(49):
        alone.advance(milliseconds=100)
    assert list_published_demands(alone) == []
    alone.advance(milliseconds=100)
    assert list_published_demands(alone) == [SchedulerDemand(scheduler="here", slots={TASK_QUEUE: 2})]


def test_demand_says_what_is_heaviest_oldest_and_how_long_tasks_run(alone: SchedulerHarness) -> None:
    alone.add_workers(FakeWorker("call-a", slots=4))
    alone.submit({"first": call()})
    alone.deliver(alone.workers["call-a"].report(alone.last_dispatch("first"), seconds=3.0))
    alone.submit({"heavy": {**call(), "weight": 4}})
    alone.hints.clear()
    alone.submit({f"t{n}": {**call(), "weight": 2} for n in range(3)})
    alone.advance(seconds=7)
    text = list_published_demands(alone)[-1].lanes[TASK_QUEUE]
    assert (text.in_flight, text.ready, text.queued, text.heaviest) == (4, 4, 6, 4), "ready: the slots they can fill"
    assert (text.oldest_s, text.mean_s) == (7.0, 3.0)


def test_demand_says_where_a_run_is_bound_to(alone: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=1, site="east")
    alone.add_workers(worker)
    alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.last_dispatch())
    alone.hints.clear()
    alone.advance(seconds=2)
    assert list_published_demands(alone)[-1].lanes["job"].sites == {"east": 2}


def test_an_impossible_site_of_a_run_keeps_no_other_demand_from_being_told(alone: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=1, site="east")
    alone.add_workers(worker)
    run = alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.last_dispatch())
    alone.engine.state.sites[run] = "No Site!"
    alone.hints.clear()
    alone.advance(seconds=2)
    text = list_published_demands(alone)[-1]
    assert (text.lanes["job"].queued, text.lanes["job"].sites) == (2, {})
    assert decode(text.KIND, encode(text), SchedulerDemand) == text


def test_a_demand_with_more_in_reserve_than_in_flight_frees_no_slots(harness: SchedulerHarness) -> None:
    deliver_demands(
        harness,
        SchedulerDemand(scheduler="there", lanes={TASK_QUEUE: QueueDemand(in_flight=1, ready=0, in_reserve=1000)}),
    )
    assert harness.engine.state.peers.get_reserve_allocations(TASK_QUEUE, 10, harness.now)["there"].taken == 0
