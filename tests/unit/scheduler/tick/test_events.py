"""Events tell the course of a run in fields that programs can read."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish


def test_failures_and_skips_have_their_causes(rig: Rig, caller: Hand) -> None:
    begin(rig, {"a": call(), "b": call(when="1 > 2"), "c": call(needs=["b"]), "d": call(needs=["a"])})
    rig.wait(seconds=1)
    finish(rig, caller, "a", code=3)
    told = {event.task: (event.cause, event.exit_code) for event in rig.events if event.task}
    assert told == {"a": ("exit", 3), "b": ("when", None), "c": ("need", None), "d": (None, None)}


def test_the_cause_of_an_attempt_is_not_told_of_the_next_one(rig: Rig, caller: Hand) -> None:
    begin(rig, {"a": call(retry={"count": 1, "delay": "1s"})})
    finish(rig, caller, "a", code=3)
    rig.wait(seconds=5)
    rig.deliver(caller.report(rig.grant(caller, rig.take_order("a"))))
    told = [(event.state, event.cause) for event in rig.events if event.task]
    assert told == [("waiting", "exit"), ("running", None), ("succeeded", None)]


def test_an_inner_run_names_the_deferred_task_that_it_works_for(rig: Rig) -> None:
    run = begin(rig, {"a": call(), "b": {"workflow": "inner"}}, workflows={"inner": {"tasks": {"x": call()}}})
    rig.wait(seconds=1)
    assert [(event.parent, event.parent_n) for event in rig.events if not event.task] == [(None, None), (run, 1)]
    assert [(event.n, event.state) for event in rig.events if event.task] == [(1, "deferred")]


def test_a_pause_and_its_end_are_told(rig: Rig) -> None:
    run = begin(rig, {"a": call()})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "pause", rig.now), Wish(run, "resume", rig.now)])))
    rig.wait(seconds=1)
    assert [event.paused for event in rig.events] == [False, True, False]
    assert rig.told(run) == ["running"] * 3
