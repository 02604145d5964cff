"""Tests for how a new priority affects started tasks, and for the settings that a child run inherits."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand

PARAMS = {"x": "old"}
INNER = {"inner": {"tasks": {"first": call(), "second": call(needs=["first"], priority=2)}}}


def send_command(
    harness: SchedulerHarness,
    run: RunId,
    what: CommandAction = "change",
    **detail: Any,
) -> str | None:
    """Send a run command, and return its recorded problem, if any."""
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))]),
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=1)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem


def start(harness: SchedulerHarness, tasks: dict[str, Any], **top: Any) -> RunId:
    run = submit_run(harness, tasks, params=PARAMS, workflows=INNER, **top)
    harness.advance(seconds=1)
    return run


def get_child_run(harness: SchedulerHarness, run: RunId) -> RunId:
    return harness.transact(lambda tx: tx.runs.get_child(TaskRef(run, 0))).id


def test_parameters_of_a_started_run_cannot_change(harness: SchedulerHarness) -> None:
    run = start(harness, {"a": call()})
    assert f"warrener rerun {run} -p" in send_command(harness, run, params={"x": "new"})
    assert harness.get_run(run).params == "{}"


def test_items_not_yet_created_get_new_priority(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"m": call(for_each={"over": [5, 6], "max_parallel": 1})})
    assert not send_command(harness, run, priority=9)
    finish_call(harness, call_worker, "m[0]")
    assert [harness.get_task(run, n).priority for n in (1, 2)] == [4, 9]


def test_ready_items_and_their_successors_get_new_priority(harness: SchedulerHarness) -> None:
    run = start(harness, {"m": call(for_each=[5, 6]), "n": call(needs=[{"task": "m", "each": True}])})
    assert not send_command(harness, run, priority=9)
    assert {harness.get_task(run, n).priority for n in range(6)} == {9}


def test_task_rerun_after_change_gets_new_priority(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"a": call()})
    assert not send_command(harness, run, priority=9)
    finish_call(harness, call_worker, "a", code=1)
    assert not send_command(harness, run, "rerun")
    assert harness.get_task(run).priority == 9


def test_task_waiting_for_retry_gets_new_priority_and_keeps_retry_count(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(retries={"count": 1, "delay": "1m"})})
    finish_call(harness, call_worker, "a", code=1)
    assert not send_command(harness, run, priority=9)
    assert (harness.get_task(run).priority, harness.get_task(run).tries, harness.get_task(run).state) == (
        9,
        1,
        TaskState.WAITING,
    )


@pytest.mark.parametrize(("text", "priority"), [({}, 2), ({"priority": 9}, 9)])
def test_child_run_inherits_priority_and_deadline_of_its_task(
    harness: SchedulerHarness, text: dict[str, int], priority: int
) -> None:
    due_at = harness.now + timedelta(hours=1)
    second = harness.get_task(
        get_child_run(harness, start(harness, {"in": {"workflow": "inner", "deadline": "1h", **text}})), 1
    )
    assert (second.priority, second.deadline_at) == (priority, due_at)


def test_new_priority_propagates_to_child_run(harness: SchedulerHarness) -> None:
    run = start(harness, {"in": {"workflow": "inner"}})
    assert not send_command(harness, run, priority=9)
    assert [harness.get_task(get_child_run(harness, run), n).priority for n in range(2)] == [9, 9]


@pytest.mark.parametrize("how", ["resume", "fresh"])
def test_child_run_that_times_out_is_cancelled_and_retried(harness: SchedulerHarness, how: str) -> None:
    run = start(harness, {"in": {"workflow": "inner", "timeout": 5, "retries": {"count": 1, "delay": 1, "child": how}}})
    first = get_child_run(harness, run)
    for _ in range(20):
        harness.advance(seconds=1)
    assert (harness.get_task(run).state, harness.get_task(run).cause, harness.get_task(run).attempt) == (
        TaskState.FAILED,
        FailureCause.TIMEOUT,
        2,
    )
    assert harness.get_run(get_child_run(harness, run)).state == RunState.CANCELLED
    assert (get_child_run(harness, run) == first) == (how == "resume")


def test_default_timeout_does_not_apply_to_whole_child_run(harness: SchedulerHarness) -> None:
    assert harness.get_task(start(harness, {"in": {"workflow": "inner"}}, defaults={"timeout": 5})).due_at is None
