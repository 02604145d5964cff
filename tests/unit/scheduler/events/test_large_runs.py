"""Tests for how the event processor and subscribers see a large run that is reopened in chunks."""

from __future__ import annotations

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, force_chunking
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand


def test_subscription_receives_events_for_tasks_ended_by_skip(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    events_harness.client.apply({"subscriptions": {"all": {"topics": ["tasks"], "states": ["skipped"]}}})
    events_harness.advance_and_settle(seconds=2)
    run = events_harness.start_run({"a": call(), "b": call(needs=["a"])})
    events_harness.finish_attempts(cause="error")
    with force_chunking(monkeypatch):
        events_harness.send_command(run, "skip", tasks=["a"], succeeded=False)
    assert sorted(event["task"] for event in events_harness.client.poll_events("all").events) == ["a", "b"]


def test_no_wait_is_lost_by_crash_between_chunks(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = events_harness.start_run({"a": call(cache=True), "b": call(), "c": call()})
    events_harness.finish_attempts(cause="error")
    with force_chunking(monkeypatch):
        events_harness.transact(
            lambda tx: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", events_harness.now)]))
            )
        )
        for _ in range(3):
            events_harness.advance(seconds=1)
        assert events_harness.get_run(run).is_reopening
        events_harness.crash()
        events_harness.advance_and_settle()
    events_harness.finish_attempts()
    assert events_harness.get_states(run) == dict.fromkeys("abc", "succeeded")
