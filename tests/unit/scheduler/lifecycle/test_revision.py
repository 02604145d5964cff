"""Tests for runs that continue with a different definition, different parameters or a different priority."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, insert_run, submit_run
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunChanges, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand
from warrener.db.rows.runs import RunFilter
from warrener.workflows.planning import map_items
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import build_definition_row
from warrener_services.gateway.queries.runs import build_run_detail, find_run
from warrener_services.scheduler.lifecycle import pausing

NOTHING_CHANGED = "none of its tasks has failed or changed; upload edited scripts with `--dir`, or use `--from TASK`"
TASKS: dict[str, Any] = {
    "first": call(args={"x": "{{ params.x }}"}),
    "second": call(args={"x": "{{ params.x }}"}, needs=["first"]),
    "third": call(args={"x": "{{ tasks.second.output }}"}),
}
PARAMS = {"x": 1}


def revise(
    harness: SchedulerHarness,
    run: RunId,
    what: CommandAction = "change",
    tasks: dict[str, Any] | None = None,
    top: Any = None,
    **more: Any,
) -> str:
    """Send a revision command, and return its recorded problem, or an empty string if it was applied."""
    rows = []
    if tasks is not None:
        definition = WorkflowDefinition.parse({"workflow": "w", "params": PARAMS, "tasks": tasks, **(top or {})})
        rows, more = [build_definition_row(definition, harness.now)], {"digest": definition.digest, **more}
    command = NewRunCommand(run, what, harness.now, None, json.dumps(more), "me")
    harness.transact(
        lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=rows), commands=RunCommandChanges(new=[command])))
    )
    harness.advance(seconds=1)
    audit_entry = harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1]
    assert audit_entry.action == what
    return audit_entry.problem or ""


def test_unstarted_tasks_use_new_parameters(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert not revise(harness, run, params={"x": 2}, priority=9)
    assert harness.last_dispatch("first").body["args"] == {"x": 1}
    finish_call(harness, call_worker, "first")
    assert harness.last_dispatch("second").body["args"] == {"x": 2}
    assert (harness.get_task(run, 0).priority, harness.get_task(run, 1).priority, harness.get_run(run).priority) == (
        4,
        9,
        9,
    )
    finish_call(harness, call_worker, "second", output=3)
    assert harness.last_dispatch("third").body["args"] == {"x": 3}
    finish_call(harness, call_worker, "third")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_task_started_before_change_uses_new_spec_on_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert not revise(harness, run, params={"x": 2})
    finish_call(harness, call_worker, "first")
    finish_call(harness, call_worker, "second")
    finish_call(harness, call_worker, "third")
    assert not revise(harness, run, "rerun", TASKS)
    assert harness.last_dispatch("first").body["args"] == {"x": 2}
    for name in ("first", "second", "third"):
        finish_call(harness, call_worker, name)
    assert revise(harness, run, "rerun", TASKS) == NOTHING_CHANGED
    harness.check_invariants()


def test_new_item_list_with_different_chunks_fully_replaces_old_list(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(map_items, "CHUNK_MAX_CHARS", 12)
    before, after = ["aa", "bb", "cc", "dd"], ["a", "b", "c", "d"]
    tasks = {"each": call(args={"x": "{{ item }}"}, for_each={"over": before, "max_parallel": 1})}
    run = submit_run(harness, tasks)
    harness.advance(seconds=1)
    for n in before:
        finish_call(harness, call_worker, f"each[{n}]")
        harness.advance(seconds=1)
    tasks["each"] = call(args={"x": "{{ item }}"}, for_each={"over": after, "max_parallel": 1})
    assert not revise(harness, run, "rerun", tasks)
    seen = []
    for n in after:
        harness.crash()
        harness.add_workers(call_worker)
        harness.advance(seconds=1)
        seen.append(harness.last_dispatch(f"each[{n}]").body["args"]["x"])
        finish_call(harness, call_worker, f"each[{n}]")
    assert seen == after


def test_tasks_can_be_added_to_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {**TASKS, "each": call(for_each=[1, 2])}, params=PARAMS)
    harness.advance(seconds=1)
    more = {
        "zero": call(),
        "choose": {"needs": ["first"], "switch": {"cases": {"true": "yes"}}},
        **TASKS,
        "each": call(for_each=[1, 2]),
        "fourth": call(needs=["third", {"task": "choose", "case": "yes"}], args={"x": "{{ tasks.third.output }}"}),
    }
    finish_call(harness, call_worker, "first")
    assert not revise(harness, run, "add", more)
    for name in ("zero", "second", "third"):
        finish_call(harness, call_worker, name, output=name)
    for item in ("each[0]", "each[1]"):
        finish_call(harness, call_worker, item)
    assert harness.last_dispatch("fourth").body["args"] == {"x": "third"}
    finish_call(harness, call_worker, "fourth")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_rerun_with_revised_workflow_repeats_changed_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {**TASKS, "other": call()}, params=PARAMS)
    for name in ("first", "other"):
        finish_call(harness, call_worker, name)
    finish_call(harness, call_worker, "second", code=1)
    assert harness.get_run(run).state == RunState.FAILED
    revised = {**TASKS, "second": call(args={"x": 7}, needs=["first"]), "other": call()}
    assert not revise(harness, run, "rerun", revised)
    assert harness.get_states(run)["other"] is TaskState.SUCCEEDED
    assert harness.last_dispatch("second").body["args"] == {"x": 7}
    finish_call(harness, call_worker, "second", output=8)
    assert harness.last_dispatch("third").body["args"] == {"x": 8}
    finish_call(harness, call_worker, "third")
    assert not revise(harness, run, "rerun", {**revised, "first": call(args={"x": 0})})
    assert harness.get_states(run) == {
        "first": TaskState.DISPATCHED,
        "second": TaskState.WAITING,
        "third": TaskState.WAITING,
        "other": TaskState.SUCCEEDED,
    }
    harness.check_invariants()


def test_removed_task_is_skipped(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert not revise(harness, run, tasks={"first": TASKS["first"], "second": TASKS["second"]})
    assert harness.get_states(run)["third"] is TaskState.SKIPPED
    finish_call(harness, call_worker, "first")
    finish_call(harness, call_worker, "second")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_removed_dependency_no_longer_blocks_task(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert not revise(harness, run, tasks={**TASKS, "second": call()})
    assert harness.get_states(run)["second"] is TaskState.DISPATCHED
    finish_call(harness, call_worker, "second")
    assert harness.get_states(run)["third"] is TaskState.DISPATCHED
    harness.check_invariants()


def test_explicit_change_of_started_task_is_refused(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert "first has already started" in revise(harness, run, tasks={**TASKS, "first": call()}, must=["first"])
    assert "required" in revise(harness, run, tasks=TASKS, top={"params": {"x": 1, "y": {"type": "integer"}}})
    harness.check_invariants()


@pytest.mark.parametrize("what", ["change", "rerun"])
def test_finished_run_can_be_revised_only_by_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker, what: CommandAction
) -> None:
    run = submit_run(harness, {"a": call()}, params=PARAMS)
    finish_call(harness, call_worker, "a")
    problem = revise(harness, run, what, {"a": call(), "b": call()})
    assert problem == ("the run is succeeded" if what == "change" else "")
    assert (harness.get_run(run).state == RunState.SUCCEEDED) == bool(problem)


def test_rescue_does_not_repeat_tasks_completed_by_earlier_run(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, {**TASKS, "last": call()}, params=PARAMS, paused=True, **{"finally": ["last"]})
    detail = json.dumps({"done": {"first": 1, "second": 2, "gone": 3}})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rescue", harness.now, None, detail)]))
        )
    )
    for _ in range(3):
        harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["third"]
    assert harness.last_dispatch("third").body["args"] == {"x": 2}
    finish_call(harness, call_worker, "third")
    finish_call(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def make_map_workflow(*items: str, x: int = 1, **more: Any) -> dict[str, Any]:
    one = call(for_each=list(items), args={"x": x, "item": "{{ item }}"}, needs=["first"])
    return {"first": call(), "map": one, "behind": call(needs=[{"task": "map", "each": True}]), **more}


def test_unstarted_map_uses_new_item_list(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, make_map_workflow("a", "b"), params=PARAMS)
    assert not revise(harness, run, tasks=make_map_workflow("c", "d", "e"))
    finish_call(harness, call_worker, "first")
    for item in "cde":
        assert harness.last_dispatch(f"map[{item}]").body["args"]["item"] == item
        finish_call(harness, call_worker, f"map[{item}]")
        finish_call(harness, call_worker, f"behind[{item}]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_revised_map_is_rerun_with_new_spec_and_item_list(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, make_map_workflow("a", "b"), params=PARAMS)
    finish_call(harness, call_worker, "first")
    finish_call(harness, call_worker, "map[a]")
    finish_call(harness, call_worker, "map[b]", code=1)
    finish_call(harness, call_worker, "behind[a]")
    assert harness.get_run(run).state == RunState.FAILED
    assert not revise(harness, run, "rerun", make_map_workflow("c", "d", "e", x=2))
    harness.advance(seconds=1)
    for item in "cde":
        assert harness.last_dispatch(f"map[{item}]").body["args"] == {"x": 2, "item": item}
        finish_call(harness, call_worker, f"map[{item}]")
        finish_call(harness, call_worker, f"behind[{item}]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


@pytest.mark.parametrize("revised", [{"x": 2}, {"y": 5}])
def test_revised_sub_workflow_starts_over(
    harness: SchedulerHarness, call_worker: FakeWorker, revised: dict[str, int]
) -> None:
    def tasks(x: int = 1) -> dict[str, Any]:
        return {"inner": {"workflow": "part", "params": {"x": x}}}

    def part(y: int = 1) -> dict[str, Any]:
        return {"part": {"params": {"x": 0}, "tasks": {"work": call(args={"x": "{{ params.x }}", "y": y})}}}

    run = submit_run(harness, tasks(), params=PARAMS, workflows=part())
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "work", code=1)
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.FAILED
    top = {"workflows": part(revised.get("y", 1))}
    assert not revise(harness, run, "rerun", tasks(revised.get("x", 1)), top)
    harness.advance(seconds=1)
    assert harness.last_dispatch("work").body["args"] == {"x": 1, "y": 1, **revised}
    finish_call(harness, call_worker, "work")
    harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_task_rerun_after_change_uses_new_spec(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    assert not revise(harness, run, params={"x": 2})
    finish_call(harness, call_worker, "first", code=1)
    assert harness.get_run(run).state == RunState.FAILED
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now)])))
    )
    harness.advance(seconds=1)
    assert harness.last_dispatch("first").body["args"] == {"x": 2}
    finish_call(harness, call_worker, "first")
    assert harness.last_dispatch("second").body["args"] == {"x": 2}
    harness.check_invariants()


def succeed(harness: SchedulerHarness, call_worker: FakeWorker, *names: str) -> None:
    for name in names:
        finish_call(harness, call_worker, name, output=name)


def test_two_simultaneous_changes_are_applied_in_order(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    digests = []
    for tasks in ({**TASKS, "second": call()}, TASKS):
        definition = WorkflowDefinition.parse({"workflow": "w", "params": PARAMS, "tasks": tasks})
        digests.append(definition.digest)
        harness.transact(
            lambda tx, new=definition: tx.write(
                ChangeSet(runs=RunChanges(definitions=[build_definition_row(new, harness.now)]))
            )
        )  # type: ignore[misc]
    commands = [NewRunCommand(run, "change", harness.now, None, json.dumps({"digest": digest})) for digest in digests]
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    succeed(harness, call_worker, "first", "second", "third")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_tasks_can_be_added_downstream_of_active_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"get": call(for_each=[1, 2])}
    run = submit_run(harness, tasks, params=PARAMS)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "get[0]")
    more = {
        **tasks,
        "after": call(needs=["get"]),
        "cut": call(needs=[{"task": "get", "each": True}]),
        "other": call(for_each=[5]),
    }
    assert not revise(harness, run, "add", more)
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    succeed(harness, call_worker, "get[1]", "after", "cut[0]", "cut[1]", "other[0]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_chained_maps_continue_after_run_is_changed(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"get": call(for_each=[1, 2]), "cut": call(needs=[{"task": "get", "each": True}])}
    run = submit_run(harness, {**tasks, "last": call(needs=["cut"])}, params=PARAMS)
    harness.advance(seconds=1)
    assert not revise(harness, run, tasks={**tasks, "last": call(needs=["cut"], args={"y": 1})})
    succeed(harness, call_worker, "get[0]", "get[1]", "cut[0]", "cut[1]")
    assert harness.last_dispatch("last").body["args"] == {"y": 1}
    harness.check_invariants()


def test_map_items_can_be_changed_before_map_starts(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"first": call(), "get": call(needs=["first"], for_each=[1])}, params=PARAMS)
    get = call(needs=["first"], for_each=[7, 8], args={"x": "{{ item }}"})
    assert not revise(harness, run, tasks={"first": call(), "get": get})
    finish_call(harness, call_worker, "first")
    harness.advance(seconds=1)
    assert [dispatch.body["args"] for dispatch in harness.dispatches[-2:]] == [{"x": 7}, {"x": 8}]


@pytest.mark.parametrize(
    ("revised", "codes", "names", "counts"),
    [
        ({"for_each": [4, 5]}, {"m[0]": 0, "m[1]": 0}, ["m"], {"succeeded": 3}),
        ({"for_each": [4, 5]}, {"m[0]": 0, "m[1]": 1}, ["m", "m[1]"], {"succeeded": 1, "failed": 2}),
        ({}, {"m": 0}, ["m"], {"succeeded": 1}),
    ],
)
def test_replaced_items_are_not_shown_counted_or_found(
    harness: SchedulerHarness,
    call_worker: FakeWorker,
    *,
    revised: dict[str, Any],
    codes: dict[str, int],
    names: list[str],
    counts: dict[str, int],
) -> None:
    run = submit_run(harness, {"m": call(for_each=[1, 2, 3])}, params=PARAMS)
    harness.advance(seconds=1)
    for n in range(3):
        finish_call(harness, call_worker, f"m[{n}]", code=n % 2, output={"old": 1})
    assert not revise(harness, run, "rerun", {"m": call(**revised)})
    harness.advance(seconds=1)
    for name, code in codes.items():
        finish_call(harness, call_worker, name, code=code)
    for displayed in harness.transact(
        lambda tx: [build_run_detail(tx, find_run(tx, run), maximum) for maximum in (None, 3)]
    ):
        assert ([task.name for task in displayed.tasks], displayed.counts, displayed.omitted) == (names, counts, 0)
    assert harness.transact(lambda tx: tx.tasks.get_numbers_by_name(run, ["m[1]", "m[2]"])) == (
        {"m[1]": 5} if revised else {}
    )
    assert not harness.transact(lambda tx: tx.runs.search(RunFilter(outputs=(("old", "1"),))))[0]
    harness.check_invariants()


def test_map_can_become_plain_task_and_vice_versa(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    plain, many = {"a": call(args={"x": 1})}, {"a": call(for_each=[1, 2])}
    run = submit_run(harness, many, params=PARAMS)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a[0]", code=1)
    finish_call(harness, call_worker, "a[1]")
    assert not revise(harness, run, "rerun", plain)
    finish_call(harness, call_worker, "a", code=1)
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now)])))
    )
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a", code=1)
    assert not revise(harness, run, "rerun", many)
    harness.advance(seconds=1)
    succeed(harness, call_worker, "a[0]", "a[1]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_run_finishes_without_removed_finally_task(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"a": call(), "b": call(), "c": call()}
    run = submit_run(harness, tasks, params=PARAMS, **{"finally": ["b", "c"]})
    assert not revise(harness, run, tasks={"a": call(), "b": call()}, top={"finally": ["b"]})
    assert harness.get_states(run)["b"] is TaskState.WAITING
    succeed(harness, call_worker, "a", "b")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_added_finally_task_waits_for_other_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call()}, params=PARAMS)
    assert not revise(harness, run, tasks={"a": call(), "last": call()}, top={"finally": ["last"]})
    assert harness.get_states(run)["last"] is TaskState.WAITING
    succeed(harness, call_worker, "a", "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_active_map_fails_when_its_sub_workflow_is_removed(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    many = {"workflow": "step", "for_each": {"over": [1, 2], "max_parallel": 1}}
    top = {"workflows": {"step": {"tasks": {"go": call()}}}}
    run = submit_run(harness, {"a": call(), "many": many}, params=PARAMS, **top)
    harness.advance(seconds=1)
    assert not revise(harness, run, tasks={"a": call()})
    succeed(harness, call_worker, "a", "go")
    assert "no longer has the sub-workflow step" in (harness.get_task(run, 3).message or "")
    assert harness.get_run(run).state == RunState.FAILED
    harness.check_invariants()


def test_task_waiting_for_rerun_uses_new_spec(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, TASKS, params=PARAMS)
    succeed(harness, call_worker, "first", "second")
    finish_call(harness, call_worker, "third", code=1)
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks": ["first"]}')])
            )
        )
    )
    harness.advance(seconds=1)
    assert not revise(harness, run, tasks={**TASKS, "third": call(needs=["first"], args={"x": 8})})
    finish_call(harness, call_worker, "first")
    assert harness.last_dispatch("third").body["args"] == {"x": 8}
    harness.check_invariants()


def test_rerun_of_finished_run_is_refused_if_nothing_would_run(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"a": call(), "b": call()}, params=PARAMS)
    succeed(harness, call_worker, "a", "b")
    assert revise(harness, run, "rerun", {"a": call()}) == NOTHING_CHANGED
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_completed_tasks_do_not_start_while_run_waits_for_rescue(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"get": call(for_each=[1, 2]), "ask": {"approve": {"fields": {"x": 1}}}, "last": call(needs=["get", "ask"])}
    run = insert_run(harness, tasks, paused=True)
    for _ in range(3):
        harness.advance(seconds=1)
    assert harness.get_states(run)["get"] is TaskState.DEFERRED
    detail = json.dumps({"done": {"get": [3, 4], "ask": {"x": 5}}})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rescue", harness.now, None, detail)]))
        )
    )
    harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["last"]
    finish_call(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_rescued_task_stays_done_when_its_dependency_runs_again(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(
        harness, {"make": call(), "done": call(needs=["make"]), "rest": call(needs=["make", "done"])}, paused=True
    )
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, "rescue", harness.now, None, '{"done": {"done": 1}}')]
                )
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["make"]
    succeed(harness, call_worker, "make", "rest")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def rescue(harness: SchedulerHarness, tasks: dict[str, Any], done: dict[str, Any], **top: Any) -> RunId:
    run = insert_run(harness, tasks, paused=True, **top)
    command = NewRunCommand(run, "rescue", harness.now, None, json.dumps({"done": done}))
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    for _ in range(4):
        harness.advance(seconds=1)
    return run


@pytest.mark.parametrize("top", [{}, {"max_parallel": 1}])
def test_remaining_tasks_start_when_rescued_tasks_exceed_one_batch(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, top: dict[str, Any]
) -> None:
    monkeypatch.setattr(pausing, "_BATCH_SIZE", 2)
    run = rescue(harness, {name: call() for name in "abcde"}, dict.fromkeys("abcd"), **top)
    finish_call(harness, call_worker, "e")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_output_size_limit_applies_to_rescued_map(harness: SchedulerHarness) -> None:
    tasks = {"map": call(for_each=[1]), "use": call(args={"x": "{{ tasks.map.output[0] }}"})}
    run = rescue(harness, tasks, {"map": [0] * 1_100_000})
    assert "the outputs of the items of 'map' have 2,200,001 bytes" in (harness.get_task(run, 1).message or "")


def test_tasks_that_read_large_output_start_over_several_ticks(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.scheduler.tick.tick.MAX_PLANNING_COST", 10_000_000)
    users = {f"use{n}": call(args={"x": "{{ tasks.map.output[0] }}"}) for n in range(8)}
    run = rescue(harness, {"map": call(for_each=[1]), **users}, {"map": [0] * 250_000})
    assert TaskState.WAITING in harness.get_states(run).values()
    for _ in range(8):
        harness.advance(seconds=1)
    assert TaskState.WAITING not in harness.get_states(run).values()


def test_run_succeeds_after_failed_tasks_are_removed(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {**TASKS, "each": call(for_each=[1]), "other": call()}, params=PARAMS)
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "first")
    for name in ("second", "each[0]", "other"):
        finish_call(harness, call_worker, name, code=1)
    assert not revise(harness, run, "rerun", {"first": TASKS["first"], "other": call()})
    finish_call(harness, call_worker, "other")
    assert harness.get_run(run).state == RunState.SUCCEEDED, harness.get_states(run)
    harness.check_invariants()


def test_task_keeps_result_when_only_its_group_changes(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(), "b": call(needs=["a"])}, params=PARAMS)
    finish_call(harness, call_worker, "a")
    finish_call(harness, call_worker, "b", code=1)
    assert not revise(harness, run, "rerun", {"a": call(group="early"), "b": call(needs=["a"])})
    assert harness.get_states(run)["a"] is TaskState.SUCCEEDED
