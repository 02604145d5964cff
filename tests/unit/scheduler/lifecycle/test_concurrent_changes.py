"""Ends, intents and revisions that meet in one run, often in one tick."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.core.errors import Cause
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.reports import Outcome
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener_services.scheduler.lifecycle import pausing

TOP: dict[str, Any] = {"params": {"x": "old"}, "workflows": {"inner": {"tasks": {"first": call()}}}}
ARGS = {"x": "{{ params.x }}", "item": "{{ item }}"}


def start(rig: Rig, tasks: dict[str, Any], *closing: str, **top: Any) -> RunId:
    run = begin(rig, tasks, **TOP, **top, **{"finally": list(closing)})
    rig.wait(seconds=1)
    return run


def define(rig: Rig, tasks: dict[str, Any]) -> str:
    definition = Definition.parse({"workflow": "w", "tasks": tasks, **TOP})
    rig.do(lambda tx: tx.write(Changes(definitions=[definition_row(definition, rig.now)])))
    return definition.digest


def want(rig: Rig, run: RunId, what: What, *beside: Any, **detail: Any) -> str | None:
    """Want something in the tick of these messages; return why it had no effect."""
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, json.dumps(detail))])))
    rig.now += timedelta(seconds=1)
    rig.deliver(*beside)
    for _ in range(3):
        rig.wait(seconds=1)
    return rig.do(lambda tx: tx.intents.interventions(run))[-1].problem


def finish_all(rig: Rig, caller: Hand) -> list[str]:
    """Let all ordered tasks succeed, and those behind them; return their names."""
    names = []
    while rig.orders:
        order = rig.orders.pop(0)
        names.append(order.task_name)
        rig.deliver(caller.report(order))
    return names


@pytest.mark.parametrize("task", [call(), {"workflow": "inner"}])
def test_a_task_that_is_held_in_the_tick_that_makes_room_goes_on(rig: Rig, caller: Hand, task: dict[str, Any]) -> None:
    run = start(rig, {"late": {**task, "delay": 2}, "in": {"workflow": "inner"}}, max_parallel=1)
    rig.now += timedelta(seconds=3)
    finish_all(rig, caller)
    assert rig.run(run).state == RunState.SUCCEEDED


def test_one_item_of_a_closing_map_runs_again_without_the_others(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "z": call(for_each=[1, 2]), "mail": call()}, "z", "mail")
    finish_all(rig, caller)
    assert not want(rig, run, "rerun", tasks=["z[0]"])
    assert finish_all(rig, caller) == ["z[0]"]
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_closing_map_finds_fresh_items_in_the_tick_in_which_its_item_fails(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "z": call(for_each="{{ [run.state, 1] }}")}, "z")
    finish_all(rig, caller)
    assert not want(rig, run, "rerun", tasks=["z[0]"], alone=True)
    failure = caller.report(rig.orders.pop(), Outcome.FAILED, cause=Cause.ERROR)
    assert not want(rig, run, "rerun", failure, tasks=["z"], alone=True, fresh_items=True)
    assert finish_all(rig, caller) == ["z[0]", "z[1]"]
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_closing_task_that_runs_again_beside_another_reads_the_same_outcome(rig: Rig, caller: Hand) -> None:
    last = {"bad": call(), "z": call(for_each=[1]), "mail": call(args={"went": "{{ run.state }}"})}
    run = start(rig, {"a": call(), **last}, *last)
    for name, code in {"a": 0, "bad": 1, "mail": 0}.items():
        finish(rig, caller, name, code=code)
    assert not want(rig, run, "rerun", tasks=["mail"])
    finish(rig, caller, "z[0]")
    assert [order.body["args"] for order in rig.orders if order.task_name == "mail"] == [{"went": "succeeded"}] * 2


def test_a_change_that_builds_on_a_refused_one_does_not_bring_that_in(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "b": call(needs=["a"])})
    first, refused = rig.run(run).digest, define(rig, {"a": call("demo.g")})
    assert "would run twice" in want(rig, run, "rerun", digest=refused, was={"digest": first})
    assert "ask again" in want(rig, run, "change", digest=refused, priority=9, was={"digest": refused})
    assert "ask again" in want(rig, run, "change", params={"x": "b"}, was={"digest": first, "params": {"x": "a"}})
    assert rig.states(run)["b"] is State.WAITING


def test_a_second_change_does_not_put_new_work_on_the_old_list_of_a_map(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call("demo.keep", args=ARGS, for_each={"over": [1, 2], "max_parallel": 1})})
    other = {"m": call("demo.remove", args=ARGS, for_each={"over": [8, 9], "max_parallel": 1})}
    assert not want(rig, run, "change", digest=define(rig, other))
    assert not want(rig, run, "change", priority=9)
    finish(rig, caller, "m[0]")
    assert rig.take_order("m[1]").body["function"] == "demo.keep"


def test_fresh_items_are_those_of_the_list_that_a_change_has_brought(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(args=ARGS, for_each=[1, 2])})
    assert not want(rig, run, "change", digest=define(rig, {"m": call(args=ARGS, for_each=[7, 8, 9])}))
    finish_all(rig, caller)
    assert not want(rig, run, "rerun", tasks=["m"], fresh_items=True)
    assert [order.body["args"]["item"] for order in rig.orders] == [7, 8, 9]


def test_an_inner_run_keeps_the_priority_that_a_person_gave_it_when_a_deadline_comes(rig: Rig) -> None:
    run = start(rig, {"in": {"workflow": "inner"}})
    inner = rig.do(lambda tx: tx.runs.child_of(TaskRef(run, 0))).id
    assert not want(rig, inner, "change", priority=9)
    assert not want(rig, run, "change", digest=define(rig, {"in": {"workflow": "inner", "deadline": "1h"}}))
    assert rig.task(inner).priority == 9


def test_items_keep_their_grace_when_a_task_adds_others_to_their_inner_run(rig: Rig, caller: Hand) -> None:
    inner = {"tasks": {"m": call("nobody.f", for_each=[1], grace=20), "more": call(adds=True)}}
    run = begin(rig, {"in": {"workflow": "inner"}}, workflows={"inner": inner})
    for _ in range(4):
        rig.wait(seconds=1)
    within = rig.do(lambda tx: tx.runs.child_of(TaskRef(run, 0))).id
    before = rig.task(within, 2)
    finish(rig, caller, "more", output={"tasks": {"new": call()}})
    assert (rig.task(within, 2).ready_at, rig.task(within, 2).due_at) == (before.ready_at, before.due_at)


def test_an_inner_run_that_has_added_tasks_goes_on_after_its_timeout(rig: Rig, caller: Hand) -> None:
    task = {"workflow": "inner", "timeout": 4, "retry": {"count": 1, "delay": 1}}
    begin(rig, {"in": task}, workflows={"inner": {"tasks": {"more": call(adds=True)}}})
    rig.wait(seconds=1)
    finish(rig, caller, "more", output={"tasks": {"new": call("nobody.f")}})
    for _ in range(9):
        rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders] == ["more"]


def test_tasks_behind_a_skipped_one_have_the_form_of_the_last_change(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "b": call(needs=["a"], args={"x": "{{ params.x }}"}), "c": call()})
    finish(rig, caller, "a", code=1)
    assert not want(rig, run, "change", params={"x": "new"})
    assert not want(rig, run, "skip", tasks=["a"], succeeded=True)
    assert rig.take_order("b").body["args"] == {"x": "new"}


def test_a_map_that_was_never_reached_has_the_list_of_the_last_change(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "m": call(needs=["a"], args=ARGS, for_each="{{ [params.x] }}"), "c": call()})
    finish(rig, caller, "a", code=1)
    assert not want(rig, run, "change", params={"x": "new"})
    assert not want(rig, run, "rerun")
    finish(rig, caller, "a")
    assert rig.take_order("m[0]").body["args"] == {"x": "new", "item": "new"}


def test_the_items_of_a_closing_map_wait_for_work_that_runs_again(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(), "z": call(for_each=[1]), "mail": call()}, "z", "mail")
    finish_all(rig, caller)
    assert not want(rig, run, "rerun", tasks=["a"])
    assert [order.task_name for order in rig.orders] == ["a"]
    assert sorted(finish_all(rig, caller)) == ["a", "mail", "z[0]"]
    assert rig.run(run).state == RunState.SUCCEEDED


def test_an_inner_run_begins_in_the_tick_in_which_a_task_adds_others(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(adds=True), "in": {"workflow": "inner", "needs": ["a"]}})
    finish(rig, caller, "a", output={"tasks": {"x": call()}})
    assert rig.states(run)["in"] is State.DEFERRED


def test_a_map_that_is_skipped_and_rerun_in_one_tick_does_not_succeed_without_work(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(for_each=[1, 2])})
    finish(rig, caller, "m[0]", code=1)
    skip = Wish(run, "skip", rig.now, None, '{"tasks": ["m"], "succeeded": true}')
    rig.do(lambda tx: tx.write(Changes(wanted=[skip])))
    failure = caller.report(rig.take_order("m[1]"), Outcome.FAILED, cause=Cause.ERROR)
    assert not want(rig, run, "rerun", failure, tasks=["m"])
    finish(rig, caller, "m[0]")
    assert not want(
        rig, run, "rerun", caller.report(rig.take_order("m[1]"), Outcome.FAILED, cause=Cause.ERROR), tasks=["m"]
    )
    assert (rig.states(run)["m"], rig.states(run)["m[1]"]) == (State.DEFERRED, State.ORDERED)


@pytest.mark.parametrize("code", [0, 1])
def test_an_approval_is_not_the_cause_of_the_end_of_a_map(rig: Rig, caller: Hand, code: int) -> None:
    run = start(rig, {"m": call(for_each=[1], approve=True)})
    assert not want(rig, run, "approve", tasks=["m"])
    finish(rig, caller, "m[0]", code=code)
    assert (rig.task(run).state, rig.task(run).cause) == (State.FAILED if code else State.SUCCEEDED, None)


def test_the_parts_of_a_pause_and_of_its_end_follow_one_another_at_once(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr(pausing, "_AT_ONCE", 2)
    run = start(rig, {f"t{n}": call() for n in range(5)})
    for what, state in (("pause", State.WAITING), ("resume", State.READY)):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        rig.now += timedelta(seconds=1)
        for _ in range(4):
            rig.deliver()
        assert set(rig.states(run).values()) == {state}
        assert not rig.do(lambda tx: tx.intents.of_run(run))


def test_an_item_whose_condition_does_not_hold_is_skipped_again_when_it_is_rerun(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(for_each=[1], when="item > 1")})
    assert not want(rig, run, "rerun", tasks=["m[0]"])
    assert (rig.states(run)["m[0]"], rig.orders) == (State.SKIPPED, [])
