"""Runs are planned by the targets file that holds, and keep what they were planned with."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run, job, submit_run
from warrener.core.ids import RunId
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import CommandAction, NewRunCommand
from warrener.db.rows.configuration import ConfigFileRow
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.submission import build_definition_row
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS

GIB = 1024**3
HPC = {"defaults": {"memory": "1GiB"}, "largest": {"memory": "4GiB"}}
ON_HPC = {"job": {"argv": ["true"], "target": "hpc"}}


def apply(harness: SchedulerHarness, version: int, **file: Any) -> None:
    row = ConfigFileRow(version, dump_json(file), "ada", harness.now)
    harness.transact(lambda tx: tx.targets.add(row))


def memory(harness: SchedulerHarness, run: RunId, n: int = 0) -> Json:
    return json.loads(harness.get_task(run, n).section)["resources"]["memory"]


def end(harness: SchedulerHarness, worker: FakeWorker, name: str, output: Any = None) -> None:
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch(name)), AttemptOutcome.SUCCEEDED, output=output)
    )


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, **detail: Any) -> str | None:
    """Ask for a change of a run's course, and return the problem that its owner found."""
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now, None, json.dumps(detail), "me")])
        )
    )
    harness.advance(seconds=2)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem


def test_a_submission_by_message_is_refused_if_its_target_does_not_take_it(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": HPC})
    request = {"a": {"job": {"argv": ["true"], "target": "hcp"}}}
    answer = harness.submit_and_get_reply(harness.make_submission(request, RunSubmission(key="one")))
    assert answer.results[0].problems == [
        "tasks.a.job.target: there is no target 'hcp' in this deployment; did you mean 'hpc'?"
    ]
    assert harness.list_runs() == []


def test_defaults_stay_as_they_were_when_the_run_was_planned(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": HPC})
    before = harness.submit({"a": ON_HPC})
    apply(harness, 2, targets={"hpc": {"defaults": {"memory": "2GiB"}}})
    after = harness.submit({"a": ON_HPC})
    assert [memory(harness, run) for run in (before, after)] == [GIB, 2 * GIB]


@pytest.mark.parametrize("tasks", [1, LARGE_RUN_TASKS + 1])
def test_a_run_that_a_gateway_accepted_is_planned_by_the_file_of_that_moment(
    harness: SchedulerHarness, tasks: int
) -> None:
    harness.submit({"a": job()})  # the book knows that there is no file
    apply(harness, 1, targets={"hpc": HPC}, programs={"sim": {"hpc": {"argv": ["/opt/sim"]}}})
    request = {"job": {"program": "sim", "target": "hpc"}}
    run = insert_run(harness, {f"t{n}": request for n in range(tasks)})
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    assert json.loads(harness.get_task(run).section)["argv"] == ["/opt/sim"]
    assert memory(harness, run) == GIB


def test_a_run_whose_target_is_gone_by_now_fails_with_the_reason(harness: SchedulerHarness) -> None:
    run = insert_run(harness, {"a": ON_HPC})
    apply(harness, 1, targets={"other": {}})
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.FAILED
    assert any("there is no target 'hpc'" in str(alert) for alert in harness.alerts)


def test_another_file_changes_no_job_of_a_run_that_is_revised(harness: SchedulerHarness, worker: FakeWorker) -> None:
    tasks = {"a": job(), "b": job(needs=["a"])}
    run = submit_run(harness, tasks)
    apply(harness, 1, targets={"here": HPC})
    more = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks | {"c": job(needs=["b"])}})
    harness.transact(lambda tx: tx.write(ChangeSet(definitions=[build_definition_row(more, harness.now)])))
    assert send_command(harness, run, "change", digest=more.digest) is None
    assert harness.get_task(run, 1).section == harness.get_task(run, 0).section
    assert memory(harness, run, 2) == GIB


def test_a_task_that_runs_again_on_a_target_that_is_gone_says_so(harness: SchedulerHarness, worker: FakeWorker) -> None:
    apply(harness, 1, targets={"here": HPC}, programs={"sim": {"here": {"argv": ["sim"]}}})
    run = harness.submit(
        {"a": job(), "b": {"job": {"program": "sim", "args": ["{{ tasks.a.output.n }}"]}, "needs": ["a"]}}
    )
    end(harness, worker, "a", {"n": 1})
    assert harness.last_dispatch("b").body["argv"] == ["sim", "1"]
    end(harness, worker, "b")
    apply(harness, 2, targets={"here": HPC})
    assert send_command(harness, run, "rerun", tasks=["a"]) is None
    end(harness, worker, "a", {"n": 2})
    harness.advance(seconds=1)
    assert harness.get_task(run, 1).state == TaskState.FAILED
    assert "there is no program 'sim'" in (harness.get_task(run, 1).message or "")


def test_runs_wait_while_the_file_is_that_of_a_later_release(harness: SchedulerHarness) -> None:
    apply(harness, 1, targets={"hpc": {"news": True}})
    assert harness.submit({"a": call()})
    description = "version 1 of the targets file cannot be read"
    assert description in str(
        harness.submit_and_get_reply(harness.make_submission({"a": job()}, RunSubmission(key="one")))
        .results[0]
        .problems
    )
    run = insert_run(harness, {"a": job()})
    with pytest.raises(ValueError, match=description) as failed:
        harness.advance(seconds=1)
    assert harness.engine.quarantine_failed_row(failed.value) == run, "it is left aside, and no other"
    apply(harness, 2)
    harness.crash()
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.RUNNING
