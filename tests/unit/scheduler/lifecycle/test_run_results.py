"""Tests for the run result that `finally` tasks can read."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.errors import InvalidWorkflowError
from warrener.model.ids import RunId
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

RESULT_ARGS = {"went": "{{ [run.state, run.failed, run.cancelled, tasks.a.state] }}"}
SUCCEEDED_RESULT, FAILED_RESULT = ["succeeded", 0, 0, "succeeded"], ["failed", 1, 0, "failed"]
LAST: dict[str, Any] = {"finally": ["last"]}


def finish_and_get_args(harness: SchedulerHarness, call_worker: FakeWorker, name: str = "last") -> Any:
    """Report success for a task, and return the run result that was rendered into its arguments."""
    dispatch = harness.last_dispatch(name)
    harness.dispatches.remove(dispatch)  # Remove it so that it is not mistaken for the task's next dispatch.
    harness.deliver(call_worker.report(dispatch))
    return dispatch.body["args"]["went"]


def send_command(harness: SchedulerHarness, run: RunId, what: Any, **detail: Any) -> None:
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail) if detail else None)]
                )
            )
        )
    )
    harness.advance(seconds=2)
    harness.advance(seconds=1)


def test_finally_task_reads_updated_result_after_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(), "last": call(args=RESULT_ARGS)}, **LAST)
    finish_call(harness, call_worker, "a", code=3)
    assert finish_and_get_args(harness, call_worker) == FAILED_RESULT
    harness.rerun(run)
    finish_call(harness, call_worker, "a")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    harness.check_invariants()


def test_finally_task_reads_current_states_after_single_task_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"a": call(), "last": call(args=RESULT_ARGS)}, **LAST)
    finish_call(harness, call_worker, "a", code=3)
    finish_call(harness, call_worker, "last", code=1)
    run = harness.rerun(run, "a", only=True)
    finish_call(harness, call_worker, "a")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    harness.rerun(run, "last")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT


def test_finally_task_sees_that_run_was_cancelled(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(delay="1h"), "last": call(args=RESULT_ARGS)}, **LAST)
    send_command(harness, run, "cancel")
    assert finish_and_get_args(harness, call_worker) == ["cancelled", 0, 1, "cancelled"]


def test_failure_of_finally_task_is_excluded_from_result_it_reads(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(args=RESULT_ARGS, needs=[{"task": "tidy", "on": "done"}])}
    run = submit_run(harness, tasks, **{"finally": ["tidy", "last"]})
    finish_call(harness, call_worker, "a")
    finish_call(harness, call_worker, "tidy", code=1)
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    harness.rerun(run, "last")
    finish_call(harness, call_worker, "tidy", code=1)
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT


def test_finally_map_recomputes_items_from_run_result(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    last = call(for_each={"over": "[params.to ~ run.state]"}, args={"went": "{{ item }}"})
    run = submit_run(harness, {"a": call(), "last": last}, params={"to": "ada: "}, **LAST)
    for code, state in ((3, "failed"), (0, "succeeded")):
        finish_call(harness, call_worker, "a", code=code)
        harness.advance(seconds=1)
        assert finish_and_get_args(harness, call_worker, f"last[ada: {state}]") == f"ada: {state}"
        run = harness.rerun(run, "a")


@pytest.mark.parametrize(
    ("name", "when", "description"),
    [
        ("a", "run.failed > 0", "run.failed: available only in finally tasks"),
        ("last", "tasks.tidy.state == ''", "add 'tidy'"),
    ],
)
def test_reading_state_that_may_still_change_is_rejected(name: str, when: str, description: str) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(), name: call(when=when)}
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, "finally": ["tidy", "last"]})
