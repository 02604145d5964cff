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


def test_rerun_replaces_generated_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, PLANNED)
    finish_call(harness, call_worker, "plan", output=GENERATOR_OUTPUT)
    for name in ("one", "two", "all", "then"):
        finish_call(harness, call_worker, name)
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks": ["plan"]}')])
            )
        )
    )
    harness.advance(seconds=1)
    other = {"note": 8, "tasks": {"one": call(args={"x": 5}), "three": call()}}
    finish_call(harness, call_worker, "plan", output=other)
    harness.advance(seconds=1)
    assert harness.last_dispatch("one").body["args"] == {"x": 5}
    for name in ("one", "three", "all", "then"):
        finish_call(harness, call_worker, name)
    assert (harness.get_run(run).state, harness.get_states(run)["two"]) == (RunState.SUCCEEDED, TaskState.SKIPPED)
    harness.check_invariants()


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


@pytest.mark.parametrize("has_failed", [False, True])
def test_output_supplied_by_operator_generates_tasks(
    harness: SchedulerHarness, call_worker: FakeWorker, *, has_failed: bool
) -> None:
    run = submit_run(harness, PLANNED if has_failed else {**PLANNED, "plan": call(generates_tasks=True, delay="1h")})
    if has_failed:
        finish_call(harness, call_worker, "plan", code=1)
    assert "are invalid" in send_command(harness, run, "skip", tasks=["plan"], succeeded=True, output={"tasks": 3})
    assert not send_command(harness, run, "skip", tasks=["plan"], succeeded=True, output=GENERATOR_OUTPUT)
    assert harness.get_states(run)["all"] is TaskState.WAITING
    for name in ("one", "two", "all", "then"):
        finish_call(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_operator_output_without_tasks_removes_earlier_generated_tasks(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"plan": call(generates_tasks=True)})
    finish_call(harness, call_worker, "plan", output=GENERATOR_OUTPUT)
    finish_call(harness, call_worker, "one", code=1)
    assert not send_command(harness, run, "rerun", tasks=["plan"])
    finish_call(harness, call_worker, "plan", code=1)
    assert not send_command(harness, run, "skip", tasks=["plan"], succeeded=True)
    assert (harness.get_run(run).state, harness.get_states(run)["one"]) == (RunState.SUCCEEDED, TaskState.SKIPPED)
    harness.check_invariants()


def test_change_is_refused_if_tasks_were_generated_in_the_meantime(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, PLANNED)
    digest = harness.get_run(run).digest
    finish_call(harness, call_worker, "plan", output=GENERATOR_OUTPUT)
    assert "plan added tasks" in send_command(harness, run, "change", digest=digest, priority=9, was={"digest": digest})
    assert harness.get_states(run)["two"] is TaskState.WAITING


def test_removed_task_runs_when_generated_again(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run, more = submit_run(harness, {"plan": call(generates_tasks=True)}), {"tasks": {"one": call()}}
    for output in (more, {"tasks": {}}):
        finish_call(harness, call_worker, "plan", output=output)
        for name in output["tasks"]:
            finish_call(harness, call_worker, name)
        assert not send_command(harness, run, "rerun", tasks=["plan"])
    finish_call(harness, call_worker, "plan", output=more)
    assert harness.get_states(run)["one"] is TaskState.DISPATCHED
    harness.check_invariants()


def test_two_tasks_generate_tasks_in_same_tick(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    last = call(needs=[{"task": name, "with_generated": True} for name in "ab"])
    run = submit_run(harness, {"a": call(generates_tasks=True), "b": call(generates_tasks=True), "last": last})
    for added in "xy":
        harness.deliver(
            *(
                call_worker.report(harness.last_dispatch(name), output={"tasks": {name + added: call()}})
                for name in "ab"
            )
        )
        for name in (f"a{added}", f"b{added}"):
            assert harness.get_states(run)["last"] is TaskState.WAITING
            finish_call(harness, call_worker, name)
        finish_call(harness, call_worker, "last")
        assert harness.get_run(run).state == RunState.SUCCEEDED
        harness.check_invariants()
        assert not send_command(harness, run, "rerun", tasks=["a", "b"])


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
