"""Submissions become runs, once for each key."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, at_once, call
from warrener.broker.base import MAX_BODY_BYTES, Delivery
from warrener.core.run_states import RunState
from warrener.db.base import Changes, Transaction
from warrener.messages.base import decode
from warrener.messages.control import Wake
from warrener.messages.submissions import Acceptance, Accepted, RunRequest
from warrener_services.scheduler.handlers.submissions import on_submit
from warrener_services.scheduler.tick import tick
from warrener_services.scheduler.tick.tick import Tick


def test_the_same_key_is_the_same_run(rig: Rig) -> None:
    first = rig.submit({"a": call()}, RunRequest(key="one"))
    again = rig.reply(rig.ask({"a": call()}, RunRequest(key="one"), RunRequest(key="two")))
    assert [(result.run == first, result.new) for result in again.results] == [(True, False), (False, True)]
    assert len(rig.all_runs()) == 2


def test_an_act_that_submits_finds_the_run_that_its_key_has_already(rig: Rig) -> None:
    run = rig.submit({"a": call()}, RunRequest(key="daily"))

    def submit_again(tx: Transaction) -> tuple[list[Acceptance], Changes]:
        tick = Tick(rig.engine.book, rig.terms, tx, rig.now)
        return on_submit(tick, rig.ask({"a": call()}, RunRequest(key="daily"))), tick.close()

    [result] = at_once(rig.store.apply(submit_again))
    assert (result.run, result.new) == (run, False)


def test_the_same_key_twice_in_a_tick_is_one_run(rig: Rig) -> None:
    submit = rig.ask({"a": call()}, RunRequest(key="one"), RunRequest(key="one"))
    rig.deliver(submit, submit)
    assert len(rig.all_runs()) == 1


def test_a_tick_takes_up_no_more_than_fits_into_memory(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tick, "MOST_CHANGED", 3)
    rig.deliver(rig.ask({name: call() for name in "abcd"}, *(RunRequest(key=key) for key in ("one", "two", "three"))))
    taken_up = []
    for _ in range(3):
        taken_up.append(sum(rig.run(run).state == RunState.RUNNING for run in rig.all_runs()))
        rig.wait(seconds=0)
    assert taken_up == [1, 2, 3]


def test_a_submission_delivered_twice_is_one(rig: Rig) -> None:
    delivery = rig.delivery(rig.ask({"a": call()}))
    rig.deliver(delivery, delivery)
    rig.deliver(delivery)
    assert len(rig.all_runs()) == 1


def test_messages_without_an_id_are_not_taken_for_one_another(rig: Rig) -> None:
    rig.deliver(rig.delivery(rig.ask({"a": call()}), message_id=""))
    rig.deliver(rig.delivery(rig.ask({"a": call()}), message_id=""))
    assert len(rig.all_runs()) == 2


def test_a_wrong_workflow_is_answered_with_its_problems(rig: Rig) -> None:
    answer = rig.reply(rig.ask({"a": {"call": {}}}, RunRequest(key="one")))
    assert answer.results[0].run is None
    assert answer.results[0].problems
    assert rig.all_runs() == []


def answers(rig: Rig) -> list[list[str]]:
    """Return the keys in each answer that left the last tick."""
    messages = [message for message in rig.effects.loose if message.kind == Accepted.KIND]
    assert all(len(message.body) <= MAX_BODY_BYTES for message in messages)
    return [[result.key for result in decode(one.kind, one.body, Accepted).results] for one in messages]


def test_submissions_without_a_correlation_id_are_answered_together_for_each_queue(rig: Rig) -> None:
    def asked(key: str, queue: str, **more: str) -> Delivery:
        return rig.delivery(rig.ask({"a": call()}, RunRequest(key=key)), reply_to=f"replies.{queue}", **more)

    rig.deliver(asked("a", "one"), asked("b", "two"), asked("c", "one"), asked("d", "one", correlation_id="x"))
    assert sorted(answers(rig)) == [["a", "c"], ["b"], ["d"]]


@pytest.mark.parametrize("correlation_id", [None, "x"])
def test_an_answer_that_no_broker_would_take_comes_in_several(rig: Rig, correlation_id: str | None) -> None:
    keys = [f"{n:0100}" for n in range(7_000)]
    asked = rig.ask({"a": {"call": {}}}, *(RunRequest(key=key) for key in keys))  # refused
    rig.deliver(rig.delivery(asked, reply_to="replies.one", correlation_id=correlation_id))
    found = answers(rig)
    assert len(found) > 1
    assert [key for some in found for key in some] == keys


def test_events_name_a_run_and_whose_it_is(rig: Rig) -> None:
    run = rig.submit({"a": call()}, RunRequest(key="k"))
    told = {(event.owner, event.project, event.key) for event in rig.events if event.run == run}
    assert told == {("me", "default", "k")}


def test_an_owner_too_long_for_events_is_cut_in_them(rig: Rig) -> None:
    run = accept(rig, {"a": call()}, owner="o" * 300)
    rig.wait(seconds=2)
    assert [(event.run, event.owner) for event in rig.events if event.n is None] == [(run, "o" * 255)]


def test_a_run_of_the_gateway_is_taken_up(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {"a": call()})
    rig.deliver(Wake(shards=[0]))
    assert rig.run(run).tasks == 1
    assert rig.take_order().run == run


def test_a_run_that_comes_by_message_keeps_its_tags_and_its_note(rig: Rig) -> None:
    run = rig.submit({"a": call()}, RunRequest(key="k", tags=["nightly"], note="new masks"))
    rig.submit({"a": call()}, RunRequest(key="k", tags=["other"]))
    assert [mark.text for mark in rig.do(lambda tx: tx.runs.marks(run))] == ["new masks", "nightly"]


def test_a_run_can_name_its_own_project(rig: Rig) -> None:
    message = rig.ask({"a": call()}, RunRequest(key="k", project="nisar"), RunRequest(key="k"))
    message = message.model_copy(update={"project": "swot"})
    runs = [result.run for result in rig.reply(message).results]
    assert [rig.run(run).project for run in runs] == ["nisar", "swot"]
    assert [(result.run, result.new) for result in rig.reply(message).results] == [(run, False) for run in runs]
