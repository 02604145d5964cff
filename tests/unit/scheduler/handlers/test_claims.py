"""Each attempt goes to the first worker that asks for it."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.messages.base import decode
from warrener.messages.dispatches import Answers


def test_a_light_call_starts_without_a_claim(rig: Rig, caller: Hand) -> None:
    rig.submit({"a": call(), "once": call(once=True)})
    assert ("call.demo", ["a"], False) in rig.routes
    assert ("call.demo", ["once"], True) in rig.routes
    assert rig.take_order("a").token is not None
    assert rig.take_order("once").token is None


def test_an_order_lies_unclaimed_and_is_placed_anew_without_a_retry(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    first = rig.take_order()
    rig.wait(seconds=50)
    rig.deliver(worker.beat())
    assert rig.take_order() is first
    rig.wait(seconds=10)
    second = rig.take_order()
    assert (second.attempt, rig.task(run).tries) == (2, 0)
    rig.deliver(worker.claim(first))
    assert worker.refusals == [(first.ref, "superseded")]
    rig.grant(worker, second)


def test_an_attempt_is_granted_to_the_first_alone(rig: Rig, worker: Hand) -> None:
    other, reborn = Hand("job-b", Kind.JOB), Hand("job-a", Kind.JOB, boot="b2")
    rig.hire(other)
    run = rig.submit({"a": job()})
    order = rig.take_order()
    grant = rig.grant(worker, order)
    assert rig.task(run).state is State.RUNNING
    rig.deliver(other.claim(order))
    assert (other.grants, other.refusals) == ([], [(order.ref, "another worker holds it")])
    assert rig.grant(worker, order).token == grant.token  # its answer was lost: it may ask again
    rig.hands["job-a"] = reborn
    rig.deliver(reborn.claim(order))
    assert (reborn.grants, reborn.refusals) == ([], [(order.ref, "another worker holds it")])


def test_two_claims_in_one_tick_give_one_grant(rig: Rig, worker: Hand) -> None:
    other = Hand("job-b", Kind.JOB)
    rig.hire(other)
    rig.submit({"a": job()})
    order = rig.take_order()
    rig.deliver(other.claim(order), worker.claim(order))
    assert (len(other.grants), len(worker.grants)) == (1, 0)


def test_a_long_call_asks_for_a_lease_and_is_claimed_from_then_on(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    order = rig.take_order()
    grant = rig.grant(caller, order)
    assert rig.task(run).state is State.RUNNING
    rig.deliver(caller.report(order))  # the direct token proves nothing any more
    assert rig.task(run).state is State.RUNNING
    rig.deliver(caller.report(grant))
    assert rig.task(run).state is State.SUCCEEDED
    assert caller.receipts[-1].applied


def test_parts_for_other_owners_are_sent_on(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    shard = rig.task(run).shard
    rig.own({shard + 1 & 3})
    rig.deliver(worker.claim(order))
    assert [(message.routing_key, message.kind) for message in rig.effects.posted] == [(str(shard), "claims/1")]
    assert worker.grants == []
    rig.own()
    assert rig.task(run).state is State.ORDERED


def test_a_shard_that_does_not_exist_gets_no_queue(rig: Rig, worker: Hand) -> None:
    rig.submit({"a": job()})
    strange = rig.take_order().model_copy(update={"run": "0" * 8 + "zzz" + "0" * 5})
    rig.deliver(worker.claim(strange))
    assert rig.effects.posted == []


def test_an_order_of_two_tasks_claimed_at_two_sites_is_settled_by_the_first(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job()})
    rig.deliver(north.claim(rig.take_order("a")), south.claim(rig.take_order("b")))
    assert [reason for _, reason in south.refusals] == ["its run works at site north"]
    rig.wait(seconds=0.5)
    assert rig.routes[-1] == ("worker.job-n", ["b"], True)
    assert rig.run(run).site == "north"


def test_who_is_never_heard_gives_its_order_back(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    stranger = Hand("job-z", Kind.JOB)
    rig.deliver(stranger.claim(rig.take_order()))
    rig.wait(seconds=3)
    (answer,) = [one for one in rig.effects.loose if one.routing_key == "answers.job-z"]
    assert [refusal.back for refusal in decode(answer.kind, answer.body, Answers).refusals] == [True]
    assert rig.task(run).state is State.ORDERED
