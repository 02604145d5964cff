"""Maps that follow one another item by item."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, job
from warrener.core.errors import InvalidWorkflow
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.workflow.planning.definition import Definition

CHAIN: dict[str, Any] = {
    "get": call(for_each={"over": [5, 6, 7], "tolerate": 1}, args={"x": "{{ item }}"}),
    "cut": call(needs=[{"task": "get", "each": True}], args={"x": "{{ item }}", "y": "{{ tasks.get.output }}"}),
    "put": call(needs=[{"task": "cut", "each": True}], args={"y": "{{ tasks.cut.output }}"}),
    "all": call(args={"them": "{{ tasks.put.output }}"}),
}


def test_each_item_goes_through_the_chain_by_itself(rig: Rig, caller: Hand) -> None:
    run = begin(rig, CHAIN)
    rig.wait(seconds=1)
    finish(rig, caller, "get[1]", output="b")
    assert rig.take_order("cut[1]").body["args"] == {"x": 6, "y": "b"}
    finish(rig, caller, "cut[1]", output="B")
    assert rig.take_order("put[1]").body["args"] == {"y": "B"}
    assert (rig.states(run)["cut[0]"], rig.states(run)["put"]) == (State.WAITING, State.DEFERRED)
    finish(rig, caller, "put[1]", output=1)
    for n, name in ((0, "a"), (2, "c")):
        finish(rig, caller, f"get[{n}]", output=name)
        finish(rig, caller, f"cut[{n}]", output=name.upper())
        finish(rig, caller, f"put[{n}]", output=n)
    assert rig.take_order("all").body["args"] == {"them": [0, 1, 2]}
    finish(rig, caller, "all")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_failed_item_fails_what_follows_it_and_a_retry_runs_only_that(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**CHAIN, "get": call(for_each=[5, 6], args={"x": "{{ item }}"})})
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish(rig, caller, name, output=name)
    states = rig.states(run)
    assert {states[name] for name in ("cut[0]", "put[0]", "cut", "put", "all")} == {State.UPSTREAM_FAILED}
    assert rig.task(run, 3).message == "it needs get, which has failed"
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    orders = len(rig.orders)
    for name in ("get[0]", "cut[0]", "put[0]"):
        finish(rig, caller, name, output=name)
    assert [order.task_name for order in rig.orders[orders:]] == ["cut[0]", "put[0]", "all"]
    assert rig.take_order("all").body["args"] == {"them": ["put[0]", "put[1]"]}
    finish(rig, caller, "all")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


@pytest.mark.parametrize("tolerate", [0, 1])
@pytest.mark.parametrize("inner", [False, True])
@pytest.mark.parametrize("failing", ["get", "cut", "put"])
def test_a_merge_runs_only_if_the_map_of_the_failed_item_tolerates_it(
    rig: Rig, caller: Hand, failing: str, inner: bool, tolerate: int
) -> None:
    def step(name: str, **fields: Any) -> dict[str, Any]:
        if inner:
            return {"workflow": "step", "params": {"at": f"{name} {{{{ item }}}}"}, **fields}
        return call(args={"at": f"{name} {{{{ item }}}}"}, **fields)

    tasks = {
        "get": step("get", for_each={"over": [0, 1], "tolerate": tolerate}),
        "cut": step("cut", needs=[{"task": "get", "each": True}]),
        "put": step("put", needs=[{"task": "cut", "each": True}]),
        "merge": call(needs=["put"], args={"at": "merge"}),
        "tidy": call(cleanup={"of": "put"}, args={"at": "tidy"}),
    }
    workflows = {"step": {"params": {"at": ""}, "tasks": {"work": call(args={"at": "{{ params.at }}"})}}}
    run, ran = begin(rig, tasks, workflows=workflows), []
    for _ in range(12):
        rig.wait(seconds=1)
        for order in rig.orders[len(ran) :]:
            ran.append(order.body["args"]["at"])
            rig.deliver(caller.report(order, Outcome.FAILED if ran[-1] == f"{failing} 0" else Outcome.SUCCEEDED))
    is_tolerated = failing == "get" and tolerate == 1
    assert {"put 1", "tidy"} <= set(ran)
    assert rig.states(run)["merge"] is (State.SUCCEEDED if is_tolerated else State.UPSTREAM_FAILED)
    assert rig.run(run).state == (RunState.SUCCEEDED if is_tolerated else RunState.FAILED)
    rig.check()


def test_an_expired_item_fails_the_chain_and_a_skipped_item_does_not(rig: Rig, caller: Hand) -> None:
    tasks = {
        "late": job(for_each=[1], grace="5s"),  # no worker takes jobs
        "after-late": call(needs=[{"task": "late", "each": True}]),
        "none": call(for_each=[1], when="item > 1"),
        "after-none": call(needs=[{"task": "none", "each": True}]),
    }
    run = begin(rig, tasks)
    for _ in range(2):
        rig.wait(seconds=6)
    states = rig.states(run)
    assert (states["late[0]"], states["after-late"]) == (State.EXPIRED, State.UPSTREAM_FAILED)
    assert (states["after-none[0]"], states["after-none"]) == (State.SKIPPED, State.SUCCEEDED)


def test_the_merge_runs_once_an_operator_accepts_the_failed_item(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**CHAIN, "get": call(for_each=[5, 6])})
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish(rig, caller, name, output=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "skip", rig.now, None, '{"tasks":["get[0]"]}')])))
    rig.wait(seconds=2)
    assert rig.take_order("all").body["args"] == {"them": [None, 1]}
    rig.check()


def test_the_list_may_be_found_late_and_be_empty(rig: Rig, caller: Hand) -> None:
    tasks = {**CHAIN, "a": call(), "get": call(for_each="tasks.a.output")}
    run = begin(rig, tasks)
    finish(rig, caller, "a", output=[])
    assert rig.take_order("all").body["args"] == {"them": []}
    finish(rig, caller, "all")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_whole_chain_may_begin_behind_an_item_that_has_failed(rig: Rig, caller: Hand) -> None:
    cut = call(needs=["a", {"task": "get", "each": True}])
    tasks = {"a": call(), "get": call(for_each=[5, 6]), "cut": cut, "put": call(needs=[{"task": "cut", "each": True}])}
    run = begin(rig, tasks)
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    for what in ("pause", "resume"):  # so the items of both maps behind begin in one tick
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))  # type: ignore[misc]
        rig.wait(seconds=1)
        if what == "pause":
            finish(rig, caller, "a")
            rig.wait(seconds=1)
    for name in ("get[1]", "cut[1]", "put[1]"):
        finish(rig, caller, name)
    assert (rig.states(run)["put[0]"], rig.run(run).state) == (State.UPSTREAM_FAILED, RunState.FAILED)
    rig.check()


def test_a_chain_waits_for_the_person_who_is_asked_before_its_first_map(rig: Rig, caller: Hand) -> None:
    tasks = {
        "a": call(),
        "get": call(for_each=[5], approve=True),
        "cut": call(needs=["a", {"task": "get", "each": True}]),
    }
    run = begin(rig, tasks)
    rig.wait(seconds=1)
    finish(rig, caller, "a")
    for what, name in (("rerun", "a"), ("approve", "get")):
        rig.do(lambda tx, what=what, name=name: tx.write(  # type: ignore[misc]
            Changes(wanted=[Wish(run, what, rig.now, None, f'{{"tasks": ["{name}"]}}')])))  # fmt: skip
        rig.wait(seconds=1)
    for name in ("a", "get[0]", "cut[0]"):
        finish(rig, caller, name)
        rig.wait(seconds=1)
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_retry_goes_on_with_the_items_behind_a_map_that_failed_fast(rig: Rig, caller: Hand) -> None:
    get = call(for_each={"over": [1, 2, 3], "max_parallel": 1, "on_failure": "fail_fast"})
    run = begin(rig, {"get": get, "cut": call(needs=[{"task": "get", "each": True}])})
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    assert (rig.states(run)["cut"], rig.run(run).state) == (State.UPSTREAM_FAILED, RunState.FAILED)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=1)
    for n in range(3):
        finish(rig, caller, f"get[{n}]")
        finish(rig, caller, f"cut[{n}]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_what_follows_an_item_that_is_cancelled_with_its_map_is_upstream_failed(rig: Rig, caller: Hand) -> None:
    get = call(for_each={"over": [1, 2], "on_failure": "fail_fast"})
    run = begin(rig, {"get": get, "cut": call(needs=[{"task": "get", "each": True}])})
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    for _ in range(2):
        rig.wait(seconds=6)
    assert (rig.states(run)["cut[1]"], rig.run(run).state) == (State.UPSTREAM_FAILED, RunState.FAILED)
    rig.check()


@pytest.mark.slow
def test_a_long_list_is_followed_by_many_ticks(rig: Rig) -> None:
    caller = Hand("call-a", slots=3_000)
    rig.hire(caller)
    each = call(for_each={"over": "tasks.a.output", "max_items": 5_000})
    run = begin(rig, {"a": call(), "get": each, "cut": call(needs=[{"task": "get", "each": True}])})
    finish(rig, caller, "a", output=list(range(2_500)))
    for _ in range(60):
        rig.wait(seconds=0.1)
        if rig.run(run).state == RunState.SUCCEEDED:
            break
        orders = [order for order in rig.orders if order.task_name != "a"]
        rig.orders.clear()
        for order in orders:
            rig.deliver(caller.report(order))
    assert (rig.run(run).state, rig.run(run).tasks) == (RunState.SUCCEEDED, 5_003)
    rig.check()


@pytest.mark.parametrize(
    ("tasks", "says"),
    [
        ({"a": call(), "b": call(needs=[{"task": "a", "each": True}])}, "'a' runs once, without for_each"),
        ({"b": call(needs=[{"task": "b", "each": True}])}, "'b' runs once"),
        ({"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True, "on": "failed"}])}, "leave out on"),
        ({"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True}], for_each=[1])}, "has no for_each"),
        (
            {"a": call(for_each=[1]), "b": call(), "c": call(needs=["b", {"task": "a", "each": True}], join="any")},
            "before 'a' has items",
        ),
        (
            {"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True}], repeat={"max": 2})},
            "repeat or adds",
        ),
    ],
)
def test_what_cannot_be_a_chain_is_refused(tasks: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow) as told:
        Definition.parse({"workflow": "w", "tasks": tasks})
    assert says in str(told.value)


@pytest.mark.parametrize(("output", "state"), [([1, 2], State.FAILED), ([], State.SUCCEEDED)])
def test_the_items_of_a_map_that_was_passed_over_cannot_be_followed(
    rig: Rig, caller: Hand, output: list[int], state: State
) -> None:
    run = begin(rig, {"first": call(), **CHAIN, "get": call(needs=["first"], for_each=[5, 6])})
    detail = json.dumps({"tasks": ["get"], "succeeded": True, "output": output})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "skip", rig.now, None, detail)])))
    rig.wait(seconds=1)
    assert rig.states(run)["cut"] is state
    if output:
        assert rig.task(run, 2).message == (
            "task 'cut': get was passed over, and has no items that it could follow; rerun that one"
        )
    rig.check()


@pytest.mark.parametrize(
    ("get", "state"), [({"when": "false"}, State.SKIPPED), ({"for_each": "tasks.a.output"}, State.UPSTREAM_FAILED)]
)
def test_a_chain_ends_with_a_map_that_never_had_items(
    rig: Rig, caller: Hand, get: dict[str, Any], state: State
) -> None:
    cut = call(needs=["a", {"task": "get", "each": True}], join="all_done")
    run = begin(rig, {"a": call(), "get": call(**{"needs": ["a"], "for_each": [1], **get}), "cut": cut})
    finish(rig, caller, "a", output=7)
    assert rig.states(run)["cut"] is state
    rig.check()


@pytest.mark.parametrize(
    ("found", "state", "follows"),
    [
        ([], State.SUCCEEDED, State.SUCCEEDED),
        (0, State.SKIPPED, State.SKIPPED),
        (7, State.FAILED, State.UPSTREAM_FAILED),
    ],
)
def test_a_map_that_has_no_items_any_more_leaves_nothing_of_them(
    rig: Rig, caller: Hand, found: Any, state: State, follows: State
) -> None:
    run = begin(rig, {
        "a": call(),
        "get": call(for_each="tasks.a.output", when="tasks.a.output != 0"),
        "cut": call(needs=["a", {"task": "get", "each": True}], join="none_failed"),
        "all": call(needs=["get"], join="all_done", args={"them": "{{ tasks.get.output | default('none') }}"}),
    })  # fmt: skip
    finish(rig, caller, "a", output=[1])
    rig.wait(seconds=1)
    for name in ("get[0]", "cut[0]", "all"):
        finish(rig, caller, name, output=1)
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks":["a"]}')])))
    rig.wait(seconds=1)
    finish(rig, caller, "a", output=found)
    assert rig.take_order("all").body["args"] == {"them": found if found == [] else "none"}
    assert (rig.states(run)["get"], rig.states(run)["cut"]) == (state, follows)
    finish(rig, caller, "all")
    assert rig.run(run).state == (RunState.FAILED if state is State.FAILED else RunState.SUCCEEDED)
    rig.check()


def test_a_chain_ends_if_a_person_skips_its_first_map(rig: Rig, caller: Hand) -> None:
    put = call(needs=[{"task": "cut", "each": True}])
    run = begin(rig, {"get": call(for_each=[1]), "cut": call(needs=[{"task": "get", "each": True}]), "put": put})
    rig.wait(seconds=1)
    finish(rig, caller, "get[0]", code=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "skip", rig.now, None, '{"tasks":["get"]}')])))
    rig.wait(seconds=1)
    states = rig.states(run)
    assert [states[name] for name in ("get", "cut", "put")] == [State.SKIPPED] * 3
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()
