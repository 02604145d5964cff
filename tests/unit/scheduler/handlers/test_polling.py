"""Tests for polling the database: priority aging of ready tasks."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import TaskRef
from warrener_services.scheduler.handlers import database_polling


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
