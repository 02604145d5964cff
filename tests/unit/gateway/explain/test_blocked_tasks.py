"""`why` explains each way in which the course of a run holds a task up, from the rows that a scheduler wrote."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.core.errors import NotFound
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.runs import find_run, run_detail
from warrener_services.gateway.routes.runs import why_of_run
from warrener_services.gateway.routes.tasks import why_of_task

pytestmark = pytest.mark.usefixtures("caller")

THREE = {"over": [1, 2, 3], "as": "item"}
SINGLY = {**THREE, "max_parallel": 1}
FOLLOWS = call(needs=[{"task": "m", "each": True}])
INNER = {"workflows": {"inner": {"tasks": {"x": call()}}}}
DISK = {"groups": {"disk": {"max": 1}}, "max_parallel": 9}


@pytest.mark.parametrize(
    ("tasks", "top", "says"),
    [
        ({"a": call(group="disk"), "b": call(group="disk")}, DISK, "its group disk has `max: 1`, taken by a (ordered)"),
        ({"b": call(group="disk")}, {**DISK, "max_parallel": 1}, "its run has `max_parallel: 1`, taken by a (ordered)"),
        ({"b": call()}, {"finally": ["b"]}, "`finally`, and waits for the end of the run's work: 1 task is not"),
        ({"b": call(cleanup={"of": "a"})}, {}, "It cleans up after another task, and waits for a (ordered)"),
        ({"b": call(delay="5m")}, {}, "the end of its delay of 5 min"),
        ({"c": call(), "b": call(needs=["a", "c"], join="any")}, {}, "one of a (ordered) and c (ordered)"),
        ({"b": call(approve={"timeout": "1h"})}, {}, "without an answer it fails at 13:00"),
        ({"b": {"workflow": "inner", "approve": {"timeout": "1h"}}}, INNER, "until a person approves it"),
        ({"b": {"workflow": "inner", "for_each": THREE}}, INNER, "Its items work for it: 3 of 3 are made"),
        ({"b": call(for_each=SINGLY)}, {}, "its `for_each` has `max_parallel: 1`"),
        ({"b": call(for_each=THREE, group="disk")}, DISK, "taken by b[0] (ordered)"),
        ({"m": call(for_each=THREE, needs=["a"]), "b": FOLLOWS}, {}, "It follows m (waiting) item by item"),
        ({"m": call(for_each=SINGLY), "b": FOLLOWS}, {}, "made with the next item of m"),
    ],
)
async def test_a_task_names_what_holds_it_up(
    rig: Rig, gateway: Gateway, tasks: dict[str, Any], top: dict[str, Any], says: str
) -> None:
    run = begin(rig, {"a": call(), **tasks}, **top)
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    told = await why_of_task(run, "b", gateway)
    assert says in told.why
    assert told in (await why_of_run(run, gateway)).tasks


async def test_a_task_that_repeats_names_its_next_iteration(rig: Rig, caller: Hand, gateway: Gateway) -> None:
    run = begin(rig, {"a": call(repeat={"max": 3, "delay": "1m"})})
    rig.wait(seconds=1)
    finish(rig, caller, "a")
    assert (await why_of_task(run, "a", gateway)).why == "It waits until 12:01:01 UTC for iteration 2 of at most 3."


async def test_a_task_names_the_added_tasks_that_it_waits_for(rig: Rig, caller: Hand, gateway: Gateway) -> None:
    run = begin(rig, {"a": call(adds=True), "b": call(needs=[{"task": "a", "with_added": True}])})
    finish(rig, caller, "a", output={"tasks": {"more": call()}})
    assert "more (" in (await why_of_task(run, "b", gateway)).why


async def test_an_item_that_is_not_made_yet_is_explained_by_its_map(rig: Rig, gateway: Gateway) -> None:
    run = begin(rig, {"a": call(), "m": call(for_each=SINGLY), "whole": call(for_each=THREE)})
    rig.wait(seconds=1)
    told = await why_of_task(run, "m[2]", gateway)
    assert told.why.startswith("m has made no such item yet. Its items work for it: 1 of 3 are made")
    for name in ("a[0]", "whole[3]", "other[0]"):
        with pytest.raises(NotFound):
            await why_of_task(run, name, gateway)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "pause", rig.now)])))
    rig.wait(seconds=1)
    assert "Its run is paused since" in (await why_of_task(run, "m[2]", gateway)).why


async def test_an_ended_run_tells_of_the_intent_that_lets_it_go_on(rig: Rig, caller: Hand, gateway: Gateway) -> None:
    run = begin(rig, {"a": call()})
    finish(rig, caller, "a", code=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    assert (await why_of_run(run, gateway)).why.startswith("It goes on once a scheduler")


async def test_a_map_over_a_file_points_to_its_reader(rig: Rig, caller: Hand, gateway: Gateway) -> None:
    run = begin(rig, {"a": call(), "m": call(for_each={"lines": "names", "made_by": "a"})})
    finish(rig, caller, "a")
    rig.wait(seconds=1)
    assert f"warrener why '{run}/m[]'" in (await why_of_task(run, "m", gateway)).why
    assert "stag" in (await why_of_task(run, "m[]", gateway)).why


def test_the_reader_of_a_map_is_not_counted_as_left_out(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "m": call(for_each={"lines": "names", "made_by": "a"})})
    finish(rig, caller, "a")
    rig.wait(seconds=1)
    assert rig.do(lambda tx: run_detail(tx, find_run(tx, run), 200)).left_out == 0
