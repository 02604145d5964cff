"""Tests for the gateway's views of a run."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, submit_run
from warrener.core.task_states import TaskState
from warrener.messages.reports import AttemptOutcome
from warrener_services.cli.formatting.runs import print_run
from warrener_services.gateway.queries.runs import build_run_detail, find_run


def test_truncated_task_list_prefers_failed_and_active_tasks(harness: SchedulerHarness) -> None:
    worker = FakeWorker("a", slots=3)
    harness.add_workers(worker)
    run = harness.submit({f"t{n}": call() for n in range(20)})
    harness.deliver(worker.report(harness.dispatches[1], AttemptOutcome.FAILED))
    whole = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run)))
    some = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run), 3))
    none = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run), 0))
    assert (len(whole.tasks), whole.omitted) == (20, 0)
    assert [task.state for task in some.tasks] == [TaskState.FAILED, TaskState.DISPATCHED, TaskState.DISPATCHED]
    assert (some.omitted, none.omitted) == (17, 20)
    assert whole.counts == some.counts == none.counts


def test_child_run_shows_its_parent_run(harness: SchedulerHarness, capsys: pytest.CaptureFixture[str]) -> None:
    outer = submit_run(harness, {"a": {"workflow": "in"}}, workflows={"in": {"tasks": {"b": call()}}})
    harness.advance(seconds=1)
    (inner,) = harness.transact(lambda tx: tx.runs.list_active_children(outer))
    for run in (outer, inner):
        print_run(harness.transact(lambda tx, run=run: build_run_detail(tx, find_run(tx, run))))
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines() if line.startswith("parent ")] == [outer]
