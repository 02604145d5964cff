"""What the gateway shows of a run."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call
from warrener.core.task_states import State
from warrener.messages.reports import Outcome
from warrener_services.cli.formatting.runs import show_run
from warrener_services.gateway.queries.runs import find_run, run_detail
from warrener_services.gateway.queries.tasks import group_page


def test_of_a_large_run_the_failed_and_the_running_are_shown_first(rig: Rig) -> None:
    hand = Hand("a", slots=3)
    rig.hire(hand)
    run = rig.submit({f"t{n}": call() for n in range(20)})
    rig.deliver(hand.report(rig.orders[1], Outcome.FAILED))
    whole = rig.do(lambda tx: run_detail(tx, find_run(tx, run)))
    some = rig.do(lambda tx: run_detail(tx, find_run(tx, run), 3))
    none = rig.do(lambda tx: run_detail(tx, find_run(tx, run), 0))
    assert (len(whole.tasks), whole.left_out) == (20, 0)
    assert [task.state for task in some.tasks] == [State.FAILED, State.ORDERED, State.ORDERED]
    assert (some.left_out, none.left_out) == (17, 20)
    assert whole.counts == some.counts == none.counts


def test_groups_are_counted_with_and_without_a_bound(rig: Rig) -> None:
    tasks = {"a": call(group="bound"), "m": call(group="loose", for_each=[1, 2]), "z": call()}
    run = begin(rig, tasks, groups={"bound": {"max": 1}})
    rig.wait(seconds=1)
    groups = rig.do(lambda tx: group_page(tx, run)).groups
    assert {one.name: sum(one.counts.values()) for one in groups} == {"": 5, "bound": 1, "loose": 3, "m": 2}


def test_an_inner_run_names_the_run_that_it_works_for(rig: Rig, capsys: pytest.CaptureFixture[str]) -> None:
    outer = begin(rig, {"a": {"workflow": "in"}}, workflows={"in": {"tasks": {"b": call()}}})
    rig.wait(seconds=1)
    (inner,) = rig.do(lambda tx: tx.runs.children_of(outer))
    for run in (outer, inner):
        show_run(rig.do(lambda tx, run=run: run_detail(tx, find_run(tx, run))))
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines() if "within" in line] == [f"{outer},"]
