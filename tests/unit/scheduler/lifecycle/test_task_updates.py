"""What a change means for tasks that have begun, and what a task hands down to the run that works for it."""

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
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row

PARAMS = {"x": "old"}
ARGS = {"x": "{{ params.x }}", "item": "{{ item }}"}
INNER = {"inner": {"tasks": {"first": call(), "second": call(needs=["first"], priority=2)}}}


def want(rig: Rig, run: RunId, what: What = "change", form: dict[str, Any] | None = None, **detail: Any) -> str | None:
    """Want something of a run, perhaps with other tasks; return why it had no effect."""
    rows = []
    if form is not None:
        definition = Definition.parse({"workflow": "w", "params": PARAMS, "tasks": form, "workflows": INNER})
        rows, detail["digest"] = [definition_row(definition, rig.now)], definition.digest
    rig.do(lambda tx: tx.write(Changes(definitions=rows, wanted=[Wish(run, what, rig.now, None, json.dumps(detail))])))
    for _ in range(3):
        rig.wait(seconds=1)
    return rig.do(lambda tx: tx.intents.interventions(run))[-1].problem


def start(rig: Rig, tasks: dict[str, Any], **top: Any) -> RunId:
    run = begin(rig, tasks, params=PARAMS, workflows=INNER, **top)
    rig.wait(seconds=1)
    return run


def child(rig: Rig, run: RunId) -> RunId:
    return rig.do(lambda tx: tx.runs.child_of(TaskRef(run, 0))).id


def test_a_task_that_waits_for_a_person_has_not_begun(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(args={"x": "{{ params.x }}"}, approve=True)})
    assert not want(rig, run, params={"x": "new"}, must=["a"])
    assert not want(rig, run, "approve", tasks=["a"])
    assert rig.take_order("a").body["args"] == {"x": "new"}


def test_items_that_are_not_made_yet_take_the_new_form(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(args=ARGS, for_each={"over": [5, 6], "max_parallel": 1})})
    assert not want(rig, run, params={"x": "new"}, priority=9)
    rig.crash()
    rig.hire(caller)
    finish(rig, caller, "m[0]")
    assert [order.body["args"] for order in rig.orders[-2:]] == [{"x": "old", "item": 5}, {"x": "new", "item": 6}]
    assert rig.task(run, 2).priority == 9


def test_items_in_line_and_those_behind_them_take_the_new_form(rig: Rig) -> None:
    behind = call(args={**ARGS, "got": "{{ tasks.m.output }}"}, needs=[{"task": "m", "each": True}])
    run = start(rig, {"m": call(args=ARGS, for_each=[5, 6]), "n": behind})
    assert not want(rig, run, params={"x": "new"}, priority=9)
    assert {rig.task(run, n).priority for n in range(6)} == {9}
    rig.hire(caller := Hand("late"))
    assert rig.take_order("m[1]").body["args"] == {"x": "new", "item": 6}
    finish(rig, caller, "m[1]", output=7)
    assert rig.take_order("n[1]").body["args"] == {"x": "new", "item": 6, "got": 7}


def test_an_item_that_runs_again_after_a_change_has_the_new_form(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(args=ARGS, for_each=[5, 6])})
    assert not want(rig, run, params={"x": "new"})
    finish(rig, caller, "m[0]")
    finish(rig, caller, "m[1]", code=1)
    assert not want(rig, run, "rerun")
    assert rig.take_order("m[1]").body["args"] == {"x": "new", "item": 6}
    assert rig.states(run)["m[0]"] is State.SUCCEEDED


def test_a_map_that_goes_on_takes_other_bounds_and_no_other_list(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"m": call(for_each={"over": [5, 6], "max_parallel": 1})})
    assert "m has begun" in want(rig, run, form={"m": call(for_each=[7, 8])}, must=["m"])
    assert not want(rig, run, form={"m": call(for_each=[5, 6])}, must=["m"])
    assert rig.states(run)["m[1]"] is State.ORDERED


def test_more_time_lets_only_what_failed_run_again(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(timeout=5), "m": call(for_each=[5, 6], timeout=5)})
    for name, code in {"a": 0, "m[0]": 0, "m[1]": 1}.items():
        finish(rig, caller, name, code=code)
    assert not want(rig, run, "rerun", {"a": call(timeout=50), "m": call(for_each=[5, 6], timeout=50)})
    assert [(order.task_name, order.timeout_s) for order in rig.orders[3:]] == [("m[1]", 50)]
    assert not want(rig, run, "rerun", tasks=["a"])
    assert rig.take_order("a").timeout_s == 50


def test_a_task_that_waits_for_its_retry_takes_the_new_priority_and_keeps_its_tries(rig: Rig, caller: Hand) -> None:
    run = start(rig, {"a": call(retry={"count": 1, "delay": "1m"})})
    finish(rig, caller, "a", code=1)
    assert not want(rig, run, priority=9)
    assert (rig.task(run).priority, rig.task(run).tries, rig.task(run).state) == (9, 1, State.WAITING)


@pytest.mark.parametrize(("said", "priority"), [({}, 2), ({"priority": 9}, 9)])
def test_an_inner_run_has_the_priority_and_deadline_of_its_task(rig: Rig, said: dict[str, int], priority: int) -> None:
    due_at = rig.now + timedelta(hours=1)
    second = rig.task(child(rig, start(rig, {"in": {"workflow": "inner", "deadline": "1h", **said}})), 1)
    assert (second.priority, second.deadline_at) == (priority, due_at)


def test_a_new_priority_and_deadline_go_down_to_an_inner_run(rig: Rig) -> None:
    run = start(rig, {"in": {"workflow": "inner"}})
    assert not want(rig, run, form={"in": {"workflow": "inner", "deadline": "1h"}})
    assert rig.task(child(rig, run), 1).deadline_at == rig.run(run).accepted_at + timedelta(hours=1)
    assert not want(rig, run, priority=9)
    assert [rig.task(child(rig, run), n).priority for n in range(2)] == [9, 9]


@pytest.mark.parametrize("how", ["resume", "fresh"])
def test_an_inner_run_that_takes_too_long_is_cancelled_and_tried_again(rig: Rig, how: str) -> None:
    run = start(rig, {"in": {"workflow": "inner", "timeout": 5, "retry": {"count": 1, "delay": 1, "child": how}}})
    first = child(rig, run)
    for _ in range(20):
        rig.wait(seconds=1)
    assert (rig.task(run).state, rig.task(run).cause, rig.task(run).attempt) == (State.FAILED, Cause.TIMEOUT, 2)
    assert rig.run(child(rig, run)).state == RunState.CANCELLED
    assert (child(rig, run) == first) == (how == "resume")


def test_the_default_timeout_is_not_that_of_a_whole_inner_run(rig: Rig) -> None:
    assert rig.task(start(rig, {"in": {"workflow": "inner"}}, defaults={"timeout": 5})).due_at is None
