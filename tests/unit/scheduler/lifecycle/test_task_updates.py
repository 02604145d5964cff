"""Tests for how a new priority affects started tasks."""

from __future__ import annotations

import json
from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand

PARAMS = {"x": "old"}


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
    run = submit_run(harness, tasks, params=PARAMS, **top)
    harness.advance(seconds=1)
    return run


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
    assert harness.get_task(harness.rerun(run)).priority == 9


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
