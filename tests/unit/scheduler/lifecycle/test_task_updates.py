"""Tests for how changes to a run affect its started tasks, and for the settings that a child run inherits."""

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
from warrener.db.changes import ChangeSet, RunChanges, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import build_definition_row

PARAMS = {"x": "old"}
ARGS = {"x": "{{ params.x }}", "item": "{{ item }}"}
INNER = {"inner": {"tasks": {"first": call(), "second": call(needs=["first"], priority=2)}}}


def send_command(
    harness: SchedulerHarness,
    run: RunId,
    what: CommandAction = "change",
    new_tasks: dict[str, Any] | None = None,
    **detail: Any,
) -> str | None:
    """Send a run command, optionally with new task definitions, and return its recorded problem, if any."""
    rows = []
    if new_tasks is not None:
        definition = WorkflowDefinition.parse(
            {"workflow": "w", "params": PARAMS, "tasks": new_tasks, "workflows": INNER}
        )
        rows, detail["digest"] = [build_definition_row(definition, harness.now)], definition.digest
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                runs=RunChanges(definitions=rows),
                commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))]),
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


def get_child_run(harness: SchedulerHarness, run: RunId) -> RunId:
    return harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, 0))).id


def test_task_waiting_for_approval_counts_as_not_started(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"a": call(args={"x": "{{ params.x }}"}, approve=True)})
    assert not send_command(harness, run, params={"x": "new"}, must=["a"])
    assert not send_command(harness, run, "approve", tasks=["a"])
    assert harness.last_dispatch("a").body["args"] == {"x": "new"}


def test_items_not_yet_created_use_new_spec(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"m": call(args=ARGS, for_each={"over": [5, 6], "max_parallel": 1})})
    assert not send_command(harness, run, params={"x": "new"}, priority=9)
    harness.crash()
    harness.add_workers(call_worker)
    finish_call(harness, call_worker, "m[0]")
    assert [dispatch.body["args"] for dispatch in harness.dispatches[-2:]] == [
        {"x": "old", "item": 5},
        {"x": "new", "item": 6},
    ]
    assert harness.get_task(run, 2).priority == 9


def test_ready_items_and_their_successors_use_new_spec(harness: SchedulerHarness) -> None:
    chained_map = call(args={**ARGS, "got": "{{ tasks.m.output }}"}, needs=[{"task": "m", "each": True}])
    run = start(harness, {"m": call(args=ARGS, for_each=[5, 6]), "n": chained_map})
    assert not send_command(harness, run, params={"x": "new"}, priority=9)
    assert {harness.get_task(run, n).priority for n in range(6)} == {9}
    harness.add_workers(caller := FakeWorker("late"))
    assert harness.last_dispatch("m[1]").body["args"] == {"x": "new", "item": 6}
    finish_call(harness, caller, "m[1]", output=7)
    assert harness.last_dispatch("n[1]").body["args"] == {"x": "new", "item": 6, "got": 7}


def test_item_rerun_after_change_uses_new_spec(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"m": call(args=ARGS, for_each=[5, 6])})
    assert not send_command(harness, run, params={"x": "new"})
    finish_call(harness, call_worker, "m[0]")
    finish_call(harness, call_worker, "m[1]", code=1)
    assert not send_command(harness, run, "rerun")
    assert harness.last_dispatch("m[1]").body["args"] == {"x": "new", "item": 6}
    assert harness.get_states(run)["m[0]"] is TaskState.SUCCEEDED


def test_active_map_accepts_new_max_parallel_but_not_new_item_list(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each={"over": [5, 6], "max_parallel": 1})})
    assert "m has already started" in send_command(harness, run, new_tasks={"m": call(for_each=[7, 8])}, must=["m"])
    assert not send_command(harness, run, new_tasks={"m": call(for_each=[5, 6])}, must=["m"])
    assert harness.get_states(run)["m[1]"] is TaskState.DISPATCHED


def test_rerun_with_longer_timeout_repeats_only_failed_tasks(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(timeout=5), "m": call(for_each=[5, 6], timeout=5)})
    for name, code in {"a": 0, "m[0]": 0, "m[1]": 1}.items():
        finish_call(harness, call_worker, name, code=code)
    assert not send_command(harness, run, "rerun", {"a": call(timeout=50), "m": call(for_each=[5, 6], timeout=50)})
    assert [(dispatch.task_name, dispatch.timeout_s) for dispatch in harness.dispatches[3:]] == [("m[1]", 50)]
    assert not send_command(harness, run, "rerun", tasks=["a"])
    assert harness.last_dispatch("a").timeout_s == 50


def test_task_waiting_for_retry_gets_new_priority_and_keeps_retry_count(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(retries={"count": 1, "delay": "1m"})})
    finish_call(harness, call_worker, "a", code=1)
    assert not send_command(harness, run, priority=9)
    assert (harness.get_task(run).priority, harness.get_task(run).tries, harness.get_task(run).state) == (
        9,
        1,
        TaskState.WAITING,
    )


@pytest.mark.parametrize(("text", "priority"), [({}, 2), ({"priority": 9}, 9)])
def test_child_run_inherits_priority_and_deadline_of_its_task(
    harness: SchedulerHarness, text: dict[str, int], priority: int
) -> None:
    due_at = harness.now + timedelta(hours=1)
    second = harness.get_task(
        get_child_run(harness, start(harness, {"in": {"workflow": "inner", "deadline": "1h", **text}})), 1
    )
    assert (second.priority, second.deadline_at) == (priority, due_at)


def test_new_priority_and_deadline_propagate_to_child_run(harness: SchedulerHarness) -> None:
    run = start(harness, {"in": {"workflow": "inner"}})
    assert not send_command(harness, run, new_tasks={"in": {"workflow": "inner", "deadline": "1h"}})
    assert harness.get_task(get_child_run(harness, run), 1).deadline_at == harness.get_run(run).accepted_at + timedelta(
        hours=1
    )
    assert not send_command(harness, run, priority=9)
    assert [harness.get_task(get_child_run(harness, run), n).priority for n in range(2)] == [9, 9]


@pytest.mark.parametrize("how", ["resume", "fresh"])
def test_child_run_that_times_out_is_cancelled_and_retried(harness: SchedulerHarness, how: str) -> None:
    run = start(harness, {"in": {"workflow": "inner", "timeout": 5, "retries": {"count": 1, "delay": 1, "child": how}}})
    first = get_child_run(harness, run)
    for _ in range(20):
        harness.advance(seconds=1)
    assert (harness.get_task(run).state, harness.get_task(run).cause, harness.get_task(run).attempt) == (
        TaskState.FAILED,
        FailureCause.TIMEOUT,
        2,
    )
    assert harness.get_run(get_child_run(harness, run)).state == RunState.CANCELLED
    assert (get_child_run(harness, run) == first) == (how == "resume")


def test_default_timeout_does_not_apply_to_whole_child_run(harness: SchedulerHarness) -> None:
    assert harness.get_task(start(harness, {"in": {"workflow": "inner"}}, defaults={"timeout": 5})).due_at is None
