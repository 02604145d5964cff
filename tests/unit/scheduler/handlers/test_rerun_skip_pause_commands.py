"""What people do to runs: run tasks again, skip them, pause and resume."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, in_parts
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest, Submit
from warrener_services.scheduler.handlers.polling import LOOK_EVERY

CHAIN = {"a": call(), "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}), "c": call(needs=["b"]), "d": call()}


def ask(rig: Rig, run: RunId, what: What, **detail: Any) -> str | None:
    """Ask, and return the problem that the owner of the run found."""
    wish = Wish(run, what, rig.now, "because", json.dumps(detail), "token (ana)")
    rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
    for _ in range(3):  # a tick for each part of a long run, and one that finds nothing left
        rig.wait(seconds=2)
    found = rig.do(lambda tx: tx.intents.interventions(run))
    assert (found[-1].what, found[-1].who, found[-1].reason) == (what, "token (ana)", "because")
    return found[-1].problem


def end(rig: Rig, caller: Hand, *names: str, output: Any = None) -> None:
    for name in names:
        rig.deliver(caller.report(rig.take_order(name), output=output))


def fail(rig: Rig, caller: Hand, name: str) -> None:
    rig.deliver(caller.report(rig.take_order(name), Outcome.FAILED, cause=Cause.ERROR, message="no"))


def test_a_task_and_all_that_follows_runs_again(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    end(rig, caller, "a", "b", "c", "d", output=1)
    assert ask(rig, run, "rerun", tasks=["a"]) is None
    assert rig.states(run) == {"a": State.ORDERED, "b": State.WAITING, "c": State.WAITING, "d": State.SUCCEEDED}
    end(rig, caller, "a", output=2)
    assert rig.take_order("b").body["args"] == {"x": 2}
    end(rig, caller, "b", "c")
    assert rig.run(run).state == RunState.SUCCEEDED
    first = rig.task(run).ref
    assert [one.ended for one in rig.do(lambda tx: tx.tasks.attempts(first))] == ["succeed"]
    rig.check()


def test_nothing_runs_again_in_a_large_run_before_its_end(
    rig: Rig, caller: Hand, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = rig.submit(CHAIN)
    end(rig, caller, "a", output=1)
    with in_parts(monkeypatch, most=3):
        problems = [ask(rig, run, "rerun", tasks=["a"], cancel=True), ask(rig, run, "skip", tasks=["a"])]
        assert problems[0] == "the run has 4 tasks; those of more than 3 can run again once the run has ended"
        assert problems[1] == "only a task that waits or has failed can be skipped; the state of a is succeeded"
        assert ask(rig, run, "skip", tasks=["c"]) is None, "what has not begun can be passed over"
        fail(rig, caller, "b")
        assert ask(rig, run, "skip", tasks=["b"]) == problems[0]
        end(rig, caller, "d")
        wish = Wish(run, "rerun", rig.now, None, '{"tasks":["a"]}')
        rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
        for _ in range(9):
            rig.wait(seconds=1)
    assert rig.states(run)["a"] is State.ORDERED, "the run has ended"


def test_a_task_alone_runs_again(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    end(rig, caller, "a", "b", "c", "d", output=1)
    assert ask(rig, run, "rerun", tasks=["a"], alone=True) is None
    assert rig.states(run) == {"a": State.ORDERED, "b": State.SUCCEEDED, "c": State.SUCCEEDED, "d": State.SUCCEEDED}
    end(rig, caller, "a")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_task_that_runs_again_alone_is_cleaned_up_and_its_run_is_closed_anew(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "b": call(needs=["a"]), "drop": call(cleanup={"of": "a"}), "last": call()}
    run = begin(rig, tasks, **{"finally": ["last"]})
    end(rig, caller, "a", "b", "drop", "last")
    assert ask(rig, run, "rerun", tasks=["a"], alone=True) is None
    end(rig, caller, "a", "drop", "last")
    assert [order.task_name for order in rig.orders[4:]] == ["a", "drop", "last"]
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_task_that_waits_for_a_person_can_be_skipped(rig: Rig) -> None:
    run = rig.submit({"a": call(approve=True)})
    rig.wait(seconds=1)
    assert ask(rig, run, "skip", tasks=["a"]) is None
    assert rig.states(run) == {"a": State.SKIPPED}


@pytest.mark.parametrize("wrong", ["typo", None, ["yes"]])
def test_a_switch_is_passed_over_with_one_of_its_cases_only(rig: Rig, wrong: Any) -> None:
    switch = {"needs": ["a"], "switch": {"cases": {"false": "yes"}, "default": "no"}}
    run = rig.submit({"a": call(), "s": switch, "b": call(needs=[{"task": "s", "case": "yes"}])})
    assert 'give one of ["no","yes"]' in ask(rig, run, "skip", tasks=["s"], succeeded=True, output=wrong)
    assert ask(rig, run, "skip", tasks=["s"], succeeded=True, output="yes") is None
    assert rig.states(run)["b"] is State.READY


def test_inner_runs_and_maps_that_are_at_work_go_on_when_their_run_stops(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "in": {"workflow": "inner"}, "m": call(for_each=[1, 2]), "z": call(needs=["in"])}
    run = begin(rig, tasks, on_failure="stop", workflows={"inner": {"tasks": {"work": call()}}})
    rig.wait(seconds=1)
    fail(rig, caller, "a")
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    end(rig, caller, "work", "m[0]", "m[1]")
    assert [rig.states(run)[name] for name in ("in", "m", "z")] == [State.SUCCEEDED, State.SUCCEEDED, State.CANCELLED]
    assert rig.run(run).state == RunState.FAILED


def test_nothing_runs_twice_at_once_unless_it_is_cancelled_first(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    end(rig, caller, "a", output=1)
    assert ask(rig, run, "rerun", tasks=["a"]) == (
        "b is ordered, and would run twice; wait for its end, or stop it first with `--cancel`"
    )
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks":["a"],"cancel":true}')])))
    rig.wait(seconds=2)
    assert rig.states(run)["b"] is State.CANCELLING
    assert rig.engine.book.look_at == rig.now + LOOK_EVERY, "it waits without a pause"
    rig.wait(seconds=10)
    rig.wait(seconds=2)
    assert rig.states(run) == {"a": State.ORDERED, "b": State.WAITING, "c": State.WAITING, "d": State.ORDERED}
    end(rig, caller, "a", "b", "c", "d")
    assert (rig.run(run).state, rig.run(run).cancelled) == (RunState.SUCCEEDED, 0)
    rig.check()


def test_a_task_ends_in_the_tick_that_runs_it_again(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    wishes = [Wish(run, "skip", rig.now, None, '{"tasks":["b"]}'), Wish(run, "rerun", rig.now, None, '{"tasks":["a"]}')]
    rig.do(lambda tx: tx.write(Changes(wanted=wishes)))
    rig.now += timedelta(seconds=2)
    fail(rig, caller, "a")
    assert rig.states(run) == {"a": State.ORDERED, "b": State.WAITING, "c": State.WAITING, "d": State.ORDERED}
    end(rig, caller, "a", "b", "c", "d")
    assert (rig.run(run).state, rig.run(run).failed) == (RunState.SUCCEEDED, 0)


def test_a_task_that_waits_for_a_person_asks_again(rig: Rig) -> None:
    run = rig.submit({"ship": call(approve=True)})
    rig.wait(seconds=1)
    assert ask(rig, run, "rerun", tasks=["ship"]) is None
    assert (rig.states(run)["ship"], rig.task(run).attempt) == (State.DEFERRED, 0)


def test_a_failure_is_not_skipped_while_its_handler_is_at_work(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "mend": call(needs=[{"task": "a", "on": "failed"}])})
    fail(rig, caller, "a")
    assert ask(rig, run, "skip", tasks=["a"]) == "mend is ordered, and would run twice; wait for its end"


def test_a_map_that_runs_again_begins_no_more_items_first(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"each": call(for_each={"over": [*range(9)], "max_parallel": 1}, args={"x": "{{ item }}"})})
    rig.wait(seconds=1)
    end(rig, caller, "each[0]")
    assert ask(rig, run, "rerun", tasks=["each"]) == (
        "each is deferred, and would run twice; wait for its end, or stop it first with `--cancel`"
    )
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, '{"tasks":["each"],"cancel":true}')])))
    for _ in range(3):
        rig.wait(seconds=6)
    rig.deliver(caller.beat())
    assert rig.run(run).tasks == 3
    end(rig, caller, *(f"each[{n}]" for n in range(9)))
    assert (rig.run(run).state, rig.run(run).tasks) == (RunState.SUCCEEDED, 10)


def test_what_runs_again_waits_for_a_need_that_is_still_being_cancelled(rig: Rig, caller: Hand) -> None:
    tasks = {"a": call(), "b": call(needs=["a"]), "x": call()}
    workflow = {"workflow": "w", "tasks": tasks, "on_failure": "fail_fast"}
    accepted = rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results[0].run
    assert accepted is not None
    fail(rig, caller, "x")
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(accepted, "rerun", rig.now)])))
    rig.wait(seconds=1)
    assert (rig.states(accepted)["a"], rig.states(accepted)["b"]) == (State.CANCELLING, State.CANCELLED)
    for _ in range(4):
        rig.wait(seconds=5)
    end(rig, caller, "a", "b", "x")
    assert rig.run(accepted).state == RunState.SUCCEEDED
    rig.check()


CHAIN_OF_MAPS = {
    "m": call(for_each=[1, 2]),
    "n": call(needs=[{"task": "m", "each": True}]),
    "z": call(needs=["m", "n"]),
}


def test_the_map_of_an_item_that_runs_again_ends_anew(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN_OF_MAPS)
    rig.wait(seconds=1)
    fail(rig, caller, "m[0]")
    end(rig, caller, "m[1]", "n[1]")
    assert rig.run(run).state == RunState.FAILED
    assert ask(rig, run, "rerun", tasks=["m[0]"]) is None
    end(rig, caller, "m[0]", "n[0]", "z")
    assert (rig.states(run)["m"], rig.run(run).state) == (State.SUCCEEDED, RunState.SUCCEEDED)
    assert ask(rig, run, "rerun", tasks=["m[1]"]) is None
    assert (rig.states(run)["m[0]"], rig.states(run)["n[0]"]) == (State.SUCCEEDED, State.SUCCEEDED)
    end(rig, caller, "m[1]", "n[1]")
    assert rig.states(run)["z"] is State.ORDERED
    end(rig, caller, "z")
    rig.check()


def test_an_item_runs_again_alone_and_its_map_is_counted_anew(rig: Rig, caller: Hand) -> None:
    run = rig.submit({**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2, 3], "tolerate": 1})})
    rig.wait(seconds=1)
    fail(rig, caller, "m[0]")
    fail(rig, caller, "m[1]")
    end(rig, caller, "m[2]", "n[2]")
    assert (rig.states(run)["m"], rig.run(run).state) == (State.FAILED, RunState.FAILED)
    assert ask(rig, run, "rerun", tasks=["m[0]"], alone=True) is None
    end(rig, caller, "m[0]")
    states = rig.states(run)
    assert (states["m"], states["m[1]"], states["z"]) == (State.SUCCEEDED, State.FAILED, State.UPSTREAM_FAILED)
    rig.check()


def test_a_skipped_item_counts_for_its_map(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN_OF_MAPS)
    rig.wait(seconds=1)
    fail(rig, caller, "m[0]")
    end(rig, caller, "m[1]", "n[1]")
    assert ask(rig, run, "skip", tasks=["m[0]"], succeeded=True, output=5) is None
    end(rig, caller, "n[0]", "z")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_an_item_that_runs_again_with_what_was_cleaned_up_counts_once(rig: Rig, caller: Hand) -> None:
    run = rig.submit({
        "m": call(for_each=[1], when="item > 1"), "n": call(needs=[{"task": "m", "each": True}]),
        "after": call(needs=["m"]), "drop": call(cleanup={"of": "after"}), "clean": call(cleanup={"of": "m"}),
        "bad": call(),
    })  # fmt: skip
    for again in (True, False):
        rig.wait(seconds=1)
        end(rig, caller, "after")
        if again:
            fail(rig, caller, "bad")
        end(rig, caller, "drop", "clean")
        assert rig.run(run).state == RunState.FAILED
        if again:
            assert ask(rig, run, "rerun", tasks=["n[0]"]) is None
    rig.check()


@pytest.mark.parametrize(("detail", "then"), [({}, State.SKIPPED), ({"succeeded": True, "output": 7}, State.FAILED)])
def test_what_follows_the_items_of_a_map_that_is_skipped_has_none(
    rig: Rig, caller: Hand, detail: dict[str, Any], then: State
) -> None:
    run = rig.submit(
        {**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2], "max_parallel": 1, "on_failure": "fail_fast"})}
    )
    rig.wait(seconds=1)
    fail(rig, caller, "m[0]")
    assert ask(rig, run, "skip", tasks=["m"], **detail) is None
    assert rig.states(run)["n"] is then
    assert ask(rig, run, "rerun", tasks=["m[0]"]) == "m does not have m[0] any more; run m again"
    assert ask(rig, run, "rerun", tasks=["m"]) is None
    end(rig, caller, "m[0]", "m[1]", "n[0]", "n[1]", "z")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_wish_that_fits_no_more_is_kept_with_its_reason(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    end(rig, caller, "a")
    assert ask(rig, run, "rerun") == "no task of it failed; name the tasks to run again, as with `--from TASK`"
    assert ask(rig, run, "rerun", tasks=["x"]) == "it has no task x"
    assert (
        ask(rig, run, "skip", tasks=["a"])
        == "only a task that waits or has failed can be skipped; the state of a is succeeded"
    )


def test_a_failed_task_is_skipped_as_if_it_had_succeeded(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    fail(rig, caller, "a")
    end(rig, caller, "d")
    assert rig.run(run).state == RunState.FAILED
    assert ask(rig, run, "skip", tasks=["a"], succeeded=True, output=[7]) is None
    assert rig.take_order("b").body["args"] == {"x": [7]}
    end(rig, caller, "b", "c")
    assert (rig.run(run).state, rig.run(run).failed) == (RunState.SUCCEEDED, 0)
    rig.check()


def test_a_waiting_task_is_skipped_with_what_needs_it(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    assert ask(rig, run, "skip", tasks=["b"]) is None
    assert rig.states(run) == {"a": State.ORDERED, "b": State.SKIPPED, "c": State.SKIPPED, "d": State.ORDERED}
    end(rig, caller, "a", "d")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_paused_run_begins_nothing_new_and_goes_on_where_it_was(rig: Rig, caller: Hand) -> None:
    run = rig.submit({**CHAIN, "each": call(for_each={"over": [1, 2], "max_parallel": 1})})
    rig.wait(seconds=1)
    assert ask(rig, run, "pause") is None
    end(rig, caller, "a", "each[0]")
    rig.crash()
    rig.deliver(caller.beat())
    rig.wait(seconds=1)
    assert rig.states(run) == {
        "a": State.SUCCEEDED, "b": State.WAITING, "c": State.WAITING, "d": State.ORDERED, "each": State.DEFERRED,
        "each[0]": State.SUCCEEDED,
    }  # fmt: skip
    assert ask(rig, run, "resume") is None
    end(rig, caller, "b", "c", "d", "each[1]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_ready_tasks_of_a_paused_run_leave_their_line(rig: Rig) -> None:
    run = rig.submit({f"t{n}": call() for n in range(3_000)})
    assert ask(rig, run, "pause") is None
    assert set(rig.states(run).values()) == {State.WAITING}
    assert ask(rig, run, "resume") is None
    assert set(rig.states(run).values()) == {State.READY}
    rig.check()


def test_what_waits_for_a_person_still_does_so_when_it_is_to_run_again(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(approve=True)})
    rig.wait(seconds=1)
    assert ask(rig, run, "rerun", tasks=["a"]) is None
    assert rig.states(run) == {"a": State.DEFERRED}
    assert ask(rig, run, "approve", tasks=["a"]) is None
    end(rig, caller, "a")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_task_is_not_skipped_while_something_behind_it_is_at_work(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(needs=[{"task": "a", "on": "failed"}])})
    fail(rig, caller, "a")
    assert ask(rig, run, "skip", tasks=["a"]) == "b is ordered, and would run twice; wait for its end"
    end(rig, caller, "b")


def test_a_task_that_was_cancelled_a_moment_ago_runs_again_and_is_counted_once(rig: Rig, caller: Hand) -> None:
    workflow = {
        "workflow": "w",
        "on_failure": "stop",
        "tasks": {"a": call(), "b": call(delay="1h"), "c": call(delay="1h")},
    }
    (accepted,) = rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results
    run = accepted.run
    assert run is not None
    rig.wait(seconds=1)
    fail(rig, caller, "a")
    assert ask(rig, run, "rerun", tasks=["b"]) is None
    assert rig.states(run) == {"a": State.FAILED, "b": State.WAITING, "c": State.CANCELLED}
    rig.check()


def test_a_pause_that_ends_at_once_holds_nothing(rig: Rig) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"])})
    for what in ("pause", "resume"):
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
    rig.wait(seconds=1)
    rig.hire(Hand("call-a", slots=4))
    rig.wait(seconds=1)
    assert rig.states(run)["a"] is State.ORDERED


def test_an_item_that_begins_between_a_pause_and_its_end_goes_on(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"each": call(for_each={"over": [1, 2, 3], "max_parallel": 1}, args={"x": "{{ item }}"})})
    rig.wait(seconds=1)
    for what in ("rerun", "pause", "resume"):  # the first one looks at what has ended, and lets the next item begin
        rig.do(lambda tx, what=what: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
    rig.now += timedelta(seconds=2)  # the scheduler sees them together with the report
    end(rig, caller, "each[0]")
    rig.wait(seconds=1)
    end(rig, caller, "each[1]", "each[2]")
    assert rig.run(run).state == RunState.SUCCEEDED
    rig.check()


def test_a_held_task_whose_row_is_damaged_fails(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    assert ask(rig, run, "pause") is None
    end(rig, caller, "a", "d")
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET section = '{' WHERE n = 1"))
    assert ask(rig, run, "resume") is None
    assert rig.run(run).state == RunState.FAILED


def test_a_name_that_no_store_keeps_stops_no_scheduler(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    assert ask(rig, run, "rerun", tasks=["\ud800\0"]) == "it has no task ?\N{REPLACEMENT CHARACTER}"
    end(rig, caller, "a")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_cancel_reaches_what_runs_again_since_this_moment(rig: Rig, caller: Hand) -> None:
    run = rig.submit(CHAIN)
    fail(rig, caller, "a")
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now) for what in ("rerun", "cancel")])))
    for _ in range(3):
        rig.wait(seconds=6)
    assert rig.run(run).state == RunState.CANCELLED
    rig.check()


def recovered(rig: Rig, caller: Hand, join: str) -> RunId:
    """Play a run in which a failure is made up for, and a join runs behind it; an unrelated task fails."""
    tasks = {
        "a": call(), "handler": call(needs=[{"task": "a", "on": "failed"}], recovers=True), "next": call(needs=["a"]),
        "publish": call(needs=["next", "handler"], join=join), "other": call(),
    }  # fmt: skip
    run = rig.submit(tasks)
    fail(rig, caller, "a")
    end(rig, caller, "handler", "publish")
    fail(rig, caller, "other")
    return run


@pytest.mark.parametrize("what", ["retry", "rerun"])
@pytest.mark.parametrize("join", ["any", "all_done"])
def test_a_join_behind_a_recovered_failure_does_not_run_again(rig: Rig, caller: Hand, join: str, what: What) -> None:
    run = recovered(rig, caller, join)
    before = len(rig.orders)
    assert ask(rig, run, what) is None
    end(rig, caller, "other")
    assert [order.task_name for order in rig.orders[before:]] == ["other"]
    assert rig.run(run).state == RunState.SUCCEEDED
    assert "no task of it failed" in (ask(rig, run, "rerun") or "")


def test_a_task_that_was_not_reached_runs_once_its_need_was_mended_alone(rig: Rig, caller: Hand) -> None:
    run = recovered(rig, caller, "any")
    assert ask(rig, run, "rerun", tasks=["a"], alone=True) is None
    end(rig, caller, "a")
    assert ask(rig, run, "rerun") is None
    assert rig.states(run)["next"] is State.ORDERED


@pytest.mark.parametrize("cancel", [False, True])
def test_a_task_does_not_run_again_alone_while_one_behind_it_is_at_work(rig: Rig, caller: Hand, cancel: bool) -> None:
    run = rig.submit(CHAIN)
    end(rig, caller, "a")
    assert (ask(rig, run, "rerun", tasks=["a"], alone=True, cancel=cancel) or "").startswith("b is ordered, and comes")
    assert rig.states(run)["a"] is State.SUCCEEDED
