"""Tests that submissions create exactly one run per idempotency key."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, run_sync
from warrener.broker.base import MAX_BODY_BYTES, BrokerDelivery
from warrener.messages.base import decode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.submissions import RunSubmission, SubmissionResult, SubmitReply
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.scheduler.handlers.submissions import handle_submit
from warrener_services.scheduler.tick import tick
from warrener_services.scheduler.tick.tick import Tick


def test_same_key_returns_same_run(harness: SchedulerHarness) -> None:
    first = harness.submit({"a": call()}, RunSubmission(key="one"))
    second_reply = harness.submit_and_get_reply(
        harness.make_submission({"a": call()}, RunSubmission(key="one"), RunSubmission(key="two"))
    )
    assert [(result.run == first, result.new) for result in second_reply.results] == [(True, False), (False, True)]
    assert len(harness.list_runs()) == 2


def test_direct_call_of_submit_handler_finds_existing_run_for_key(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="daily"))

    def submit_again(tx: Transaction) -> tuple[list[SubmissionResult], ChangeSet]:
        tick = Tick(harness.engine.state, harness.config, tx, harness.now)
        return handle_submit(tick, harness.make_submission({"a": call()}, RunSubmission(key="daily"))), tick.finalize()

    [result] = run_sync(harness.store.apply(submit_again))
    assert (result.run, result.new) == (run, False)


def test_same_key_twice_in_one_tick_creates_one_run(harness: SchedulerHarness) -> None:
    submit = harness.make_submission({"a": call()}, RunSubmission(key="one"), RunSubmission(key="one"))
    harness.deliver(submit, submit)
    assert len(harness.list_runs()) == 1


def test_tick_expands_only_as_many_runs_as_its_task_limit_allows(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tick, "MAX_CHANGED_TASKS", 3)
    harness.deliver(
        harness.make_submission(
            {name: call() for name in "abcd"}, *(RunSubmission(key=key) for key in ("one", "two", "three"))
        )
    )
    running_counts = []
    for _ in range(3):
        running_counts.append(sum(harness.get_run(run).state == RunState.RUNNING for run in harness.list_runs()))
        harness.advance(seconds=0)
    assert running_counts == [1, 2, 3]


def test_redelivered_submission_creates_one_run(harness: SchedulerHarness) -> None:
    delivery = harness.make_delivery(harness.make_submission({"a": call()}))
    harness.deliver(delivery, delivery)
    harness.deliver(delivery)
    assert len(harness.list_runs()) == 1


def test_messages_without_id_are_not_treated_as_duplicates(harness: SchedulerHarness) -> None:
    harness.deliver(harness.make_delivery(harness.make_submission({"a": call()}), message_id=""))
    harness.deliver(harness.make_delivery(harness.make_submission({"a": call()}), message_id=""))
    assert len(harness.list_runs()) == 2


def test_reply_to_invalid_workflow_lists_its_problems(harness: SchedulerHarness) -> None:
    answer = harness.submit_and_get_reply(harness.make_submission({"a": {"call": {}}}, RunSubmission(key="one")))
    assert answer.results[0].run is None
    assert answer.results[0].problems
    assert harness.list_runs() == []


def get_reply_keys(harness: SchedulerHarness) -> list[list[str]]:
    """Return the run keys in each submit reply that the last tick sent."""
    messages = [message for message in harness.effects.best_effort_messages if message.kind == SubmitReply.KIND]
    assert all(len(message.body) <= MAX_BODY_BYTES for message in messages)
    return [[result.key for result in decode(message.kind, message.body, SubmitReply).results] for message in messages]


def test_submissions_without_correlation_id_share_one_reply_per_queue(harness: SchedulerHarness) -> None:
    def request(key: str, queue: str, **more: str) -> BrokerDelivery:
        return harness.make_delivery(
            harness.make_submission({"a": call()}, RunSubmission(key=key)), reply_to=f"replies.{queue}", **more
        )

    harness.deliver(
        request("a", "one"), request("b", "two"), request("c", "one"), request("d", "one", correlation_id="x")
    )
    assert sorted(get_reply_keys(harness)) == [["a", "c"], ["b"], ["d"]]


@pytest.mark.parametrize("correlation_id", [None, "x"])
def test_oversized_reply_is_split_into_several_messages(harness: SchedulerHarness, correlation_id: str | None) -> None:
    keys = [f"{n:0100}" for n in range(7_000)]
    # The workflow is invalid, so every run is rejected.
    request = harness.make_submission({"a": {"call": {}}}, *(RunSubmission(key=key) for key in keys))
    harness.deliver(harness.make_delivery(request, reply_to="replies.one", correlation_id=correlation_id))
    found = get_reply_keys(harness)
    assert len(found) > 1
    assert [key for some in found for key in some] == keys


def test_events_include_owner_project_and_key_of_run(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="k"))
    reported = {(event.owner, event.project, event.key) for event in harness.events if event.run == run}
    assert reported == {("me", "default", "k")}


def test_overlong_owner_is_truncated_in_events(harness: SchedulerHarness) -> None:
    run = insert_run(harness, {"a": call()}, owner="o" * 300)
    harness.advance(seconds=2)
    assert [(event.run, event.owner) for event in harness.events if event.n is None] == [(run, "o" * 255)]


def test_run_inserted_by_gateway_is_started(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = insert_run(harness, {"a": call()})
    harness.deliver(SchedulerWakeupMessage(shards=[0]))
    assert harness.get_run(run).tasks == 1
    assert harness.last_dispatch().run == run


def test_run_submitted_by_message_keeps_its_tags_and_note(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()}, RunSubmission(key="k", tags=["nightly"], note="new masks"))
    harness.submit({"a": call()}, RunSubmission(key="k", tags=["other"]))
    assert [annotation.text for annotation in harness.transact(lambda tx: tx.runs.list_annotations(run))] == [
        "new masks",
        "nightly",
    ]


def test_run_can_override_project_of_submission(harness: SchedulerHarness) -> None:
    message = harness.make_submission({"a": call()}, RunSubmission(key="k", project="nisar"), RunSubmission(key="k"))
    message = message.model_copy(update={"project": "swot"})
    runs = [result.run for result in harness.submit_and_get_reply(message).results]
    assert [harness.get_run(run).project for run in runs] == ["nisar", "swot"]
    assert [(result.run, result.new) for result in harness.submit_and_get_reply(message).results] == [
        (run, False) for run in runs
    ]
