"""Submissions become runs, once for each key."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, run_sync
from warrener.broker.base import MAX_BODY_BYTES, Delivery
from warrener.core.run_states import RunState
from warrener.db.base import ChangeSet, Transaction
from warrener.messages.base import decode
from warrener.messages.control import WakeupMessage
from warrener.messages.submissions import RunSubmission, SubmissionResult, SubmitReply
from warrener_services.scheduler.handlers.submissions import handle_submit
from warrener_services.scheduler.tick import tick
from warrener_services.scheduler.tick.tick import Tick


def test_the_same_key_is_the_same_run(harness: SchedulerHarness) -> None:
    first = harness.submit({"a": call()}, RunSubmission(key="one"))
    again = harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, RunSubmission(key="one"), RunSubmission(key="two"))
    )
    assert [(result.run == first, result.new) for result in again.results] == [(True, False), (False, True)]
    assert len(harness.list_runs()) == 2


def test_an_act_that_submits_finds_the_run_that_its_key_has_already(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="daily"))

    def submit_again(tx: Transaction) -> tuple[list[SubmissionResult], ChangeSet]:
        tick = Tick(harness.engine.state, harness.config, tx, harness.now)
        return handle_submit(tick, harness.make_submission({"a": call()}, RunSubmission(key="daily"))), tick.finalize()

    [result] = run_sync(harness.store.apply(submit_again))
    assert (result.run, result.new) == (run, False)


def test_the_same_key_twice_in_a_tick_is_one_run(harness: SchedulerHarness) -> None:
    submit = harness.make_submission({"a": call()}, RunSubmission(key="one"), RunSubmission(key="one"))
    harness.deliver(submit, submit)
    assert len(harness.list_runs()) == 1


def test_a_tick_takes_up_no_more_than_fits_into_memory(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tick, "MAX_CHANGED_TASKS", 3)
    harness.deliver(
        harness.make_submission(
            {name: call() for name in "abcd"}, *(RunSubmission(key=key) for key in ("one", "two", "three"))
        )
    )
    taken_up = []
    for _ in range(3):
        taken_up.append(sum(harness.get_run(run).state == RunState.RUNNING for run in harness.list_runs()))
        harness.advance(seconds=0)
    assert taken_up == [1, 2, 3]


def test_a_submission_delivered_twice_is_one(harness: SchedulerHarness) -> None:
    delivery = harness.make_delivery(harness.make_submission({"a": call()}))
    harness.deliver(delivery, delivery)
    harness.deliver(delivery)
    assert len(harness.list_runs()) == 1


def test_messages_without_an_id_are_not_taken_for_one_another(harness: SchedulerHarness) -> None:
    harness.deliver(harness.make_delivery(harness.make_submission({"a": call()}), message_id=""))
    harness.deliver(harness.make_delivery(harness.make_submission({"a": call()}), message_id=""))
    assert len(harness.list_runs()) == 2


def test_a_wrong_workflow_is_answered_with_its_problems(harness: SchedulerHarness) -> None:
    answer = harness.submit_and_get_reply(harness.make_submission({"a": {"call": {}}}, RunSubmission(key="one")))
    assert answer.results[0].run is None
    assert answer.results[0].problems
    assert harness.list_runs() == []


def answers(harness: SchedulerHarness) -> list[list[str]]:
    """Return the keys in each answer that left the last tick."""
    messages = [message for message in harness.effects.best_effort_messages if message.kind == SubmitReply.KIND]
    assert all(len(message.body) <= MAX_BODY_BYTES for message in messages)
    return [[result.key for result in decode(one.kind, one.body, SubmitReply).results] for one in messages]


def test_submissions_without_a_correlation_id_are_answered_together_for_each_queue(harness: SchedulerHarness) -> None:
    def request(key: str, queue: str, **more: str) -> Delivery:
        return harness.make_delivery(
            harness.make_submission({"a": call()}, RunSubmission(key=key)), reply_to=f"replies.{queue}", **more
        )

    harness.deliver(
        request("a", "one"), request("b", "two"), request("c", "one"), request("d", "one", correlation_id="x")
    )
    assert sorted(answers(harness)) == [["a", "c"], ["b"], ["d"]]


@pytest.mark.parametrize("correlation_id", [None, "x"])
def test_an_answer_that_no_broker_would_take_comes_in_several(
    harness: SchedulerHarness, correlation_id: str | None
) -> None:
    keys = [f"{n:0100}" for n in range(7_000)]
    request = harness.make_submission({"a": {"call": {}}}, *(RunSubmission(key=key) for key in keys))  # refused
    harness.deliver(harness.make_delivery(request, reply_to="replies.one", correlation_id=correlation_id))
    found = answers(harness)
    assert len(found) > 1
    assert [key for some in found for key in some] == keys


def test_events_name_a_run_and_whose_it_is(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="k"))
    reported = {(event.owner, event.project, event.key) for event in harness.events if event.run == run}
    assert reported == {("me", "default", "k")}


def test_an_owner_too_long_for_events_is_cut_in_them(harness: SchedulerHarness) -> None:
    run = insert_run(harness, {"a": call()}, owner="o" * 300)
    harness.advance(seconds=2)
    assert [(event.run, event.owner) for event in harness.events if event.n is None] == [(run, "o" * 255)]


def test_a_run_of_the_gateway_is_taken_up(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(WakeupMessage(shards=[0]))
    assert harness.get_run(run).tasks == 1
    assert harness.last_dispatch().run == run


def test_a_run_that_comes_by_message_keeps_its_tags_and_its_note(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="k", tags=["nightly"], note="new masks"))
    harness.submit({"a": call()}, RunSubmission(key="k", tags=["other"]))
    assert [mark.text for mark in harness.transact(lambda tx: tx.runs.list_annotations(run))] == [
        "new masks",
        "nightly",
    ]


def test_a_run_can_name_its_own_project(harness: SchedulerHarness) -> None:
    message = harness.make_submission({"a": call()}, RunSubmission(key="k", project="nisar"), RunSubmission(key="k"))
    message = message.model_copy(update={"project": "swot"})
    runs = [result.run for result in harness.submit_and_get_reply(message).results]
    assert [harness.get_run(run).project for run in runs] == ["nisar", "swot"]
    assert [(result.run, result.new) for result in harness.submit_and_get_reply(message).results] == [
        (run, False) for run in runs
    ]
