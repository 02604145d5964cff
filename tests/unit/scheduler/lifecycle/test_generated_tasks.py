"""Tests for tasks whose output adds generated tasks to their run."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand

PLANNED: dict[str, Any] = {
    "plan": call(generates_tasks=True),
    "then": call(needs=["plan"]),
    "all": call(needs=[{"task": "plan", "with_generated": True}], args={"x": "{{ tasks.plan.output.note }}"}),
}
GENERATOR_OUTPUT = {"note": 7, "tasks": {"one": call(), "two": call(args={"x": "{{ tasks.one.output }}"})}}


def test_output_generates_tasks_and_dependents_wait_for_them(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, PLANNED)
    finish_call(harness, call_worker, "plan", output=GENERATOR_OUTPUT)
    assert harness.get_states(run) == {
        "plan": TaskState.SUCCEEDED,
        "then": TaskState.DISPATCHED,
        "all": TaskState.WAITING,
        "one": TaskState.DISPATCHED,
        "two": TaskState.WAITING,
    }
    finish_call(harness, call_worker, "one", output=1)
    assert harness.last_dispatch("two").body["args"] == {"x": 1}
    finish_call(harness, call_worker, "two")
    assert harness.last_dispatch("all").body["args"] == {"x": 7}
    finish_call(harness, call_worker, "all")
    finish_call(harness, call_worker, "then")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_only_the_generated_tasks_can_be_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"first": call(), **PLANNED, "plan": call(generates_tasks=True, needs=["first"])})
    finish_call(harness, call_worker, "first")
    finish_call(harness, call_worker, "plan", output=GENERATOR_OUTPUT)
    for name in ("one", "two", "all", "then"):
        finish_call(harness, call_worker, name)
    assert f"warrener rerun {run} --with FILE" in send_command(harness, run, "rerun", tasks=["first"])
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert not send_command(harness, run, "rerun", tasks=["two"])
    assert harness.get_states(run)["all"] is TaskState.WAITING
    for name in ("two", "all"):
        finish_call(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_dependent_that_is_rerun_waits_for_tasks_generated_after_its_upstream_failure(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    last = call(needs=["other", {"task": "plan", "with_generated": True}])
    run = submit_run(harness, {"other": call(), "plan": call(generates_tasks=True), "last": last})
    finish_call(harness, call_worker, "other", code=1)
    finish_call(harness, call_worker, "plan", output={"tasks": {"one": call()}})
    assert not send_command(harness, run, "rerun")
    finish_call(harness, call_worker, "other")
    assert harness.get_states(run)["last"] is TaskState.WAITING
    for name in ("one", "last"):
        finish_call(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_parent_task_fails_if_its_child_run_cannot_be_resumed(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    inner = {"tasks": {"try": call(), "plan": call(generates_tasks=True, needs=[{"task": "try", "on": "done"}])}}
    run = submit_run(harness, {"in": {"workflow": "inner"}}, workflows={"inner": inner})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "try", code=1)
    finish_call(harness, call_worker, "plan", output={"tasks": {"one": call()}})
    finish_call(harness, call_worker, "one")
    assert not send_command(harness, run, "rerun")
    for _ in range(3):
        harness.advance(seconds=1)
    assert (harness.get_run(run).state, harness.get_task(run).attempt) == (RunState.FAILED, 2)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("output", "description"),
    [
        (None, "expected {tasks: …}"),
        ({"tasks": {"then": call()}}, "the run already uses this name"),
        ({"tasks": {"x": {"job": {}}}}, "tasks.x"),
        ({"tasks": {"x": call(needs=["all"])}}, "dependency cycle"),
        ({"tasks": {f"x{n}": call(generates_tasks=True) for n in range(100)}}, "more than 100 tasks add other tasks"),
    ],
)
def test_invalid_generated_tasks_fail_generator(
    harness: SchedulerHarness, call_worker: FakeWorker, output: Any, description: str
) -> None:
    run = submit_run(harness, PLANNED)
    finish_call(harness, call_worker, "plan", output=output)
    assert harness.get_run(run).state == RunState.FAILED
    assert description in (harness.get_task(run).message or "")
    harness.check_invariants()


def test_generator_can_generate_no_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, PLANNED)
    finish_call(harness, call_worker, "plan", output={"tasks": {}, "note": 1})
    finish_call(harness, call_worker, "all")
    finish_call(harness, call_worker, "then")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, **detail: Any) -> str:
    """Send a run command, and return its recorded problem, or an empty string if it was applied."""
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))]))
        )
    )
    harness.advance(seconds=1)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem or ""


def test_output_supplied_by_operator_cannot_add_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"plan": call(generates_tasks=True)})
    finish_call(harness, call_worker, "plan", code=1)
    assert "itself can add" in send_command(
        harness, run, "skip", tasks=["plan"], succeeded=True, output=GENERATOR_OUTPUT
    )
    assert not send_command(harness, run, "skip", tasks=["plan"], succeeded=True)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_two_tasks_generate_tasks_in_same_tick(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    last = call(needs=[{"task": name, "with_generated": True} for name in "ab"])
    run = submit_run(harness, {"a": call(generates_tasks=True), "b": call(generates_tasks=True), "last": last})
    harness.deliver(
        *(call_worker.report(harness.last_dispatch(name), output={"tasks": {f"{name}x": call()}}) for name in "ab")
    )
    for name in ("ax", "bx"):
        assert harness.get_states(run)["last"] is TaskState.WAITING
        finish_call(harness, call_worker, name)
    finish_call(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_tasks_can_be_generated_in_same_tick_as_map_items_start(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    maps = {"get": call(needs=["first"], for_each=[1]), "cut": call(needs=[{"task": "get", "each": True}])}
    run = submit_run(harness, {"first": call(), "plan": call(generates_tasks=True), **maps})
    harness.deliver(
        *(call_worker.report(harness.last_dispatch(name), output=GENERATOR_OUTPUT) for name in ("first", "plan"))
    )
    for name in ("one", "two", "get[0]", "cut[0]"):
        finish_call(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()
