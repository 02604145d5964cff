"""Tasks that clean up after another one."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, begin, call, finish
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish

CLUSTER = {
    "make": call(),
    "one": call(needs=["make"]),
    "two": call(needs=["make"]),
    "report": call(needs=["one"]),
    "drop": call(args={"id": "{{ tasks.make.output }}"}, cleanup={"of": "make"}),
}


def wish(rig: Rig, run: RunId, what: Any, detail: str | None = None) -> None:
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, detail)])))
    rig.wait(seconds=1)


def test_a_run_that_is_cancelled_at_once_ends(rig: Rig) -> None:
    run = accept(rig, CLUSTER)
    wish(rig, run, "cancel")
    assert rig.run(run).state == RunState.CANCELLED
    assert rig.states(run)["drop"] is State.SKIPPED
    rig.check()


@pytest.mark.parametrize("code", [0, 3])
def test_a_clean_up_begins_once_everything_that_needs_its_task_has_ended(rig: Rig, caller: Hand, code: int) -> None:
    run = begin(rig, CLUSTER)
    finish(rig, caller, "make")
    finish(rig, caller, "one")
    assert rig.states(run)["drop"] is State.WAITING
    finish(rig, caller, "two", code=code)
    assert (rig.states(run)["drop"], rig.states(run)["report"]) == (State.ORDERED, State.ORDERED)
    finish(rig, caller, "drop")
    finish(rig, caller, "report")
    assert rig.run(run).state == (RunState.FAILED if code else RunState.SUCCEEDED)
    rig.check()


def test_nothing_is_cleaned_up_that_never_began(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "make": call(needs=["a"]), "use": call(needs=["make"]), "drop": call(cleanup={"of": "make"})}
    run = begin(rig, tasks)
    finish(rig, caller, "a", code=1)
    assert (rig.states(run)["drop"], rig.run(run).state) == (State.SKIPPED, RunState.FAILED)
    assert rig.task(run, 3).message == "make has not begun"


def test_a_failed_task_is_cleaned_up_too(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"make": call(), "use": call(needs=["make"]), "drop": call(cleanup={"of": "make"})})
    finish(rig, caller, "make", code=1)
    finish(rig, caller, "drop")
    assert rig.states(run) == {"make": State.FAILED, "use": State.UPSTREAM_FAILED, "drop": State.SUCCEEDED}


def test_a_cancel_cleans_up_and_the_second_one_ends_that(rig: Rig, caller: Hand) -> None:
    run = begin(rig, CLUSTER)
    finish(rig, caller, "make")
    wish(rig, run, "cancel")
    rig.wait(seconds=10)
    assert rig.states(run) == {
        "make": State.SUCCEEDED, "one": State.CANCELLED, "two": State.CANCELLED, "report": State.CANCELLED,
        "drop": State.ORDERED,
    }  # fmt: skip
    wish(rig, run, "cancel", '{"everything":true}')
    rig.wait(seconds=10)
    assert (rig.states(run)["drop"], rig.run(run).state) == (State.CANCELLED, RunState.CANCELLED)
    rig.check()


def test_a_cancel_lets_a_clean_up_go_on_that_a_pause_has_held(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"make": call(), "drop": call(cleanup={"of": "make"})})
    wish(rig, run, "pause")
    finish(rig, caller, "make")
    wish(rig, run, "cancel")
    finish(rig, caller, "drop")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_what_was_cleaned_up_is_made_anew_for_a_retry(rig: Rig, caller: Hand) -> None:
    run = begin(rig, CLUSTER)
    finish(rig, caller, "make")
    finish(rig, caller, "one")
    finish(rig, caller, "two", code=1)
    finish(rig, caller, "drop")
    finish(rig, caller, "report")
    wish(rig, run, "retry")
    for name in ("make", "one", "two", "report", "drop"):
        finish(rig, caller, name)
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_map_behind_what_is_made_anew_begins_with_its_new_list_only(rig: Rig, caller: Hand) -> None:
    tasks = {"make": call(), "use": call(for_each="tasks.make.output"), "drop": call(cleanup={"of": "make"})}
    run = begin(rig, tasks)
    finish(rig, caller, "make", output=[1, 2])
    rig.wait(seconds=1)
    wish(rig, run, "cancel")
    rig.wait(seconds=10)
    finish(rig, caller, "drop")
    assert rig.run(run).state == RunState.CANCELLED
    wish(rig, run, "retry")
    assert rig.states(run)["use[0]"] is State.SKIPPED
    finish(rig, caller, "make", output=[3])
    rig.wait(seconds=1)
    finish(rig, caller, "use[0]")
    finish(rig, caller, "drop")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


# ── one item behind a task that was cleaned up ──────────────────────────────────────────────────────────────────

LOADING = {"db": call(), "drop": call(cleanup={"of": "db"}), "load": call(needs=["db"], for_each=[1, 2])}


def loaded(rig: Rig, caller: Hand, code: int) -> RunId:
    run = begin(rig, LOADING)
    for name in ("db", "load[0]", "load[1]", "drop"):
        finish(rig, caller, name, code=code if name == "load[1]" else 0)
        rig.wait(seconds=1)
    return run


@pytest.mark.parametrize("code", [0, 1])
def test_an_item_runs_again_once_and_only_after_what_was_cleaned_up_is_back(rig: Rig, caller: Hand, code: int) -> None:
    run = loaded(rig, caller, code)
    before = len(rig.orders)
    wish(rig, run, "rerun", '{"tasks": ["load[1]"]}')
    for name in ("db", "load[0]", "load[1]", "drop"):
        finish(rig, caller, name)
        rig.wait(seconds=1)
    assert [order.task_name for order in rig.orders[before:]] == ["db", "load[0]", "load[1]", "drop"]
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_the_skip_of_an_item_is_refused_if_its_map_would_begin_anew(rig: Rig, caller: Hand) -> None:
    run = loaded(rig, caller, 1)
    before = len(rig.orders)
    wish(rig, run, "skip", '{"tasks": ["load[1]"], "succeeded": true}')
    (told,) = rig.do(lambda tx: tx.intents.interventions(run))
    assert "load[1] cannot be skipped alone" in (told.problem or "")
    assert (rig.run(run).state, len(rig.orders)) == (RunState.FAILED, before)
