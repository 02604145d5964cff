"""What anybody who may write to the broker can say to a scheduler, and what comes of it: nothing, unless it is proved.

Beside each attack stands its control: the same word from whoever may say it has its effect.
"""

from __future__ import annotations

import json
import pickle
from datetime import timedelta
from typing import Any

import pytest

from tests.support.complexity import grows_too_fast
from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.errors import InvalidMessage
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.messages.base import MOST_HELD, decode
from warrener.messages.control import Demand, Elastic, Members, MemberSeen
from warrener.messages.heartbeats import Held, LostLane
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest
from warrener.scheduling.fleet.quarantine import Penalty
from warrener_services.autoscaler.drivers.base import Crew
from warrener_services.autoscaler.metrics import FleetSeen
from warrener_services.gateway.registries import Pools, Roll
from warrener_services.scheduler.state.workers.pending_claims import PATIENCE
from warrener_services.scheduler.state.workers.registry import Fleet

WRONG = "0" * 32


@pytest.fixture
def victim(rig: Rig) -> Hand:
    hand = Hand("job-a", Kind.JOB)
    rig.hire(hand)
    return hand


def impostor(of: Hand, **more: Any) -> Hand:
    """Play somebody who speaks in the name of a worker, and does not hear what it is told."""
    fields = {"app": (of.apps or ["demo"])[0], "slots": of.slots, "site": of.site, "boot": of.boot, **more}
    return Hand(of.name, of.kind, **fields)


# ── heartbeats ───────────────────────────────────────────────────────────────────────────────────────────────


def test_a_heartbeat_in_a_workers_name_with_a_wrong_token_stops_nothing(rig: Rig, victim: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(victim, rig.take_order())
    rig.deliver(impostor(victim).beat(grant.model_copy(update={"token": WRONG})))
    assert victim.stops == []
    assert rig.task(run).state is State.RUNNING
    assert rig.engine.book.ignored["a heartbeat without proof"] == 1
    rig.deliver(victim.beat(grant))
    assert victim.extended == [grant.ref]


def test_who_held_an_attempt_once_is_told_that_it_does_no_longer(rig: Rig, victim: Hand) -> None:
    rig.submit({"a": job()})
    grant = rig.grant(victim, rig.take_order())
    rig.wait(seconds=36)
    rig.deliver(victim.beat(grant))
    assert [(stop.ref, stop.reason) for stop in victim.stops] == [(grant.ref, "not yours")]


def test_so_is_a_later_life_that_took_the_attempt_back(rig: Rig, victim: Hand) -> None:
    rig.submit({"a": job()})
    grant = rig.grant(victim, rig.take_order())
    rig.wait(seconds=36)
    later = Hand(victim.name, Kind.JOB, boot="b2")
    rig.hire(later)
    held = Held(run=grant.run, n=grant.n, attempt=grant.attempt, token=grant.token, boot=victim.boot)
    rig.deliver(later.beat(attempts=[held]))
    assert [stop.ref for stop in later.stops] == [grant.ref]


# ── reports ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_report_without_proof_brings_no_receipt_for_a_spooled_result(rig: Rig, victim: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(victim, rig.take_order())
    forged = grant.model_copy(update={"token": WRONG})
    for _ in range(100):
        rig.deliver(victim.report(forged, Outcome.FAILED))
    assert victim.receipts == []
    assert rig.strays(run) == []
    rig.deliver(victim.report(grant, output=1))
    assert [receipt.applied for receipt in victim.receipts] == [True]
    rig.deliver(victim.report(forged), victim.report(grant))
    assert [receipt.applied for receipt in victim.receipts] == [True, True]


# ── which queue takes what ───────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("queue", ["reports.0", "submissions"])
def test_a_heartbeat_counts_only_from_the_control_queue(rig: Rig, victim: Hand, queue: str) -> None:
    ghost = Hand("ghost", Kind.JOB)
    rig.deliver(rig.delivery(ghost.beat(), queue=queue))
    assert rig.engine.book.fleet.get("ghost") is None
    (parked,) = rig.do(lambda tx: tx.evidence.parked(10))
    assert "does not belong here" in parked.reason
    rig.deliver(rig.delivery(ghost.beat(), queue="control.one"))
    assert rig.engine.book.fleet.get("ghost") is not None


def test_submissions_and_reports_do_not_come_by_other_queues(rig: Rig, victim: Hand) -> None:
    submit = rig.ask({"a": job()}, RunRequest(key="one"))
    rig.deliver(rig.delivery(submit, queue="reports.0"), rig.delivery(submit, queue="control.one"))
    assert rig.all_runs() == []
    run = rig.submit({"a": job()})
    grant = rig.grant(victim, rig.take_order())
    rig.deliver(rig.delivery(victim.report(grant), queue="submissions"))
    assert rig.task(run).state is State.RUNNING
    rig.deliver(victim.report(grant))
    assert rig.task(run).state is State.SUCCEEDED


def test_a_hint_that_cannot_be_read_is_dropped_and_not_kept_for_people(rig: Rig) -> None:
    rig.deliver()  # what was ignored is told now, and from then on once a minute
    rig.deliver(*(rig.delivery(b"{", kind=kind, queue="control.one") for kind in ("heartbeat/1", "members/9", "x")))
    assert rig.do(lambda tx: tx.evidence.parked(10)) == []
    assert rig.engine.book.ignored["a hint that cannot be read"] == 3


# ── claims ───────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_worker_never_heard_of_gets_nothing_and_moves_nothing(rig: Rig, victim: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    ghost = Hand("ghost", Kind.JOB)
    rig.deliver(ghost.claim(order))
    rig.hands["ghost"] = ghost  # it hears, and never says that it is there
    rig.wait(seconds=PATIENCE.total_seconds())
    assert (ghost.grants, ghost.refusals) == ([], [(order.ref, "no heartbeat of ghost was heard")])
    assert (rig.task(run).state, rig.task(run).attempt) == (State.ORDERED, 1)
    assert rig.grant(victim, order)


def test_a_claim_before_the_first_heartbeat_is_granted_with_it(rig: Rig, victim: Hand) -> None:
    rig.submit({"a": job()})
    early = Hand("job-b", Kind.JOB)
    rig.deliver(early.claim(rig.take_order()))
    rig.hire(early)
    assert [grant.ref for grant in early.grants] == [rig.take_order().ref]


def test_a_claim_of_a_restarted_worker_that_serves_something_else_now_waits_for_its_heartbeat(
    rig: Rig, victim: Hand
) -> None:
    rig.submit({"a": job()})
    rig.hire(Hand("job-b", Kind.JOB, site="elsewhere", boot="b1"))
    again = Hand("job-b", Kind.JOB, boot="b2")
    rig.deliver(again.claim(rig.take_order()))
    rig.hire(again)
    assert [grant.ref for grant in again.grants] == [rig.take_order().ref]


@pytest.mark.parametrize(
    "ghost",
    [Hand("ghost", Kind.ENV), Hand("ghost", Kind.CALL, app="other"), Hand("ghost", Kind.JOB, site="elsewhere")],
    ids=["kind", "app", "site"],
)
def test_who_serves_another_lane_gets_nothing_and_moves_nothing(rig: Rig, victim: Hand, ghost: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    rig.hire(ghost)
    ghost.site = "local"  # what it says in its claim
    if ghost.kind is Kind.JOB:
        assert rig.engine.book.fleet.get("ghost").site == "elsewhere"
    for _ in range(50):
        rig.deliver(ghost.claim(order))
    rig.wait(seconds=2)
    assert ghost.grants == []
    assert (rig.task(run).state, rig.task(run).attempt) == (State.ORDERED, 1)
    assert rig.grant(victim, order)


def test_a_claim_from_the_wrong_site_does_not_take_the_order_from_who_has_it(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job()})
    rig.grant(north, rig.take_order("a"))
    order = rig.take_order("b")
    for _ in range(20):
        rig.deliver(impostor(south).claim(order))
    assert rig.grant(north, order)
    assert rig.task(run, order.n).attempt == 1


# ── lanes that are said to be lost ───────────────────────────────────────────────────────────────────────────


def test_only_who_serves_a_lane_may_say_that_it_is_lost_and_not_all_the_time(rig: Rig, victim: Hand) -> None:
    run = rig.submit({"a": job()})
    stranger = Hand("call-z", app="other")
    rig.hire(stranger)
    for _ in range(20):
        rig.now += timedelta(seconds=0.1)
        rig.deliver(stranger.beat(lost=[LostLane(lane="job", ago_s=0), LostLane(lane="worker.job-a", ago_s=0)]))
    assert rig.task(run).attempt == 1
    for _ in range(100):
        rig.now += timedelta(seconds=0.1)
        rig.deliver(victim.beat(lost=[LostLane(lane="job", ago_s=0)]))
    assert 2 <= rig.task(run).attempt <= 4


# ── invented workers ─────────────────────────────────────────────────────────────────────────────────────────


def test_invented_workers_are_bounded_and_told_of_once(rig: Rig, victim: Hand) -> None:
    rig.engine.book.fleet.most = 100
    for start in range(0, 1_000, 100):
        rig.deliver(*(Hand(f"w{number}", Kind.ENV).beat() for number in range(start, start + 100)))
        rig.wait(seconds=1)
    assert len(rig.engine.book.fleet) == 100
    assert [alert.subject for alert in rig.alerts] == ["workers"]
    run = rig.submit({"a": job()})
    rig.deliver(victim.report(rig.grant(victim, rig.take_order())))
    assert rig.task(run).state is State.SUCCEEDED


def test_invented_lanes_are_bounded(rig: Rig, victim: Hand) -> None:
    """The word of a scheduler's demand names them, and has bounds as every word."""
    for number in range(160):
        ghost = Hand(f"ghost-{number}", Kind.CALL)
        rig.deliver(ghost.beat(apps=[f"a{number}-{app}" for app in range(64)]))
    rig.wait(seconds=6)
    run = rig.submit({"a": job()})
    rig.deliver(victim.report(rig.grant(victim, rig.take_order())))
    assert rig.task(run).state is State.SUCCEEDED


def test_so_are_the_lanes_of_what_somebody_submits(rig: Rig) -> None:
    for first in (0, 550):
        rig.submit({f"t{n}": {"call": {"function": f"app{n}.f"}} for n in range(first, first + 550)})
    rig.wait(seconds=6)
    demand = rig.hints[-1]
    assert isinstance(demand, Demand)
    assert len(demand.lanes) == 1_000


def test_the_folders_and_lives_that_one_worker_names_are_bounded(rig: Rig, victim: Hand) -> None:
    fleet = rig.engine.book.fleet
    for number in range(300):
        fleet.hear(Hand("evil", Kind.ENV, boot=f"b{number}").beat(folder=f"{999 - number:013}"), rig.now)
    assert len(fleet.folders._seen["local"]) == 100
    assert len(fleet.doubles._known["evil"].hosts) == 100
    for number in range(5_100):
        fleet.hear(Hand("evil", Kind.ENV, site=f"s{number}").beat(folder="0"), rig.now)
    assert len(fleet.folders._seen) == 5_000
    run = rig.submit({"a": job()})
    rig.deliver(victim.report(rig.grant(victim, rig.take_order())))
    assert rig.task(run).state is State.SUCCEEDED


def test_what_workers_hold_is_counted_and_not_remembered(rig: Rig) -> None:
    roll, picture = Roll(), FleetSeen(0.0)
    held = [Held(run="0" * 16, n=n, attempt=1, token=WRONG) for n in range(MOST_HELD)]
    beat = Hand("evil", Kind.JOB).beat(attempts=held)
    roll.hear(beat, rig.now)
    picture.hear_beat(beat, 0.0)
    assert [worker.attempts for worker in roll.call(rig.now)] == [MOST_HELD]
    assert picture.load(Crew(member_of=lambda one: one.worker)) == {"evil": MOST_HELD}
    assert len(pickle.dumps((roll._heard, picture))) < 10_000


def test_invented_pools_and_schedulers_are_bounded(rig: Rig) -> None:
    pools, picture = Pools(), FleetSeen(0.0)
    for number in range(1_100):
        counts = {"minimum": 0, "maximum": 1, "wanted": 1, "running": 1}
        pools.hear(Elastic(who="a", host="h", pool="p", turn=f"t{number}", acting=True, **counts), rig.now)
        picture.hear_demand(Demand(scheduler=f"s{number}"), 0.0)
    assert len(pools.list(rig.now)) == 1_000
    assert len(picture._words) == 100


def test_a_member_has_no_more_tags_than_gossip_spreads() -> None:
    seen = {"name": "m", "status": "alive", "tags": {f"{number:04}": "x" * 500 for number in range(2)}}
    with pytest.raises(InvalidMessage, match="512 characters"):
        decode(Members.KIND, json.dumps({"members": [seen]}).encode(), Members)


def test_the_silent_make_room_for_new_workers() -> None:
    rig = Rig()
    fleet = Fleet(most=10)
    for number in range(10):
        fleet.hear(Hand(f"old-{number}").beat(), rig.now)
    assert not fleet.hear(Hand("new").beat(), rig.now)
    fleet.turned_away = 0
    assert fleet.hear(Hand("new").beat(), rig.now + timedelta(seconds=40))


def test_work_for_workers_under_a_penalty_grows_with_their_number_and_not_with_its_square() -> None:
    rig = Rig()
    until = rig.now + timedelta(minutes=5)

    def restrain(number: int) -> None:
        fleet = Fleet(most=number)
        penalty = Penalty("h", 5, 1, until, "disk", rig.now)
        fleet.restraints.penalties = {f"h{index}": penalty for index in range(number)}
        for index in range(number):
            fleet.hear(Hand(f"w{index}", Kind.JOB).beat(host=f"h{index}"), rig.now)
        for _ in range(5):
            fleet.restrain(rig.now)

    assert not grows_too_fast(restrain, 1_000, 4_000)


# ── gossip ───────────────────────────────────────────────────────────────────────────────────────────────────


def test_invented_members_are_bounded(rig: Rig) -> None:
    fleet = rig.engine.book.fleet
    fleet.most = 50
    for start in range(0, 500, 100):
        members = [MemberSeen(name=f"m{number}", status="failed") for number in range(start, start + 100)]
        rig.deliver(Members(members=members))
    assert len(fleet._failed_at) == 50


def test_a_direct_call_is_reported_by_who_has_its_order_and_by_nobody_else(rig: Rig) -> None:
    caller = Hand("call-a")
    rig.hire(caller)
    run = rig.submit({"a": call()})
    order = rig.take_order()
    rig.deliver(caller.report(order.model_copy(update={"token": WRONG})))
    assert rig.task(run).state is State.ORDERED
    rig.deliver(caller.report(order))
    assert rig.task(run).state is State.SUCCEEDED


COSTLY = (
    [f"{{{{{number}}}}}" for number in range(88_000)],
    ["{{" + str(number) + "+1" * 7_900 + "}}" for number in range(60)],
    ["{{[" + str(number) + ",1" * 7_900 + "]|length}}" for number in range(60)],
)


@pytest.mark.parametrize("value", COSTLY, ids=("many", "long sums", "long lists"))
def test_templates_that_take_long_to_read_keep_no_scheduler_busy(value: list[str]) -> None:
    rig = Rig()
    tasks = {"a": {"call": {"function": "app.f", "args": {"value": value}}}}
    asked = rig.delivery(rig.ask(tasks), reply_to="replies.client", correlation_id="c")
    rig.deliver(asked)
    [result] = rig._replies.pop("c").results
    assert result.run is None
    assert "take too long to read" in result.problems[0]
