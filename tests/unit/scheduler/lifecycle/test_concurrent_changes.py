"""Tests for task completions and commands that affect the same run, often in the same tick."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand
from warrener.db.rows.runs import RunFilter
from warrener.messages.reports import AttemptOutcome
from warrener_services.gateway.queries.runs import build_run_detail, find_run
from warrener_services.scheduler.lifecycle import pausing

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


def test_one_item_of_finally_map_can_be_rerun_without_others(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "z": call(for_each=[1, 2]), "mail": call()}, "z", "mail")
    finish_all(harness, call_worker)
    assert not send_command(harness, run, "rerun", tasks=["z[0]"])
    assert finish_all(harness, call_worker) == ["z[0]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_finally_map_gets_fresh_items_in_same_tick_as_item_failure(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"a": call(), "z": call(for_each="{{ [run.state, 1] }}")}, "z")
    finish_all(harness, call_worker)
    assert not send_command(harness, run, "rerun", tasks=["z[0]"], skip_downstream=True)
    failure = call_worker.report(harness.dispatches.pop(), AttemptOutcome.FAILED, cause=FailureCause.ERROR)
    assert not send_command(harness, run, "rerun", failure, tasks=["z"], skip_downstream=True, fresh_items=True)
    assert finish_all(harness, call_worker) == ["z[0]", "z[1]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_finally_task_rerun_while_another_is_active_sees_same_run_state(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    last = {"bad": call(), "z": call(for_each=[1]), "mail": call(args={"went": "{{ run.state }}"})}
    run = start(harness, {"a": call(), **last}, *last)
    for name, code in {"a": 0, "bad": 1, "mail": 0}.items():
        finish_call(harness, call_worker, name, code=code)
    assert not send_command(harness, run, "rerun", tasks=["mail"])
    finish_call(harness, call_worker, "z[0]")
    assert [dispatch.body["args"] for dispatch in harness.dispatches if dispatch.task_name == "mail"] == [
        {"went": "succeeded"}
    ] * 2


def test_items_of_finally_map_wait_for_rerun_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"a": call(), "z": call(for_each=[1]), "mail": call()}, "z", "mail")
    finish_all(harness, call_worker)
    assert not send_command(harness, run, "rerun", tasks=["a"])
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["a"]
    assert sorted(finish_all(harness, call_worker)) == ["a", "mail", "z[0]"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_map_skipped_and_rerun_in_one_tick_still_runs_its_items(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each=[1, 2])})
    finish_call(harness, call_worker, "m[0]", code=1)
    skip = NewRunCommand(run, "skip", harness.now, None, '{"tasks": ["m"], "succeeded": true}')
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[skip]))))
    failure = call_worker.report(harness.last_dispatch("m[1]"), AttemptOutcome.FAILED, cause=FailureCause.ERROR)
    assert not send_command(harness, run, "rerun", failure, tasks=["m"])
    finish_call(harness, call_worker, "m[0]")
    assert not send_command(
        harness,
        run,
        "rerun",
        call_worker.report(harness.last_dispatch("m[1]"), AttemptOutcome.FAILED, cause=FailureCause.ERROR),
        tasks=["m"],
    )
    assert (harness.get_states(run)["m"], harness.get_states(run)["m[1]"]) == (TaskState.DEFERRED, TaskState.DISPATCHED)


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
    monkeypatch.setattr(pausing, "_BATCH_SIZE", 2)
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


def test_item_with_false_condition_is_skipped_again_on_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start(harness, {"m": call(for_each=[1], when="item > 1")})
    assert not send_command(harness, run, "rerun", tasks=["m[0]"])
    assert (harness.get_states(run)["m[0]"], harness.dispatches) == (TaskState.SKIPPED, [])


def test_replaced_items_are_not_shown_counted_or_found(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start(harness, {"list": call(), "m": call(for_each="{{ tasks.list.output }}")})
    finish_call(harness, call_worker, "list", output=[1, 2, 3])
    for n in range(3):
        finish_call(harness, call_worker, f"m[{n}]", code=n % 2, output={"old": 1})
    assert not send_command(harness, run, "rerun", tasks=["list"])
    finish_call(harness, call_worker, "list", output=[4, 5])
    for n in range(2):
        finish_call(harness, call_worker, f"m[{n}]")
    shown = harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run)))
    assert (shown.state, shown.counts.keys(), shown.omitted) == ("succeeded", {"succeeded"}, 0)
    assert harness.transact(lambda tx: tx.tasks.get_numbers_by_name(run, ["m[1]", "m[2]"])) == {"m[1]": 6}
    assert not harness.transact(lambda tx: tx.runs.search(RunFilter(outputs=(("old", "1"),))))[0]
    harness.check_invariants()
