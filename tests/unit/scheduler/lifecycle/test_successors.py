"""Tests for what happens to downstream tasks when a task finishes."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState


def test_outputs_are_passed_to_downstream_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({
        "left": call(), "right": call(),
        "sum": call(args={"x": "{{ tasks.left.output.x }}", "y": "{{ tasks.right.output }}"}),
    })  # fmt: skip
    left, right = harness.last_dispatch("left"), harness.last_dispatch("right")
    harness.deliver(call_worker.report(left, output={"x": 1}))
    assert harness.get_states(run)["sum"] is TaskState.WAITING
    harness.deliver(call_worker.report(right, output=[2]))
    assert harness.last_dispatch("sum").body["args"] == {"x": 1, "y": [2]}
    harness.deliver(call_worker.report(harness.last_dispatch("sum")))
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert harness.list_published_states(run) == ["running", "succeeded"]


def test_outputs_reported_in_same_tick_are_combined(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    harness.submit({"a": call(), "b": call(), "c": call(args={"v": "{{ tasks.a.output + tasks.b.output }}"})})
    harness.deliver(*(call_worker.report(harness.last_dispatch(name), output=5) for name in "ab"))
    assert harness.last_dispatch("c").body["args"] == {"v": 10}


def test_output_that_template_cannot_use_fails_downstream_task(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "b": call(args={"x": "{{ tasks.a.output.x }}"}), "c": call(needs=["b"])})
    harness.deliver(call_worker.report(harness.last_dispatch("a"), output={}))
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "b": TaskState.FAILED, "c": TaskState.UPSTREAM_FAILED}
    assert harness.get_task(run, 1).cause == FailureCause.TEMPLATE
    assert harness.get_run(run).state == RunState.FAILED


def test_failure_propagates_to_all_downstream_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"]), "c": call(needs=["b"]), "d": call()})
    harness.deliver(
        call_worker.report(
            harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.EXIT, message="no\0t so", exit_code=3
        )
    )
    assert harness.get_states(run) == {
        "a": TaskState.FAILED,
        "b": TaskState.UPSTREAM_FAILED,
        "c": TaskState.UPSTREAM_FAILED,
        "d": TaskState.DISPATCHED,
    }
    row = harness.get_task(run, 0)
    assert (row.message, row.exit_code) == ("no�t so", 3)
    assert harness.get_task(run, 2).message == "it needs a, which has failed"
    assert harness.get_run(run).state == RunState.RUNNING
    harness.deliver(call_worker.report(harness.last_dispatch("d")))
    assert harness.get_run(run).state == RunState.FAILED


def test_task_fails_if_upstream_outputs_make_it_too_large(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    many = [f"t{n}" for n in range(10)]
    joined = {name: f"{{{{ tasks.{name}.output }}}}" for name in many}
    run = harness.submit({**{name: call() for name in many}, "all": call(needs=many, args=joined)})
    for name in many:
        harness.deliver(call_worker.report(harness.last_dispatch(name), output="x" * 60_000))
    task = harness.get_task(run, len(many))
    assert (task.state, task.cause) == (TaskState.FAILED, FailureCause.TEMPLATE)
    assert "pass large data in files" in (task.message or "")
