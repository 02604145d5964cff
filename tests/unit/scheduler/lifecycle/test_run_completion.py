"""Tests for how a run finishes: `finally` tasks, failures that stop it, and tasks with a delay or an approval."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import (
    FakeWorker,
    SchedulerHarness,
    call,
    finish_call,
    insert_run,
    job,
    make_job_worker,
    submit_run,
)
from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

LAST = {"first": call(), "other": call(), "tidy": call(), "tell": call(needs=["tidy"])}


@pytest.mark.parametrize("code", [0, 3])
def test_finally_tasks_start_after_all_other_tasks_finish(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = submit_run(harness, LAST, **{"finally": ["tidy", "tell"]})
    finish_call(harness, call_worker, "first", code=code)
    assert harness.get_states(run)["tidy"] is TaskState.WAITING
    finish_call(harness, call_worker, "other")
    assert harness.get_states(run)["tidy"] is TaskState.DISPATCHED
    finish_call(harness, call_worker, "tidy")
    finish_call(harness, call_worker, "tell")
    assert harness.get_run(run).state == (RunState.FAILED if code else RunState.SUCCEEDED)
    harness.check_invariants()


def test_finally_tasks_run_after_first_cancel_and_stop_on_second(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, LAST, **{"finally": ["tidy", "tell"]})
    for _ in range(2):
        harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
        harness.advance(seconds=1)
        harness.advance(seconds=10)
    assert harness.get_states(run) == dict.fromkeys(LAST, TaskState.CANCELLED)
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.get_task(run, 2).attempt == 1
    assert harness.get_task(run, 3).attempt == 0


def test_finally_tasks_run_after_paused_run_is_cancelled(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(), "tidy": call()}, **{"finally": ["tidy"]})
    for what in ("pause", "cancel"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        harness.advance(seconds=1)
    harness.advance(seconds=6)
    finish_call(harness, call_worker, "tidy")
    assert harness.get_run(run).state == RunState.CANCELLED


def test_finally_tasks_still_wait_for_other_tasks_if_one_is_skipped(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {name: call() for name in ("first", "other", "tidy", "tell")}
    run = submit_run(harness, tasks, **{"finally": ["tidy", "tell"]})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "skip", harness.now, None, '{"tasks":["tidy"]}')])
            )
        )
    )
    harness.advance(seconds=2)
    finish_call(harness, call_worker, "first")
    assert harness.get_states(run)["tell"] is TaskState.WAITING
    finish_call(harness, call_worker, "other")
    finish_call(harness, call_worker, "tell")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_finally_tasks_run_even_if_run_is_cancelled_at_start(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = insert_run(harness, LAST, **{"finally": ["tidy", "tell"]})
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "tidy")
    finish_call(harness, call_worker, "tell")
    assert harness.get_run(run).state == RunState.CANCELLED


@pytest.mark.parametrize(("rule", "busy"), [("stop", TaskState.SUCCEEDED), ("fail_fast", TaskState.CANCELLED)])
def test_failure_stops_run_according_to_on_failure(
    harness: SchedulerHarness, call_worker: FakeWorker, rule: str, busy: TaskState
) -> None:
    tasks = {"a": call(), "busy": call(), "then": call(needs=["busy"]), "last": call()}
    run = submit_run(harness, tasks, on_failure=rule, **{"finally": ["last"]})
    finish_call(harness, call_worker, "a", code=1)
    harness.advance(seconds=1)
    if rule == "stop":
        finish_call(harness, call_worker, "busy")
    harness.advance(seconds=10)
    finish_call(harness, call_worker, "last")
    assert harness.get_states(run) == {
        "a": TaskState.FAILED,
        "busy": busy,
        "then": TaskState.CANCELLED,
        "last": TaskState.SUCCEEDED,
    }
    assert harness.get_run(run).state == RunState.FAILED


@pytest.mark.parametrize("is_recovered", [True, False])
@pytest.mark.parametrize("slots", [1, 4])
def test_failure_does_not_stop_run_until_its_handler_has_finished(
    harness: SchedulerHarness, slots: int, is_recovered: bool
) -> None:
    caller = FakeWorker("call-a", slots=slots)
    harness.add_workers(caller)
    tasks = {
        "a": call(priority=9),
        "repair": call(needs=[{"task": "a", "on": "failed"}], handles_failure=True, priority=8),
        "other": call(priority=1),
        "then": call(needs=["other"]),
    }
    run = submit_run(harness, tasks, on_failure="stop")
    finish_call(harness, caller, "a", code=1)
    harness.advance(seconds=1)
    finish_call(harness, caller, "repair", code=0 if is_recovered else 1)
    harness.advance(seconds=1)
    if is_recovered:
        finish_call(harness, caller, "other")
        finish_call(harness, caller, "then")
        assert harness.get_run(run).state == RunState.SUCCEEDED
    else:
        assert harness.get_states(run)["then"] is TaskState.CANCELLED
    harness.check_invariants()


@pytest.mark.slow
def test_failure_stops_run_with_thousands_of_active_tasks(harness: SchedulerHarness) -> None:
    caller = FakeWorker("call-a", slots=3_000)
    harness.add_workers(caller)
    tasks = {f"t{n}": call() for n in range(2_100)}
    run = submit_run(harness, {**tasks, "then": call(needs=["t1"])}, on_failure="stop")
    finish_call(harness, caller, "t0", code=1)
    harness.advance(seconds=1)
    assert harness.get_states(run)["then"] is TaskState.CANCELLED
    assert not harness.transact(lambda tx: tx.commands.list_pending(harness.epochs, 1))


def test_delay_applies_only_before_first_attempt(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(), "late": call(needs=["a"], delay="5m", retries={"count": 1, "delay": "1s"})})
    finish_call(harness, call_worker, "a")
    harness.advance(minutes=4)
    assert harness.get_states(run)["late"] is TaskState.WAITING
    harness.advance(minutes=2)
    harness.deliver(call_worker.heartbeat())
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "late", code=1)
    harness.advance(seconds=5)
    assert harness.get_task(run, 1).attempt == 2


@pytest.mark.parametrize("answer", ["approve", "reject"])
def test_task_waits_for_approval(harness: SchedulerHarness, call_worker: FakeWorker, answer: Any) -> None:
    run = submit_run(harness, {"ship": call(approve=True)})
    harness.advance(seconds=1)
    harness.advance(hours=9)
    assert harness.get_states(run) == {"ship": TaskState.DEFERRED}
    command = NewRunCommand(run, answer, harness.now, "as agreed", json.dumps({"tasks": ["ship"]}), "token (ana)")
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    harness.advance(seconds=2)
    if answer == "approve":
        harness.deliver(call_worker.heartbeat())
        harness.advance(seconds=1)
        finish_call(harness, call_worker, "ship")
        assert harness.get_run(run).state == RunState.SUCCEEDED
    else:
        assert harness.get_task(run).message == "token (ana) rejected it: as agreed"
        assert harness.get_run(run).state == RunState.FAILED


@pytest.mark.parametrize(
    ("task", "first_started"),
    [
        (call(for_each=[1]), "t[0]"),
        ({"switch": {"on": "run.owner", "cases": {"me": "mine"}}}, "then"),
        (call(retries={"count": 1, "delay": 0}), "t"),
    ],
)
def test_every_task_type_waits_once_for_delay_and_then_for_approval(
    harness: SchedulerHarness, call_worker: FakeWorker, task: dict[str, Any], first_started: str
) -> None:
    run = submit_run(harness, {"t": {**task, "delay": "5m", "approve": True}, "then": call(needs=["t"])})
    harness.advance(seconds=1)
    assert harness.get_states(run) == {"t": TaskState.WAITING, "then": TaskState.WAITING}
    harness.advance(minutes=6)
    assert harness.get_states(run) == {"t": TaskState.DEFERRED, "then": TaskState.WAITING}
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, "approve", harness.now, None, '{"tasks":["t"]}')])
            )
        )
    )
    harness.advance(seconds=2)
    harness.deliver(call_worker.heartbeat())
    assert harness.get_states(run)[first_started] is TaskState.DISPATCHED
    if first_started == "t":
        finish_call(harness, call_worker, "t", code=1)
        harness.advance(seconds=1)
        assert (harness.get_states(run)["t"], harness.get_task(run).attempt) == (TaskState.DISPATCHED, 2)


NEEDS_APPROVAL = {"approve": {"fields": {"limit": {"type": "integer", "min": 1}, "note": ""}, "timeout": "1h"}}


def test_approval_answer_becomes_task_output(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"ask": NEEDS_APPROVAL, "then": call(args={"x": "{{ tasks.ask.output.limit }}"})})
    harness.advance(seconds=1)
    assert harness.get_states(run)["ask"] is TaskState.DEFERRED
    detail = json.dumps({"tasks": ["ask"], "answer": {"limit": 3, "note": ""}})
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "approve", harness.now, None, detail)]))
        )
    )
    harness.advance(seconds=1)
    assert harness.last_dispatch("then").body["args"] == {"x": 3}
    harness.check_invariants()


def test_approval_fields_use_defaults_after_timeout(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"ask": {"approve": {"fields": {"limit": 7}, "timeout": "1m", "default": "approve"}}})
    harness.advance(seconds=1)
    harness.advance(seconds=61)
    assert (harness.get_run(run).state, harness.get_task(run).output) == (RunState.SUCCEEDED, '{"limit":7}')


def test_approval_with_a_condition_keeps_its_fields(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    approval_task = {
        "approve": {"fields": {"limit": 7}, "timeout": "1m", "default": "approve"},
        "when": "params.x == 1",
    }
    run = submit_run(harness, {"ask": approval_task}, params={"x": 1})
    harness.advance(seconds=1)
    harness.advance(seconds=61)
    assert (harness.get_run(run).state, harness.get_task(run).output) == (RunState.SUCCEEDED, '{"limit":7}')


@pytest.mark.parametrize(
    ("task", "description"),
    [
        (
            {**NEEDS_APPROVAL, **call()},
            "tasks.t.approve.fields: the response is the task's output, so the task cannot also have call",
        ),
        ({"approve": {"fields": {"a": {"type": "tree"}}}}, "tasks.t.approve.fields.a.type"),
        ({"approve": {"fields": {"a": {"type": "integer"}}, "default": "approve"}}, "give it a default"),
        ({"approve": {"fields": 7}}, "expected a mapping"),
        ({**NEEDS_APPROVAL, "for_each": [1]}, "an approval task runs only once"),
        ({"approve": True}, "a task must have exactly one of"),
    ],
)
def test_invalid_approval_is_rejected_with_reason(task: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as error_info:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": task}})
    assert description in str(error_info.value)


@pytest.mark.parametrize(("default", "state"), [("approve", TaskState.DISPATCHED), ("reject", TaskState.FAILED)])
def test_approval_timeout_applies_default_decision(
    harness: SchedulerHarness, call_worker: FakeWorker, default: str, state: TaskState
) -> None:
    run = submit_run(harness, {"ship": call(approve={"timeout": "1h", "default": default})})
    harness.advance(seconds=1)
    harness.advance(minutes=61)
    harness.deliver(call_worker.heartbeat())
    harness.advance(seconds=1)
    assert harness.get_states(run) == {"ship": state}


@pytest.mark.parametrize(
    ("tasks", "description"),
    [
        ({"a": call(), "b": call(needs=["last"]), "last": call()}, "tasks.b: cannot depend on the finally task 'last'"),
        ({"a": call(), "last": call(needs=["a"])}, "tasks.last: a finally task starts after all regular tasks"),
        ({"last": call()}, "finally: all tasks are in finally"),
        ({"a": call(approve={"by": "ana"}), "last": call()}, "tasks.a.approve"),
        ({"a": call()}, "finally[0]: there is no task 'last'"),
    ],
)
def test_invalid_finally_tasks_are_rejected(tasks: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, "finally": ["last"]})
    assert description in "\n".join(caught.value.problems)


def test_map_can_be_teardown_of_cancelled_run(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(
        harness, {"a": call(), "b": call(needs=["a"]), "last": call(for_each=[1, 2])}, **{"finally": ["last"]}
    )
    finish_call(harness, call_worker, "a")
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    for _ in range(3):
        harness.advance(seconds=6)
    for n in range(2):
        finish_call(harness, call_worker, f"last[{n}]")
    assert (harness.get_states(run)["last"], harness.get_run(run).state) == (TaskState.SUCCEEDED, RunState.CANCELLED)
    harness.check_invariants()


@pytest.mark.parametrize("crashes", [False, True])
def test_finally_task_waits_for_items_that_are_still_stopping(harness: SchedulerHarness, *, crashes: bool) -> None:
    worker = make_job_worker("job-a", slots=2)
    harness.add_workers(worker, FakeWorker("call-a"))
    run = submit_run(
        harness, {"a": call(), "each": job(needs=["a"], for_each=[1, 2]), "last": call()}, **{"finally": ["last"]}
    )
    finish_call(harness, harness.workers["call-a"], "a")
    harness.advance(seconds=1)
    grants = [harness.grant(worker, harness.last_dispatch(f"each[{n}]")) for n in range(2)]
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now, "no")]))
        )
    )
    harness.advance(seconds=1)
    for grant in grants:
        assert (harness.get_states(run)["each"], harness.get_states(run)["last"]) == (
            TaskState.DEFERRED,
            TaskState.WAITING,
        )
        if crashes:
            harness.crash()
            harness.deliver(worker.heartbeat(*grants), harness.workers["call-a"].heartbeat())
        harness.deliver(worker.report(grant, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
    assert (harness.get_states(run)["each"], harness.get_states(run)["last"]) == (
        TaskState.CANCELLED,
        TaskState.DISPATCHED,
    )
    harness.check_invariants()
