"""What follows a task that has ended."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.errors import Cause
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.reports import Outcome


def test_outputs_go_into_what_follows(rig: Rig, caller: Hand) -> None:
    run = rig.submit({
        "left": call(), "right": call(),
        "sum": call(args={"x": "{{ tasks.left.output.x }}", "y": "{{ tasks.right.output }}"}),
    })  # fmt: skip
    left, right = rig.take_order("left"), rig.take_order("right")
    rig.deliver(caller.report(left, output={"x": 1}))
    assert rig.states(run)["sum"] is State.WAITING
    rig.deliver(caller.report(right, output=[2]))
    assert rig.take_order("sum").body["args"] == {"x": 1, "y": [2]}
    rig.deliver(caller.report(rig.take_order("sum")))
    assert rig.run(run).state == RunState.SUCCEEDED
    assert rig.told(run) == ["running", "succeeded"]


def test_outputs_of_one_tick_meet(rig: Rig, caller: Hand) -> None:
    rig.submit({"a": call(), "b": call(), "c": call(args={"v": "{{ tasks.a.output + tasks.b.output }}"})})
    rig.deliver(*(caller.report(rig.take_order(name), output=5) for name in "ab"))
    assert rig.take_order("c").body["args"] == {"v": 10}


def test_an_output_that_a_template_cannot_use_fails_the_task(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(args={"x": "{{ tasks.a.output.x }}"}), "c": call(needs=["b"])})
    rig.deliver(caller.report(rig.take_order("a"), output={}))
    assert rig.states(run) == {"a": State.SUCCEEDED, "b": State.FAILED, "c": State.UPSTREAM_FAILED}
    assert rig.task(run, 1).cause == Cause.TEMPLATE
    assert rig.run(run).state == RunState.FAILED


def test_failure_goes_down_all_the_way(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"]), "c": call(needs=["b"]), "d": call()})
    rig.deliver(caller.report(rig.take_order("a"), Outcome.FAILED, cause=Cause.EXIT, message="no\0t so", exit_code=3))
    assert rig.states(run) == {
        "a": State.FAILED, "b": State.UPSTREAM_FAILED, "c": State.UPSTREAM_FAILED, "d": State.ORDERED,
    }  # fmt: skip
    row = rig.task(run, 0)
    assert (row.message, row.exit_code) == ("no�t so", 3)
    assert rig.task(run, 2).message == "it needs a, which has failed"
    assert rig.run(run).state == RunState.RUNNING
    rig.deliver(caller.report(rig.take_order("d")))
    assert rig.run(run).state == RunState.FAILED


def test_a_task_that_is_too_large_with_its_outputs_fails(rig: Rig, caller: Hand) -> None:
    many = [f"t{n}" for n in range(10)]
    joined = {name: f"{{{{ tasks.{name}.output }}}}" for name in many}
    run = rig.submit({**{name: call() for name in many}, "all": call(needs=many, args=joined)})
    for name in many:
        rig.deliver(caller.report(rig.take_order(name), output="x" * 60_000))
    task = rig.task(run, len(many))
    assert (task.state, task.cause) == (State.FAILED, Cause.TEMPLATE)
    assert "pass large data in files" in (task.message or "")
