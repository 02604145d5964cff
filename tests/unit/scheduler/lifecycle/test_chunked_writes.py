"""Large runs that have ended and go on: in parts, with the same end as a small one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import timedelta
from random import Random
from typing import Any

import pytest

from tests.support.sampling import case_count, some
from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, in_parts
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.submissions import CancelRuns
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.lifecycle import chunked_writes
from warrener_services.scheduler.state.large_runs import ReopenedPart
from warrener_services.scheduler.state.validation import set_aside

TASKS = {
    "a": call(),
    "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}),
    "c": call(needs=["a"], retry={"count": 1, "delay": "1s"}),
    "mend": call(needs=[{"task": "c", "on": "failed"}], recovers=True),
    "d": call(needs=["b", "c"], join="any"),
    "each": call(needs=["a"], for_each={"over": [1, 2, 3], "tolerate": 1}, args={"x": "{{ item }}"}),
    "then": call(needs=["each", "d"]),
    "make": call(),
    "drop": call(cleanup={"of": "make"}),
    "choice": {"switch": {"on": "tasks.make.output", "cases": {"1": "yes"}, "default": "no"}},
    "yes": call(needs=[{"task": "choice", "case": "yes"}]),
    "maybe": call(needs=["make"], when="tasks.make.output == 2"),
    "tell": call(),
}


def wish(rig: Rig, run: RunId, what: What, detail: Mapping[str, Any]) -> None:
    wanted = Wish(run, what, rig.now, None, json.dumps(detail))
    rig.do(lambda tx: tx.write(Changes(wanted=[wanted])))


def work(rig: Rig, caller: Hand, run: RunId, seed: int) -> None:
    """Do what is ordered until the run is over; the seed and the name of a task decide how it ends."""
    for _ in range(80):
        rig.wait(seconds=2)
        for name in [name for name, state in rig.states(run).items() if state is State.ORDERED]:
            chance = Random(f"{seed} {name}")
            finish(rig, caller, name, code=chance.random() < 0.3, output=chance.randrange(3))
        if rig.run(run).state in FINAL:
            return
    raise AssertionError(f"the run does not end: {rig.states(run)}")


def ended(rig: Rig, caller: Hand, seed: int) -> RunId:
    run = begin(rig, TASKS, **{"finally": ["tell"]})
    work(rig, caller, run, seed)
    return run


def go_on(rig: Rig, run: RunId, crash_at: int | None = None) -> int:
    """Tick until nothing is wanted of the run any more, and return how often; lose the memory at one of these ticks."""
    for tick in range(100):
        if tick == crash_at:
            hands = list(rig.hands.values())
            rig.crash()
            rig.hire(*hands)
        rig.wait(seconds=0 if tick else 1)
        if not rig.do(lambda tx: tx.intents.pending(rig.epochs, 9)):
            return tick
    raise AssertionError("the run does not go on")


def picture(rig: Rig, run: RunId) -> dict[str, Any]:
    """Return what is there of a run, without moments."""
    rows = {
        row.name: (row.state, row.unmet, row.joined, row.excused, row.attempt, row.output, row.cause, row.message)
        for row in rig.do(lambda tx: tx.tasks.of_run(run))
    }
    row = rig.run(run)
    counts = row.state, row.tasks, row.unfinished, row.failed, row.cancelled, row.closing, row.outcome, row.paused_at
    return {**rows, "": counts}


WISHES: list[tuple[What, dict[str, Any]]] = [
    ("retry", {}), ("rerun", {}), ("rerun", {"tasks": ["a"]}), ("rerun", {"tasks": ["each", "make"]}),
    ("rerun", {"tasks": ["b"], "alone": True}), ("rerun", {"tasks": ["tell"]}), ("rerun", {"tasks": ["each[1]"]}),
    ("skip", {"tasks": ["a"]}), ("skip", {"tasks": ["c"], "succeeded": True, "output": 1}),
]  # fmt: skip


@pytest.mark.parametrize("seed", some(range(400), case_count(40)))
def test_a_run_goes_on_in_parts_as_it_would_at_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = Random(seed)
    what, detail = chance.choice(WISHES)
    found = []
    for is_large in (False, True):
        rig, caller = Rig(seed=seed), Hand("caller", slots=99)
        rig.hire(caller)
        run = ended(rig, caller, seed)
        wish(rig, run, what, detail)
        if is_large:
            with in_parts(monkeypatch):
                assert go_on(rig, run, chance.choice((None, 1, 2, 3, 5, 8))) > 0
        else:
            assert go_on(rig, run) == 0
        alerts = {(alert.kind, alert.subject.partition("/")[2], alert.over) for alert in rig.alerts}
        found.append({**picture(rig, run), "alerts": alerts})
        if rig.run(run).state == RunState.RUNNING:
            work(rig, caller, run, seed + 1)
        rig.wait(seconds=2)
        rig.check()
        found[-1]["end"] = picture(rig, run)
    assert found[1] == found[0], (what, detail)


def test_no_part_has_much_more_than_its_bytes(rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch) -> None:
    long = call(needs=["a"], args={"x": "x" * 400})
    run = begin(rig, {"a": call(), **{f"b{n}": long for n in range(9)}})
    finish(rig, caller, "a", code=1)
    wish(rig, run, "retry", {})
    monkeypatch.setattr(commands, "LARGE_TASKS", 0)
    monkeypatch.setattr(chunked_writes, "PART_BYTES", 1_000)
    rig.wait(seconds=1)
    parts = [part.changes.tasks for part in rig.engine.book.growths[run].parts if isinstance(part, ReopenedPart)]
    assert sum(map(len, parts)) == 10
    assert max(sum(len(change.row.section) for change in part) for part in parts) < 1_500


INNER = {"w": call(), "v": call(needs=["w"]), "x": call()}


def begin_within(rig: Rig, caller: Hand) -> tuple[RunId, RunId]:
    """Begin a run whose only task has an inner one; it has failed, and both with it."""
    run = begin(rig, {"i": {"workflow": "in"}}, workflows={"in": {"tasks": INNER}})
    rig.wait(seconds=1)
    finish(rig, caller, "w", code=1)
    finish(rig, caller, "x")
    child = rig.do(lambda tx: tx.runs.child_of(TaskRef(run, 0)))
    assert child is not None
    assert (rig.run(run).state, rig.run(child.id).state) == (RunState.FAILED, RunState.FAILED)
    return run, child.id


@pytest.mark.parametrize("ticks", range(5))
@pytest.mark.parametrize("is_large", [False, True])
def test_a_cancel_and_a_pause_reach_an_inner_run_that_is_about_to_go_on(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch, ticks: int, *, is_large: bool
) -> None:
    run, child = begin_within(rig, caller)
    with in_parts(monkeypatch, 1 if is_large else 99):  # the outer one has one task
        for what in ("pause", "resume", "cancel"):
            wish(rig, run, "retry" if what == "pause" else what, {})
            for _ in range(ticks if what == "pause" else 0):
                rig.wait(seconds=1)
            if what == "pause":
                wish(rig, run, what, {})
            for _ in range(12):
                rig.wait(seconds=1)
            found = rig.run(run).paused_at, rig.run(child).paused_at
            assert all(found) if what == "pause" else not any(found)
    rig.wait(seconds=9)
    assert (rig.run(run).state, rig.run(child).state) == (RunState.CANCELLED, RunState.CANCELLED)
    rig.check()


@pytest.mark.parametrize("ticks", range(5))
@pytest.mark.parametrize("is_large", [False, True])
def test_a_task_that_is_cancelled_takes_along_the_inner_run_that_is_about_to_go_on(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch, ticks: int, *, is_large: bool
) -> None:
    run, child = begin_within(rig, caller)
    with in_parts(monkeypatch, 1 if is_large else 99):
        wish(rig, run, "retry", {})
        for _ in range(ticks):
            rig.wait(seconds=1)
        wish(rig, run, "cancel", {})
        for _ in range(20):
            rig.wait(seconds=1)
    assert (rig.run(run).state, rig.run(child).state) == (RunState.CANCELLED, RunState.CANCELLED)
    rig.check()


@pytest.mark.parametrize("is_large", [False, True])
def test_a_run_that_ended_while_it_was_paused_goes_on(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch, *, is_large: bool
) -> None:
    run = begin(rig, {"a": call()})
    wish(rig, run, "pause", {})
    rig.wait(seconds=1)
    finish(rig, caller, "a", code=1)
    assert (rig.run(run).state, rig.run(run).paused_at) == (RunState.FAILED, None)
    wish(rig, run, "retry", {})
    with in_parts(monkeypatch, 0 if is_large else 99):
        go_on(rig, run)
    rig.wait(seconds=1)
    assert rig.states(run) == {"a": State.ORDERED}


def test_a_run_that_goes_on_in_parts_can_be_cancelled_meanwhile(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = ended(rig, caller, 1)
    wish(rig, run, "rerun", {"tasks": ["a", "make"]})
    with in_parts(monkeypatch):
        rig.wait(seconds=1)
        assert (rig.run(run).state in FINAL, rig.run(run).reopens) == (True, True)
        rig.deliver(CancelRuns(owner="me", runs=[run], reason="no"))
        go_on(rig, run)
    work(rig, caller, run, 1)
    assert (rig.run(run).state, rig.run(run).reopens) == (RunState.CANCELLED, False)


def test_a_run_that_goes_on_in_parts_does_not_leave_the_store(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, later = ended(rig, caller, 1), rig.now + timedelta(days=99)
    shard = rig.run(run).shard
    old = rig.do(lambda tx: tx.past.find(shard, later, 999))
    assert {row.run for row in old} == {run}
    wish(rig, run, "rerun", {"tasks": ["a", "make"]})
    with in_parts(monkeypatch):
        rig.wait(seconds=1)
        while rig.run(run).state in FINAL:
            assert not rig.do(lambda tx: tx.past.find(shard, later, 999))
            rig.do(lambda tx: tx.past.drop(old, later))  # what was found before the wish
            rig.wait(seconds=0)
    work(rig, caller, run, 2)
    rig.check()


def end_early(rig: Rig, run: RunId) -> None:
    """Let the process die that thinks a run through."""
    intent = rig.engine.book.growths.pop(run).intent
    assert intent is not None
    set_aside(rig.engine.book, (run, intent.id), "no memory", rig.now)


def test_a_cancel_withdraws_what_cannot_be_thought_through(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = ended(rig, caller, 1)
    before = picture(rig, run)

    monkeypatch.setattr(rig, "grow", lambda run: end_early(rig, run))
    with in_parts(monkeypatch):
        wish(rig, run, "rerun", {"tasks": ["a"]})
        rig.wait(seconds=1)
        assert rig.run(run).reopens
        wish(rig, run, "cancel", {})
        rig.wait(seconds=1)
        rig.wait(minutes=2)
    assert picture(rig, run) == before
    told = [(one.what, one.problem) for one in rig.do(lambda tx: tx.intents.interventions(run))]
    assert told == [("rerun", "the run was cancelled before it could go on"), ("cancel", None)]


def test_a_cancel_ends_the_tasks_that_the_first_parts_have_opened(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = ended(rig, caller, 1)
    before = rig.states(run)
    monkeypatch.setattr(commands, "AT_ONCE", 2)
    with in_parts(monkeypatch):
        wish(rig, run, "rerun", {"tasks": ["a"]})
        for _ in range(4):
            rig.wait(seconds=1)
        opened = {name for name, state in rig.states(run).items() if state is State.WAITING}
        assert len(opened) == 3
        end_early(rig, run)
        wish(rig, run, "cancel", {})
        go_on(rig, run)
        assert rig.states(run) == {**before, **dict.fromkeys(opened, State.CANCELLED)}
        assert (rig.run(run).state in FINAL, rig.run(run).reopens) == (True, False)
        wish(rig, run, "retry", {})
        go_on(rig, run)
    work(rig, caller, run, 2)
    rig.check()
