"""Tests for tasks that clean up after another task."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, insert_run, submit_run
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand

CLUSTER = {
    "make": call(),
    "one": call(needs=["make"]),
    "two": call(needs=["make"]),
    "report": call(needs=["one"]),
    "drop": call(args={"id": "{{ tasks.make.output }}"}, cleanup={"of": "make"}),
}


def send_command(harness: SchedulerHarness, run: RunId, what: Any, detail: str | None = None) -> None:
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now, None, detail)]))
        )
    )
    harness.advance(seconds=1)


def test_run_cancelled_before_start_skips_cleanup_and_finishes(harness: SchedulerHarness) -> None:
    run = insert_run(harness, CLUSTER)
    send_command(harness, run, "cancel")
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.get_states(run)["drop"] is TaskState.SKIPPED
    harness.check_invariants()


@pytest.mark.parametrize("code", [0, 3])
def test_cleanup_starts_after_all_direct_dependents_of_its_task_finish(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = submit_run(harness, CLUSTER)
    finish_call(harness, call_worker, "make")
    finish_call(harness, call_worker, "one")
    assert harness.get_states(run)["drop"] is TaskState.WAITING
    finish_call(harness, call_worker, "two", code=code)
    assert (harness.get_states(run)["drop"], harness.get_states(run)["report"]) == (
        TaskState.DISPATCHED,
        TaskState.DISPATCHED,
    )
    finish_call(harness, call_worker, "drop")
    finish_call(harness, call_worker, "report")
    assert harness.get_run(run).state == (RunState.FAILED if code else RunState.SUCCEEDED)
    harness.check_invariants()


def test_cleanup_is_skipped_if_its_task_never_started(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"a": call(), "make": call(needs=["a"]), "use": call(needs=["make"]), "drop": call(cleanup={"of": "make"})}
    run = submit_run(harness, tasks)
    finish_call(harness, call_worker, "a", code=1)
    assert (harness.get_states(run)["drop"], harness.get_run(run).state) == (TaskState.SKIPPED, RunState.FAILED)
    assert harness.get_task(run, 3).message == "make never started"


def test_failed_task_is_cleaned_up(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"make": call(), "use": call(needs=["make"]), "drop": call(cleanup={"of": "make"})})
    finish_call(harness, call_worker, "make", code=1)
    finish_call(harness, call_worker, "drop")
    assert harness.get_states(run) == {
        "make": TaskState.FAILED,
        "use": TaskState.UPSTREAM_FAILED,
        "drop": TaskState.SUCCEEDED,
    }


def test_first_cancel_runs_cleanup_and_second_cancel_stops_it(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, CLUSTER)
    finish_call(harness, call_worker, "make")
    send_command(harness, run, "cancel")
    harness.advance(seconds=10)
    assert harness.get_states(run) == {
        "make": TaskState.SUCCEEDED,
        "one": TaskState.CANCELLED,
        "two": TaskState.CANCELLED,
        "report": TaskState.CANCELLED,
        "drop": TaskState.DISPATCHED,
    }
    send_command(harness, run, "cancel", '{"everything":true}')
    harness.advance(seconds=10)
    assert (harness.get_states(run)["drop"], harness.get_run(run).state) == (TaskState.CANCELLED, RunState.CANCELLED)
    harness.check_invariants()


def test_cancel_releases_cleanup_blocked_by_pause(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"make": call(), "drop": call(cleanup={"of": "make"})})
    send_command(harness, run, "pause")
    finish_call(harness, call_worker, "make")
    send_command(harness, run, "cancel")
    finish_call(harness, call_worker, "drop")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_cleaned_up_resource_is_recreated_on_retry(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, CLUSTER)
    finish_call(harness, call_worker, "make")
    finish_call(harness, call_worker, "one")
    finish_call(harness, call_worker, "two", code=1)
    finish_call(harness, call_worker, "drop")
    finish_call(harness, call_worker, "report")
    send_command(harness, run, "rerun")
    for name in ("make", "one", "two", "report", "drop"):
        finish_call(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_map_downstream_of_recreated_resource_uses_only_new_list(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"make": call(), "use": call(for_each="tasks.make.output"), "drop": call(cleanup={"of": "make"})}
    run = submit_run(harness, tasks)
    finish_call(harness, call_worker, "make", output=[1, 2])
    harness.advance(seconds=1)
    send_command(harness, run, "cancel")
    harness.advance(seconds=10)
    finish_call(harness, call_worker, "drop")
    assert harness.get_run(run).state == RunState.CANCELLED
    send_command(harness, run, "rerun")
    assert harness.get_states(run)["use[0]"] is TaskState.SKIPPED
    finish_call(harness, call_worker, "make", output=[3])
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "use[0]")
    finish_call(harness, call_worker, "drop")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


# ── Commands for a single map item whose resource was cleaned up ──────────────────────────────────────────────────

LOADING = {"db": call(), "drop": call(cleanup={"of": "db"}), "load": call(needs=["db"], for_each=[1, 2])}


def run_loading_workflow(harness: SchedulerHarness, call_worker: FakeWorker, code: int) -> RunId:
    run = submit_run(harness, LOADING)
    for name in ("db", "load[0]", "load[1]", "drop"):
        finish_call(harness, call_worker, name, code=code if name == "load[1]" else 0)
        harness.advance(seconds=1)
    return run


@pytest.mark.parametrize("code", [0, 1])
def test_item_is_rerun_once_and_only_after_resource_is_recreated(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = run_loading_workflow(harness, call_worker, code)
    before = len(harness.dispatches)
    send_command(harness, run, "rerun", '{"tasks": ["load[1]"]}')
    for name in ("db", "load[0]", "load[1]", "drop"):
        finish_call(harness, call_worker, name)
        harness.advance(seconds=1)
    assert [dispatch.task_name for dispatch in harness.dispatches[before:]] == ["db", "load[0]", "load[1]", "drop"]
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_skipping_item_is_refused_if_its_map_would_restart(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = run_loading_workflow(harness, call_worker, 1)
    before = len(harness.dispatches)
    send_command(harness, run, "skip", '{"tasks": ["load[1]"], "succeeded": true}')
    (audit_entry,) = harness.transact(lambda tx: tx.commands.list_audit_entries(run))
    assert "load[1] cannot be skipped on its own" in (audit_entry.problem or "")
    assert (harness.get_run(run).state, len(harness.dispatches)) == (RunState.FAILED, before)
