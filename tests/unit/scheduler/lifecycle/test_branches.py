"""Branches: which tasks run, are skipped, or make up for others, and how their run ends by that."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.errors import Cause
from warrener.core.run_states import RunState
from warrener.core.task_states import SkipReason, State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest

FAILS = {"needs": [{"task": "a", "on": "failed"}]}


def fail(rig: Rig, caller: Hand, name: str) -> None:
    rig.deliver(caller.report(rig.take_order(name), Outcome.FAILED, cause=Cause.ERROR, message="no"))


def succeed(rig: Rig, caller: Hand, name: str, output: Any = None) -> None:
    rig.deliver(caller.report(rig.take_order(name), output=output))


def test_a_switch_at_the_beginning_sends_the_run_one_way(rig: Rig, caller: Hand) -> None:
    run = rig.submit({
        "kind": {"switch": {"on": "run.owner", "cases": {"me": "mine"}, "default": "theirs"}},
        "mine": call(needs=[{"task": "kind", "case": "mine"}]),
        "theirs": call(needs=[{"task": "kind", "case": "theirs"}]),
        "then": call(needs=["theirs"]),
        "after": call(needs=["mine", "then"], join="none_failed"),
    })  # fmt: skip
    rig.wait(seconds=1)
    assert rig.states(run) == {
        "kind": State.SUCCEEDED, "mine": State.ORDERED, "theirs": State.SKIPPED, "then": State.SKIPPED,
        "after": State.WAITING,
    }  # fmt: skip
    assert (rig.task(run, 2).cause, rig.task(run, 2).message) == (SkipReason.CASE, "kind has chosen mine")
    assert (rig.task(run, 3).cause, rig.task(run, 3).message) == (SkipReason.NEED, "theirs was skipped")
    succeed(rig, caller, "mine")
    succeed(rig, caller, "after")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_switch_decides_by_an_output_and_fails_if_no_case_fits(rig: Rig, caller: Hand) -> None:
    switch = {"switch": {"on": "tasks.a.output", "cases": {"1": "one"}}}
    run = rig.submit({"a": call(), "s": switch, "one": call(needs=[{"task": "s", "case": "one"}])})
    succeed(rig, caller, "a", output=2)
    assert rig.states(run) == {"a": State.SUCCEEDED, "s": State.FAILED, "one": State.UPSTREAM_FAILED}
    assert rig.task(run, 1).message == "task 's': there is no case for the text '2', and it has no default"
    assert rig.run(run).state == RunState.FAILED


def test_a_handler_makes_up_for_a_failure(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"]), "mend": call(**FAILS, recovers=True)})
    fail(rig, caller, "a")
    assert rig.run(run).failed == 1
    succeed(rig, caller, "mend")
    assert rig.states(run) == {"a": State.FAILED, "b": State.UPSTREAM_FAILED, "mend": State.SUCCEEDED}
    assert (rig.run(run).state, rig.run(run).failed) == (RunState.SUCCEEDED, 0)
    assert [(alert.subject, alert.over) for alert in rig.alerts] == [(f"{run}/a", False), (f"{run}/a", True)]


def test_two_handlers_make_up_for_one_failure_once(rig: Rig, caller: Hand) -> None:
    handlers = {name: call(**FAILS, recovers=True) for name in ("mend", "tell")}
    run = rig.submit({"a": call(), "other": call(), **handlers})
    fail(rig, caller, "a")
    fail(rig, caller, "other")
    succeed(rig, caller, "mend")
    succeed(rig, caller, "tell")
    assert (rig.run(run).state, rig.run(run).failed) == (RunState.FAILED, 1)


def test_a_handler_makes_up_for_failures_whichever_ends_first(rig: Rig, caller: Hand) -> None:
    either = [{"task": "a", "on": "failed"}, {"task": "b", "on": "failed"}]
    tasks = {"a": call(), "b": call(), "mend": call(needs=either, join="any", recovers=True)}
    before, together = rig.submit(tasks), rig.submit(tasks, RunRequest(key="again"))
    for run in (before, together):
        orders = {order.task_name: order for order in rig.orders if order.run == run}
        rig.deliver(caller.report(orders["a"], Outcome.FAILED, cause=Cause.ERROR, message="no"))
        mend = caller.report(rig.take_order("mend"))
        last = caller.report(orders["b"], Outcome.FAILED, cause=Cause.ERROR, message="no")
        rig.deliver(mend, last) if run == together else [rig.deliver(one) for one in (mend, last)]
        assert (rig.run(run).state, rig.run(run).failed) == (RunState.SUCCEEDED, 0)


def test_a_handler_that_fails_makes_up_for_nothing(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "mend": call(**FAILS, recovers=True)})
    fail(rig, caller, "a")
    fail(rig, caller, "mend")
    assert (rig.run(run).state, rig.run(run).failed) == (RunState.FAILED, 2)


def test_without_a_failure_its_handler_is_skipped(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "mend": call(**FAILS, recovers=True)})
    succeed(rig, caller, "a")
    assert rig.states(run) == {"a": State.SUCCEEDED, "mend": State.SKIPPED}
    assert rig.task(run, 1).message == "a has succeeded"
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_failure_that_is_allowed_fails_no_run_and_alerts_nobody(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(allow_failure=True), "b": call(needs=["a"]), "c": call(needs=["a"], join="all_done")})
    fail(rig, caller, "a")
    assert rig.states(run) == {"a": State.FAILED, "b": State.UPSTREAM_FAILED, "c": State.ORDERED}
    succeed(rig, caller, "c")
    assert rig.run(run).state == RunState.SUCCEEDED
    assert not rig.alerts


def test_a_condition_decides_once_the_needs_have_ended(rig: Rig, caller: Hand) -> None:
    run = rig.submit({
        "a": call(),
        "small": call(when="tasks.a.output.n < 5", args={"n": "{{ tasks.a.output.n }}"}),
        "large": call(when="tasks.a.output.n >= 5"),
        "never": call(when=False),
    })  # fmt: skip
    succeed(rig, caller, "a", output={"n": 3})
    rig.wait(seconds=1)
    assert rig.states(run) == {
        "a": State.SUCCEEDED, "small": State.ORDERED, "large": State.SKIPPED, "never": State.SKIPPED,
    }  # fmt: skip
    assert rig.task(run, 2).message == "its condition does not hold: tasks.a.output.n >= 5"
    assert rig.take_order("small").body["args"] == {"n": 3}


def test_any_runs_once_however_many_of_its_needs_follow(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(), "first": call(needs=["a", "b"], join="any", retry=1)})
    succeed(rig, caller, "a")
    fail(rig, caller, "first")
    assert rig.task(run, 2).state is State.WAITING
    succeed(rig, caller, "b")  # while it waits for its second try
    assert (rig.task(run, 2).state, rig.task(run, 2).attempt) == (State.WAITING, 1)
    rig.wait(seconds=20)
    assert rig.task(run, 2).attempt == 2


def test_a_retry_opens_what_hangs_on_a_failure_and_fills_it_in_anew(rig: Rig, caller: Hand) -> None:
    run = rig.submit({
        "a": call(), "b": call(),
        "after": call(needs=[{"task": "a", "on": "done"}], args={"it": "{{ tasks.a.state }}"}),
        "mend": call(**FAILS),
    })  # fmt: skip
    succeed(rig, caller, "b")
    fail(rig, caller, "a")
    assert rig.take_order("after").body["args"] == {"it": "failed"}
    succeed(rig, caller, "after")
    succeed(rig, caller, "mend")
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.states(run) == {
        "a": State.ORDERED, "b": State.SUCCEEDED, "after": State.WAITING, "mend": State.WAITING,
    }  # fmt: skip
    succeed(rig, caller, "a")
    assert rig.take_order("after").body["args"] == {"it": "succeeded"}
    succeed(rig, caller, "after")
    assert rig.states(run)["mend"] is State.SKIPPED
    assert rig.run(run).state == RunState.SUCCEEDED
