"""Tests that runs are planned with the current targets file, and keep the values that they were planned with."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, job
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS

GIB = 1024**3
HPC = {"defaults": {"memory": "1GiB"}, "max": {"memory": "4GiB"}}
ON_HPC = {"argv": ["true"], "target": "hpc"}


def apply(harness: SchedulerHarness, version: int, **file: Any) -> None:
    row = ConfigFileRow(version, dump_json(file), "ada", harness.now)
    harness.transact(lambda tx: tx.targets.add(row))


def memory(harness: SchedulerHarness, run: RunId, n: int = 0) -> Json:
    return harness.get_task(run, n).spec.fields["resources"]["memory"]


def complete_job(harness: SchedulerHarness, worker: FakeWorker, name: str, output: Any = None) -> None:
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch(name)), AttemptOutcome.SUCCEEDED, output=output)
    )


def test_submission_by_message_is_rejected_for_unknown_target(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": HPC})
    request = {"a": {"argv": ["true"], "target": "hcp"}}
    answer = harness.submit_and_get_reply(harness.make_submission(request, RunSubmission(key="one")))
    assert answer.results[0].problems == [
        "tasks.a.target: there is no target 'hcp' in this installation; did you mean 'hpc'?"
    ]
    assert harness.list_runs() == []


def test_run_keeps_target_defaults_from_planning_time(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": HPC})
    before = harness.submit({"a": ON_HPC})
    apply(harness, 2, targets={"hpc": {"defaults": {"memory": "2GiB"}}})
    after = harness.submit({"a": ON_HPC})
    assert [memory(harness, run) for run in (before, after)] == [GIB, 2 * GIB]


@pytest.mark.slow
@pytest.mark.parametrize("tasks", [1, LARGE_RUN_TASKS + 1])
def test_run_accepted_by_gateway_is_planned_with_current_targets_file(harness: SchedulerHarness, tasks: int) -> None:
    harness.submit({"a": job()})  # This makes the scheduler cache that there is no targets file.
    apply(harness, 1, targets={"hpc": HPC}, programs={"sim": {"hpc": {"argv": ["/opt/sim"]}}})
    request = {"program": "sim", "target": "hpc"}
    run = insert_run(harness, {f"t{n}": request for n in range(tasks)})
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    assert harness.get_task(run).spec.fields["argv"] == ["/opt/sim"]
    assert memory(harness, run) == GIB


def test_run_whose_target_was_removed_fails_with_reason(harness: SchedulerHarness) -> None:
    run = insert_run(harness, {"a": ON_HPC})
    apply(harness, 1, targets={"other": {}})
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.FAILED
    assert any("there is no target 'hpc'" in str(alert) for alert in harness.alerts)


def test_rerun_is_refused_if_an_program_was_removed(harness: SchedulerHarness, worker: FakeWorker) -> None:
    apply(harness, 1, targets={"local": HPC}, programs={"sim": {"local": {"argv": ["sim"]}}})
    run = harness.submit({"a": job(), "b": {"program": "sim", "args": ["{{ tasks.a.output.n }}"], "needs": ["a"]}})
    complete_job(harness, worker, "a", {"n": 1})
    assert harness.last_dispatch("b").body["argv"] == ["sim", "1"]
    complete_job(harness, worker, "b")
    apply(harness, 2, targets={"local": HPC})
    with pytest.raises(InvalidWorkflowError, match="there is no program 'sim'"):
        harness.rerun(run, "a")


def test_runs_with_jobs_fail_while_targets_file_is_from_newer_release(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": {"news": True}})
    assert harness.submit({"a": call()})
    description = "version 1 of the targets file cannot be read"
    assert description in str(
        harness.submit_and_get_reply(harness.make_submission({"a": job()}, RunSubmission(key="one")))
        .results[0]
        .problems
    )
    run = insert_run(harness, {"a": job()})
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.FAILED
    assert description in harness.alerts[-1].text
    apply(harness, 2)
    run = insert_run(harness, {"a": job()}, "later")
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.RUNNING
