"""Workflows within a workflow: a run works for a task of another one."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call
from warrener import Workflow
from warrener.core.errors import Cause, InvalidWorkflow
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import EVERYTHING, Wish
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest, Submit
from warrener.workflow.loader import read_workflow
from warrener.workflow.planning.definition import Definition

CLEAN = {"params": {"file": {"type": "string"}}, "tasks": {"wash": call(args={"it": "{{ params.file }}"})}}


def submit(rig: Rig, tasks: dict[str, Any], **workflows: Any) -> RunId:
    workflow = {"workflow": "w", "tasks": tasks, "workflows": workflows}
    accepted = rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results[0]
    assert accepted.run is not None, accepted.problems
    rig.wait(seconds=1)
    return accepted.run


def child(rig: Rig, run: RunId, n: int = 0) -> RunId:
    found = rig.do(lambda tx: tx.runs.child_of(TaskRef(run, n)))
    assert found is not None
    return found.id


def end(rig: Rig, caller: Hand, name: str, output: Any = None, *, well: bool = True) -> None:
    order = rig.take_order(name)
    if well:
        rig.deliver(caller.report(order, output=output))
    else:
        rig.deliver(caller.report(order, Outcome.FAILED, cause=Cause.ERROR, message="no"))


def test_a_task_runs_a_workflow_and_gets_its_outputs(rig: Rig, caller: Hand) -> None:
    tasks = {
        "a": call(),
        "clean": {"workflow": "clean", "params": {"file": "{{ tasks.a.output }}"}},
        "then": call(args={"x": "{{ tasks.clean.output.outputs.wash }}"}),
    }
    run = submit(rig, tasks, clean=CLEAN)
    end(rig, caller, "a", "f.csv")
    inner = child(rig, run, 1)
    assert (rig.states(run)["clean"], rig.task(run, 1).message) == (State.DEFERRED, f"run {inner}")
    assert rig.take_order("wash").body["args"] == {"it": "f.csv"}
    end(rig, caller, "wash", 7)
    assert rig.run(inner).state == RunState.SUCCEEDED
    assert rig.take_order("then").body["args"] == {"x": 7}
    end(rig, caller, "then")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_the_output_of_a_map_within_is_the_list_of_its_items(rig: Rig, caller: Hand) -> None:
    inner = {"tasks": {"each": call(for_each=["a", "b"]), "none": call(for_each=[]), "no": call(when="false")}}
    submit(
        rig, {"in": {"workflow": "inner"}, "then": call(args={"x": "{{ tasks['in'].output.outputs }}"})}, inner=inner
    )
    rig.wait(seconds=1)
    end(rig, caller, "each[1]", "B")
    end(rig, caller, "each[0]", "A")
    assert rig.take_order("then").body["args"] == {"x": {"each": ["A", "B"], "none": []}}


def test_a_retry_goes_on_with_what_failed_within(rig: Rig, caller: Hand) -> None:
    clean = {"tasks": {"one": call(), "two": call(needs=["one"])}}
    run = submit(rig, {"clean": {"workflow": "clean", "retry": {"count": 1, "delay": "5s"}}}, clean=clean)
    inner = child(rig, run)
    end(rig, caller, "one")
    end(rig, caller, "two", well=False)
    assert rig.states(run) == {"clean": State.WAITING}
    rig.wait(seconds=7)
    rig.wait(seconds=1)
    assert (child(rig, run), rig.states(inner)) == (inner, {"one": State.SUCCEEDED, "two": State.ORDERED})
    end(rig, caller, "two", well=False)
    assert rig.task(run).message == f"its run {inner} has failed"
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    for _ in range(3):
        rig.wait(seconds=2)
    end(rig, caller, "two")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_cancel_goes_down(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"clean": {"workflow": "clean", "params": {"file": "f"}}}, clean=CLEAN)
    inner = child(rig, run)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    for _ in range(3):
        rig.wait(seconds=6)
    assert (rig.run(run).state, rig.run(inner).state) == (RunState.CANCELLED, RunState.CANCELLED)


def test_a_second_cancel_ends_what_cleans_up_within(rig: Rig, caller: Hand) -> None:
    inner = {"workflow": "in", "tasks": {"w": call(), "c": call(cleanup={"of": "w"})}}
    run = submit(rig, {"i": {"workflow": "in"}}, **{"in": inner})
    rig.wait(seconds=1)
    for detail in (None, EVERYTHING):
        rig.do(lambda tx, detail=detail: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now, None, detail)])))
        for _ in range(4):
            rig.wait(seconds=3)
        if detail is None:
            assert rig.states(child(rig, run))["c"] is State.ORDERED
    assert rig.states(child(rig, run)) == {"w": State.CANCELLED, "c": State.CANCELLED}
    assert rig.run(run).state == RunState.CANCELLED
    rig.check()


def test_what_closes_a_cancelled_run_waits_for_the_runs_within(rig: Rig, caller: Hand) -> None:
    tasks = {"clean": {"workflow": "clean"}, "unlock": call(), "stop": call(cleanup={"of": "clean"})}
    inner = {"tasks": {"wash": call(), "dry": call(cleanup={"of": "wash"})}}
    workflow = {"workflow": "w", "tasks": tasks, "workflows": {"clean": inner}, "finally": ["unlock"]}
    accepted = rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results[0]
    assert accepted.run is not None
    rig.wait(seconds=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(accepted.run, "cancel", rig.now, "no")])))
    for _ in range(3):
        rig.wait(seconds=6)
    for name in ("dry", "stop", "unlock"):
        assert rig.orders[-1].task_name == name
        end(rig, caller, name)
    states = {"clean": State.CANCELLED, "unlock": State.SUCCEEDED, "stop": State.SUCCEEDED}
    assert (rig.run(accepted.run).state, rig.states(accepted.run)) == (RunState.CANCELLED, states)
    rig.check()


def test_an_inner_run_that_failed_in_a_pause_goes_on_with_a_retry(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"clean": {"workflow": "clean"}}, clean={"tasks": {"wash": call()}})
    for what in ("pause", "resume", "retry"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        for _ in range(3):
            rig.wait(seconds=1)
        if what == "pause":
            end(rig, caller, "wash", well=False)
    end(rig, caller, "wash")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_paused_run_begins_no_inner_run(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"a": call(), "clean": {"workflow": "clean", "needs": ["a"]}}, clean={"tasks": {"wash": call()}})
    for what in ("pause", "resume"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        rig.wait(seconds=1)
        if what == "pause":
            end(rig, caller, "a")
            rig.wait(seconds=2)
            assert rig.states(run)["clean"] is State.WAITING
    rig.wait(seconds=1)
    end(rig, caller, "wash")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_pause_goes_down_and_so_does_the_end_of_it(rig: Rig, caller: Hand) -> None:
    deep = {
        "middle": {"tasks": {"t": {"workflow": "deepest"}}},
        "deepest": {"tasks": {"a": call(), "b": call(needs=["a"])}},
    }
    run = submit(rig, {"clean": {"workflow": "middle"}}, **deep)
    for what in ("pause", "resume"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        for _ in range(3):
            rig.wait(seconds=1)
        assert [rig.run(one).paused_at is None for one in rig.all_runs()] == [what == "resume"] * 3
        if what == "pause":
            end(rig, caller, "a")
            rig.wait(seconds=2)
            assert rig.orders[-1].task_name == "a"
    end(rig, caller, "b")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_workflow_runs_for_each_item(rig: Rig, caller: Hand) -> None:
    each = {"workflow": "clean", "params": {"file": "{{ item }}"}, "for_each": ["a", "b"]}
    run = submit(rig, {"each": each, "last": call(args={"all": "{{ tasks.each.output }}"})}, clean=CLEAN)
    files = {order.body["args"]["it"]: order for order in rig.orders if order.task_name == "wash"}
    assert files.keys() == {"a", "b"}
    for name in "ba":
        rig.deliver(caller.report(files[name], output=name.upper()))
    assert [one["outputs"] for one in rig.take_order("last").body["args"]["all"]] == [{"wash": "A"}, {"wash": "B"}]
    end(rig, caller, "last")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


@pytest.mark.parametrize("each", [{}, {"for_each": [1]}])
def test_the_parameters_of_a_workflow_may_name_the_attempt(rig: Rig, caller: Hand, each: dict[str, Any]) -> None:
    run = submit(rig, {"clean": {"workflow": "clean", "params": {"file": "f{{ attempt }}"}, **each}}, clean=CLEAN)
    assert rig.take_order("wash").body["args"] == {"it": "f1"}
    end(rig, caller, "wash")
    assert rig.run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize(
    ("task", "workflows", "says"),
    [
        (
            {"workflow": "cleen"},
            {"clean": CLEAN},
            "tasks.t.workflow: there is no workflow 'cleen' in workflows:; did you",
        ),
        ({"workflow": "clean"}, {"clean": CLEAN}, "tasks.t.params: 'file' is required"),
        ({"workflow": "clean", "params": {"fil": 1}}, {"clean": CLEAN}, "that workflow has no such parameter; did you"),
        ({"workflow": "a"}, {"a": {"tasks": {"x": {"workflow": "a"}}}}, "workflows.a: runs itself in a circle: a → a"),
        ({"workflow": "a"}, {"a": {"tasks": {"x": {"jop": 1}}}}, "workflows.a.tasks.x.jop: unknown field"),
        ({"workflow": "a"}, {"a": 7}, "workflows.a: expected a mapping with tasks:"),
        ({**call(), "params": {"x": 1}}, {}, "tasks.t.params: only a task with workflow: has parameters"),
    ],
)
def test_what_cannot_run_is_refused_with_its_place(task: dict[str, Any], workflows: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow) as caught:
        Definition.parse({"workflow": "w", "tasks": {"t": task}, "workflows": workflows})
    assert says in "\n".join(caught.value.problems)


def test_workflows_that_run_one_another_too_deep_are_refused() -> None:
    deep = {f"w{n}": {"tasks": {"t": {"workflow": f"w{n + 1}"} if n < 25 else call()}} for n in range(26)}
    with pytest.raises(InvalidWorkflow, match="more than 20 levels deep"):
        Definition.parse({"workflow": "w", "tasks": {"t": {"workflow": "w0"}}, "workflows": deep})


def test_a_workflow_in_python_runs_another_one() -> None:
    inner = Workflow("inner", params={"x": 1})
    inner.call("a.b", it=inner.params["x"])
    outer = Workflow("outer")
    outer.task("run", workflow=inner, params={"x": 2})
    assert read_workflow(outer.to_yaml()).digest == outer.parse().digest
    assert outer.parse().children["inner"].task_names == ("b",)


def test_many_inner_runs_begin_over_several_ticks(rig: Rig) -> None:
    inner = {"tasks": {f"t{n}": call() for n in range(1_000)}}
    run = submit(rig, {"each": {"workflow": "inner", "for_each": list(range(12))}}, inner=inner)
    begun = [len(rig.states(run)) - 1]
    while begun[-1] < 12:
        rig.wait(seconds=1)
        begun.append(len(rig.states(run)) - 1)
        assert begun[-2] < begun[-1]
    assert 0 < begun[0] < 12
    rig.check()


def test_inner_runs_of_tasks_side_by_side_wait_for_the_next_tick_too(rig: Rig) -> None:
    inner = {"tasks": {f"t{n}": call() for n in range(1_000)}}
    run = submit(rig, {f"a{n}": {"workflow": "inner"} for n in range(12)}, inner=inner)
    assert set(rig.states(run).values()) == {State.DEFERRED, State.WAITING}
    rig.wait(seconds=1)
    assert set(rig.states(run).values()) == {State.DEFERRED}
    rig.check()


@pytest.mark.parametrize("is_over", [False, True])
def test_a_person_may_retry_the_inner_run_before_its_task_does(rig: Rig, caller: Hand, is_over: bool) -> None:
    run = submit(
        rig, {"clean": {"workflow": "clean", "retry": {"count": 1, "delay": "5s"}}}, clean={"tasks": {"wash": call()}}
    )
    inner = child(rig, run)
    end(rig, caller, "wash", well=False)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(inner, "retry", rig.now)])))
    rig.wait(seconds=2)
    if is_over:
        end(rig, caller, "wash", 7)
    rig.wait(seconds=7)
    if not is_over:
        end(rig, caller, "wash", 7)
    assert (rig.run(run).state, child(rig, run), len(rig.all_runs())) == (RunState.SUCCEEDED, inner, 2)
    assert json.loads(rig.task(run).output or "") == {"run": inner, "outputs": {"wash": 7}}


def test_what_a_person_has_mended_within_is_not_done_again(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"clean": {"workflow": "clean"}}, clean={"tasks": {"wash": call()}})
    inner = child(rig, run)
    end(rig, caller, "wash", well=False)
    for one in (inner, run):
        rig.do(lambda tx, one=one: tx.write(Changes(wanted=[Wish(one, "retry", rig.now)])))
        rig.wait(seconds=2)
        if one == inner:
            end(rig, caller, "wash", 7)
    assert (rig.run(run).state, len(rig.all_runs())) == (RunState.SUCCEEDED, 2)
    assert json.loads(rig.task(run).output or "") == {"run": inner, "outputs": {"wash": 7}}
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks":["clean"]}')])))
    rig.wait(seconds=2)
    assert (rig.states(run), len(rig.all_runs())) == ({"clean": State.DEFERRED}, 3)


def test_items_within_items_have_a_bound(rig: Rig, caller: Hand) -> None:
    deepest = {"tasks": {f"t{n}": call() for n in range(3)}}
    middle = {"tasks": {"each": {"workflow": "deepest", "for_each": {"over": list(range(1_000)), "max_parallel": 1}}}}
    outer = {"outer": {"workflow": "middle", "for_each": {"over": "tasks.a.output", "max_parallel": 1}}, "a": call()}
    submit(rig, outer, middle=middle, deepest=deepest)
    end(rig, caller, "a", list(range(1_000)))
    rig.wait(seconds=1)
    rows = [row for inner in rig.all_runs() for row in rig.do(lambda tx, inner=inner: tx.tasks.of_run(inner))]
    assert any("3,000,000 tasks; 1,000,000 are taken at most" in (row.message or "") for row in rows)


def test_a_cancel_reaches_an_inner_run_that_began_in_the_same_tick(rig: Rig) -> None:
    run = begin(rig, {"a": {"workflow": "in", "approve": True}}, workflows={"in": {"tasks": {"b": call()}}})
    rig.wait(seconds=1)
    wishes = [Wish(run, "approve", rig.now, None, '{"tasks": ["a"]}'), Wish(run, "cancel", rig.now)]
    rig.do(lambda tx: tx.write(Changes(wanted=wishes)))
    for _ in range(3):
        rig.wait(seconds=10)
    assert [rig.run(one).state for one in rig.all_runs()] == [RunState.CANCELLED] * 2
    rig.check()
