"""Tests for chained maps, in which each item depends on the corresponding item of the previous map."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, job, submit_run
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.reports import AttemptOutcome
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

CHAIN: dict[str, Any] = {
    "get": call(for_each={"over": [5, 6, 7], "tolerate": 1}, args={"x": "{{ item }}"}),
    "cut": call(needs=[{"task": "get", "each": True}], args={"x": "{{ item }}", "y": "{{ tasks.get.output }}"}),
    "put": call(needs=[{"task": "cut", "each": True}], args={"y": "{{ tasks.cut.output }}"}),
    "all": call(args={"them": "{{ tasks.put.output }}"}),
}


def test_each_item_moves_through_chain_independently(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, CHAIN)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[1]", output="b")
    assert harness.last_dispatch("cut[1]").body["args"] == {"x": 6, "y": "b"}
    finish_call(harness, call_worker, "cut[1]", output="B")
    assert harness.last_dispatch("put[1]").body["args"] == {"y": "B"}
    assert (harness.get_states(run)["cut[0]"], harness.get_states(run)["put"]) == (
        TaskState.WAITING,
        TaskState.DEFERRED,
    )
    finish_call(harness, call_worker, "put[1]", output=1)
    for n, name in ((0, "a"), (2, "c")):
        finish_call(harness, call_worker, f"get[{n}]", output=name)
        finish_call(harness, call_worker, f"cut[{n}]", output=name.upper())
        finish_call(harness, call_worker, f"put[{n}]", output=n)
    assert harness.last_dispatch("all").body["args"] == {"them": [0, 1, 2]}
    finish_call(harness, call_worker, "all")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_failed_item_fails_its_successors_and_retry_runs_only_those(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {**CHAIN, "get": call(for_each=[5, 6], args={"x": "{{ item }}"})})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]", code=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish_call(harness, call_worker, name, output=name)
    states = harness.get_states(run)
    assert {states[name] for name in ("cut[0]", "put[0]", "cut", "put", "all")} == {TaskState.UPSTREAM_FAILED}
    assert harness.get_task(run, 3).message == "it needs get, which has failed"
    assert harness.get_run(run).state == RunState.FAILED
    run = harness.rerun(run)
    dispatches = len(harness.dispatches)
    for name in ("get[0]", "cut[0]", "put[0]"):
        finish_call(harness, call_worker, name, output=name)
    assert [dispatch.task_name for dispatch in harness.dispatches[dispatches:]] == ["cut[0]", "put[0]", "all"]
    assert harness.last_dispatch("all").body["args"] == {"them": ["put[0]", "put[1]"]}
    finish_call(harness, call_worker, "all")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("tolerate", [0, 1])
@pytest.mark.parametrize("failing", ["get", "cut", "put"])
def test_merge_runs_only_if_map_of_failed_item_tolerates_failure(
    harness: SchedulerHarness, call_worker: FakeWorker, failing: str, tolerate: int
) -> None:
    def step(name: str, **fields: Any) -> dict[str, Any]:
        return call(args={"at": f"{name} {{{{ item }}}}"}, **fields)

    tasks = {
        "get": step("get", for_each={"over": [0, 1], "tolerate": tolerate}),
        "cut": step("cut", needs=[{"task": "get", "each": True}]),
        "put": step("put", needs=[{"task": "cut", "each": True}]),
        "merge": call(needs=["put"], args={"at": "merge"}),
    }
    run, executed = submit_run(harness, tasks), []
    for _ in range(12):
        harness.advance(seconds=1)
        for dispatch in harness.dispatches[len(executed) :]:
            executed.append(dispatch.body["args"]["at"])
            harness.deliver(
                call_worker.report(
                    dispatch, AttemptOutcome.FAILED if executed[-1] == f"{failing} 0" else AttemptOutcome.SUCCEEDED
                )
            )
    is_tolerated = failing == "get" and tolerate == 1
    assert "put 1" in executed
    assert harness.get_states(run)["merge"] is (TaskState.SUCCEEDED if is_tolerated else TaskState.UPSTREAM_FAILED)
    assert harness.get_run(run).state == (RunState.SUCCEEDED if is_tolerated else RunState.FAILED)
    harness.check_invariants()


def test_expired_item_fails_chain_but_skipped_item_does_not(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {
        "late": job(for_each=[1], start_timeout="5s"),  # No worker runs jobs in this test.
        "after-late": call(needs=[{"task": "late", "each": True}]),
        "none": call(for_each=[1], when="item > 1"),
        "after-none": call(needs=[{"task": "none", "each": True}]),
    }
    run = submit_run(harness, tasks)
    for _ in range(2):
        harness.advance(seconds=6)
    states = harness.get_states(run)
    assert (states["late[0]"], states["after-late"]) == (TaskState.EXPIRED, TaskState.UPSTREAM_FAILED)
    assert (states["after-none[0]"], states["after-none"]) == (TaskState.SKIPPED, TaskState.SUCCEEDED)


def test_merge_runs_after_operator_skips_failed_item(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {**CHAIN, "get": call(for_each=[5, 6])})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]", code=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish_call(harness, call_worker, name, output=1)
    harness.skip_failed(run, "get[0]")
    assert harness.last_dispatch("all").body["args"] == {"them": [None, 1]}
    harness.check_invariants()


def test_chain_succeeds_when_item_list_from_output_is_empty(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {**CHAIN, "a": call(), "get": call(for_each="tasks.a.output")}
    run = submit_run(harness, tasks)
    finish_call(harness, call_worker, "a", output=[])
    assert harness.last_dispatch("all").body["args"] == {"them": []}
    finish_call(harness, call_worker, "all")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_whole_chain_can_start_after_upstream_item_has_failed(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    cut = call(needs=["a", {"task": "get", "each": True}])
    tasks = {"a": call(), "get": call(for_each=[5, 6]), "cut": cut, "put": call(needs=[{"task": "cut", "each": True}])}
    run = submit_run(harness, tasks)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]", code=1)
    # Pausing and resuming makes the items of both downstream maps start in the same tick.
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )  # type: ignore[misc]
        harness.advance(seconds=1)
        if what == "pause":
            finish_call(harness, call_worker, "a")
            harness.advance(seconds=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish_call(harness, call_worker, name)
    assert (harness.get_states(run)["put[0]"], harness.get_run(run).state) == (
        TaskState.UPSTREAM_FAILED,
        RunState.FAILED,
    )
    harness.check_invariants()


def test_chain_waits_for_approval_of_its_first_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {
        "a": call(),
        "get": call(for_each=[5], approve=True),
        "cut": call(needs=["a", {"task": "get", "each": True}]),
    }
    run = submit_run(harness, tasks)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a")
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "get": TaskState.DEFERRED, "cut": TaskState.WAITING}
    command = NewRunCommand(run, "approve", harness.now, None, '{"tasks": ["get"]}')
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    harness.advance(seconds=1)
    for name in ("get[0]", "cut[0]"):
        finish_call(harness, call_worker, name)
        harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_successor_of_item_cancelled_by_fail_fast_is_upstream_failed(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    get = call(for_each={"over": [1, 2], "on_failure": "fail_fast"})
    run = submit_run(harness, {"get": get, "cut": call(needs=[{"task": "get", "each": True}])})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]", code=1)
    for _ in range(2):
        harness.advance(seconds=6)
    assert (harness.get_states(run)["cut[1]"], harness.get_run(run).state) == (
        TaskState.UPSTREAM_FAILED,
        RunState.FAILED,
    )
    harness.check_invariants()


@pytest.mark.slow
def test_long_chained_map_completes_over_many_ticks(harness: SchedulerHarness) -> None:
    caller = FakeWorker("call-a", slots=3_000)
    harness.add_workers(caller)
    each = call(for_each={"over": "tasks.a.output", "max_items": 5_000})
    run = submit_run(harness, {"a": call(), "get": each, "cut": call(needs=[{"task": "get", "each": True}])})
    finish_call(harness, caller, "a", output=list(range(2_500)))
    for _ in range(60):
        harness.advance(seconds=0.1)
        if harness.get_run(run).state == RunState.SUCCEEDED:
            break
        dispatches = [dispatch for dispatch in harness.dispatches if dispatch.task_name != "a"]
        harness.dispatches.clear()
        for dispatch in dispatches:
            harness.deliver(caller.report(dispatch))
    assert (harness.get_run(run).state, harness.get_run(run).tasks) == (RunState.SUCCEEDED, 5_003)
    harness.check_invariants()


@pytest.mark.parametrize(
    ("tasks", "description"),
    [
        ({"a": call(), "b": call(needs=[{"task": "a", "each": True}])}, "'a' has no for_each"),
        ({"b": call(needs=[{"task": "b", "each": True}])}, "'b' has no for_each"),
        (
            {"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True, "on": "failed"}])},
            "each cannot be combined with on",
        ),
        (
            {"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True}], for_each=[1])},
            "cannot have for_each",
        ),
        (
            {"a": call(for_each=[1]), "b": call(), "c": call(needs=["b", {"task": "a", "each": True}], join="any")},
            "before 'a' has any items",
        ),
    ],
)
def test_invalid_chain_is_rejected(tasks: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as error_info:
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks})
    assert description in str(error_info.value)


@pytest.mark.parametrize(("output", "state"), [([1, 2], TaskState.FAILED), ([], TaskState.SUCCEEDED)])
def test_chained_map_fails_if_skipped_map_was_given_non_empty_output(
    harness: SchedulerHarness, call_worker: FakeWorker, output: list[int], state: TaskState
) -> None:
    run = submit_run(harness, {"first": call(), **CHAIN, "get": call(needs=["first"], for_each=[5, 6])})
    detail = json.dumps({"tasks": ["get"], "succeeded": True, "output": output})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "skip", harness.now, None, detail)]))
        )
    )
    harness.advance(seconds=1)
    assert harness.get_states(run)["cut"] is state
    if output:
        assert harness.get_task(run, 2).message == (
            "task 'cut': get was skipped manually, so it has no items to iterate over; rerun that task"
        )
    harness.check_invariants()


@pytest.mark.parametrize(
    ("get", "state"),
    [({"when": "false"}, TaskState.SKIPPED), ({"for_each": "tasks.a.output"}, TaskState.UPSTREAM_FAILED)],
)
def test_chained_map_finishes_when_upstream_map_never_had_items(
    harness: SchedulerHarness, call_worker: FakeWorker, get: dict[str, Any], state: TaskState
) -> None:
    cut = call(needs=["a", {"task": "get", "each": True}], join="all_done")
    run = submit_run(harness, {"a": call(), "get": call(**{"needs": ["a"], "for_each": [1], **get}), "cut": cut})
    finish_call(harness, call_worker, "a", output=7)
    assert harness.get_states(run)["cut"] is state
    harness.check_invariants()


@pytest.mark.parametrize(
    ("found", "state", "chained_state"),
    [
        ([], TaskState.SUCCEEDED, TaskState.SUCCEEDED),
        (0, TaskState.SKIPPED, TaskState.SKIPPED),
        (7, TaskState.FAILED, TaskState.UPSTREAM_FAILED),
    ],
)
def test_old_items_have_no_effect_when_rerun_map_has_no_items(
    harness: SchedulerHarness, call_worker: FakeWorker, found: Any, state: TaskState, chained_state: TaskState
) -> None:
    run = submit_run(harness, {
        "a": call(),
        "get": call(for_each="tasks.a.output", when="tasks.a.output != 0"),
        "cut": call(needs=["a", {"task": "get", "each": True}], join="none_failed"),
        "all": call(needs=["get"], join="all_done", args={"them": "{{ tasks.get.output | default('none') }}"}),
    })  # fmt: skip
    finish_call(harness, call_worker, "a", output=[1])
    harness.advance(seconds=1)
    for name in ("get[0]", "cut[0]", "all"):
        finish_call(harness, call_worker, name, output=1)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    run = harness.rerun(run, "a")
    finish_call(harness, call_worker, "a", output=found)
    assert harness.last_dispatch("all").body["args"] == {"them": found if found == [] else "none"}
    assert (harness.get_states(run)["get"], harness.get_states(run)["cut"]) == (state, chained_state)
    finish_call(harness, call_worker, "all")
    assert harness.get_run(run).state == (RunState.FAILED if state is TaskState.FAILED else RunState.SUCCEEDED)
    harness.check_invariants()


def test_chain_is_skipped_when_operator_skips_its_first_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    put = call(needs=[{"task": "cut", "each": True}])
    run = submit_run(
        harness, {"get": call(for_each=[1]), "cut": call(needs=[{"task": "get", "each": True}]), "put": put}
    )
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]", code=1)
    run = harness.skip_failed(run, "get")
    states = harness.get_states(run)
    assert [states[name] for name in ("get", "cut", "put")] == [TaskState.SKIPPED] * 3
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()
