"""Tests for branching: which tasks run, are skipped or handle failures, and how that decides the run's result."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission
from warrener.model.run_states import RunState
from warrener.model.task_states import SkipReason, TaskState

FAILS = {"needs": [{"task": "a", "on": "failed"}]}


def fail(harness: SchedulerHarness, call_worker: FakeWorker, name: str) -> None:
    harness.deliver(
        call_worker.report(harness.last_dispatch(name), AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no")
    )


def succeed(harness: SchedulerHarness, call_worker: FakeWorker, name: str, output: Any = None) -> None:
    harness.deliver(call_worker.report(harness.last_dispatch(name), output=output))


def test_switch_at_start_of_run_selects_one_branch(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({
        "kind": {"switch": {"on": "run.owner", "cases": {"me": "mine"}, "default": "theirs"}},
        "mine": call(needs=[{"task": "kind", "case": "mine"}]),
        "theirs": call(needs=[{"task": "kind", "case": "theirs"}]),
        "then": call(needs=["theirs"]),
        "after": call(needs=["mine", "then"], join="none_failed"),
    })  # fmt: skip
    harness.advance(seconds=1)
    assert harness.get_states(run) == {
        "kind": TaskState.SUCCEEDED,
        "mine": TaskState.DISPATCHED,
        "theirs": TaskState.SKIPPED,
        "then": TaskState.SKIPPED,
        "after": TaskState.WAITING,
    }
    assert (harness.get_task(run, 2).cause, harness.get_task(run, 2).message) == (
        SkipReason.CASE,
        "kind selected the case mine",
    )
    assert (harness.get_task(run, 3).cause, harness.get_task(run, 3).message) == (SkipReason.NEED, "theirs was skipped")
    succeed(harness, call_worker, "mine")
    succeed(harness, call_worker, "after")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_switch_on_output_fails_if_no_case_matches(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    switch = {"switch": {"on": "tasks.a.output", "cases": {"1": "one"}}}
    run = harness.submit({"a": call(), "s": switch, "one": call(needs=[{"task": "s", "case": "one"}])})
    succeed(harness, call_worker, "a", output=2)
    assert harness.get_states(run) == {
        "a": TaskState.SUCCEEDED,
        "s": TaskState.FAILED,
        "one": TaskState.UPSTREAM_FAILED,
    }
    assert (
        harness.get_task(run, 1).message == "task 's': there is no case for the text '2', and the switch has no default"
    )
    assert harness.get_run(run).state == RunState.FAILED


def test_successful_handler_recovers_failure(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"]), "repair": call(**FAILS, handles_failure=True)})
    fail(harness, call_worker, "a")
    assert harness.get_run(run).failed == 1
    succeed(harness, call_worker, "repair")
    assert harness.get_states(run) == {
        "a": TaskState.FAILED,
        "b": TaskState.UPSTREAM_FAILED,
        "repair": TaskState.SUCCEEDED,
    }
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)
    assert [(alert.subject, alert.resolved) for alert in harness.alerts] == [(f"{run}/a", False), (f"{run}/a", True)]


def test_two_handlers_recover_same_failure_only_once(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    handlers = {name: call(**FAILS, handles_failure=True) for name in ("repair", "tell")}
    run = harness.submit({"a": call(), "other": call(), **handlers})
    fail(harness, call_worker, "a")
    fail(harness, call_worker, "other")
    succeed(harness, call_worker, "repair")
    succeed(harness, call_worker, "tell")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.FAILED, 1)


def test_handler_recovers_failures_regardless_of_finish_order(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    either = [{"task": "a", "on": "failed"}, {"task": "b", "on": "failed"}]
    tasks = {"a": call(), "b": call(), "repair": call(needs=either, join="any", handles_failure=True)}
    before, together = harness.submit(tasks), harness.submit(tasks, RunSubmission(key="again"))
    for run in (before, together):
        dispatches = {dispatch.task_name: dispatch for dispatch in harness.dispatches if dispatch.run == run}
        harness.deliver(
            call_worker.report(dispatches["a"], AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no")
        )
        handler_report = call_worker.report(harness.last_dispatch("repair"))
        last = call_worker.report(dispatches["b"], AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no")
        harness.deliver(handler_report, last) if run == together else [
            harness.deliver(item) for item in (handler_report, last)
        ]
        assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)


def test_failed_handler_recovers_nothing(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "repair": call(**FAILS, handles_failure=True)})
    fail(harness, call_worker, "a")
    fail(harness, call_worker, "repair")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.FAILED, 2)


def test_failure_handler_is_skipped_without_failure(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "repair": call(**FAILS, handles_failure=True)})
    succeed(harness, call_worker, "a")
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "repair": TaskState.SKIPPED}
    assert harness.get_task(run, 1).message == "a has succeeded"
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_allowed_failure_neither_fails_run_nor_raises_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(
        {"a": call(allow_failure=True), "b": call(needs=["a"]), "c": call(needs=["a"], join="all_done")}
    )
    fail(harness, call_worker, "a")
    assert harness.get_states(run) == {"a": TaskState.FAILED, "b": TaskState.UPSTREAM_FAILED, "c": TaskState.DISPATCHED}
    succeed(harness, call_worker, "c")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert not harness.alerts


def test_condition_is_evaluated_after_dependencies_finish(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({
        "a": call(),
        "small": call(when="tasks.a.output.n < 5", args={"n": "{{ tasks.a.output.n }}"}),
        "large": call(when="tasks.a.output.n >= 5"),
        "never": call(when=False),
    })  # fmt: skip
    succeed(harness, call_worker, "a", output={"n": 3})
    harness.advance(seconds=1)
    assert harness.get_states(run) == {
        "a": TaskState.SUCCEEDED, "small": TaskState.DISPATCHED, "large": TaskState.SKIPPED, "never": TaskState.SKIPPED,
    }  # fmt: skip
    assert harness.get_task(run, 2).message == "its `when` condition is false: tasks.a.output.n >= 5"
    assert harness.last_dispatch("small").body["args"] == {"n": 3}


def test_join_any_task_starts_once_even_if_more_dependencies_finish(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "b": call(), "first": call(needs=["a", "b"], join="any", retries=1)})
    succeed(harness, call_worker, "a")
    fail(harness, call_worker, "first")
    assert harness.get_task(run, 2).state is TaskState.WAITING
    succeed(harness, call_worker, "b")  # The task `first` is waiting for its retry.
    assert (harness.get_task(run, 2).state, harness.get_task(run, 2).attempt) == (TaskState.WAITING, 1)
    harness.advance(seconds=20)
    assert harness.get_task(run, 2).attempt == 2


def test_rerun_repeats_and_rerenders_tasks_downstream_of_failure(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({
        "a": call(), "b": call(),
        "after": call(needs=[{"task": "a", "on": "done"}], args={"it": "{{ tasks.a.state }}"}),
        "repair": call(**FAILS),
    })  # fmt: skip
    succeed(harness, call_worker, "b")
    fail(harness, call_worker, "a")
    assert harness.last_dispatch("after").body["args"] == {"it": "failed"}
    succeed(harness, call_worker, "after")
    succeed(harness, call_worker, "repair")
    assert harness.get_run(run).state == RunState.FAILED
    run = harness.rerun(run, choose=["keep-work"])
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED, "b": TaskState.SUCCEEDED, "after": TaskState.WAITING, "repair": TaskState.WAITING,
    }  # fmt: skip
    succeed(harness, call_worker, "a")
    assert harness.last_dispatch("after").body["args"] == {"it": "succeeded"}
    succeed(harness, call_worker, "after")
    assert harness.get_states(run)["repair"] is TaskState.SKIPPED
    assert harness.get_run(run).state == RunState.SUCCEEDED
