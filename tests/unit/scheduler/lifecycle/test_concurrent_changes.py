"""Tests for task completions and commands that affect the same run, often in the same tick."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.scheduler.lifecycle import commands

TOP: dict[str, Any] = {"params": {"x": "old"}}


def start(harness: SchedulerHarness, tasks: dict[str, Any], *finally_tasks: str, **top: Any) -> RunId:
    run = submit_run(harness, tasks, **TOP, **top, **{"finally": list(finally_tasks)})
    harness.advance(seconds=1)
    return run


def send_command(
    harness: SchedulerHarness, run: RunId, what: CommandAction, *messages: Any, **detail: Any
) -> str | None:
    """Apply a run command in the same tick as the given messages, and return its recorded problem, if any."""
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail))]))
        )
    )
    harness.now += timedelta(seconds=1)
    harness.deliver(*messages)
    for _ in range(3):
        harness.advance(seconds=1)
    return harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1].problem


def finish_all(harness: SchedulerHarness, call_worker: FakeWorker) -> list[str]:
    """Report success for all dispatched tasks and their successors, and return their names."""
    names = []
    while harness.dispatches:
        dispatch = harness.dispatches.pop(0)
        names.append(dispatch.task_name)
        harness.deliver(call_worker.report(dispatch))
    return names


def test_task_throttled_in_tick_that_frees_capacity_still_starts(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"late": call(delay=2), "first": call()}, max_parallel=1)
    harness.now += timedelta(seconds=3)
    finish_all(harness, call_worker)
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize("code", [0, 1])
def test_approval_is_not_recorded_as_cause_of_map_result(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = start(harness, {"m": call(for_each=[1], approve=True)})
    assert not send_command(harness, run, "approve", tasks=["m"])
    finish_call(harness, call_worker, "m[0]", code=code)
    assert (harness.get_task(run).state, harness.get_task(run).cause) == (
        TaskState.FAILED if code else TaskState.SUCCEEDED,
        None,
    )


def test_batches_of_pause_and_resume_are_applied_in_consecutive_ticks(harness: SchedulerHarness, monkeypatch) -> None:
    monkeypatch.setattr(commands, "_BATCH_SIZE", 2)
    run = start(harness, {f"t{n}": call() for n in range(5)})
    for what, state in (("pause", TaskState.WAITING), ("resume", TaskState.READY)):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        harness.now += timedelta(seconds=1)
        for _ in range(4):
            harness.deliver()
        assert set(harness.get_states(run).values()) == {state}
        assert not harness.transact(lambda tx: tx.commands.list_by_run(run))
