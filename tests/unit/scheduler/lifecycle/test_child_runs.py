"""Tests for sub-workflows, where a task of a parent run is executed as a child run."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, submit_run
from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CANCEL_ALL_DETAIL, NewRunCommand
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.workflows.planning.definition import WorkflowDefinition

CLEAN = {"params": {"file": {"type": "string"}}, "tasks": {"wash": call(args={"it": "{{ params.file }}"})}}


def submit(harness: SchedulerHarness, tasks: dict[str, Any], **workflows: Any) -> RunId:
    workflow = {"workflow": "w", "tasks": tasks, "workflows": workflows}
    accepted = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")])
    ).results[0]
    assert accepted.run is not None, accepted.problems
    harness.advance(seconds=1)
    return accepted.run


def get_child_run(harness: SchedulerHarness, run: RunId, n: int = 0) -> RunId:
    found = harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, n)))
    assert found is not None
    return found.id


def finish_task(
    harness: SchedulerHarness, call_worker: FakeWorker, name: str, output: Any = None, *, succeeds: bool = True
) -> None:
    dispatch = harness.last_dispatch(name)
    if succeeds:
        harness.deliver(call_worker.report(dispatch, output=output))
    else:
        harness.deliver(call_worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no"))


def test_task_runs_sub_workflow_and_receives_its_outputs(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {
        "a": call(),
        "clean": {"workflow": "clean", "params": {"file": "{{ tasks.a.output }}"}},
        "then": call(args={"x": "{{ tasks.clean.output.outputs.wash }}"}),
    }
    run = submit(harness, tasks, clean=CLEAN)
    finish_task(harness, call_worker, "a", "f.csv")
    inner = get_child_run(harness, run, 1)
    assert (harness.get_states(run)["clean"], harness.get_task(run, 1).message) == (TaskState.DEFERRED, f"run {inner}")
    assert harness.last_dispatch("wash").body["args"] == {"it": "f.csv"}
    finish_task(harness, call_worker, "wash", 7)
    assert harness.get_run(inner).state == RunState.SUCCEEDED
    assert harness.last_dispatch("then").body["args"] == {"x": 7}
    finish_task(harness, call_worker, "then")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_output_of_map_in_child_run_is_list_of_item_outputs(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    inner = {"tasks": {"each": call(for_each=["a", "b"]), "none": call(for_each=[]), "no": call(when="false")}}
    submit(
        harness,
        {"in": {"workflow": "inner"}, "then": call(args={"x": "{{ tasks['in'].output.outputs }}"})},
        inner=inner,
    )
    harness.advance(seconds=1)
    finish_task(harness, call_worker, "each[b]", "B")
    finish_task(harness, call_worker, "each[a]", "A")
    assert harness.last_dispatch("then").body["args"] == {"x": {"each": ["A", "B"], "none": []}}


def test_retry_resumes_failed_tasks_of_child_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    clean = {"tasks": {"one": call(), "two": call(needs=["one"])}}
    run = submit(harness, {"clean": {"workflow": "clean", "retries": {"count": 1, "delay": "5s"}}}, clean=clean)
    inner = get_child_run(harness, run)
    finish_task(harness, call_worker, "one")
    finish_task(harness, call_worker, "two", succeeds=False)
    assert harness.get_states(run) == {"clean": TaskState.WAITING}
    harness.advance(seconds=7)
    harness.advance(seconds=1)
    assert (get_child_run(harness, run), harness.get_states(inner)) == (
        inner,
        {"one": TaskState.SUCCEEDED, "two": TaskState.DISPATCHED},
    )
    finish_task(harness, call_worker, "two", succeeds=False)
    assert harness.get_task(run).message == f"its child run {inner} has failed"
    assert harness.get_run(run).state == RunState.FAILED
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now)])))
    )
    for _ in range(3):
        harness.advance(seconds=2)
    finish_task(harness, call_worker, "two")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_cancel_propagates_to_child_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit(harness, {"clean": {"workflow": "clean", "params": {"file": "f"}}}, clean=CLEAN)
    inner = get_child_run(harness, run)
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    for _ in range(3):
        harness.advance(seconds=6)
    assert (harness.get_run(run).state, harness.get_run(inner).state) == (RunState.CANCELLED, RunState.CANCELLED)


def test_second_cancel_stops_finally_task_in_child_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    inner = {"workflow": "in", "tasks": {"w": call(), "c": call()}, "finally": ["c"]}
    run = submit(harness, {"i": {"workflow": "in"}}, **{"in": inner})
    harness.advance(seconds=1)
    for detail in (None, CANCEL_ALL_DETAIL):
        harness.transact(
            lambda tx, detail=detail: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now, None, detail)]))
            )
        )
        for _ in range(4):
            harness.advance(seconds=3)
        if detail is None:
            assert harness.get_states(get_child_run(harness, run))["c"] is TaskState.DISPATCHED
    assert harness.get_states(get_child_run(harness, run)) == {"w": TaskState.CANCELLED, "c": TaskState.CANCELLED}
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.check_invariants()


def test_teardown_of_cancelled_run_waits_for_its_child_runs(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"clean": {"workflow": "clean"}, "unlock": call()}
    inner = {"tasks": {"wash": call(), "dry": call()}, "finally": ["dry"]}
    workflow = {"workflow": "w", "tasks": tasks, "workflows": {"clean": inner}, "finally": ["unlock"]}
    accepted = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")])
    ).results[0]
    assert accepted.run is not None
    harness.advance(seconds=1)
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(accepted.run, "cancel", harness.now, "no")]))
        )
    )
    for _ in range(3):
        harness.advance(seconds=6)
    for name in ("dry", "unlock"):
        assert harness.dispatches[-1].task_name == name
        finish_task(harness, call_worker, name)
    states = {"clean": TaskState.CANCELLED, "unlock": TaskState.SUCCEEDED}
    assert (harness.get_run(accepted.run).state, harness.get_states(accepted.run)) == (RunState.CANCELLED, states)
    harness.check_invariants()


def test_child_run_that_failed_while_paused_resumes_on_retry(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit(harness, {"clean": {"workflow": "clean"}}, clean={"tasks": {"wash": call()}})
    for what in ("pause", "resume", "rerun"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        for _ in range(3):
            harness.advance(seconds=1)
        if what == "pause":
            finish_task(harness, call_worker, "wash", succeeds=False)
    finish_task(harness, call_worker, "wash")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_paused_run_starts_no_child_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit(
        harness, {"a": call(), "clean": {"workflow": "clean", "needs": ["a"]}}, clean={"tasks": {"wash": call()}}
    )
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        harness.advance(seconds=1)
        if what == "pause":
            finish_task(harness, call_worker, "a")
            harness.advance(seconds=2)
            assert harness.get_states(run)["clean"] is TaskState.WAITING
    harness.advance(seconds=1)
    finish_task(harness, call_worker, "wash")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_pause_and_resume_propagate_to_nested_child_runs(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    deep = {
        "middle": {"tasks": {"t": {"workflow": "deepest"}}},
        "deepest": {"tasks": {"a": call(), "b": call(needs=["a"])}},
    }
    run = submit(harness, {"clean": {"workflow": "middle"}}, **deep)
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        for _ in range(3):
            harness.advance(seconds=1)
        assert [harness.get_run(item).paused_at is None for item in harness.list_runs()] == [what == "resume"] * 3
        if what == "pause":
            finish_task(harness, call_worker, "a")
            harness.advance(seconds=2)
            assert harness.dispatches[-1].task_name == "a"
    finish_task(harness, call_worker, "b")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_sub_workflow_runs_for_each_item(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    each = {"workflow": "clean", "params": {"file": "{{ item }}"}, "for_each": ["a", "b"]}
    run = submit(harness, {"each": each, "last": call(args={"all": "{{ tasks.each.output }}"})}, clean=CLEAN)
    files = {dispatch.body["args"]["it"]: dispatch for dispatch in harness.dispatches if dispatch.task_name == "wash"}
    assert files.keys() == {"a", "b"}
    for name in "ba":
        harness.deliver(call_worker.report(files[name], output=name.upper()))
    assert [item["outputs"] for item in harness.last_dispatch("last").body["args"]["all"]] == [
        {"wash": "A"},
        {"wash": "B"},
    ]
    finish_task(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


@pytest.mark.parametrize("each", [{}, {"for_each": [1]}])
def test_sub_workflow_parameters_can_use_attempt_number(
    harness: SchedulerHarness, call_worker: FakeWorker, each: dict[str, Any]
) -> None:
    run = submit(harness, {"clean": {"workflow": "clean", "params": {"file": "f{{ attempt }}"}, **each}}, clean=CLEAN)
    assert harness.last_dispatch("wash").body["args"] == {"it": "f1"}
    finish_task(harness, call_worker, "wash")
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize(
    ("task", "workflows", "description"),
    [
        (
            {"workflow": "cleen"},
            {"clean": CLEAN},
            "tasks.t.workflow: there is no workflow 'cleen' in workflows:; did you",
        ),
        ({"workflow": "clean"}, {"clean": CLEAN}, "tasks.t.params: 'file' is required"),
        (
            {"workflow": "clean", "params": {"fil": 1}},
            {"clean": CLEAN},
            "the sub-workflow has no such parameter; did you",
        ),
        (
            {"workflow": "a"},
            {"a": {"tasks": {"x": {"workflow": "a"}}}},
            "workflows.a: the sub-workflows form a cycle: a → a",
        ),
        ({"workflow": "a"}, {"a": {"tasks": {"x": {"jop": 1}}}}, "workflows.a.tasks.x.jop: unknown field"),
        ({"workflow": "a"}, {"a": 7}, "workflows.a: expected a mapping with tasks:"),
        ({**call(), "params": {"x": 1}}, {}, "tasks.t.params: only a task with workflow: can have params"),
    ],
)
def test_invalid_sub_workflow_is_rejected_with_error_location(
    task: dict[str, Any], workflows: dict[str, Any], description: str
) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": task}, "workflows": workflows})
    assert description in "\n".join(caught.value.problems)


def test_too_deeply_nested_workflows_are_rejected() -> None:
    deep = {f"w{n}": {"tasks": {"t": {"workflow": f"w{n + 1}"} if n < 25 else call()}} for n in range(26)}
    with pytest.raises(InvalidWorkflowError, match="more than 20 levels deep"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": {"workflow": "w0"}}, "workflows": deep})


@pytest.mark.slow
def test_child_runs_of_parallel_tasks_also_start_over_several_ticks(harness: SchedulerHarness) -> None:
    inner = {"tasks": {f"t{n}": call() for n in range(1_000)}}
    run = submit(harness, {f"a{n}": {"workflow": "inner"} for n in range(12)}, inner=inner)
    assert set(harness.get_states(run).values()) == {TaskState.DEFERRED, TaskState.WAITING}
    harness.advance(seconds=1)
    assert set(harness.get_states(run).values()) == {TaskState.DEFERRED}
    harness.check_invariants()


@pytest.mark.parametrize("child_finishes_first", [False, True])
def test_operator_can_retry_child_run_before_parent_task_retries(
    harness: SchedulerHarness, call_worker: FakeWorker, child_finishes_first: bool
) -> None:
    run = submit(
        harness,
        {"clean": {"workflow": "clean", "retries": {"count": 1, "delay": "5s"}}},
        clean={"tasks": {"wash": call()}},
    )
    inner = get_child_run(harness, run)
    finish_task(harness, call_worker, "wash", succeeds=False)
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(inner, "rerun", harness.now)])))
    )
    harness.advance(seconds=2)
    if child_finishes_first:
        finish_task(harness, call_worker, "wash", 7)
    harness.advance(seconds=7)
    if not child_finishes_first:
        finish_task(harness, call_worker, "wash", 7)
    assert (harness.get_run(run).state, get_child_run(harness, run), len(harness.list_runs())) == (
        RunState.SUCCEEDED,
        inner,
        2,
    )
    assert json.loads(harness.get_task(run).output or "") == {"run": inner, "outputs": {"wash": 7}}


def test_child_run_fixed_by_operator_is_not_repeated_by_retry(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit(harness, {"clean": {"workflow": "clean"}}, clean={"tasks": {"wash": call()}})
    inner = get_child_run(harness, run)
    finish_task(harness, call_worker, "wash", succeeds=False)
    for one in (inner, run):
        harness.transact(
            lambda tx, one=one: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(one, "rerun", harness.now)]))
            )
        )
        harness.advance(seconds=2)
        if one == inner:
            finish_task(harness, call_worker, "wash", 7)
    assert (harness.get_run(run).state, len(harness.list_runs())) == (RunState.SUCCEEDED, 2)
    assert json.loads(harness.get_task(run).output or "") == {"run": inner, "outputs": {"wash": 7}}
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["clean"]}')])
            )
        )
    )
    harness.advance(seconds=2)
    assert (harness.get_states(run), len(harness.list_runs())) == ({"clean": TaskState.DEFERRED}, 3)


@pytest.mark.slow
def test_total_task_count_of_nested_maps_is_limited(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    deepest = {"tasks": {f"t{n}": call() for n in range(3)}}
    middle = {"tasks": {"each": {"workflow": "deepest", "for_each": {"over": list(range(1_000)), "max_parallel": 1}}}}
    outer = {"outer": {"workflow": "middle", "for_each": {"over": "tasks.a.output", "max_parallel": 1}}, "a": call()}
    submit(harness, outer, middle=middle, deepest=deepest)
    finish_task(harness, call_worker, "a", list(range(1_000)))
    harness.advance(seconds=1)
    rows = [
        row
        for inner in harness.list_runs()
        for row in harness.transact(lambda tx, inner=inner: tx.tasks.list_by_run(inner))
    ]
    assert any("3,000,000 tasks (limit: 1,000,000)" in (row.message or "") for row in rows)


def test_cancel_reaches_child_run_started_in_same_tick(harness: SchedulerHarness) -> None:
    run = submit_run(harness, {"a": {"workflow": "in", "approve": True}}, workflows={"in": {"tasks": {"b": call()}}})
    harness.advance(seconds=1)
    commands = [
        NewRunCommand(run, "approve", harness.now, None, '{"tasks": ["a"]}'),
        NewRunCommand(run, "cancel", harness.now),
    ]
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))
    for _ in range(3):
        harness.advance(seconds=10)
    assert [harness.get_run(run).state for run in harness.list_runs()] == [RunState.CANCELLED] * 2
    harness.check_invariants()
