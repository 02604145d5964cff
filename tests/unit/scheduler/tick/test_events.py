"""Tests that events describe the progress of a run in machine-readable fields."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand


def test_failure_and_skip_events_include_cause(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    submit_run(harness, {"a": call(), "b": call(when="1 > 2"), "c": call(needs=["b"]), "d": call(needs=["a"])})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a", code=3)
    reported = {event.task: (event.cause, event.exit_code) for event in harness.events if event.task}
    assert reported == {"a": ("exit", 3), "b": ("when", None), "c": ("need", None), "d": (None, None)}


def test_failure_cause_does_not_appear_in_events_of_next_attempt(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    submit_run(harness, {"a": call(retries={"count": 1, "delay": "1s"})})
    finish_call(harness, call_worker, "a", code=3)
    harness.advance(seconds=5)
    harness.deliver(call_worker.report(harness.grant(call_worker, harness.last_dispatch("a"))))
    reported = [(event.state, event.cause) for event in harness.events if event.task]
    assert reported == [("waiting", "exit"), ("running", None), ("succeeded", None)]


def test_pause_and_resume_publish_events(harness: SchedulerHarness) -> None:
    run = submit_run(harness, {"a": call()})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, "pause", harness.now), NewRunCommand(run, "resume", harness.now)]
                )
            )
        )
    )
    harness.advance(seconds=1)
    assert [event.paused for event in harness.events] == [False, True, False]
    assert harness.list_published_states(run) == ["running"] * 3
