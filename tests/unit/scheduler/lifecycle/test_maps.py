"""Maps: items become tasks bit by bit, and the map ends by them."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, call
from tests.support.scheduler_harness import begin as submit
from warrener.core.errors import Cause, InvalidWorkflow
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.scheduling.maps import AT_LEAST, AT_ONCE
from warrener.workflow.planning.definition import Definition

ITEM = {"args": {"x": "{{ item }}"}}


def end(rig: Rig, caller: Hand, name: str, output: Any = None, *, well: bool = True) -> None:
    order = rig.take_order(name)
    if well:
        rig.deliver(caller.report(order, output=output))
    else:
        rig.deliver(caller.report(order, Outcome.FAILED, cause=Cause.ERROR, message="no"))


def begin(rig: Rig, tasks: dict[str, Any]) -> RunId:
    run = rig.submit(tasks)
    rig.wait(seconds=1)
    return run


def test_a_task_runs_for_each_item_and_its_output_is_a_list(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each=[5, 6, 7], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})})
    assert rig.states(run) == {
        "each": State.DEFERRED, "all": State.WAITING, **{f"each[{n}]": State.ORDERED for n in range(3)},
    }  # fmt: skip
    assert rig.task(run, 3).section == '{"function":"demo.f","args":{"x":6}}'
    for n in (2, 0, 1):
        end(rig, caller, f"each[{n}]", output=n * 10)
    assert rig.take_order("all").body["args"] == {"them": [0, 10, 20]}
    end(rig, caller, "all")
    assert (rig.run(run).state, rig.run(run).tasks) == (RunState.SUCCEEDED, 5)
    rig.check()


def test_an_empty_list_succeeds(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each=[], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})})
    assert rig.take_order("all").body["args"] == {"them": []}
    assert rig.states(run)["each"] is State.SUCCEEDED


@pytest.mark.parametrize(
    ("each", "state"),
    [({"when": "item > 9"}, "skipped"), ({"args": {"x": "{{ 1 / item }}"}}, "failed")],
    ids=["skipped", "failed"],
)
@pytest.mark.parametrize("number", [3, AT_ONCE + 3])
def test_items_that_end_as_they_begin_have_their_places_in_the_output(
    rig: Rig, caller: Hand, each: dict[str, Any], state: str, number: int
) -> None:
    over = {"over": "tasks.a.output", "max_items": number, "tolerate": "100%"}
    ends = {"them": "{{ tasks.each.output }}", "states": "{{ tasks.each.states }}"}
    begin(rig, {"a": call(), "each": call(for_each=over, **each), "all": call(needs=["each"], args=ends)})
    end(rig, caller, "a", output=[0] * number)
    rig.wait(seconds=1)
    assert rig.take_order("all").body["args"] == {"them": [None] * number, "states": [state] * number}


def test_an_empty_map_has_no_states(rig: Rig, caller: Hand) -> None:
    count = call(needs=[{"task": "each", "on": "done"}], args={"n": "{{ tasks.each.states | length }}"})
    begin(rig, {"each": call(for_each=[], **ITEM), "count": count})
    assert rig.take_order("count").body["args"] == {"n": 0}


def test_the_items_may_come_from_an_output(rig: Rig, caller: Hand) -> None:
    each = call(for_each={"over": "tasks.a.output.files", "key": "item.name"}, args={"x": "{{ item.n }}"})
    run = begin(rig, {"a": call(), "each": each, "last": call(needs=["each"])})
    end(rig, caller, "a", output={"files": [{"name": "one", "n": 1}, {"name": "two", "n": 2}]})
    assert rig.take_order("each[two]").body["args"] == {"x": 2}
    end(rig, caller, "each[two]")
    end(rig, caller, "each[one]")
    end(rig, caller, "last")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_key_may_name_an_output(rig: Rig, caller: Hand) -> None:
    each = call(for_each={"over": "tasks.a.output.files", "key": "tasks.a.output.day ~ item"}, **ITEM)
    run = begin(rig, {"a": call(), "each": each})
    end(rig, caller, "a", output={"day": "mon", "files": [1]})
    assert rig.states(run)["each[mon1]"] is State.ORDERED


def test_an_item_is_not_called_like_the_number_of_the_attempt() -> None:
    each = call(for_each={"over": [7], "as": "attempt"}, args={"x": "{{ attempt }}"})
    with pytest.raises(InvalidWorkflow, match="'attempt' has a meaning in expressions already"):
        Definition.parse({"workflow": "w", "tasks": {"each": each}})


@pytest.mark.parametrize(
    ("output", "says"),
    [
        (7, "task 'each', for_each: expected a list, got the number 7"),
        ([1, 2, 1], "task 'each', for_each: items 0 and 2 have the same key, the text '1'"),
        (list(range(11)), "task 'each', for_each: 11 items; max_items allows 10: raise it if they are meant"),
    ],
)
def test_what_cannot_be_gone_through_fails_the_map_before_any_item(
    rig: Rig, caller: Hand, output: Any, says: str
) -> None:
    each = call(for_each={"over": "tasks.a.output", "key": "item", "max_items": 10}, **ITEM)
    run = begin(rig, {"a": call(), "each": each})
    end(rig, caller, "a", output=output)
    assert rig.states(run) == {"a": State.SUCCEEDED, "each": State.FAILED}
    assert rig.task(run, 1).message == says


@pytest.mark.parametrize(("tolerate", "state"), [(0, State.FAILED), (1, State.SUCCEEDED), ("33%", State.FAILED)])
def test_failures_are_tolerated_as_the_map_says(rig: Rig, caller: Hand, tolerate: Any, state: State) -> None:
    each = call(for_each={"over": [1, 2, 3], "tolerate": tolerate}, **ITEM)
    run = begin(rig, {"each": each, "all": call(args={"them": "{{ tasks.each.output }}"})})
    end(rig, caller, "each[0]", output=1)
    end(rig, caller, "each[1]", well=False)
    end(rig, caller, "each[2]", output=3)
    assert rig.states(run)["each"] is state
    assert rig.run(run).failed == (state is State.FAILED)
    assert len(rig.alerts) == (state is State.FAILED)
    if state is State.SUCCEEDED:
        assert rig.take_order("all").body["args"] == {"them": [1, None, 3]}
    else:
        assert rig.run(run).state == RunState.FAILED
        assert "1 of its 3 items failed" in (rig.task(run).message or "")


def test_a_map_that_fails_fast_begins_no_more_and_cancels_the_rest(rig: Rig, caller: Hand) -> None:
    each = call(for_each={"over": list(range(9)), "max_parallel": 3, "on_failure": "fail_fast"}, **ITEM)
    run = begin(rig, {"each": each})
    end(rig, caller, "each[1]", well=False)
    rig.wait(seconds=10)  # direct calls have a moment to end by themselves
    found = rig.states(run)
    assert found == {
        "each": State.FAILED, "each[0]": State.CANCELLED, "each[1]": State.FAILED, "each[2]": State.CANCELLED,
    }  # fmt: skip
    assert rig.run(run).state == RunState.FAILED


def test_a_map_that_fails_fast_cancels_the_rest_though_all_have_begun(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each={"over": [1, 2], "on_failure": "fail_fast"}, **ITEM)})
    end(rig, caller, "each[0]", well=False)
    rig.wait(seconds=10)
    assert rig.states(run) == {"each": State.FAILED, "each[0]": State.FAILED, "each[1]": State.CANCELLED}


def test_max_parallel_holds_and_a_condition_skips_single_items(rig: Rig, caller: Hand) -> None:
    each = call(for_each={"over": [1, 2, 3, 4, 5], "max_parallel": 2}, when="item != 2", **ITEM)
    run = begin(rig, {"each": each})
    for n in (0, 2, 3, 4):
        going = [name for name, state in rig.states(run).items() if state is State.ORDERED]
        assert len(going) == min(2, 5 - n)
        end(rig, caller, f"each[{n}]")
    assert rig.states(run)["each[1]"] is State.SKIPPED
    assert rig.run(run).state == RunState.SUCCEEDED


@pytest.mark.slow
def test_a_long_map_costs_rows_only_for_the_items_that_run_or_are_done(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each={"over": [*range(5_000)], "max_items": 5_000}, **ITEM)})
    made = rig.run(run).tasks - 1
    assert AT_LEAST <= made < 3 * AT_ONCE
    done = 0
    while rig.run(run).state == RunState.RUNNING:
        orders = [order for order in rig.orders if order.run == run]
        rig.orders.clear()
        assert orders, "nothing goes on"
        rig.deliver(*(caller.report(order, output=order.body["args"]["x"]) for order in orders))
        done += len(orders)
        assert rig.run(run).tasks - 1 - done < 3 * AT_ONCE
    assert done == 5_000
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_items_with_large_inner_runs_begin_over_several_ticks(rig: Rig) -> None:
    inner = {"tasks": {f"t{n}": call() for n in range(1_000)}}
    tasks = {"each": {"workflow": "inner", "for_each": [*range(12)]}}
    submit = rig.ask(tasks)
    rig.reply(submit.model_copy(update={"workflow": {**submit.workflow, "workflows": {"inner": inner}}}))
    begun = []
    while len(rig.all_runs()) < 13:
        rig.wait(seconds=1)
        begun.append(len(rig.all_runs()) - 1)
    assert begun == [5, 10, 12]


def test_a_throttled_run_begins_items_as_others_end(rig: Rig, caller: Hand) -> None:
    submit = rig.ask({"a": call(), "b": call(), "each": call(for_each=[*range(9)], **ITEM)})
    rig.reply(submit.model_copy(update={"workflow": {**submit.workflow, "max_parallel": 2}}))
    rig.wait(seconds=1)
    (run,) = rig.all_runs()
    for n, name in enumerate(["a", "b", *(f"each[{n}]" for n in range(9))]):
        assert rig.run(run).tasks == 3 + min(n, 9)
        end(rig, caller, name)
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_map_goes_on_after_a_crash(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each={"over": [1, 2, 3, 4], "max_parallel": 1}, **ITEM)})
    for n in range(4):
        end(rig, caller, f"each[{n}]")
        rig.crash()
        rig.deliver(caller.beat())
        rig.wait(seconds=1)
    assert rig.run(run).state == RunState.SUCCEEDED


def test_cancelling_a_run_ends_its_map(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each={"over": [*range(9)], "max_parallel": 2}, **ITEM)})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=1)
    rig.wait(seconds=10)  # direct calls have a moment to end by themselves
    assert rig.run(run).state == RunState.CANCELLED
    assert rig.run(run).tasks == 3
    assert not rig.do(lambda tx: tx.maps.open(rig.epochs))


def test_a_retry_runs_the_failed_items_again_and_the_missing_ones(rig: Rig, caller: Hand) -> None:
    each = call(for_each={"over": [5, 6, 7], "max_parallel": 1}, **ITEM)
    run = begin(rig, {"each": each, "all": call(args={"them": "{{ tasks.each.output }}"})})
    for n, well in enumerate([True, False, True]):
        end(rig, caller, f"each[{n}]", output=n, well=well)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.states(run) == {
        "each": State.DEFERRED, "all": State.WAITING, "each[0]": State.SUCCEEDED, "each[1]": State.ORDERED,
        "each[2]": State.SUCCEEDED,
    }  # fmt: skip
    end(rig, caller, "each[1]", output=1)
    assert rig.take_order("all").body["args"] == {"them": [0, 1, 2]}


@pytest.mark.parametrize("what", ["skip", "rerun"])
def test_a_map_waits_for_all_items_though_a_person_helps_one(rig: Rig, caller: Hand, what: Any) -> None:
    run = begin(rig, {"each": call(for_each=[1, 2], **ITEM)})
    end(rig, caller, "each[0]", well=False)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, '{"tasks":["each[0]"]}')])))
    rig.wait(seconds=2)
    assert rig.states(run)["each"] is State.DEFERRED
    if what == "rerun":
        end(rig, caller, "each[0]")
    end(rig, caller, "each[1]")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_retry_leaves_the_items_of_an_earlier_list_alone(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "each": call(for_each="tasks.a.output", **ITEM)})
    for failing in (0, 1):
        end(rig, caller, "a", output=[1, 2])
        for n in (0, 1):
            end(rig, caller, f"each[{n}]", well=n != failing)
        rig.orders.clear()
        again = ("rerun", '{"tasks":["a"]}') if failing == 0 else ("retry", None)
        rig.do(lambda tx, again=again: tx.write(Changes(wanted=[Wish(run, again[0], rig.now, None, again[1])])))
        rig.wait(seconds=2)
    assert [order.task_name for order in rig.orders] == ["each[1]"]
    end(rig, caller, "each[1]")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_retry_fills_in_an_item_anew_whose_templates_failed(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each=[{"n": 1}, {}], args={"x": "{{ item.n }}"})})
    end(rig, caller, "each[0]")
    says = rig.task(run, 2).message
    rig.orders.clear()
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert (rig.run(run).state, rig.task(run, 2).message, rig.orders) == (RunState.FAILED, says, [])


def test_a_map_that_succeeded_runs_again_with_all_items(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each=[1, 2, 3], when="item != 2", **ITEM)})
    for _ in range(2):
        end(rig, caller, "each[0]")
        end(rig, caller, "each[2]")
        assert rig.run(run).state == RunState.SUCCEEDED
        rig.orders.clear()
        rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks":["each"]}')])))
        rig.wait(seconds=2)
    assert [order.task_name for order in rig.orders] == ["each[0]", "each[2]"]


def test_a_failed_map_is_passed_over_with_its_items(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"each": call(for_each=[1, 2], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})})
    end(rig, caller, "each[0]")
    end(rig, caller, "each[1]", well=False)
    detail = '{"tasks":["each"],"succeeded":true,"output":[9]}'
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "skip", rig.now, None, detail)])))
    rig.wait(seconds=2)
    assert rig.take_order("all").body["args"] == {"them": [9]}
    end(rig, caller, "all")
    assert rig.run(run).state == RunState.SUCCEEDED


@pytest.mark.slow
def test_items_with_costly_conditions_begin_over_several_ticks(rig: Rig, caller: Hand) -> None:
    costly = f"[{', '.join(['item.same == item.same'] * 200)}] == [] or item.n >= 0"
    items = [{"n": n, "same": [1] * 1_500} for n in range(20)]
    each = call(for_each={"over": items}, when=costly, args={"x": "{{ item.n }}"})
    run = begin(rig, {"each": each})
    first = len(rig.states(run)) - 1
    assert 0 < first < 20
    for _ in range(20 // first):
        rig.wait(seconds=1)
    assert len(rig.states(run)) - 1 == 20
    rig.check()


def test_outputs_that_are_too_long_together_fail_what_wants_them_and_are_not_read(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = begin(
        rig, {"each": call(for_each=[*range(10)], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})}
    )
    for n in range(9):
        end(rig, caller, f"each[{n}]", output="x" * 60_000)
    monkeypatch.setattr("warrener.db.queries.maps.SqlMaps.ends", None)
    end(rig, caller, "each[9]")
    assert rig.states(run)["all"] is State.FAILED
    assert str(rig.task(run, 1).message).startswith("the outputs of the 10 items of 'each' have 540,")


LONG = {"long": "x" * 200_000}


@pytest.mark.parametrize(
    "each",
    [{"when": "item > 9 and params.long != ''"}, {"args": {"x": "{{ (params.long | length) / item }}"}}],
    ids=["skipped", "failed"],
)
def test_items_that_end_as_they_begin_keep_no_copy_of_the_parameters(rig: Rig, each: dict[str, Any]) -> None:
    over = {"over": "tasks.a.output", "tolerate": "100%"}
    run = submit(rig, {"a": call(), "each": call(for_each=over, **each)}, params=LONG)
    rig.hire(caller := Hand("call-a"))
    rig.wait(seconds=1)
    end(rig, caller, "a", output=[0] * 20)
    rig.wait(seconds=1)
    items = rig.do(lambda tx: tx.tasks.of_run(run))[2:]
    assert len(items) == 20
    assert sum(len(item.section) for item in items) < len(LONG["long"])


@pytest.mark.parametrize("needs", [{"for_each": [*range(200)]}, {"needs": [{"task": "first", "each": True}]}])
def test_a_tick_makes_few_items_that_each_keep_a_long_parameter(rig: Rig, needs: dict[str, Any]) -> None:
    rig.hire(Hand("call-a", slots=1_000))
    kept = call(args={"x": "{{ params.long | length }}{{ attempt }}"}, **needs)
    run = submit(rig, {"first": call(for_each=[*range(200)]), "each": kept}, params=LONG)
    made = [0]
    for _ in range(8):
        rig.wait(seconds=1)
        made.append(sum(name.startswith("each[") for name in rig.states(run)))
    assert made[-1] == 200
    assert max(after - before for before, after in pairwise(made)) <= 60
