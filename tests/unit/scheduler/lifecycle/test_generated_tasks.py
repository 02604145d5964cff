"""Tasks that add tasks to their run."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish

PLANNED: dict[str, Any] = {
    "plan": call(adds=True),
    "then": call(needs=["plan"]),
    "all": call(needs=[{"task": "plan", "with_added": True}], args={"x": "{{ tasks.plan.output.note }}"}),
}
MORE = {"note": 7, "tasks": {"one": call(), "two": call(args={"x": "{{ tasks.one.output }}"})}}


def test_an_output_adds_tasks_and_others_wait_for_them(rig: Rig, caller: Hand) -> None:
    run = begin(rig, PLANNED)
    finish(rig, caller, "plan", output=MORE)
    assert rig.states(run) == {
        "plan": State.SUCCEEDED, "then": State.ORDERED, "all": State.WAITING, "one": State.ORDERED,
        "two": State.WAITING,
    }  # fmt: skip
    finish(rig, caller, "one", output=1)
    assert rig.take_order("two").body["args"] == {"x": 1}
    finish(rig, caller, "two")
    assert rig.take_order("all").body["args"] == {"x": 7}
    finish(rig, caller, "all")
    finish(rig, caller, "then")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_rerun_replaces_what_was_added(rig: Rig, caller: Hand) -> None:
    run = begin(rig, PLANNED)
    finish(rig, caller, "plan", output=MORE)
    for name in ("one", "two", "all", "then"):
        finish(rig, caller, name)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks": ["plan"]}')])))
    rig.wait(seconds=1)
    other = {"note": 8, "tasks": {"one": call(args={"x": 5}), "three": call()}}
    finish(rig, caller, "plan", output=other)
    rig.wait(seconds=1)
    assert rig.take_order("one").body["args"] == {"x": 5}
    for name in ("one", "three", "all", "then"):
        finish(rig, caller, name)
    assert (rig.run(run).state, rig.states(run)["two"]) == (RunState.SUCCEEDED, State.SKIPPED)
    rig.check()


@pytest.mark.parametrize(
    ("output", "says"),
    [
        (None, "expected {tasks: …}"),
        ({"tasks": {"then": call()}}, "the run has one of this name"),
        ({"tasks": {"x": {"job": {}}}}, "tasks.x.job"),
        ({"tasks": {"x": call(needs=["all"])}}, "circle"),
        ({"tasks": {f"x{n}": call(adds=True) for n in range(100)}}, "more than 100 tasks add others"),
    ],
)
def test_what_cannot_be_added_fails_the_task(rig: Rig, caller: Hand, output: Any, says: str) -> None:
    run = begin(rig, PLANNED)
    finish(rig, caller, "plan", output=output)
    assert rig.run(run).state == RunState.FAILED
    assert says in (rig.task(run).message or "")
    rig.check()


def test_a_task_may_add_nothing(rig: Rig, caller: Hand) -> None:
    run = begin(rig, PLANNED)
    finish(rig, caller, "plan", output={"tasks": {}, "note": 1})
    finish(rig, caller, "all")
    finish(rig, caller, "then")
    assert rig.run(run).state == RunState.SUCCEEDED


def ask(rig: Rig, run: RunId, what: What, **detail: Any) -> str:
    """Intervene; return why it had no effect."""
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, json.dumps(detail))])))
    rig.wait(seconds=1)
    return rig.do(lambda tx: tx.intents.interventions(run))[-1].problem or ""


@pytest.mark.parametrize("has_failed", [False, True])
def test_an_output_that_a_person_gives_adds_tasks(rig: Rig, caller: Hand, *, has_failed: bool) -> None:
    run = begin(rig, PLANNED if has_failed else {**PLANNED, "plan": call(adds=True, delay="1h")})
    if has_failed:
        finish(rig, caller, "plan", code=1)
    assert "adds no right tasks" in ask(rig, run, "skip", tasks=["plan"], succeeded=True, output={"tasks": 3})
    assert not ask(rig, run, "skip", tasks=["plan"], succeeded=True, output=MORE)
    assert rig.states(run)["all"] is State.WAITING
    for name in ("one", "two", "all", "then"):
        finish(rig, caller, name)
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_an_output_of_a_person_without_tasks_takes_the_former_ones_away(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"plan": call(adds=True)})
    finish(rig, caller, "plan", output=MORE)
    finish(rig, caller, "one", code=1)
    assert not ask(rig, run, "rerun", tasks=["plan"])
    finish(rig, caller, "plan", code=1)
    assert not ask(rig, run, "skip", tasks=["plan"], succeeded=True)
    assert (rig.run(run).state, rig.states(run)["one"]) == (RunState.SUCCEEDED, State.SKIPPED)
    rig.check()


def test_a_change_that_added_tasks_have_overtaken_is_refused(rig: Rig, caller: Hand) -> None:
    run = begin(rig, PLANNED)
    digest = rig.run(run).digest
    finish(rig, caller, "plan", output=MORE)
    assert "plan has added tasks" in ask(rig, run, "change", digest=digest, priority=9, was={"digest": digest})
    assert rig.states(run)["two"] is State.WAITING


def test_a_task_that_was_taken_away_runs_when_it_is_added_again(rig: Rig, caller: Hand) -> None:
    run, more = begin(rig, {"plan": call(adds=True)}), {"tasks": {"one": call()}}
    for output in (more, {"tasks": {}}):
        finish(rig, caller, "plan", output=output)
        for name in output["tasks"]:
            finish(rig, caller, name)
        assert not ask(rig, run, "rerun", tasks=["plan"])
    finish(rig, caller, "plan", output=more)
    assert rig.states(run)["one"] is State.ORDERED
    rig.check()


def test_two_tasks_add_others_in_one_tick(rig: Rig, caller: Hand) -> None:
    last = call(needs=[{"task": name, "with_added": True} for name in "ab"])
    run = begin(rig, {"a": call(adds=True), "b": call(adds=True), "last": last})
    for added in "xy":
        rig.deliver(*(caller.report(rig.take_order(name), output={"tasks": {name + added: call()}}) for name in "ab"))
        for name in (f"a{added}", f"b{added}"):
            assert rig.states(run)["last"] is State.WAITING
            finish(rig, caller, name)
        finish(rig, caller, "last")
        assert rig.run(run).state == RunState.SUCCEEDED
        rig.check()
        assert not ask(rig, run, "rerun", tasks=["a", "b"])


def test_a_task_adds_others_in_the_tick_in_which_items_begin(rig: Rig, caller: Hand) -> None:
    maps = {"get": call(needs=["first"], for_each=[1]), "cut": call(needs=[{"task": "get", "each": True}])}
    run = begin(rig, {"first": call(), "plan": call(adds=True), **maps})
    rig.deliver(*(caller.report(rig.take_order(name), output=MORE) for name in ("first", "plan")))
    for name in ("one", "two", "get[0]", "cut[0]"):
        finish(rig, caller, name)
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()
