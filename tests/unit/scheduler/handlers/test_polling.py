"""Tests for polling the database: the order of run commands, and priority aging of ready tasks."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.ids import TaskRef
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener.messages.submissions import RunSubmission
from warrener_services.scheduler.handlers import database_polling
from warrener_services.scheduler.state.corrupt_rows import ROW_QUARANTINE_TIME


def test_command_waits_for_earlier_command_even_if_that_is_quarantined(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call()})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now) for what in ("pause", "resume")])
            )
        )
    )
    first, _ = harness.transact(lambda tx: tx.commands.list_by_run(run))
    harness.engine.state.quarantine_row((run, first.id), "its row cannot be read", harness.now)
    harness.advance(seconds=2)
    assert len(harness.transact(lambda tx: tx.commands.list_by_run(run))) == 2
    harness.now += ROW_QUARANTINE_TIME
    harness.advance(seconds=2)
    done = harness.transact(lambda tx: tx.commands.list_audit_entries(run))
    assert ([item.action for item in done], harness.get_run(run).paused_at) == (["pause", "resume"], None)


def test_aging_raises_priority_of_tasks_in_ready_window(harness: SchedulerHarness) -> None:
    harness.submit({"old": call(priority=4)})
    harness.advance(minutes=11)
    harness.submit({"new": call(priority=4, deadline="1m"), "high": call(priority=6)}, RunSubmission(key="2"))
    harness.check_invariants()
    harness.add_workers(FakeWorker("call-a", slots=3))
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["high", "old", "new"]


@pytest.mark.slow
def test_aging_raises_priority_of_tasks_outside_ready_window(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database_polling, "MAX_AGED_PER_POLL", 1)
    old = harness.submit({"old": call(deadline="9h")})  # Without a deadline, this task would have its own ready queue.
    harness.advance(seconds=1)
    for number in range(45):
        harness.submit({f"t{n}": call(deadline="1h") for n in range(100)}, RunSubmission(key=f"many-{number}"))
    assert TaskRef(old, 0) not in harness.engine.state.ready_queues.rows
    harness.advance(minutes=10)
    harness.check_invariants()
    assert harness.get_task(old).level == 4
    assert TaskRef(old, 0) in harness.engine.state.ready_queues.rows
