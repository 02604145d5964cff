"""Several schedulers: what one does for the shards of others, and how they share the slots of a lane."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.errors import Fenced
from warrener.core.ids import shard_of
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.messages.base import decode, encode
from warrener.messages.control import Demand, LaneDemand, Wake
from warrener.messages.submissions import CancelRuns, RunRequest
from warrener_services.scheduler.state.peers import SILENT

LANE = "call.demo"


@pytest.fixture
def rig() -> Rig:
    """Lend one of two schedulers; what the other one owns is in the store, and not in its book."""
    rig = Rig()
    rig.engine.book.peers.name = "here"
    rig.engine.book.peers.others = {"there"}
    return rig


def demand(ready: int, *, in_flight: int = 0, scheduler: str = "there", used: dict[str, int] | None = None) -> Demand:
    lanes = {LANE: LaneDemand(in_flight=in_flight, ready=ready)}
    return Demand(scheduler=scheduler, lanes=lanes if ready or in_flight else {}, used=used or {})


def hear(rig: Rig, *words: Demand) -> None:
    for word in words:
        rig.engine.book.peers.hear(word, rig.now)


def told(rig: Rig) -> list[Demand]:
    return [hint for hint in rig.hints if isinstance(hint, Demand)]


def heavy(number: int, weight: int = 3) -> dict[str, object]:
    return {f"t{n}": {**call(), "weight": weight} for n in range(number)}


# ── runs of other shards ─────────────────────────────────────────────────────────────────────────────────────


def test_the_owner_of_a_run_is_woken_at_once(rig: Rig) -> None:
    rig.own([0])
    rig.reply(rig.ask({"a": call()}, *(RunRequest(key=f"k{n}") for n in range(20))))
    woken = [(message.routing_key, message.kind) for message in rig.effects.loose if message.kind == Wake.KIND]
    assert woken == [("1", "wake/1"), ("2", "wake/1"), ("3", "wake/1")]


def test_the_owner_of_a_run_that_is_wanted_gone_is_woken_at_once(rig: Rig) -> None:
    run = rig.submit({"a": call()})
    rig.own([shard for shard in range(4) if shard != shard_of(run)])
    rig.hints.clear()
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert [(hint.KIND, hint.shards) for hint in rig.hints if isinstance(hint, Wake)] == [("wake/1", [shard_of(run)])]
    assert all(hint.expires_at is not None for hint in rig.hints)


def test_a_wake_for_other_shards_wakes_nobody(rig: Rig) -> None:
    rig.own([0])
    rig.deliver()
    look_at = rig.engine.book.look_at
    rig.deliver(Wake(shards=[1, 2]))
    assert rig.engine.book.look_at == look_at
    rig.now += SILENT / 30
    rig.deliver(Wake(shards=[0, 2]))
    assert rig.engine.book.look_at is not None
    assert rig.engine.book.look_at > look_at


def test_what_a_fenced_scheduler_knows_is_not_said(rig: Rig) -> None:
    worker = Hand("call-a")
    rig.hire(worker)
    run = rig.submit({"a": call(once=True)})
    rig.deliver(worker.claim(rig.take_order()))
    (grant,) = worker.grants
    stale = rig.engine.book.in_flight.pop(rig.task(run).ref)  # the new owner granted it
    rig.do(lambda tx: tx.shards.take(tx.shards.all(), "there"))
    for late in (worker.beat(grant), worker.claim(grant), worker.report(grant)):
        with pytest.raises(Fenced):
            rig.deliver(late)
    assert (worker.stops, worker.refusals, worker.receipts) == ([], [], [])
    assert rig.task(run).state is stale.state is State.RUNNING


def test_the_reports_of_all_bundles_of_an_owner_go_one_way(rig: Rig) -> None:
    rig.own([1, 2, 3])
    rig.hire(Hand("call-a", slots=40))
    rig.reply(rig.ask({"a": call()}, *(RunRequest(key=f"k{n}") for n in range(20))))
    assert set(rig.homes) == {1}
    assert len({shard_of(order.run) for order in rig.orders}) == 3


# ── sharing ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_without_others_a_lane_is_ours_alone(rig: Rig) -> None:
    rig.engine.book.peers.others = set()
    rig.hire(Hand("call-a", slots=10))
    rig.submit({f"t{n}": call() for n in range(30)})
    assert len(rig.orders) == 10


def test_slots_are_shared_by_demand(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=10))
    hear(rig, demand(30))
    rig.submit({f"t{n}": call() for n in range(30)})
    assert len(rig.orders) == 5


def test_who_has_little_gets_one_at_least(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=10))
    hear(rig, demand(4_000))
    rig.submit({"a": call(), "b": call()})
    assert len(rig.orders) == 1


def test_a_share_grows_when_the_others_are_done(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=10))
    hear(rig, demand(30))
    rig.submit({f"t{n}": call() for n in range(30)})
    hear(rig, demand(0))
    rig.deliver()
    assert len(rig.orders) == 10


def test_the_share_of_the_silent_goes_to_the_others_after_a_while(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=10))
    hear(rig, demand(30))
    rig.submit({f"t{n}": call() for n in range(30)})
    rig.wait(seconds=SILENT.total_seconds() - 0.1)
    assert len(rig.orders) == 5
    rig.wait(seconds=0.2)
    assert len(rig.orders) == 10


def test_who_does_not_take_part_is_not_believed(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=10))
    hear(rig, demand(4_000, scheduler="nobody"), demand(4_000, scheduler="here"))
    rig.submit({f"t{n}": call() for n in range(30)})
    assert len(rig.orders) == 10


def test_what_others_placed_on_a_worker_takes_its_room(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4), Hand("call-b", slots=4))
    hear(rig, demand(0, in_flight=4, used={"call-a": 4}))
    rig.submit(heavy(2))
    assert [lane for lane, _, _ in rig.routes] == ["worker.call-b"]


# ── telling ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_demand_is_told_again_and_again(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=2))
    rig.submit({f"t{n}": call() for n in range(5)})
    rig.hints.clear()
    rig.wait(seconds=1)
    said = LaneDemand(in_flight=2, ready=3, queued=3, oldest_s=1)
    assert told(rig) == [Demand(scheduler="here", lanes={LANE: said}, slots={LANE: 2})]
    rig.wait(seconds=1)
    assert len(told(rig)) == 2


def test_a_turn_is_told_at_once_where_slots_are_short(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    hear(rig, demand(100))
    rig.engine.book.peers.told({}, rig.now)
    rig.hints.clear()
    rig.wait(milliseconds=250)
    rig.submit({"a": call()})
    assert [one.lanes[LANE].total for one in told(rig)] == [1]
    rig.now += SILENT / 10
    rig.deliver(rig.hands["call-a"].report(rig.take_order()))
    assert [one.lanes for one in told(rig)][1:] == [{}]


def test_a_turn_is_not_told_at_once_where_there_is_room(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    hear(rig, demand(1))
    rig.engine.book.peers.told({}, rig.now)
    rig.hints.clear()
    rig.wait(milliseconds=250)
    rig.submit({"a": call()})
    assert told(rig) == []


def test_who_wants_nothing_says_so_once(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    rig.submit({"a": call()})
    rig.wait(seconds=1)
    rig.deliver(rig.hands["call-a"].report(rig.take_order()))
    for _ in range(5):
        rig.wait(seconds=1)
    assert [bool(one.lanes) for one in told(rig)][-2:] == [True, False]


# ── telling, alone ───────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def alone(rig: Rig) -> Rig:
    rig.engine.book.peers.others = set()
    return rig


def test_one_alone_tells_a_change_once_a_second(alone: Rig) -> None:
    alone.hire(Hand("call-a", slots=2))
    alone.hints.clear()
    alone.submit({f"t{n}": call() for n in range(5)})
    alone.wait(milliseconds=900)
    assert told(alone) == []
    alone.wait(milliseconds=200)
    assert [(one.lanes[LANE].in_flight, one.lanes[LANE].queued) for one in told(alone)] == [(2, 3)]


def test_one_alone_repeats_what_has_not_changed_every_five_seconds(alone: Rig) -> None:
    alone.hire(Hand("call-a", slots=2))
    alone.hints.clear()
    for _ in range(49):
        alone.wait(milliseconds=100)
    assert told(alone) == []
    alone.wait(milliseconds=100)
    assert told(alone) == [Demand(scheduler="here", slots={LANE: 2})]


def test_demand_says_what_is_heaviest_oldest_and_how_long_tasks_run(alone: Rig) -> None:
    alone.hire(Hand("call-a", slots=4))
    alone.submit({"first": call()})
    alone.deliver(alone.hands["call-a"].report(alone.take_order("first"), seconds=3.0))
    alone.submit({"heavy": {**call(), "weight": 4}})
    alone.hints.clear()
    alone.submit({f"t{n}": {**call(), "weight": 2} for n in range(3)})
    alone.wait(seconds=7)
    said = told(alone)[-1].lanes[LANE]
    assert (said.in_flight, said.ready, said.queued, said.heaviest) == (4, 4, 6, 4), "ready: the slots they can fill"
    assert (said.oldest_s, said.mean_s) == (7.0, 3.0)


def test_demand_says_where_a_run_is_bound_to(alone: Rig) -> None:
    worker = Hand("job-a", Kind.JOB, slots=1, site="east")
    alone.hire(worker)
    alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.take_order())
    alone.hints.clear()
    alone.wait(seconds=2)
    assert told(alone)[-1].lanes["job"].sites == {"east": 2}


def test_an_impossible_site_of_a_run_keeps_no_other_demand_from_being_told(alone: Rig) -> None:
    worker = Hand("job-a", Kind.JOB, slots=1, site="east")
    alone.hire(worker)
    run = alone.submit({"a": job(), "b": job(), "c": job()})
    alone.grant(worker, alone.take_order())
    alone.engine.book.sites[run] = "No Site!"
    alone.hints.clear()
    alone.wait(seconds=2)
    said = told(alone)[-1]
    assert (said.lanes["job"].queued, said.lanes["job"].sites) == (2, {})
    assert decode(said.KIND, encode(said), Demand) == said


def test_a_demand_with_more_in_reserve_than_in_flight_frees_no_slots(rig: Rig) -> None:
    hear(rig, Demand(scheduler="there", lanes={LANE: LaneDemand(in_flight=1, ready=0, in_reserve=1000)}))
    assert rig.engine.book.peers.stakes(LANE, 10, rig.now)["there"].taken == 0
