"""Tests that reopening a finished large run in chunks gives the same result as reopening it in one tick."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import timedelta
from random import Random
from typing import Any

import pytest

from tests.support.sampling import case_count, sample
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, force_chunking, submit_run
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand
from warrener.messages.submissions import CancelRunsMessage
from warrener_services.scheduler.handlers import chunked_writes, run_commands
from warrener_services.scheduler.state.runs import RunReopenChunk

TASKS = {
    "a": call(),
    "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}),
    "c": call(needs=["a"], retries={"count": 1, "delay": "1s"}),
    "repair": call(needs=[{"task": "c", "on": "failed"}], handles_failure=True),
    "d": call(needs=["b", "c"], join="any"),
    "each": call(needs=["a"], for_each={"over": [1, 2, 3], "tolerate": 1}, args={"x": "{{ item }}"}),
    "then": call(needs=["each", "d"]),
    "make": call(),
    "drop": call(needs=["make"], join="all_done"),
    "choice": {"switch": {"on": "tasks.make.output", "cases": {"1": "yes"}, "default": "no"}},
    "yes": call(needs=[{"task": "choice", "case": "yes"}]),
    "maybe": call(needs=["make"], when="tasks.make.output == 2"),
    "tell": call(),
}


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, detail: Mapping[str, Any]) -> None:
    command = NewRunCommand(run, what, harness.now, None, json.dumps(detail))
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))


def run_to_completion(harness: SchedulerHarness, call_worker: FakeWorker, run: RunId, seed: int) -> None:
    """Finish dispatched tasks until the run ends. The seed and the task name determine each task's result."""
    for _ in range(80):
        harness.advance(seconds=2)
        for name in [name for name, state in harness.get_states(run).items() if state is TaskState.DISPATCHED]:
            rng = Random(f"{seed} {name}")
            finish_call(harness, call_worker, name, code=rng.random() < 0.3, output=rng.randrange(3))
        if harness.get_run(run).state in FINAL_RUN_STATES:
            return
    raise AssertionError(f"the run does not end: {harness.get_states(run)}")


def create_finished_run(harness: SchedulerHarness, call_worker: FakeWorker, seed: int) -> RunId:
    run = submit_run(harness, TASKS, **{"finally": ["tell"]})
    run_to_completion(harness, call_worker, run, seed)
    return run


def process_commands(harness: SchedulerHarness, run: RunId, crash_at: int | None = None) -> int:
    """Run ticks until no command is pending, and return the index of the last tick.

    The scheduler crashes and restarts before tick `crash_at`, if that is given.
    """
    for tick in range(100):
        if tick == crash_at:
            workers = list(harness.workers.values())
            harness.crash()
            harness.add_workers(*workers)
        harness.advance(seconds=0 if tick else 1)
        if not harness.transact(lambda tx: tx.commands.list_pending(harness.epochs, 9)):
            return tick
    raise AssertionError("the run does not go on")


def snapshot_run(harness: SchedulerHarness, run: RunId) -> dict[str, Any]:
    """Return the stored state of a run and its tasks, for comparison with another run."""
    rows = {
        row.name: (
            row.state,
            row.unmet_needs,
            row.join_verdicts,
            row.excused,
            row.attempt,
            row.output,
            row.cause,
            row.message,
        )
        for row in harness.transact(lambda tx: tx.tasks.list_by_run(run))
    }
    row = harness.get_run(run)
    counts = (
        row.state,
        row.tasks,
        row.unfinished,
        row.failed,
        row.cancelled,
        row.final_task_count,
        row.outcome,
        row.paused_at,
    )
    return {**rows, "": counts}


COMMANDS: list[tuple[CommandAction, dict[str, Any]]] = [
    ("rerun", {}),
    ("rerun", {"tasks": ["a"]}),
    ("rerun", {"tasks": ["each", "make"]}),
    ("rerun", {"tasks": ["b"], "skip_downstream": True}),
    ("rerun", {"tasks": ["tell"]}),
    ("rerun", {"tasks": ["each[1]"]}),
    ("skip", {"tasks": ["a"]}),
    ("skip", {"tasks": ["c"], "succeeded": True, "output": 1}),
]


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("seed", sample(range(400), case_count(40)))
def test_reopening_in_chunks_matches_reopening_in_one_tick(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(seed)
    what, detail = rng.choice(COMMANDS)
    found = []
    for is_large in (False, True):
        harness, caller = SchedulerHarness(seed=seed), FakeWorker("caller", slots=99)
        harness.add_workers(caller)
        run = create_finished_run(harness, caller, seed)
        send_command(harness, run, what, detail)
        if is_large:
            with force_chunking(monkeypatch):
                assert process_commands(harness, run, rng.choice((None, 1, 2, 3, 5, 8))) > 0
        else:
            assert process_commands(harness, run) == 0
        alerts = {(alert.kind, alert.subject.partition("/")[2], alert.resolved) for alert in harness.alerts}
        found.append({**snapshot_run(harness, run), "alerts": alerts})
        if harness.get_run(run).state == RunState.RUNNING:
            run_to_completion(harness, caller, run, seed + 1)
        harness.advance(seconds=2)
        harness.check_invariants()
        found[-1]["end"] = snapshot_run(harness, run)
    assert found[1] == found[0], (what, detail)


def test_chunks_stay_close_to_byte_limit(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    long = call(needs=["a"], args={"x": "x" * 400})
    run = submit_run(harness, {"a": call(), **{f"b{n}": long for n in range(9)}})
    finish_call(harness, call_worker, "a", code=1)
    send_command(harness, run, "rerun", {})
    monkeypatch.setattr(run_commands, "LARGE_RUN_TASKS", 0)
    monkeypatch.setattr(chunked_writes, "CHUNK_BYTES", 1_000)
    harness.advance(seconds=1)
    parts = [
        part.changes.tasks.updated
        for part in harness.engine.state.runs.expansions[run].chunks
        if isinstance(part, RunReopenChunk)
    ]
    assert sum(map(len, parts)) == 10
    assert max(sum(len(change.row.spec) for change in part) for part in parts) < 1_500


@pytest.mark.parametrize("is_large", [False, True])
def test_run_that_finished_while_paused_is_not_paused_after_retry(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, *, is_large: bool
) -> None:
    run = submit_run(harness, {"a": call()})
    send_command(harness, run, "pause", {})
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a", code=1)
    assert (harness.get_run(run).state, harness.get_run(run).paused_at) == (RunState.FAILED, None)
    send_command(harness, run, "rerun", {})
    with force_chunking(monkeypatch, 0 if is_large else 99):
        process_commands(harness, run)
    harness.advance(seconds=1)
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}


def test_run_can_be_cancelled_while_being_reopened_in_chunks(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = create_finished_run(harness, call_worker, 1)
    send_command(harness, run, "rerun", {"tasks": ["a", "make"]})
    with force_chunking(monkeypatch):
        harness.advance(seconds=1)
        assert (harness.get_run(run).state in FINAL_RUN_STATES, harness.get_run(run).is_reopening) == (True, True)
        harness.deliver(CancelRunsMessage(owner="me", runs=[run], reason="no"))
        process_commands(harness, run)
    run_to_completion(harness, call_worker, run, 1)
    assert (harness.get_run(run).state, harness.get_run(run).is_reopening) == (RunState.CANCELLED, False)


@pytest.mark.slow
def test_retention_does_not_delete_run_being_reopened_in_chunks(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, later = create_finished_run(harness, call_worker, 1), harness.now + timedelta(days=99)
    shard = harness.get_run(run).shard
    old = harness.transact(lambda tx: tx.retention.find_expired_rows(shard, later, 999))
    assert {row.run for row in old} == {run}
    send_command(harness, run, "rerun", {"tasks": ["a", "make"]})
    with force_chunking(monkeypatch):
        harness.advance(seconds=1)
        while harness.get_run(run).state in FINAL_RUN_STATES:
            assert not harness.transact(lambda tx: tx.retention.find_expired_rows(shard, later, 999))
            # Try to delete the rows that had expired before the command.
            harness.transact(lambda tx: tx.retention.delete_rows(old, later))
            harness.advance(seconds=0)
    run_to_completion(harness, call_worker, run, 2)
    harness.check_invariants()


def kill_planning_process(harness: SchedulerHarness, run: RunId) -> None:
    """Simulate the death of the subprocess that plans the changes to a run."""
    command = harness.engine.state.runs.expansions.pop(run).command
    assert command is not None
    harness.engine.state.quarantine_row((run, command.id), "no memory", harness.now)


def test_cancel_withdraws_command_whose_planning_failed(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = create_finished_run(harness, call_worker, 1)
    before = snapshot_run(harness, run)

    monkeypatch.setattr(harness, "expand_run", lambda run: kill_planning_process(harness, run))
    with force_chunking(monkeypatch):
        send_command(harness, run, "rerun", {"tasks": ["a"]})
        harness.advance(seconds=1)
        assert harness.get_run(run).is_reopening
        send_command(harness, run, "cancel", {})
        harness.advance(seconds=1)
        harness.advance(minutes=2)
    assert snapshot_run(harness, run) == before
    audit_results = [
        (row.action, row.problem) for row in harness.transact(lambda tx: tx.commands.list_audit_entries(run))
    ]
    assert audit_results == [("rerun", "the run was cancelled before it could resume"), ("cancel", None)]


def test_cancel_ends_tasks_reopened_by_earlier_chunks(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = create_finished_run(harness, call_worker, 1)
    before = harness.get_states(run)
    monkeypatch.setattr(run_commands, "CANCEL_BATCH_SIZE", 2)
    with force_chunking(monkeypatch):
        send_command(harness, run, "rerun", {"tasks": ["a"]})
        for _ in range(4):
            harness.advance(seconds=1)
        opened = {name for name, state in harness.get_states(run).items() if state is TaskState.WAITING}
        assert len(opened) == 3
        kill_planning_process(harness, run)
        send_command(harness, run, "cancel", {})
        process_commands(harness, run)
        assert harness.get_states(run) == {**before, **dict.fromkeys(opened, TaskState.CANCELLED)}
        assert (harness.get_run(run).state in FINAL_RUN_STATES, harness.get_run(run).is_reopening) == (True, False)
        send_command(harness, run, "rerun", {})
        process_commands(harness, run)
    run_to_completion(harness, call_worker, run, 2)
    harness.check_invariants()


def test_task_of_withdrawn_rerun_no_longer_waits_for_approval(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = submit_run(harness, {"gate": call(approve=True), "b": call(needs=["gate"]), "other": call()})
    finish_call(harness, call_worker, "other")
    send_command(harness, run, "cancel", {})
    process_commands(harness, run)
    with force_chunking(monkeypatch):
        send_command(harness, run, "rerun", {})
        while harness.get_states(run)["gate"] is not TaskState.DEFERRED:
            harness.advance(seconds=1)
        kill_planning_process(harness, run)
        send_command(harness, run, "cancel", {})
        process_commands(harness, run)
    send_command(harness, run, "rerun", {"tasks": ["other"]})
    process_commands(harness, run)
    send_command(harness, run, "approve", {"tasks": ["gate"]})
    process_commands(harness, run)
    last = harness.transact(lambda tx: tx.commands.list_audit_entries(run))[-1]
    assert last.problem == "gate is cancelled, and is not waiting for approval"
