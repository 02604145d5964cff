"""Ends, intents and revisions that meet in one run, often in one tick."""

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
from warrener.messages.reports import AttemptOutcome
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.submission import build_definition_row
from warrener_services.scheduler.lifecycle import pausing

TOP: dict[str, Any] = {"params": {"x": "old"}, "workflows": {"inner": {"tasks": {"first": call()}}}}
ARGS = {"x": "{{ params.x }}", "item": "{{ item }}"}


def start(harness: SchedulerHarness, tasks: dict[str, Any], *closing: str, **top: Any) -> RunId:
    run = submit_run(harness, tasks, **TOP, **top, **{"finally": list(closing)})
    harness.advance(seconds=1)
    return run


def define(harness: SchedulerHarness, tasks: dict[str, Any]) -> str:
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, **TOP})
    harness.transact(lambda tx: tx.write(ChangeSet(definitions=[build_definition_row(definition, harness.now)])))
    return definition.digest


def want(harness: SchedulerHarness, run: RunId, what: CommandAction, *beside: Any, **detail: Any) -> str | None:
    """Want something in the tick of these messages; return why it had no effect."""
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))])
        )
    )
    harness.now += timedelta(seconds=1)
    harness.deliver(*beside)
    for _ in range(3):
        harness.advance(seconds=1)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem


def finish_all(harness: SchedulerHarness, call_worker: FakeWorker) -> list[str]:
    """Let all ordered tasks succeed, and those behind them; return their names."""
    names = []
    while harness.dispatches:
        dispatch = harness.dispatches.pop(0)
        names.append(dispatch.task_name)
        harness.deliver(call_worker.report(dispatch))
    return names


@pytest.mark.parametrize("task", [call(), {"workflow": "inner"}])
def test_a_task_that_is_held_in_the_tick_that_makes_room_goes_on(
    harness: SchedulerHarness, call_worker: FakeWorker, task: dict[str, Any]
) -> None:
    run = start(harness, {"late": {**task, "delay": 2}, "in": {"workflow": "inner"}}, max_parallel=1)
    harness.now += timedelta(seconds=3)
    finish_all(harness, call_worker)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_one_item_of_a_closing_map_runs_again_without_the_others(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "z": call(for_each=[1, 2]), "mail": call()}, "z", "mail")
    finish_all(harness, call_worker)
    assert not want(harness, run, "rerun", tasks=["z[0]"])
    assert finish_all(harness, call_worker) == ["z[0]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_closing_map_finds_fresh_items_in_the_tick_in_which_its_item_fails(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "z": call(for_each="{{ [run.state, 1] }}")}, "z")
    finish_all(harness, call_worker)
    assert not want(harness, run, "rerun", tasks=["z[0]"], alone=True)
    failure = call_worker.report(harness.dispatches.pop(), AttemptOutcome.FAILED, cause=FailureCause.ERROR)
    assert not want(harness, run, "rerun", failure, tasks=["z"], alone=True, fresh_items=True)
    assert finish_all(harness, call_worker) == ["z[0]", "z[1]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_closing_task_that_runs_again_beside_another_reads_the_same_outcome(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    last = {"bad": call(), "z": call(for_each=[1]), "mail": call(args={"went": "{{ run.state }}"})}
    run = start(harness, {"a": call(), **last}, *last)
    for name, code in {"a": 0, "bad": 1, "mail": 0}.items():
        finish_call(harness, call_worker, name, code=code)
    assert not want(harness, run, "rerun", tasks=["mail"])
    finish_call(harness, call_worker, "z[0]")
    assert [dispatch.body["args"] for dispatch in harness.dispatches if dispatch.task_name == "mail"] == [
        {"went": "succeeded"}
    ] * 2


def test_a_change_that_builds_on_a_refused_one_does_not_bring_that_in(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "b": call(needs=["a"])})
    first, refused = harness.get_run(run).digest, define(harness, {"a": call("demo.g")})
    assert "would run twice" in want(harness, run, "rerun", digest=refused, was={"digest": first})
    assert "ask again" in want(harness, run, "change", digest=refused, priority=9, was={"digest": refused})
    assert "ask again" in want(harness, run, "change", params={"x": "b"}, was={"digest": first, "params": {"x": "a"}})
    assert harness.get_states(run)["b"] is TaskState.WAITING


def test_a_second_change_does_not_put_new_work_on_the_old_list_of_a_map(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call("demo.keep", args=ARGS, for_each={"over": [1, 2], "max_parallel": 1})})
    other = {"m": call("demo.remove", args=ARGS, for_each={"over": [8, 9], "max_parallel": 1})}
    assert not want(harness, run, "change", digest=define(harness, other))
    assert not want(harness, run, "change", priority=9)
    finish_call(harness, call_worker, "m[0]")
    assert harness.last_dispatch("m[1]").body["function"] == "demo.keep"


def test_fresh_items_are_those_of_the_list_that_a_change_has_brought(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(args=ARGS, for_each=[1, 2])})
    assert not want(harness, run, "change", digest=define(harness, {"m": call(args=ARGS, for_each=[7, 8, 9])}))
    finish_all(harness, call_worker)
    assert not want(harness, run, "rerun", tasks=["m"], fresh_items=True)
    assert [dispatch.body["args"]["item"] for dispatch in harness.dispatches] == [7, 8, 9]


def test_an_inner_run_keeps_the_priority_that_a_person_gave_it_when_a_deadline_comes(harness: SchedulerHarness) -> None:
    run = start(harness, {"in": {"workflow": "inner"}})
    inner = harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, 0))).id
    assert not want(harness, inner, "change", priority=9)
    assert not want(harness, run, "change", digest=define(harness, {"in": {"workflow": "inner", "deadline": "1h"}}))
    assert harness.get_task(inner).priority == 9


def test_items_keep_their_grace_when_a_task_adds_others_to_their_inner_run(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    inner = {"tasks": {"m": call("nobody.f", for_each=[1], grace=20), "more": call(adds=True)}}
    run = submit_run(harness, {"in": {"workflow": "inner"}}, workflows={"inner": inner})
    for _ in range(4):
        harness.advance(seconds=1)
    within = harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, 0))).id
    before = harness.get_task(within, 2)
    finish_call(harness, call_worker, "more", output={"tasks": {"new": call()}})
    assert (harness.get_task(within, 2).ready_at, harness.get_task(within, 2).due_at) == (
        before.ready_at,
        before.due_at,
    )


def test_an_inner_run_that_has_added_tasks_goes_on_after_its_timeout(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    task = {"workflow": "inner", "timeout": 4, "retry": {"count": 1, "delay": 1}}
    submit_run(harness, {"in": task}, workflows={"inner": {"tasks": {"more": call(adds=True)}}})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "more", output={"tasks": {"new": call("nobody.f")}})
    for _ in range(9):
        harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["more"]


def test_tasks_behind_a_skipped_one_have_the_form_of_the_last_change(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "b": call(needs=["a"], args={"x": "{{ params.x }}"}), "c": call()})
    finish_call(harness, call_worker, "a", code=1)
    assert not want(harness, run, "change", params={"x": "new"})
    assert not want(harness, run, "skip", tasks=["a"], succeeded=True)
    assert harness.last_dispatch("b").body["args"] == {"x": "new"}


def test_a_map_that_was_never_reached_has_the_list_of_the_last_change(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "m": call(needs=["a"], args=ARGS, for_each="{{ [params.x] }}"), "c": call()})
    finish_call(harness, call_worker, "a", code=1)
    assert not want(harness, run, "change", params={"x": "new"})
    assert not want(harness, run, "rerun")
    finish_call(harness, call_worker, "a")
    assert harness.last_dispatch("m[0]").body["args"] == {"x": "new", "item": "new"}


def test_the_items_of_a_closing_map_wait_for_work_that_runs_again(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "z": call(for_each=[1]), "mail": call()}, "z", "mail")
    finish_all(harness, call_worker)
    assert not want(harness, run, "rerun", tasks=["a"])
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["a"]
    assert sorted(finish_all(harness, call_worker)) == ["a", "mail", "z[0]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_an_inner_run_begins_in_the_tick_in_which_a_task_adds_others(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(adds=True), "in": {"workflow": "inner", "needs": ["a"]}})
    finish_call(harness, call_worker, "a", output={"tasks": {"x": call()}})
    assert harness.get_states(run)["in"] is TaskState.DEFERRED


def test_a_map_that_is_skipped_and_rerun_in_one_tick_does_not_succeed_without_work(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each=[1, 2])})
    finish_call(harness, call_worker, "m[0]", code=1)
    skip = NewRunCommand(run, "skip", harness.now, None, '{"tasks": ["m"], "succeeded": true}')
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[skip])))
    failure = call_worker.report(harness.last_dispatch("m[1]"), AttemptOutcome.FAILED, cause=FailureCause.ERROR)
    assert not want(harness, run, "rerun", failure, tasks=["m"])
    finish_call(harness, call_worker, "m[0]")
    assert not want(
        harness,
        run,
        "rerun",
        call_worker.report(harness.last_dispatch("m[1]"), AttemptOutcome.FAILED, cause=FailureCause.ERROR),
        tasks=["m"],
    )
    assert (harness.get_states(run)["m"], harness.get_states(run)["m[1]"]) == (TaskState.DEFERRED, TaskState.DISPATCHED)


@pytest.mark.parametrize("code", [0, 1])
def test_an_approval_is_not_the_cause_of_the_end_of_a_map(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = start(harness, {"m": call(for_each=[1], approve=True)})
    assert not want(harness, run, "approve", tasks=["m"])
    finish_call(harness, call_worker, "m[0]", code=code)
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (
        TaskState.FAILED if code else TaskState.SUCCEEDED,
        None,
    )


def test_the_parts_of_a_pause_and_of_its_end_follow_one_another_at_once(harness: SchedulerHarness, monkeypatch) -> None:
    monkeypatch.setattr(pausing, "_BATCH_SIZE", 2)
    run = start(harness, {f"t{n}": call() for n in range(5)})
    for what, state in (("pause", TaskState.WAITING), ("resume", TaskState.READY)):
        harness.transact(
            lambda tx, what=what: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now)]))
        )
        harness.now += timedelta(seconds=1)
        for _ in range(4):
            harness.deliver()
        assert set(harness.get_states(run).values()) == {state}
        assert not harness.transact(lambda tx: tx.commands.list_by_run(run))


def test_an_item_whose_condition_does_not_hold_is_skipped_again_when_it_is_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each=[1], when="item > 1")})
    assert not want(harness, run, "rerun", tasks=["m[0]"])
    assert (harness.get_states(run)["m[0]"], harness.dispatches) == (TaskState.SKIPPED, [])
