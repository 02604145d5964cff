"""Tests for tasks that repeat until a condition is true."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, make_job_worker, submit_run
from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener.messages.reports import AttemptOutcome
from warrener.workflows.planning.definition import WorkflowDefinition

REFINE = call(
    args={"n": "{{ iteration }}", "last": "{{ previous_output | default(0) }}"},
    repeat={"until": "output > 5", "max": 4, "delay": "1s"},
)


def test_task_repeats_with_previous_output_until_condition_is_true(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"refine": REFINE, "then": call(args={"x": "{{ tasks.refine.output }}"})})
    harness.advance(seconds=1)
    seen = []
    for output in (1, 3, 9):
        seen.append(harness.dispatches[-1].body["args"])
        finish_call(harness, call_worker, "refine", output=output)
        harness.advance(seconds=2)
    assert seen == [{"n": 1, "last": 0}, {"n": 2, "last": 1}, {"n": 3, "last": 3}]
    assert harness.last_dispatch("then").body["args"] == {"x": 9}
    assert (harness.get_task(run).attempt, harness.get_states(run)["refine"]) == (3, TaskState.SUCCEEDED)
    harness.check_invariants()


def test_task_fails_if_until_condition_never_becomes_true(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"refine": REFINE})
    harness.advance(seconds=1)
    for _ in range(4):
        finish_call(harness, call_worker, "refine", output=0)
        harness.advance(seconds=2)
    assert harness.get_task(run).message == "its `until` condition is still false after 4 iterations: output > 5"
    assert harness.get_run(run).state == RunState.FAILED
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now)])))
    )
    harness.advance(seconds=2)
    assert harness.last_dispatch("refine").body["args"] == {"n": 1, "last": 0}


def test_when_condition_is_evaluated_only_before_first_iteration_and_on_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    loop_task = call(when="tasks.a.output == iteration", repeat={"max": 2})
    run = submit_run(harness, {"a": call(), "again": loop_task})
    finish_call(harness, call_worker, "a", output=1)
    for _ in range(2):
        finish_call(harness, call_worker, "again")
        harness.advance(seconds=1)
    assert harness.get_states(run)["again"] is TaskState.SUCCEEDED
    detail = '{"tasks":["a"]}'
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now, None, detail)]))
        )
    )
    harness.advance(seconds=2)
    finish_call(harness, call_worker, "a", output=0)
    assert harness.get_states(run)["again"] is TaskState.SKIPPED


def test_task_without_until_condition_repeats_max_times(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"again": call(repeat={"max": 2})})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "again", output="a")
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "again", output="b")
    assert (harness.get_run(run).state, harness.get_task(run).output) == (RunState.SUCCEEDED, '"b"')


def test_each_iteration_has_its_own_retries(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"again": call(repeat={"max": 3}, retries={"count": 1, "delay": "1s"})})
    harness.advance(seconds=1)
    for code in (1, 0, 1, 0, 1, 0):
        finish_call(harness, call_worker, "again", code=code)
        harness.advance(seconds=3)
    assert (harness.get_run(run).state, harness.get_task(run).attempt) == (RunState.SUCCEEDED, 6)


def test_approval_is_requested_only_once(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"again": call(repeat={"max": 2}, approve=True)})
    harness.advance(seconds=1)
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, "approve", harness.now, None, '{"tasks": ["again"]}')]
                )
            )
        )
    )
    harness.advance(seconds=1)
    for _ in range(2):
        finish_call(harness, call_worker, "again")
        harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_cancelled_loop_does_not_succeed_when_one_iteration_succeeds(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"refine": REFINE})
    harness.advance(seconds=1)
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "refine", output=1)
    assert (harness.get_states(run)["refine"], harness.get_run(run).state) == (TaskState.CANCELLED, RunState.CANCELLED)
    harness.check_invariants()


def test_sub_workflow_can_be_repeated(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    outer = {"loop": {"workflow": "step", "repeat": {"max": 5, "until": "output.outputs.go == 'done'"}}}
    run = submit_run(harness, outer, workflows={"step": {"tasks": {"go": call()}}})
    harness.advance(seconds=1)
    for output in ("more", "done"):
        finish_call(harness, call_worker, "go", output=output)
        harness.advance(seconds=1)
    assert (harness.get_run(run).state, len(harness.list_runs())) == (RunState.SUCCEEDED, 3)
    harness.check_invariants()


@pytest.mark.parametrize(
    ("task", "description"),
    [
        (call(repeat={"until": "output"}), "the field 'max' is missing"),
        (
            call(repeat={"max": 2}, for_each=[1]),
            "tasks.t.repeat: allowed only for jobs, environment, stage, call and workflow",
        ),
        (call(repeat={"max": 2, "until": "outptu"}), "outptu"),
        (call(args={"x": "{{ previous_output }}"}), "previous_output"),
    ],
)
def test_invalid_repeat_is_rejected(task: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as error_info:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": task}})
    assert description in str(error_info.value)


def test_job_that_exits_with_checkpoint_code_continues_without_failing(harness: SchedulerHarness) -> None:
    worker = make_job_worker("job-a")
    harness.add_workers(worker)
    run, grant = harness.start_job(worker, checkpoint={"exit": 85})
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=85))
    assert (harness.get_states(run), harness.get_task(run).tries) == ({"a": TaskState.WAITING}, 0)
    harness.advance(seconds=2)
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}
