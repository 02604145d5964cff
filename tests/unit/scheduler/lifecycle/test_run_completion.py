"""The end of a run: closing tasks, failures that halt it, and tasks that wait for time or for people."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, begin, call, finish, job, jobber
from warrener.core.errors import Cause, InvalidWorkflow
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.messages.submissions import CancelRuns
from warrener.workflow.planning.definition import Definition

LAST = {"first": call(), "other": call(), "tidy": call(), "tell": call(needs=["tidy"])}


@pytest.mark.parametrize("code", [0, 3])
def test_closing_tasks_begin_once_all_others_have_ended(rig: Rig, caller: Hand, code: int) -> None:
    run = begin(rig, LAST, **{"finally": ["tidy", "tell"]})
    finish(rig, caller, "first", code=code)
    assert rig.states(run)["tidy"] is State.WAITING
    finish(rig, caller, "other")
    assert rig.states(run)["tidy"] is State.ORDERED
    finish(rig, caller, "tidy")
    finish(rig, caller, "tell")
    assert rig.run(run).state == (RunState.FAILED if code else RunState.SUCCEEDED)
    rig.check()


@pytest.mark.parametrize(("column", "value"), [("section", "{"), ("policy", "broken")])
def test_a_closing_task_whose_row_is_damaged_fails_and_the_run_ends(
    rig: Rig, caller: Hand, column: str, value: str
) -> None:
    run = begin(rig, LAST, **{"finally": ["tidy", "tell"]})
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = '{value}' WHERE n = 2"))
    for name in ("first", "other"):
        finish(rig, caller, name)
    assert rig.states(run)["tidy"] is State.FAILED
    assert (rig.task(run, 2).message or "").startswith("its row in the database is damaged: ")
    if rig.states(run)["tell"] is State.ORDERED:
        finish(rig, caller, "tell")
    assert rig.run(run).state == RunState.FAILED


@pytest.mark.parametrize("column", ["section", "policy"])
@pytest.mark.parametrize("damaged_before", ["first", "other"])
def test_a_repaired_closing_task_is_retried(rig: Rig, caller: Hand, column: str, damaged_before: str) -> None:
    run = begin(rig, {"first": call(), "other": call(), "last": call()}, **{"finally": ["last"]})
    sound = getattr(rig.task(run, 2), column)

    def write(value: str) -> None:
        rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = ? WHERE n = 2", (value,)))

    for name in ("first", "other"):
        if name == damaged_before:
            write("{")
        finish(rig, caller, name)
    write(sound)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    finish(rig, caller, "last")
    assert rig.states(run)["last"] is State.SUCCEEDED
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_closing_tasks_run_after_a_cancel_and_end_with_the_second_one(rig: Rig, caller: Hand) -> None:
    run = begin(rig, LAST, **{"finally": ["tidy", "tell"]})
    for _ in range(2):
        rig.deliver(CancelRuns(owner="me", runs=[run]))
        rig.wait(seconds=1)
        rig.wait(seconds=10)
    assert rig.states(run) == dict.fromkeys(LAST, State.CANCELLED)
    assert rig.run(run).state == RunState.CANCELLED
    assert rig.task(run, 2).attempt == 1
    assert rig.task(run, 3).attempt == 0


@pytest.mark.parametrize("what", ["retry", "skip"])
def test_closing_tasks_end_a_run_anew_that_goes_on(rig: Rig, caller: Hand, what: Any) -> None:
    run = begin(rig, LAST, **{"finally": ["tidy", "tell"]})
    for name, code in {"first": 3, "other": 0, "tidy": 0, "tell": 3}.items():
        finish(rig, caller, name, code=code)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, '{"tasks":["first"]}')])))
    rig.wait(seconds=2)
    if what == "retry":
        assert rig.states(run) == {
            "first": State.ORDERED, "other": State.SUCCEEDED, "tidy": State.WAITING, "tell": State.WAITING,
        }  # fmt: skip
        finish(rig, caller, "first")
    assert (rig.states(run)["tidy"], rig.states(run)["tell"]) == (State.ORDERED, State.WAITING)
    finish(rig, caller, "tidy")
    finish(rig, caller, "tell")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_closing_tasks_run_after_the_cancel_of_a_paused_run(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "tidy": call()}, **{"finally": ["tidy"]})
    for what in ("pause", "cancel"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
        rig.wait(seconds=1)
    rig.wait(seconds=6)
    finish(rig, caller, "tidy")
    assert rig.run(run).state == RunState.CANCELLED


def test_closing_tasks_wait_for_all_others_though_one_of_them_is_skipped(rig: Rig, caller: Hand) -> None:
    tasks = {name: call() for name in ("first", "other", "tidy", "tell")}
    run = begin(rig, tasks, **{"finally": ["tidy", "tell"]})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "skip", rig.now, None, '{"tasks":["tidy"]}')])))
    rig.wait(seconds=2)
    finish(rig, caller, "first")
    assert rig.states(run)["tell"] is State.WAITING
    finish(rig, caller, "other")
    finish(rig, caller, "tell")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_run_that_is_cancelled_as_it_begins_is_closed_all_the_same(rig: Rig, caller: Hand) -> None:
    run = accept(rig, LAST, **{"finally": ["tidy", "tell"]})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=1)
    finish(rig, caller, "tidy")
    finish(rig, caller, "tell")
    assert rig.run(run).state == RunState.CANCELLED


@pytest.mark.parametrize(("code", "state"), [(0, RunState.SUCCEEDED), (3, RunState.FAILED)])
def test_one_closing_task_may_decide_the_outcome(rig: Rig, caller: Hand, code: int, state: RunState) -> None:
    run = begin(rig, {"a": call(), "judge": call(decides=True)}, **{"finally": ["judge"]})
    finish(rig, caller, "a", code=3 - code)
    finish(rig, caller, "judge", code=code)
    assert rig.run(run).state == state


@pytest.mark.parametrize(("rule", "busy"), [("stop", State.SUCCEEDED), ("fail_fast", State.CANCELLED)])
def test_a_failure_halts_a_run_as_it_says(rig: Rig, caller: Hand, rule: str, busy: State) -> None:
    tasks = {"a": call(), "busy": call(), "then": call(needs=["busy"]), "last": call()}
    run = begin(rig, tasks, on_failure=rule, **{"finally": ["last"]})
    finish(rig, caller, "a", code=1)
    rig.wait(seconds=1)
    if rule == "stop":
        finish(rig, caller, "busy")
    rig.wait(seconds=10)
    finish(rig, caller, "last")
    assert rig.states(run) == {"a": State.FAILED, "busy": busy, "then": State.CANCELLED, "last": State.SUCCEEDED}
    assert rig.run(run).state == RunState.FAILED


@pytest.mark.parametrize("is_mended", [True, False])
@pytest.mark.parametrize("slots", [1, 4])
def test_a_failure_halts_nothing_until_it_is_known_whether_a_task_makes_up_for_it(
    rig: Rig, slots: int, is_mended: bool
) -> None:
    caller = Hand("call-a", slots=slots)
    rig.hire(caller)
    tasks = {
        "a": call(priority=9),
        "mend": call(needs=[{"task": "a", "on": "failed"}], recovers=True, priority=8),
        "other": call(priority=1),
        "then": call(needs=["other"]),
    }
    run = begin(rig, tasks, on_failure="stop")
    finish(rig, caller, "a", code=1)
    rig.wait(seconds=1)
    finish(rig, caller, "mend", code=0 if is_mended else 1)
    rig.wait(seconds=1)
    if is_mended:
        finish(rig, caller, "other")
        finish(rig, caller, "then")
        assert rig.run(run).state == RunState.SUCCEEDED
    else:
        assert rig.states(run)["then"] is State.CANCELLED
    rig.check()


def test_a_failure_halts_a_run_again_after_a_retry(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "b": call(delay="1h")}, on_failure="stop")
    for _ in range(2):
        finish(rig, caller, "a", code=1)
        rig.wait(seconds=1)
        assert rig.states(run) == {"a": State.FAILED, "b": State.CANCELLED}
        rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
        rig.wait(seconds=2)


def test_a_run_with_thousands_of_busy_tasks_is_halted(rig: Rig) -> None:
    caller = Hand("call-a", slots=3_000)
    rig.hire(caller)
    tasks = {f"t{n}": call() for n in range(2_100)}
    run = begin(rig, {**tasks, "then": call(needs=["t1"])}, on_failure="stop")
    finish(rig, caller, "t0", code=1)
    rig.wait(seconds=1)
    assert rig.states(run)["then"] is State.CANCELLED
    assert not rig.do(lambda tx: tx.intents.pending(rig.epochs, 1))


@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_an_exit_code_ends_the_whole_run_at_once(rig: Rig, caller: Hand, outcome: str) -> None:
    run = begin(rig, {"a": call(abort_on={"exit": 3, "as": outcome}, retry=5), "b": call(), "c": call(needs=["a"])})
    finish(rig, caller, "a", code=3)
    rig.wait(seconds=1)
    rig.wait(seconds=10)
    assert rig.run(run).state == outcome
    assert rig.states(run)["b"] is State.CANCELLED


@pytest.mark.parametrize("code", [0, 3])
def test_a_retry_forgets_how_an_exit_code_ended_the_run(rig: Rig, caller: Hand, code: int) -> None:
    run = begin(rig, {"a": call(abort_on={"exit": code})})
    finish(rig, caller, "a", code=code)
    rig.wait(seconds=1)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.states(run) == {"a": State.ORDERED}
    finish(rig, caller, "a", code=code)
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    finish(rig, caller, "a", code=3 - code)
    assert rig.run(run).state == (RunState.FAILED if code == 0 else RunState.SUCCEEDED)


def test_a_task_waits_for_its_delay_once(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(), "late": call(needs=["a"], delay="5m", retry={"count": 1, "delay": "1s"})})
    finish(rig, caller, "a")
    rig.wait(minutes=4)
    assert rig.states(run)["late"] is State.WAITING
    rig.wait(minutes=2)
    rig.deliver(caller.beat())
    rig.wait(seconds=1)
    finish(rig, caller, "late", code=1)
    rig.wait(seconds=5)
    assert rig.task(run, 1).attempt == 2


@pytest.mark.parametrize("answer", ["approve", "reject"])
def test_a_task_waits_for_a_person(rig: Rig, caller: Hand, answer: Any) -> None:
    run = begin(rig, {"ship": call(approve=True)})
    rig.wait(seconds=1)
    rig.wait(hours=9)
    assert rig.states(run) == {"ship": State.DEFERRED}
    wish = Wish(run, answer, rig.now, "as agreed", json.dumps({"tasks": ["ship"]}), "token (ana)")
    rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
    rig.wait(seconds=2)
    if answer == "approve":
        rig.deliver(caller.beat())
        rig.wait(seconds=1)
        finish(rig, caller, "ship")
        assert rig.run(run).state == RunState.SUCCEEDED
    else:
        assert rig.task(run).message == "token (ana) rejected it: as agreed"
        assert rig.run(run).state == RunState.FAILED


@pytest.mark.parametrize(
    ("task", "begun"),
    [
        (call(for_each=[1]), "t[0]"),
        ({"switch": {"on": "run.owner", "cases": {"me": "mine"}}}, "then"),
        (call(retry={"count": 1, "delay": 0}), "t"),
    ],
)
def test_every_sort_of_task_waits_for_its_delay_and_then_for_a_person_once(
    rig: Rig, caller: Hand, task: dict[str, Any], begun: str
) -> None:
    run = begin(rig, {"t": {**task, "delay": "5m", "approve": True}, "then": call(needs=["t"])})
    rig.wait(seconds=1)
    assert rig.states(run) == {"t": State.WAITING, "then": State.WAITING}
    rig.wait(minutes=6)
    assert rig.states(run) == {"t": State.DEFERRED, "then": State.WAITING}
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "approve", rig.now, None, '{"tasks":["t"]}')])))
    rig.wait(seconds=2)
    rig.deliver(caller.beat())
    assert rig.states(run)[begun] is State.ORDERED
    if begun == "t":
        finish(rig, caller, "t", code=1)
        rig.wait(seconds=1)
        assert (rig.states(run)["t"], rig.task(run).attempt) == (State.ORDERED, 2)


ASKS = {"approve": {"fields": {"limit": {"type": "integer", "min": 1}, "note": ""}, "timeout": "1h"}}


def test_the_answer_of_a_person_is_the_output(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"ask": ASKS, "then": call(args={"x": "{{ tasks.ask.output.limit }}"})})
    rig.wait(seconds=1)
    assert rig.states(run)["ask"] is State.DEFERRED
    detail = json.dumps({"tasks": ["ask"], "answer": {"limit": 3, "note": ""}})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "approve", rig.now, None, detail)])))
    rig.wait(seconds=1)
    assert rig.take_order("then").body["args"] == {"x": 3}
    rig.check()


def test_without_an_answer_its_fields_have_their_defaults(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"ask": {"approve": {"fields": {"limit": 7}, "timeout": "1m", "default": "approve"}}})
    rig.wait(seconds=1)
    rig.wait(seconds=61)
    assert (rig.run(run).state, rig.task(run).output) == (RunState.SUCCEEDED, '{"limit":7}')


def test_a_question_whose_tries_may_differ_still_has_its_fields(rig: Rig, caller: Hand) -> None:
    ask = {"approve": {"fields": {"limit": 7}, "timeout": "1m", "default": "approve"}, "when": "params.x == 1"}
    run = begin(rig, {"ask": {**ask, "retry": {"count": 1, "change": {"exit:4": {"x": 2}}}}}, params={"x": 1})
    rig.wait(seconds=1)
    rig.wait(seconds=61)
    assert (rig.run(run).state, rig.task(run).output) == (RunState.SUCCEEDED, '{"limit":7}')


@pytest.mark.parametrize(
    ("task", "says"),
    [
        ({**ASKS, **call()}, "tasks.t.approve.fields: the answer is the output of the task, so it has no call"),
        ({"approve": {"fields": {"a": {"type": "tree"}}}}, "tasks.t.approve.fields.a.type"),
        ({"approve": {"fields": {"a": {"type": "integer"}}, "default": "approve"}}, "give it a default"),
        ({"approve": {"fields": 7}}, "expected a mapping"),
        ({**ASKS, "for_each": [1]}, "a person is asked once"),
        ({"approve": True}, "a task has exactly one of"),
    ],
)
def test_what_cannot_be_asked_is_named(task: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow) as told:
        Definition.parse({"workflow": "w", "tasks": {"t": task}})
    assert says in str(told.value)


@pytest.mark.parametrize(("default", "state"), [("approve", State.ORDERED), ("reject", State.FAILED)])
def test_without_an_answer_in_time_the_task_says_what_happens(
    rig: Rig, caller: Hand, default: str, state: State
) -> None:
    run = begin(rig, {"ship": call(approve={"timeout": "1h", "default": default})})
    rig.wait(seconds=1)
    rig.wait(minutes=61)
    rig.deliver(caller.beat())
    rig.wait(seconds=1)
    assert rig.states(run) == {"ship": state}


@pytest.mark.parametrize(
    ("tasks", "says"),
    [
        ({"a": call(), "b": call(needs=["last"]), "last": call()}, "tasks.b: it needs 'last', which begins after"),
        ({"a": call(), "last": call(needs=["a"])}, "tasks.last: it is in finally, and begins once all others"),
        ({"last": call()}, "finally: every task is for the end of the run"),
        ({"a": call(decides=True), "last": call()}, "tasks.a.decides: only a task of finally"),
        ({"a": call(approve={"by": "ana"}), "last": call()}, "tasks.a.approve"),
        ({"a": call()}, "finally[0]: there is no task 'last'"),
    ],
)
def test_what_cannot_close_a_run_is_refused(tasks: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow) as caught:
        Definition.parse({"workflow": "w", "tasks": tasks, "finally": ["last"]})
    assert says in "\n".join(caught.value.problems)


@pytest.mark.parametrize(("last", "top"), [({}, {"finally": ["last"]}), ({"cleanup": {"of": "a"}}, {})])
def test_a_map_may_close_a_cancelled_run(rig: Rig, caller: Hand, last: dict[str, Any], top: dict[str, Any]) -> None:
    run = begin(rig, {"a": call(), "b": call(needs=["a"]), "last": call(for_each=[1, 2], **last)}, **top)
    finish(rig, caller, "a")
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    for _ in range(3):
        rig.wait(seconds=6)
    for n in range(2):
        finish(rig, caller, f"last[{n}]")
    assert (rig.states(run)["last"], rig.run(run).state) == (State.SUCCEEDED, RunState.CANCELLED)
    rig.check()


@pytest.mark.parametrize("crashes", [False, True])
def test_a_clean_up_waits_for_items_that_are_still_being_stopped(rig: Rig, *, crashes: bool) -> None:
    hand = jobber("job-a", slots=2)
    rig.hire(hand, Hand("call-a"))
    run = begin(rig, {"a": call(), "each": job(needs=["a"], for_each=[1, 2]), "last": call(cleanup={"of": "a"})})
    finish(rig, rig.hands["call-a"], "a")
    rig.wait(seconds=1)
    grants = [rig.grant(hand, rig.take_order(f"each[{n}]")) for n in range(2)]
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now, "no")])))
    rig.wait(seconds=1)
    for grant in grants:
        assert (rig.states(run)["each"], rig.states(run)["last"]) == (State.DEFERRED, State.WAITING)
        if crashes:
            rig.crash()
            rig.deliver(hand.beat(*grants), rig.hands["call-a"].beat())
        rig.deliver(hand.report(grant, Outcome.CANCELLED, cause=Cause.CANCELLED))
    assert (rig.states(run)["each"], rig.states(run)["last"]) == (State.CANCELLED, State.ORDERED)
    rig.check()


def test_a_clean_up_that_is_damaged_during_a_cancel_fails_and_the_run_ends(rig: Rig) -> None:
    rig.hire(hand := jobber("job-a"))
    run = begin(rig, {"a": job(), "last": job(cleanup={"of": "a"})})
    grant = rig.grant(hand, rig.take_order("a"))
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=1)
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET policy = 'broken' WHERE n = 1"))
    rig.deliver(hand.report(grant, Outcome.CANCELLED, cause=Cause.CANCELLED))
    assert rig.states(run) == {"a": State.CANCELLED, "last": State.FAILED}
    assert rig.run(run).finished_at is not None
