"""Runs that go on with another definition, other parameters or another priority."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, begin, call, finish
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.runs import RunFilter
from warrener.workflow.planning import map_items
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener_services.gateway.queries.runs import find_run, run_detail
from warrener_services.scheduler.lifecycle import pausing

NOTHING_CHANGED = "no task of it failed or has changed; send edited scripts with `--folder`, or use `--from TASK`"
TASKS: dict[str, Any] = {
    "first": call(args={"x": "{{ params.x }}"}),
    "second": call(args={"x": "{{ params.x }}"}, needs=["first"]),
    "third": call(args={"x": "{{ tasks.second.output }}"}),
}
PARAMS = {"x": 1}


def revise(
    rig: Rig, run: RunId, what: What = "change", tasks: dict[str, Any] | None = None, top: Any = None, **more: Any
) -> str:
    """Ask for a revision; return why it had no effect."""
    rows = []
    if tasks is not None:
        definition = Definition.parse({"workflow": "w", "params": PARAMS, "tasks": tasks, **(top or {})})
        rows, more = [definition_row(definition, rig.now)], {"digest": definition.digest, **more}
    wish = Wish(run, what, rig.now, None, json.dumps(more), "me")
    rig.do(lambda tx: tx.write(Changes(definitions=rows, wanted=[wish])))
    rig.wait(seconds=1)
    told = rig.do(lambda tx: tx.intents.interventions(run))[-1]
    assert told.what == what
    return told.problem or ""


def test_what_has_not_begun_takes_the_new_parameters(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert not revise(rig, run, params={"x": 2}, priority=9)
    assert rig.take_order("first").body["args"] == {"x": 1}
    finish(rig, caller, "first")
    assert rig.take_order("second").body["args"] == {"x": 2}
    assert (rig.task(run, 0).priority, rig.task(run, 1).priority, rig.run(run).priority) == (4, 9, 9)
    finish(rig, caller, "second", output=3)
    assert rig.take_order("third").body["args"] == {"x": 3}
    finish(rig, caller, "third")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_task_that_began_before_a_change_takes_its_new_form_when_it_runs_again(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert not revise(rig, run, params={"x": 2})
    finish(rig, caller, "first")
    finish(rig, caller, "second")
    finish(rig, caller, "third")
    assert not revise(rig, run, "rerun", TASKS)
    assert rig.take_order("first").body["args"] == {"x": 2}
    for name in ("first", "second", "third"):
        finish(rig, caller, name)
    assert revise(rig, run, "rerun", TASKS) == NOTHING_CHANGED
    rig.check()


def test_a_list_in_other_parts_leaves_nothing_of_the_one_before(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(map_items, "PART_CHARACTERS", 12)
    before, after = ["aa", "bb", "cc", "dd"], ["a", "b", "c", "d"]
    tasks = {"each": call(args={"x": "{{ item }}"}, for_each={"over": before, "max_parallel": 1})}
    run = begin(rig, tasks)
    rig.wait(seconds=1)
    for n in range(4):
        finish(rig, caller, f"each[{n}]")
        rig.wait(seconds=1)
    tasks["each"] = call(args={"x": "{{ item }}"}, for_each={"over": after, "max_parallel": 1})
    assert not revise(rig, run, "rerun", tasks)
    seen = []
    for n in range(4):
        rig.crash()
        rig.hire(caller)
        rig.wait(seconds=1)
        seen.append(rig.take_order(f"each[{n}]").body["args"]["x"])
        finish(rig, caller, f"each[{n}]")
    assert seen == after


def test_tasks_are_added_to_a_run(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**TASKS, "each": call(for_each=[1, 2])}, params=PARAMS)
    rig.wait(seconds=1)
    more = {
        "zero": call(),
        "choose": {"needs": ["first"], "switch": {"cases": {"true": "yes"}}},
        **TASKS,
        "each": call(for_each=[1, 2]),
        "fourth": call(needs=["third", {"task": "choose", "case": "yes"}], args={"x": "{{ tasks.third.output }}"}),
    }
    finish(rig, caller, "first")
    assert not revise(rig, run, "add", more)
    for name in ("zero", "second", "third"):
        finish(rig, caller, name, output=name)
    for item in ("each[0]", "each[1]"):
        finish(rig, caller, item)
    assert rig.take_order("fourth").body["args"] == {"x": "third"}
    finish(rig, caller, "fourth")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_mended_workflow_runs_again_what_has_changed(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**TASKS, "other": call()}, params=PARAMS)
    for name in ("first", "other"):
        finish(rig, caller, name)
    finish(rig, caller, "second", code=1)
    assert rig.run(run).state == RunState.FAILED
    mended = {**TASKS, "second": call(args={"x": 7}, needs=["first"]), "other": call()}
    assert not revise(rig, run, "rerun", mended)
    assert rig.states(run)["other"] is State.SUCCEEDED
    assert rig.take_order("second").body["args"] == {"x": 7}
    finish(rig, caller, "second", output=8)
    assert rig.take_order("third").body["args"] == {"x": 8}
    finish(rig, caller, "third")
    assert not revise(rig, run, "rerun", {**mended, "first": call(args={"x": 0})})
    assert rig.states(run) == {
        "first": State.ORDERED, "second": State.WAITING, "third": State.WAITING, "other": State.SUCCEEDED,
    }  # fmt: skip
    rig.check()


def test_a_task_that_is_taken_out_is_skipped(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert not revise(rig, run, tasks={"first": TASKS["first"], "second": TASKS["second"]})
    assert rig.states(run)["third"] is State.SKIPPED
    finish(rig, caller, "first")
    finish(rig, caller, "second")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_need_that_is_taken_away_holds_nothing_up(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert not revise(rig, run, tasks={**TASKS, "second": call()})
    assert rig.states(run)["second"] is State.ORDERED
    finish(rig, caller, "second")
    assert rig.states(run)["third"] is State.ORDERED
    rig.check()


def test_what_has_begun_is_not_changed_by_name(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert "first has begun" in revise(rig, run, tasks={**TASKS, "first": call()}, must=["first"])
    assert "required" in revise(rig, run, tasks=TASKS, top={"params": {"x": 1, "y": {"type": "integer"}}})
    rig.check()


@pytest.mark.parametrize("what", ["change", "rerun"])
def test_a_run_that_is_over_can_only_be_rerun(rig: Rig, caller: Hand, what: What) -> None:
    run = begin(rig, {"a": call()}, params=PARAMS)
    finish(rig, caller, "a")
    problem = revise(rig, run, what, {"a": call(), "b": call()})
    assert problem == ("the run is succeeded" if what == "change" else "")
    assert (rig.run(run).state == RunState.SUCCEEDED) == bool(problem)


def test_what_an_earlier_run_has_done_is_not_done_again(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {**TASKS, "last": call()}, params=PARAMS, paused=True, **{"finally": ["last"]})
    detail = json.dumps({"done": {"first": 1, "second": 2, "gone": 3}})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rescue", rig.now, None, detail)])))
    for _ in range(3):
        rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders] == ["third"]
    assert rig.take_order("third").body["args"] == {"x": 2}
    finish(rig, caller, "third")
    finish(rig, caller, "last")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def mapped(*items: str, x: int = 1, **more: Any) -> dict[str, Any]:
    one = call(for_each=list(items), args={"x": x, "item": "{{ item }}"}, needs=["first"])
    return {"first": call(), "map": one, "behind": call(needs=[{"task": "map", "each": True}]), **more}


def test_a_map_that_has_not_begun_takes_its_new_list(rig: Rig, caller: Hand) -> None:
    run = begin(rig, mapped("a", "b"), params=PARAMS)
    assert not revise(rig, run, tasks=mapped("c", "d", "e"))
    finish(rig, caller, "first")
    for n, item in enumerate("cde"):
        assert rig.take_order(f"map[{n}]").body["args"]["item"] == item
        finish(rig, caller, f"map[{n}]")
        finish(rig, caller, f"behind[{n}]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_mended_map_runs_again_with_its_new_form_and_list(rig: Rig, caller: Hand) -> None:
    run = begin(rig, mapped("a", "b"), params=PARAMS)
    finish(rig, caller, "first")
    finish(rig, caller, "map[0]")
    finish(rig, caller, "map[1]", code=1)
    finish(rig, caller, "behind[0]")
    assert rig.run(run).state == RunState.FAILED
    assert not revise(rig, run, "rerun", mapped("c", "d", "e", x=2))
    rig.wait(seconds=1)
    for n, item in enumerate("cde"):
        assert rig.take_order(f"map[{n}]").body["args"] == {"x": 2, "item": item}
        finish(rig, caller, f"map[{n}]")
        finish(rig, caller, f"behind[{n}]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


@pytest.mark.parametrize("mended", [{"x": 2}, {"y": 5}])
def test_a_mended_workflow_within_begins_anew(rig: Rig, caller: Hand, mended: dict[str, int]) -> None:
    def tasks(x: int = 1) -> dict[str, Any]:
        return {"inner": {"workflow": "part", "params": {"x": x}}}

    def part(y: int = 1) -> dict[str, Any]:
        return {"part": {"params": {"x": 0}, "tasks": {"work": call(args={"x": "{{ params.x }}", "y": y})}}}

    run = begin(rig, tasks(), params=PARAMS, workflows=part())
    rig.wait(seconds=1)
    finish(rig, caller, "work", code=1)
    rig.wait(seconds=1)
    assert rig.run(run).state == RunState.FAILED
    top = {"workflows": part(mended.get("y", 1))}
    assert not revise(rig, run, "rerun", tasks(mended.get("x", 1)), top)
    rig.wait(seconds=1)
    assert rig.take_order("work").body["args"] == {"x": 1, "y": 1, **mended}
    finish(rig, caller, "work")
    rig.wait(seconds=1)
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


@pytest.mark.parametrize("what", ["retry", "rerun"])
def test_what_runs_again_after_a_change_has_the_new_form(rig: Rig, caller: Hand, what: What) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    assert not revise(rig, run, params={"x": 2})
    finish(rig, caller, "first", code=1)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
    rig.wait(seconds=1)
    assert rig.take_order("first").body["args"] == {"x": 2}
    finish(rig, caller, "first")
    assert rig.take_order("second").body["args"] == {"x": 2}
    rig.check()


def end(rig: Rig, caller: Hand, *names: str) -> None:
    for name in names:
        finish(rig, caller, name, output=name)


def test_two_changes_of_one_moment_follow_each_other(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    digests = []
    for tasks in ({**TASKS, "second": call()}, TASKS):
        definition = Definition.parse({"workflow": "w", "params": PARAMS, "tasks": tasks})
        digests.append(definition.digest)
        rig.do(lambda tx, new=definition: tx.write(Changes(definitions=[definition_row(new, rig.now)])))  # type: ignore[misc]
    wishes = [Wish(run, "change", rig.now, None, json.dumps({"digest": digest})) for digest in digests]
    rig.do(lambda tx: tx.write(Changes(wanted=wishes)))
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    end(rig, caller, "first", "second", "third")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_task_can_be_added_behind_a_map_that_goes_on(rig: Rig, caller: Hand) -> None:
    tasks = {"get": call(for_each=[1, 2])}
    run = begin(rig, tasks, params=PARAMS)
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]")
    more = {
        **tasks,
        "after": call(needs=["get"]),
        "cut": call(needs=[{"task": "get", "each": True}]),
        "other": call(for_each=[5]),
    }
    assert not revise(rig, run, "add", more)
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    end(rig, caller, "get[1]", "after", "cut[0]", "cut[1]", "other[0]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_maps_that_follow_each_other_go_on_in_a_changed_run(rig: Rig, caller: Hand) -> None:
    tasks = {"get": call(for_each=[1, 2]), "cut": call(needs=[{"task": "get", "each": True}])}
    run = begin(rig, {**tasks, "last": call(needs=["cut"])}, params=PARAMS)
    rig.wait(seconds=1)
    assert not revise(rig, run, tasks={**tasks, "last": call(needs=["cut"], args={"y": 1})})
    end(rig, caller, "get[0]", "get[1]", "cut[0]", "cut[1]")
    assert rig.take_order("last").body["args"] == {"y": 1}
    rig.check()


def test_a_map_gets_other_items_before_it_begins(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"first": call(), "get": call(needs=["first"], for_each=[1])}, params=PARAMS)
    get = call(needs=["first"], for_each=[7, 8], args={"x": "{{ item }}"})
    assert not revise(rig, run, tasks={"first": call(), "get": get})
    finish(rig, caller, "first")
    rig.wait(seconds=1)
    assert [order.body["args"] for order in rig.orders[-2:]] == [{"x": 7}, {"x": 8}]


@pytest.mark.parametrize(
    ("mended", "codes", "names", "counts"),
    [
        ({"for_each": [4, 5]}, {"m[0]": 0, "m[1]": 0}, ["m"], {"succeeded": 3}),
        ({"for_each": [4, 5]}, {"m[0]": 0, "m[1]": 1}, ["m", "m[1]"], {"succeeded": 1, "failed": 2}),
        ({}, {"m": 0}, ["m"], {"succeeded": 1}),
    ],
)
def test_replaced_items_are_neither_shown_nor_counted_nor_found(
    rig: Rig, caller: Hand, *, mended: dict[str, Any], codes: dict[str, int], names: list[str], counts: dict[str, int]
) -> None:
    run = begin(rig, {"m": call(for_each=[1, 2, 3])}, params=PARAMS)
    rig.wait(seconds=1)
    for n in range(3):
        finish(rig, caller, f"m[{n}]", code=n % 2, output={"old": 1})
    assert not revise(rig, run, "rerun", {"m": call(**mended)})
    rig.wait(seconds=1)
    for name, code in codes.items():
        finish(rig, caller, name, code=code)
    for shown in rig.do(lambda tx: [run_detail(tx, find_run(tx, run), most) for most in (None, 3)]):
        assert ([task.name for task in shown.tasks], shown.counts, shown.left_out) == (names, counts, 0)
    assert rig.do(lambda tx: tx.tasks.numbers_by_name(run, ["m[1]", "m[2]"])) == ({"m[1]": 5} if mended else {})
    assert not rig.do(lambda tx: tx.runs.search(RunFilter(outputs=(("old", "1"),))))[0]
    rig.check()


def test_what_was_a_map_can_be_a_task_and_the_other_way_round(rig: Rig, caller: Hand) -> None:
    plain, many = {"a": call(args={"x": 1})}, {"a": call(for_each=[1, 2])}
    run = begin(rig, many, params=PARAMS)
    rig.wait(seconds=1)
    finish(rig, caller, "a[0]", code=1)
    finish(rig, caller, "a[1]")
    assert not revise(rig, run, "rerun", plain)
    finish(rig, caller, "a", code=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=1)
    finish(rig, caller, "a", code=1)
    assert not revise(rig, run, "rerun", many)
    rig.wait(seconds=1)
    end(rig, caller, "a[0]", "a[1]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_run_ends_without_the_closing_task_that_was_taken_out(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "b": call(), "c": call()}
    run = begin(rig, tasks, params=PARAMS, **{"finally": ["b", "c"]})
    assert not revise(rig, run, tasks={"a": call(), "b": call()}, top={"finally": ["b"]})
    assert rig.states(run)["b"] is State.WAITING
    end(rig, caller, "a", "b")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_closing_task_that_was_added_waits_for_the_others(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call()}, params=PARAMS)
    assert not revise(rig, run, tasks={"a": call(), "last": call()}, top={"finally": ["last"]})
    assert rig.states(run)["last"] is State.WAITING
    end(rig, caller, "a", "last")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_map_goes_on_without_the_workflow_that_was_taken_out(rig: Rig, caller: Hand) -> None:
    many = {"workflow": "step", "for_each": {"over": [1, 2], "max_parallel": 1}}
    top = {"workflows": {"step": {"tasks": {"go": call()}}}}
    run = begin(rig, {"a": call(), "many": many}, params=PARAMS, **top)
    rig.wait(seconds=1)
    assert not revise(rig, run, tasks={"a": call()})
    end(rig, caller, "a", "go")
    assert "has no workflow step any more" in (rig.task(run, 3).message or "")
    assert rig.run(run).state == RunState.FAILED
    rig.check()


def test_a_clean_up_that_was_added_hears_of_a_cancelled_task(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"make": call()}, params=PARAMS)
    assert not revise(rig, run, "add", {"make": call(), "drop": call(cleanup={"of": "make"})})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    for _ in range(2):
        rig.wait(seconds=6)
    finish(rig, caller, "drop")
    assert rig.run(run).state == RunState.CANCELLED


def test_what_waits_to_run_again_takes_its_new_form(rig: Rig, caller: Hand) -> None:
    run = begin(rig, TASKS, params=PARAMS)
    end(rig, caller, "first", "second")
    finish(rig, caller, "third", code=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks": ["first"]}')])))
    rig.wait(seconds=1)
    assert not revise(rig, run, tasks={**TASKS, "third": call(needs=["first"], args={"x": 8})})
    finish(rig, caller, "first")
    assert rig.take_order("third").body["args"] == {"x": 8}
    rig.check()


def test_a_run_that_is_over_needs_something_to_do(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "b": call()}, params=PARAMS)
    end(rig, caller, "a", "b")
    assert revise(rig, run, "rerun", {"a": call()}) == NOTHING_CHANGED
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_what_is_done_is_not_begun_while_its_run_waits_to_be_rescued(rig: Rig, caller: Hand) -> None:
    tasks = {"get": call(for_each=[1, 2]), "ask": {"approve": {"fields": {"x": 1}}}, "last": call(needs=["get", "ask"])}
    run = accept(rig, tasks, paused=True)
    for _ in range(3):
        rig.wait(seconds=1)
    assert rig.states(run)["get"] is State.DEFERRED
    detail = json.dumps({"done": {"get": [3, 4], "ask": {"x": 5}}})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rescue", rig.now, None, detail)])))
    rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders] == ["last"]
    finish(rig, caller, "last")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_task_stays_done_though_its_need_runs_again_for_its_files(rig: Rig, caller: Hand) -> None:
    run = accept(rig, {"make": call(), "done": call(needs=["make"]), "rest": call(needs=["make", "done"])}, paused=True)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rescue", rig.now, None, '{"done": {"done": 1}}')])))
    for _ in range(3):
        rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders] == ["make"]
    end(rig, caller, "make", "rest")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def rescue(rig: Rig, tasks: dict[str, Any], done: dict[str, Any], **top: Any) -> RunId:
    run = accept(rig, tasks, paused=True, **top)
    wish = Wish(run, "rescue", rig.now, None, json.dumps({"done": done}))
    rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
    for _ in range(4):
        rig.wait(seconds=1)
    return run


@pytest.mark.parametrize("top", [{}, {"max_parallel": 1}])
def test_the_rest_begins_behind_more_done_tasks_than_a_tick_lets_go(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch, top: dict[str, Any]
) -> None:
    monkeypatch.setattr(pausing, "_AT_ONCE", 2)
    run = rescue(rig, {name: call() for name in "abcde"}, dict.fromkeys("abcd"), **top)
    finish(rig, caller, "e")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_rescued_map_hands_on_no_more_than_one_that_ran(rig: Rig) -> None:
    tasks = {"map": call(for_each=[1]), "use": call(args={"x": "{{ tasks.map.output[0] }}"})}
    run = rescue(rig, tasks, {"map": [0] * 1_100_000})
    assert "the outputs of the items of 'map' have 2,200,001 bytes" in (rig.task(run, 1).message or "")


def test_tasks_that_read_a_long_output_begin_over_several_ticks(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_services.scheduler.tick.tick.MOST_PLANNING", 10_000_000)
    users = {f"use{n}": call(args={"x": "{{ tasks.map.output[0] }}"}) for n in range(8)}
    run = rescue(rig, {"map": call(for_each=[1]), **users}, {"map": [0] * 250_000})
    assert State.WAITING in rig.states(run).values()
    for _ in range(8):
        rig.wait(seconds=1)
    assert State.WAITING not in rig.states(run).values()


def test_a_run_succeeds_without_the_failed_tasks_that_were_taken_out(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**TASKS, "each": call(for_each=[1]), "other": call()}, params=PARAMS)
    rig.wait(seconds=1)
    finish(rig, caller, "first")
    for name in ("second", "each[0]", "other"):
        finish(rig, caller, name, code=1)
    assert not revise(rig, run, "rerun", {"first": TASKS["first"], "other": call()})
    finish(rig, caller, "other")
    assert rig.run(run).state == RunState.SUCCEEDED, rig.states(run)
    rig.check()


def test_a_task_that_only_gets_a_group_keeps_its_result(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "b": call(needs=["a"])}, params=PARAMS)
    finish(rig, caller, "a")
    finish(rig, caller, "b", code=1)
    assert not revise(rig, run, "rerun", {"a": call(group="early"), "b": call(needs=["a"])})
    assert rig.states(run)["a"] is State.SUCCEEDED
