"""Closing tasks read how their run went."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, in_parts
from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row

READS = {"went": "{{ [run.state, run.failed, run.cancelled, run.aborted, tasks.a.state] }}"}
WELL, BADLY = ["succeeded", 0, 0, False, "succeeded"], ["failed", 1, 0, False, "failed"]
LAST: dict[str, Any] = {"finally": ["last"]}


def change(rig: Rig, run: RunId, tasks: dict[str, Any]) -> None:
    new = Definition.parse({"workflow": "w", "tasks": tasks, **LAST})
    rig.do(lambda tx: tx.write(Changes(definitions=[definition_row(new, rig.now)])))
    wish(rig, run, "change", digest=new.digest)


def told(rig: Rig, caller: Hand, name: str = "last") -> Any:
    """Let a task succeed, and return what it has read."""
    order = rig.take_order(name)
    rig.orders.remove(order)  # nobody takes it for the next one
    rig.deliver(caller.report(order))
    return order.body["args"]["went"]


def wish(rig: Rig, run: RunId, what: Any, **detail: Any) -> None:
    rig.do(
        lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, json.dumps(detail) if detail else None)]))
    )
    rig.wait(seconds=2)
    rig.wait(seconds=1)


@pytest.mark.parametrize("most", [0, 100])
def test_a_closing_task_reads_the_outcome_anew_after_a_retry(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch, most: int
) -> None:
    run = begin(rig, {"a": call(), "last": call(args=READS)}, **LAST)
    finish(rig, caller, "a", code=3)
    assert told(rig, caller) == BADLY
    with in_parts(monkeypatch, most):
        wish(rig, run, "retry")
        if not most:
            rig.grow(run)
        for _ in range(5):
            rig.wait(seconds=1)
    finish(rig, caller, "a")
    assert told(rig, caller) == WELL
    rig.check()


def test_a_closing_task_that_runs_again_alone_reads_the_present_ends(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "last": call(args=READS, decides=True)}, **LAST)
    finish(rig, caller, "a", code=3)
    finish(rig, caller, "last", code=1)
    wish(rig, run, "rerun", tasks=["a"], alone=True)
    finish(rig, caller, "a")
    assert told(rig, caller) == WELL
    wish(rig, run, "rerun", tasks=["last"])
    assert told(rig, caller) == WELL


def test_a_closing_task_reads_a_cancel(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(delay="1h"), "last": call(args=READS)}, **LAST)
    wish(rig, run, "cancel")
    assert told(rig, caller) == ["cancelled", 0, 1, False, "cancelled"]


@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_an_abort_stands_also_when_the_closing_task_runs_again(rig: Rig, caller: Hand, outcome: str) -> None:
    tasks = {"a": call(abort_on={"exit": 3, "as": outcome}), "b": call(delay="1h"), "last": call(args=READS)}
    run = begin(rig, tasks, **LAST)
    finish(rig, caller, "a", code=3)
    rig.wait(seconds=1)
    for _ in range(2):
        assert told(rig, caller) == [outcome, 1, 1, True, "failed"]
        assert rig.run(run).state == outcome
        wish(rig, run, "rerun", tasks=["last"])


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
@pytest.mark.parametrize("closes", [True, False], ids=["finally", "cleanup"])
def test_an_abort_stands_when_its_run_is_changed(rig: Rig, caller: Hand, outcome: str, closes: bool) -> None:
    tasks = {"a": call(abort_on={"exit": 0, "as": outcome}), "b": call(delay="1h")}
    run = begin(rig, {**tasks, "last": call() if closes else call(cleanup={"of": "a"})}, **(LAST if closes else {}))
    finish(rig, caller, "a")
    rig.wait(seconds=1)
    wish(rig, run, "change", priority=9)
    finish(rig, caller, "last")
    assert (rig.run(run).priority, rig.run(run).state) == (9, outcome)


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
def test_an_abort_stands_when_a_task_adds_others_at_that_moment(rig: Rig, caller: Hand, outcome: str) -> None:
    tasks = {"a": call(abort_on={"exit": 0, "as": outcome}), "b": call(adds=True), "last": call(args=READS)}
    run = begin(rig, tasks, **LAST)
    more = {"tasks": {"c": call(delay="1h")}}
    rig.deliver(caller.report(rig.take_order("a")), caller.report(rig.take_order("b"), output=more))
    rig.wait(seconds=1)
    assert told(rig, caller) == [outcome, 0, 1, True, "succeeded"]
    assert rig.run(run).state == outcome


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
@pytest.mark.parametrize("decides", [False, True])
def test_an_abort_stands_when_added_work_is_done_and_the_run_closes_again(
    rig: Rig, caller: Hand, outcome: str, decides: bool
) -> None:
    tasks = {"a": call(abort_on={"exit": 0, "as": outcome}), "tidy": call(cleanup={"of": "a"})}
    tasks["last"] = call(args=READS, decides=decides)
    run = begin(rig, tasks, **LAST)
    finish(rig, caller, "a")
    rig.wait(seconds=1)
    change(rig, run, {**tasks, "c": call()})
    finish(rig, caller, "c")
    finish(rig, caller, "tidy")
    for _ in range(2):
        assert told(rig, caller) == [outcome, 0, 0, True, "succeeded"]
        assert rig.run(run).state == ("succeeded" if decides else outcome)
        wish(rig, run, "rerun", tasks=["last"])


def test_an_abort_is_forgotten_once_the_run_went_on(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"b": call(abort_on={"exit": 0}), "a": call(delay="2s"), "last": call(args=READS)}, **LAST)
    finish(rig, caller, "b")
    rig.wait(seconds=1)
    finish(rig, caller, "last")
    wish(rig, run, "rerun", tasks=["a"])
    rig.wait(seconds=2)
    finish(rig, caller, "a")
    assert told(rig, caller) == WELL
    wish(rig, run, "rerun", tasks=["last"])
    assert told(rig, caller) == WELL


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
@pytest.mark.parametrize("more", [{"repeat": {"max": 3}}, {"adds": True}], ids=["loop", "unfit-output"])
def test_an_abort_stands_however_its_task_ends(rig: Rig, caller: Hand, outcome: str, more: dict[str, Any]) -> None:
    run = begin(rig, {"a": call(abort_on={"exit": 0, "as": outcome}, **more), "last": call(args=READS)}, **LAST)
    rig.wait(seconds=1)
    rig.deliver(caller.report(rig.take_order("a"), output="no tasks"))
    rig.wait(seconds=1)
    first = told(rig, caller)
    wish(rig, run, "rerun", tasks=["last"])
    assert (told(rig, caller), rig.run(run).state) == (first, outcome)


def test_an_abort_stands_when_its_run_gets_a_first_closing_task(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(abort_on={"exit": 0}), "tidy": call(cleanup={"of": "a"})}
    run = begin(rig, tasks)
    finish(rig, caller, "a")
    rig.wait(seconds=1)
    change(rig, run, {**tasks, "c": call(), "last": call()})
    for name in ("c", "tidy", "last"):
        finish(rig, caller, name)
    assert rig.run(run).state == RunState.FAILED


def test_the_abort_of_a_closing_task_stands_until_that_runs_again(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "last": call(), "judge": call(abort_on={"exit": 3, "as": "succeeded"})}
    run = begin(rig, tasks, **{"finally": ["last", "judge"]})
    for name, code in (("a", 1), ("last", 0), ("judge", 3)):
        finish(rig, caller, name, code=code)
    for name, state in (("last", "succeeded"), ("judge", "failed")):
        rig.wait(seconds=1)
        wish(rig, run, "rerun", tasks=[name])
        finish(rig, caller, name)
        assert rig.run(run).state == state


def test_a_task_whose_abort_was_forgotten_can_abort_again(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(abort_on={"exit": 0}), "last": call(args=READS)}, **LAST)
    for again in ("a", "last"):
        finish(rig, caller, "a")
        rig.wait(seconds=1)
        finish(rig, caller, "last")
        wish(rig, run, "rerun", tasks=[again])
    assert told(rig, caller) == ["failed", 0, 0, True, "succeeded"]
    assert rig.run(run).state == RunState.FAILED


def test_the_failure_of_a_closing_task_is_no_part_of_the_outcome(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(args=READS, needs=[{"task": "tidy", "on": "done"}])}
    run = begin(rig, tasks, **{"finally": ["tidy", "last"]})
    finish(rig, caller, "a")
    finish(rig, caller, "tidy", code=1)
    assert told(rig, caller) == WELL
    wish(rig, run, "rerun", tasks=["last"])
    assert told(rig, caller) == WELL


@pytest.mark.parametrize("code", [0, 3])
def test_a_task_that_decides_only_after_a_failure_leaves_a_success_alone(rig: Rig, caller: Hand, code: int) -> None:
    run = begin(rig, {"a": call(), "last": call(when="run.state == 'failed'", decides=True)}, **LAST)
    finish(rig, caller, "a", code=code)
    if code:
        finish(rig, caller, "last")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_closing_map_finds_its_items_anew_by_the_outcome(rig: Rig, caller: Hand) -> None:
    last = call(for_each={"over": "[params.to ~ run.state]"}, args={"went": "{{ item }}"})
    run = begin(rig, {"a": call(), "last": last}, params={"to": "ada: "}, **LAST)
    for code, state in ((3, "failed"), (0, "succeeded")):
        finish(rig, caller, "a", code=code)
        rig.wait(seconds=1)
        assert told(rig, caller, "last[0]") == f"ada: {state}"
        wish(rig, run, "retry")


def test_a_closing_map_that_is_changed_at_work_still_knows_the_outcome(rig: Rig, caller: Hand) -> None:
    each = {"over": [1, 2], "max_parallel": 1}
    run = begin(rig, {"a": call(), "last": call(for_each=each, args=READS)}, **LAST)
    finish(rig, caller, "a", code=3)
    rig.wait(seconds=1)
    tasks = {"a": call(), "last": call(for_each=each, args={"went": "{{ run.state }}"})}
    change(rig, run, tasks)
    assert told(rig, caller, "last[0]") == BADLY
    assert told(rig, caller, "last[1]") == "failed"


@pytest.mark.parametrize(
    ("name", "when", "says"),
    [("a", "run.failed > 0", "run.failed: only a task of finally"), ("last", "tasks.tidy.state == ''", "add 'tidy'")],
)
def test_no_task_reads_what_may_still_change(name: str, when: str, says: str) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(), name: call(when=when)}
    with pytest.raises(InvalidWorkflow, match=says):
        Definition.parse({"workflow": "w", "tasks": tasks, "finally": ["tidy", "last"]})
