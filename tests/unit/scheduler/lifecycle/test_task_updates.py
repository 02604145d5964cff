"""What a change means for tasks that have begun, and what a task hands down to the run that works for it."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import CommandAction, NewRunCommand
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.submission import build_definition_row

PARAMS = {"x": "old"}
ARGS = {"x": "{{ params.x }}", "item": "{{ item }}"}
INNER = {"inner": {"tasks": {"first": call(), "second": call(needs=["first"], priority=2)}}}


def want(
    harness: SchedulerHarness,
    run: RunId,
    what: CommandAction = "change",
    form: dict[str, Any] | None = None,
    **detail: Any,
) -> str | None:
    """Want something of a run, perhaps with other tasks; return why it had no effect."""
    rows = []
    if form is not None:
        definition = WorkflowDefinition.parse({"workflow": "w", "params": PARAMS, "tasks": form, "workflows": INNER})
        rows, detail["digest"] = [build_definition_row(definition, harness.now)], definition.digest
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                definitions=rows, forwarded_commands=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))]
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=1)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem


def start(harness: SchedulerHarness, tasks: dict[str, Any], **top: Any) -> RunId:
    run = submit_run(harness, tasks, params=PARAMS, workflows=INNER, **top)
    harness.advance(seconds=1)
    return run


def child(harness: SchedulerHarness, run: RunId) -> RunId:
    return harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, 0))).id


def test_a_task_that_waits_for_a_person_has_not_begun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"a": call(args={"x": "{{ params.x }}"}, approve=True)})
    assert not want(harness, run, params={"x": "new"}, must=["a"])
    assert not want(harness, run, "approve", tasks=["a"])
    assert harness.last_dispatch("a").body["args"] == {"x": "new"}


def test_items_that_are_not_made_yet_take_the_new_form(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"m": call(args=ARGS, for_each={"over": [5, 6], "max_parallel": 1})})
    assert not want(harness, run, params={"x": "new"}, priority=9)
    harness.crash()
    harness.add_workers(call_worker)
    finish_call(harness, call_worker, "m[0]")
    assert [dispatch.body["args"] for dispatch in harness.dispatches[-2:]] == [
        {"x": "old", "item": 5},
        {"x": "new", "item": 6},
    ]
    assert harness.get_task(run, 2).priority == 9


def test_items_in_line_and_those_behind_them_take_the_new_form(harness: SchedulerHarness) -> None:
    behind = call(args={**ARGS, "got": "{{ tasks.m.output }}"}, needs=[{"task": "m", "each": True}])
    run = start(harness, {"m": call(args=ARGS, for_each=[5, 6]), "n": behind})
    assert not want(harness, run, params={"x": "new"}, priority=9)
    assert {harness.get_task(run, n).priority for n in range(6)} == {9}
    harness.add_workers(caller := FakeWorker("late"))
    assert harness.last_dispatch("m[1]").body["args"] == {"x": "new", "item": 6}
    finish_call(harness, caller, "m[1]", output=7)
    assert harness.last_dispatch("n[1]").body["args"] == {"x": "new", "item": 6, "got": 7}


def test_an_item_that_runs_again_after_a_change_has_the_new_form(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(args=ARGS, for_each=[5, 6])})
    assert not want(harness, run, params={"x": "new"})
    finish_call(harness, call_worker, "m[0]")
    finish_call(harness, call_worker, "m[1]", code=1)
    assert not want(harness, run, "rerun")
    assert harness.last_dispatch("m[1]").body["args"] == {"x": "new", "item": 6}
    assert harness.get_states(run)["m[0]"] is TaskState.SUCCEEDED


def test_a_map_that_goes_on_takes_other_bounds_and_no_other_list(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each={"over": [5, 6], "max_parallel": 1})})
    assert "m has begun" in want(harness, run, form={"m": call(for_each=[7, 8])}, must=["m"])
    assert not want(harness, run, form={"m": call(for_each=[5, 6])}, must=["m"])
    assert harness.get_states(run)["m[1]"] is TaskState.DISPATCHED


def test_more_time_lets_only_what_failed_run_again(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"a": call(timeout=5), "m": call(for_each=[5, 6], timeout=5)})
    for name, code in {"a": 0, "m[0]": 0, "m[1]": 1}.items():
        finish_call(harness, call_worker, name, code=code)
    assert not want(harness, run, "rerun", {"a": call(timeout=50), "m": call(for_each=[5, 6], timeout=50)})
    assert [(dispatch.task_name, dispatch.timeout_s) for dispatch in harness.dispatches[3:]] == [("m[1]", 50)]
    assert not want(harness, run, "rerun", tasks=["a"])
    assert harness.last_dispatch("a").timeout_s == 50


def test_a_task_that_waits_for_its_retry_takes_the_new_priority_and_keeps_its_tries(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(retry={"count": 1, "delay": "1m"})})
    finish_call(harness, call_worker, "a", code=1)
    assert not want(harness, run, priority=9)
    assert (harness.get_task(run).priority, harness.get_task(run).tries, harness.get_task(run).state) == (
        9,
        1,
        TaskState.WAITING,
    )


@pytest.mark.parametrize(("text", "priority"), [({}, 2), ({"priority": 9}, 9)])
def test_an_inner_run_has_the_priority_and_deadline_of_its_task(
    harness: SchedulerHarness, text: dict[str, int], priority: int
) -> None:
    due_at = harness.now + timedelta(hours=1)
    second = harness.get_task(
        child(harness, start(harness, {"in": {"workflow": "inner", "deadline": "1h", **text}})), 1
    )
    assert (second.priority, second.deadline_at) == (priority, due_at)


def test_a_new_priority_and_deadline_go_down_to_an_inner_run(harness: SchedulerHarness) -> None:
    run = start(harness, {"in": {"workflow": "inner"}})
    assert not want(harness, run, form={"in": {"workflow": "inner", "deadline": "1h"}})
    assert harness.get_task(child(harness, run), 1).deadline_at == harness.get_run(run).accepted_at + timedelta(hours=1)
    assert not want(harness, run, priority=9)
    assert [harness.get_task(child(harness, run), n).priority for n in range(2)] == [9, 9]


@pytest.mark.parametrize("how", ["resume", "fresh"])
def test_an_inner_run_that_takes_too_long_is_cancelled_and_tried_again(harness: SchedulerHarness, how: str) -> None:
    run = start(harness, {"in": {"workflow": "inner", "timeout": 5, "retry": {"count": 1, "delay": 1, "child": how}}})
    first = child(harness, run)
    for _ in range(20):
        harness.advance(seconds=1)
    assert (harness.get_task(run).state, harness.get_task(run).cause, harness.get_task(run).attempt) == (
        TaskState.FAILED,
        FailureCause.TIMEOUT,
        2,
    )
    assert harness.get_run(child(harness, run)).state == RunState.CANCELLED
    assert (child(harness, run) == first) == (how == "resume")


def test_the_default_timeout_is_not_that_of_a_whole_inner_run(harness: SchedulerHarness) -> None:
    assert harness.get_task(start(harness, {"in": {"workflow": "inner"}}, defaults={"timeout": 5})).due_at is None
