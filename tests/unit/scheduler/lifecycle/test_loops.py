"""Tasks that run again and again, until a condition holds."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, jobber
from warrener.core.errors import Cause, InvalidWorkflow
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.workflow.planning.definition import Definition

REFINE = call(
    args={"n": "{{ iteration }}", "last": "{{ former | default(0) }}"},
    repeat={"until": "output > 5", "max": 4, "delay": "1s"},
)


def test_a_task_repeats_itself_with_its_last_output_until_a_condition_holds(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"refine": REFINE, "then": call(args={"x": "{{ tasks.refine.output }}"})})
    rig.wait(seconds=1)
    seen = []
    for output in (1, 3, 9):
        seen.append(rig.orders[-1].body["args"])
        finish(rig, caller, "refine", output=output)
        rig.wait(seconds=2)
    assert seen == [{"n": 1, "last": 0}, {"n": 2, "last": 1}, {"n": 3, "last": 3}]
    assert rig.take_order("then").body["args"] == {"x": 9}
    assert (rig.task(run).attempt, rig.states(run)["refine"]) == (3, State.SUCCEEDED)
    rig.check()


def test_a_task_whose_condition_never_holds_fails(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"refine": REFINE})
    rig.wait(seconds=1)
    for _ in range(4):
        finish(rig, caller, "refine", output=0)
        rig.wait(seconds=2)
    assert rig.task(run).message == "after 4 iterations this does not hold: output > 5"
    assert rig.run(run).state == RunState.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.take_order("refine").body["args"] == {"n": 1, "last": 0}


def test_its_condition_is_looked_at_before_the_first_iteration_only_and_again_when_it_is_run_again(
    rig: Rig, caller: Hand
) -> None:
    again = call(when="tasks.a.output == iteration", repeat={"max": 2})
    run = begin(rig, {"a": call(), "again": again})
    finish(rig, caller, "a", output=1)
    for _ in range(2):
        finish(rig, caller, "again")
        rig.wait(seconds=1)
    assert rig.states(run)["again"] is State.SUCCEEDED
    detail = '{"tasks":["a"]}'
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "rerun", rig.now, None, detail)])))
    rig.wait(seconds=2)
    finish(rig, caller, "a", output=0)
    assert rig.states(run)["again"] is State.SKIPPED


def test_without_a_condition_a_task_runs_so_often(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"again": call(repeat={"max": 2})})
    rig.wait(seconds=1)
    finish(rig, caller, "again", output="a")
    rig.wait(seconds=1)
    finish(rig, caller, "again", output="b")
    assert (rig.run(run).state, rig.task(run).output) == (RunState.SUCCEEDED, '"b"')


def test_each_iteration_has_its_own_tries(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"again": call(repeat={"max": 3}, retry={"count": 1, "delay": "1s"})})
    rig.wait(seconds=1)
    for code in (1, 0, 1, 0, 1, 0):
        finish(rig, caller, "again", code=code)
        rig.wait(seconds=3)
    assert (rig.run(run).state, rig.task(run).attempt) == (RunState.SUCCEEDED, 6)


def test_a_person_is_asked_once(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"again": call(repeat={"max": 2}, approve=True)})
    rig.wait(seconds=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "approve", rig.now, None, '{"tasks": ["again"]}')])))
    rig.wait(seconds=1)
    for _ in range(2):
        finish(rig, caller, "again")
        rig.wait(seconds=1)
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_cancelled_task_is_not_done_because_one_iteration_was(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"refine": REFINE})
    rig.wait(seconds=1)
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=1)
    finish(rig, caller, "refine", output=1)
    assert (rig.states(run)["refine"], rig.run(run).state) == (State.CANCELLED, RunState.CANCELLED)
    rig.check()


def test_a_workflow_can_be_repeated(rig: Rig, caller: Hand) -> None:
    outer = {"loop": {"workflow": "step", "repeat": {"max": 5, "until": "output.outputs.go == 'done'"}}}
    run = begin(rig, outer, workflows={"step": {"tasks": {"go": call()}}})
    rig.wait(seconds=1)
    for output in ("more", "done"):
        finish(rig, caller, "go", output=output)
        rig.wait(seconds=1)
    assert (rig.run(run).state, len(rig.all_runs())) == (RunState.SUCCEEDED, 3)
    rig.check()


@pytest.mark.parametrize(
    ("task", "says"),
    [
        (call(repeat={"until": "output"}), "the field 'max' is missing"),
        (
            call(repeat={"max": 2}, for_each=[1]),
            "tasks.t.repeat: it goes with env, stage, job, call and workflow, and not with for_each",
        ),
        (call(repeat={"max": 2, "until": "outptu"}), "outptu"),
        (call(args={"x": "{{ former }}"}), "former"),
    ],
)
def test_what_cannot_repeat_is_refused(task: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow) as told:
        Definition.parse({"workflow": "w", "tasks": {"t": task}})
    assert says in str(told.value)


def test_a_job_that_asks_to_be_continued_has_not_failed(rig: Rig) -> None:
    worker = jobber("job-a")
    rig.hire(worker)
    run, grant = rig.start(worker, job={"argv": ["true"], "checkpoint": {"exit": 85}})
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT, exit_code=85))
    assert (rig.states(run), rig.task(run).tries) == ({"a": State.WAITING}, 0)
    rig.wait(seconds=2)
    assert rig.states(run) == {"a": State.ORDERED}


def test_dispatch_of_a_job_names_its_iteration(rig: Rig) -> None:
    worker = jobber("job-a")
    rig.hire(worker)
    begin(rig, {"step": {"job": {"argv": ["true"]}, "repeat": {"max": 2}, "retry": {"count": 1, "delay": 0}}})
    seen = []
    for code in (1, 0, 0):
        rig.wait(seconds=2)
        seen.append(rig.orders[-1].iteration)
        grant = rig.grant(worker, rig.take_order("step"))
        failure = {"outcome": Outcome.FAILED, "cause": Cause.EXIT} if code else {}
        rig.deliver(worker.report(grant, **failure))
    assert seen == [1, 1, 2]
