"""The runs that are written directly to the database look like those that a scheduler writes."""

from __future__ import annotations

from collections import Counter
from dataclasses import fields
from datetime import timedelta

import pytest

from tests.support.sample_data.enormous import (
    RARE,
    Outcome,
    Shape,
    build_large_workflow,
    write_large_run,
    write_run_history,
)
from tests.support.scheduler_harness import SchedulerHarness, make_job_worker, run_sync
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.runs import RunFilter
from warrener_services.control_plane.db.rows.tasks import TaskRow

SHAPES = ("map", "graph")


def list_tasks(harness: SchedulerHarness, run: RunId) -> list[TaskRow]:
    return list(harness.transact(lambda tx: tx.tasks.list_by_run(run)))


def describe(row: object, *varying: str) -> dict[str, object]:
    """Return the fields of a row. Of times and of the `varying` fields, only whether they are set is kept."""
    values = {field.name: getattr(row, field.name) for field in fields(row)}
    return {
        name: value is not None if name.endswith("_at") or name in varying else value for name, value in values.items()
    }


@pytest.mark.parametrize("shape", SHAPES)
def test_written_run_equals_run_executed_by_scheduler(harness: SchedulerHarness, shape: Shape) -> None:
    worker = make_job_worker("job-hpc-01", slots=8)
    worker.apps = ["hpc"]
    harness.add_workers(worker)
    submission = SubmitMessage(owner="kenji", workflow=build_large_workflow(9, shape), runs=[RunSubmission(key="k")])
    executed = harness.submit_and_get_reply(submission).results[0].run
    while harness.dispatches:
        grant = harness.grant(worker, harness.dispatches.pop(0))
        harness.deliver(worker.report(grant, output={"exit_code": 0}))
        harness.advance(seconds=1)
    written = run_sync(write_large_run(harness.store, 9, shape, now=harness.now))

    def describe_run(run: RunId) -> list[object]:
        tasks = [task for task in list_tasks(harness, run) if task.n != 7]  # That task has been retried.
        varying = ("run", "ref", "shard", "instance_id")
        return [describe(harness.get_run(run), "id", "shard", "key"), *(describe(task, *varying) for task in tasks)]

    for written_row, executed_row in zip(describe_run(written), describe_run(executed), strict=True):
        assert written_row == executed_row


@pytest.mark.sampled
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("outcome", ["succeeded", "failed", "running"])
def test_written_run_is_consistent(harness: SchedulerHarness, shape: Shape, outcome: Outcome) -> None:
    run = run_sync(write_large_run(harness.store, 100, shape, outcome, now=harness.now))
    harness.crash()  # The fixture compares what the scheduler has loaded with the database.
    tasks = list_tasks(harness, run)
    states = Counter(task.state for task in tasks)

    assert (harness.get_run(run).state, len(tasks)) == (outcome, 100)
    assert all(task.ready_at <= task.started_at <= harness.now for task in tasks if task.started_at)
    if outcome == "running":
        assert states["succeeded"] == 51
        assert states["running"] > 0
        assert states["ready"] > 0


def test_history_covers_a_year_and_has_rare_runs(harness: SchedulerHarness) -> None:
    run_sync(write_run_history(harness.store, 60, now=harness.now))
    runs = harness.transact(lambda tx: tx.runs.list(RunFilter(limit=100)))

    assert len(runs) == 60
    assert harness.now - timedelta(days=366) < runs[-1].accepted_at < runs[0].finished_at < harness.now
    assert sum(run.owner == RARE for run in runs) == 3
