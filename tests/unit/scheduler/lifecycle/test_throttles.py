"""How many tasks of a run go on at once."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.errors import Cause, InvalidWorkflow
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest, Submit
from warrener.workflow.planning.definition import Definition


def submit(rig: Rig, tasks: dict[str, Any], **top: Any) -> RunId:
    accepted = rig.reply(
        Submit(owner="me", workflow={"workflow": "w", "tasks": tasks, **top}, runs=[RunRequest(key="k")])
    ).results[0]
    assert accepted.run is not None, accepted.problems
    return accepted.run


def going(rig: Rig, run: RunId, letter: str = "") -> list[str]:
    return [name for name, state in rig.states(run).items() if state is State.ORDERED and name.startswith(letter)]


def test_a_damaged_row_among_held_tasks_stops_no_other(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {f"t{n}": call() for n in range(3)}, max_parallel=1)
    (first,) = going(rig, run)
    held = next(name for name in rig.states(run) if name != first)
    spoil = "UPDATE tasks SET policy = '[' WHERE name = ?"
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(spoil, (held,)))
    rig.deliver(caller.report(rig.take_order(first)))
    rig.wait(seconds=1)
    rig.deliver(caller.report(rig.take_order(*going(rig, run))))
    assert sorted(rig.states(run).values()) == [State.FAILED, State.SUCCEEDED, State.SUCCEEDED]
    assert rig.run(run).state == RunState.FAILED


def test_no_more_tasks_of_a_run_and_of_a_group_go_on_than_it_says(rig: Rig, caller: Hand) -> None:
    tasks = {f"a{n}": call(group="few", retry=1) for n in range(5)} | {f"b{n}": call() for n in range(5)}
    run = submit(rig, tasks, max_parallel=4, groups={"few": {"max": 2}})
    ended = 0
    while rig.run(run).state == RunState.RUNNING:
        left = [name for name, state in rig.states(run).items() if state is not State.SUCCEEDED]
        few = min(2, sum(name.startswith("a") for name in left))
        assert len(going(rig, run)) == min(4, few + sum(name.startswith("b") for name in left))
        assert len(going(rig, run, "a")) <= 2
        name = going(rig, run)[-1]
        rig.deliver(caller.report(rig.take_order(name)))
        ended += 1
        if ended in (2, 7):
            rig.crash()
            rig.deliver(caller.beat())
    assert ended == 10
    rig.check()


def test_a_retry_gives_its_place_to_another_one(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"a": call(retry={"count": 1, "delay": "5s"}), "b": call()}, max_parallel=1)
    rig.deliver(caller.report(rig.take_order("a"), Outcome.FAILED, cause=Cause.ERROR))
    assert rig.states(run) == {"a": State.WAITING, "b": State.ORDERED}
    rig.wait(seconds=7)
    assert rig.states(run)["a"] is State.WAITING
    rig.deliver(caller.report(rig.take_order("b")))
    assert rig.states(run) == {"a": State.ORDERED, "b": State.SUCCEEDED}


@pytest.mark.parametrize("top", [{"max_parallel": 2}, {"groups": {"few": {"max": 2}}}], ids=["run", "group"])
def test_tasks_with_runs_of_their_own_are_bounded_like_others(rig: Rig, caller: Hand, top: dict[str, Any]) -> None:
    inner = {"workflow": "inner", "group": "few"} if "groups" in top else {"workflow": "inner"}
    tasks = {"each": {**inner, "for_each": [1, 2, 3]}, **{f"a{n}": inner for n in range(3)}}
    run = submit(rig, tasks, workflows={"inner": {"tasks": {"t": call()}}}, **top)
    rig.wait(seconds=1)
    ended = set[TaskRef]()
    while rig.run(run).state == RunState.RUNNING:
        works = [name for name, state in rig.states(run).items() if state is State.DEFERRED and name != "each"]
        assert len(works) == min(2, 6 - len(ended))
        order = next(order for order in rig.orders if order.ref not in ended)
        rig.deliver(caller.report(order))
        ended.add(order.ref)
        if len(ended) == 2:
            rig.crash()
            rig.deliver(caller.beat())
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_long_throttled_run_goes_on_after_a_pause_and_hears_the_next_wish(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {f"a{n}": call() for n in range(2_100)}, max_parallel=2)
    for what in ("pause", "resume", "pause"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        rig.wait(seconds=1)
        rig.wait(seconds=1)
        assert (rig.run(run).paused_at is None) == (what == "resume")


def test_a_long_group_hides_no_other(rig: Rig, caller: Hand) -> None:
    tasks = {f"a{n}": call(group="long") for n in range(2_100)} | {f"b{n}": call(group="é%") for n in range(2)}
    run = submit(rig, tasks, groups={"long": {"max": 1}, "é%": {"max": 1}})
    rig.deliver(caller.report(rig.take_order("a0")))
    rig.deliver(caller.report(rig.take_order("b0")))
    states = rig.states(run)
    assert [name for name, state in states.items() if state in (State.READY, State.ORDERED)] == ["a1", "b1"]


def test_a_group_may_be_called_like_a_word_of_tasks(rig: Rig, caller: Hand) -> None:
    run = submit(rig, {"a": call(group="allow_failure")}, groups={"allow_failure": {"max": 2}})
    rig.deliver(caller.report(rig.take_order("a"), Outcome.FAILED, cause=Cause.ERROR))
    assert rig.run(run).state == RunState.FAILED


def test_an_unknown_group_is_refused() -> None:
    tasks = {"a": call(group="fwe")}
    with pytest.raises(
        InvalidWorkflow, match=r"tasks\.a\.group: there is no group 'fwe' in groups:; did you mean 'few'"
    ):
        Definition.parse({"workflow": "w", "tasks": tasks, "groups": {"few": {"max": 2}}})


def test_of_very_many_unknown_groups_only_some_are_taken_for_misspelt(monkeypatch: pytest.MonkeyPatch) -> None:
    compared: list[str] = []
    monkeypatch.setattr("warrener.workflow.spec.task_parser.meant", lambda name, _: compared.append(name) or "")
    tasks = {f"a{n}": call(group=f"other-{n}") for n in range(100)}
    Definition.parse({"workflow": "w", "tasks": tasks, "groups": {"few": {"max": 2}}})
    assert compared == [f"other-{n}" for n in range(10)]


@pytest.mark.parametrize("restarts", [False, True])
def test_max_parallel_of_each_map_also_bounds_items_that_run_again(rig: Rig, caller: Hand, restarts: bool) -> None:
    bounded = call(for_each={"over": [1, 2, 3], "max_parallel": 1})
    run = submit(rig, {"a": bounded, "b": bounded})

    def finish_items(outcome: Outcome, **report: Any) -> None:
        for _ in range(3):
            rig.wait(seconds=1)
            assert (len(going(rig, run, "a")), len(going(rig, run, "b"))) == (1, 1)
            if restarts:
                rig.crash()
                rig.hire(caller)
            rig.deliver(*(caller.report(rig.take_order(name), outcome, **report) for name in going(rig, run)))

    finish_items(Outcome.FAILED, cause=Cause.ERROR)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    finish_items(Outcome.SUCCEEDED)
    assert rig.run(run).state == RunState.SUCCEEDED
