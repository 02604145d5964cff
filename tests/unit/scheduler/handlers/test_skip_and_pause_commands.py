"""Tests for the operator commands that skip tasks of active runs, and pause and resume runs."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, submit_run
from warrener.api.runs import SkipTaskRequest
from warrener.core.errors import ConflictError, FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.gateway.queries.runs import find_log_source
from warrener_services.gateway.queries.tasks import get_attempt_spec
from warrener_services.gateway.routes import run_commands

CHAIN = {"a": call(), "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}), "c": call(needs=["b"]), "d": call()}


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, **detail: Any) -> str | None:
    """Send a run command, and return the problem recorded in its audit entry, if any."""
    command = NewRunCommand(run, what, harness.now, "because", json.dumps(detail), "token (ana)")
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    for _ in range(3):  # A large run takes several ticks.
        harness.advance(seconds=2)
    found = harness.transact(lambda tx: tx.commands.list_audit_entries(run))
    assert (found[-1].action, found[-1].actor, found[-1].reason) == (what, "token (ana)", "because")
    return found[-1].problem


def succeed(harness: SchedulerHarness, call_worker: FakeWorker, *names: str, output: Any = None) -> None:
    for name in names:
        harness.deliver(call_worker.report(harness.last_dispatch(name), output=output))


def fail(harness: SchedulerHarness, call_worker: FakeWorker, name: str) -> None:
    harness.deliver(
        call_worker.report(harness.last_dispatch(name), AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no")
    )


def test_task_waiting_for_approval_can_be_skipped(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "skip", tasks=["a"]) is None
    assert harness.get_states(run) == {"a": TaskState.SKIPPED}


@pytest.mark.parametrize("wrong", ["typo", None, ["yes"]])
def test_switch_can_be_marked_succeeded_only_with_one_of_its_cases(harness: SchedulerHarness, wrong: Any) -> None:
    switch = {"needs": ["a"], "switch": {"cases": {"false": "yes"}, "default": "no"}}
    run = harness.submit({"a": call(), "s": switch, "b": call(needs=[{"task": "s", "case": "yes"}])})
    request = SkipTaskRequest(task="s", succeeded=True, output=wrong)
    with pytest.raises(ConflictError, match=r'one of its cases: \["no","yes"\]'):
        asyncio.run(run_commands.skip(run, request, harness.gateway))
    assert send_command(harness, run, "skip", tasks=["s"], succeeded=True, output="yes") is None
    assert harness.get_states(run)["b"] is TaskState.READY


def test_active_tasks_and_maps_continue_when_run_stops_on_failure(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "work": call(), "m": call(for_each=[1, 2]), "z": call(needs=["work"])}
    run = submit_run(harness, tasks, on_failure="stop")
    harness.advance(seconds=1)
    fail(harness, call_worker, "a")
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    succeed(harness, call_worker, "work", "m[0]", "m[1]")
    assert [harness.get_states(run)[name] for name in ("work", "m", "z")] == [
        TaskState.SUCCEEDED,
        TaskState.SUCCEEDED,
        TaskState.CANCELLED,
    ]
    assert harness.get_run(run).state == RunState.FAILED


def test_inapplicable_command_is_recorded_with_reason(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(), "c": call()})
    succeed(harness, call_worker, "a")
    fail(harness, call_worker, "b")
    assert [send_command(harness, run, "skip", tasks=[name]) for name in "abcx"] == [
        "only a waiting or failed task can be skipped; the state of a is succeeded",
        "b has already ended (failed); skip it when the run has finished",
        "only a waiting or failed task can be skipped; the state of c is dispatched",
        "it has no task x",
    ]
    succeed(harness, call_worker, "c")
    assert send_command(harness, run, "skip", tasks=["b"]) == "the run is failed"


def test_skipping_waiting_task_also_skips_its_dependents(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    assert send_command(harness, run, "skip", tasks=["b"]) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.SKIPPED,
        "c": TaskState.SKIPPED,
        "d": TaskState.DISPATCHED,
    }
    succeed(harness, call_worker, "a", "d")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_paused_run_starts_nothing_new_and_resumes_where_it_stopped(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({**CHAIN, "each": call(for_each={"over": [1, 2], "max_parallel": 1})})
    harness.advance(seconds=1)
    assert send_command(harness, run, "pause") is None
    succeed(harness, call_worker, "a", "each[0]")
    harness.crash()
    harness.deliver(call_worker.heartbeat())
    harness.advance(seconds=1)
    assert harness.get_states(run) == {
        "a": TaskState.SUCCEEDED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.DISPATCHED,
        "each": TaskState.DEFERRED,
        "each[0]": TaskState.SUCCEEDED,
    }
    assert send_command(harness, run, "resume") is None
    succeed(harness, call_worker, "b", "c", "d", "each[1]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_dispatched_job_does_not_start_while_its_run_is_paused(harness: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    run = harness.submit({"a": job()})
    assert send_command(harness, run, "pause") is None
    harness.deliver(worker.claim(harness.last_dispatch()))
    assert harness.get_states(run) == {"a": TaskState.WAITING}
    assert send_command(harness, run, "resume") is None
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch())))
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


@pytest.mark.slow
def test_ready_tasks_of_paused_run_leave_ready_queue(harness: SchedulerHarness) -> None:
    run = harness.submit({f"t{n}": call() for n in range(3_000)})
    assert send_command(harness, run, "pause") is None
    assert set(harness.get_states(run).values()) == {TaskState.WAITING}
    assert send_command(harness, run, "resume") is None
    assert set(harness.get_states(run).values()) == {TaskState.READY}
    harness.check_invariants()


def test_pause_followed_immediately_by_resume_blocks_nothing(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
    harness.advance(seconds=1)
    harness.add_workers(FakeWorker("call-a", slots=4))
    harness.advance(seconds=1)
    assert harness.get_states(run)["a"] is TaskState.DISPATCHED


def test_item_started_between_pause_and_resume_continues(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"each": call(for_each={"over": [1, 2, 3], "max_parallel": 1}, args={"x": "{{ item }}"})})
    harness.advance(seconds=1)
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
    harness.now += timedelta(seconds=2)  # The scheduler sees the commands in the same tick as the report.
    succeed(harness, call_worker, "each[0]")
    harness.advance(seconds=1)
    succeed(harness, call_worker, "each[1]", "each[2]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_unstorable_task_name_in_command_does_not_crash_scheduler(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    assert send_command(harness, run, "skip", tasks=["\ud800\0"]) == "it has no task ?\N{REPLACEMENT CHARACTER}"
    succeed(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_attempt_that_a_pause_has_withdrawn_does_not_count(harness: SchedulerHarness) -> None:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    run = harness.submit({"a": {"argv": ["run", "{{ attempt }}"], "retries": {"count": 1, "delay": 0}}})
    harness.advance(seconds=1)
    send_command(harness, run, "pause")
    harness.deliver(worker.claim(harness.last_dispatch()))
    assert harness.get_task(run).visible_attempt == 0
    harness.crash()
    harness.add_workers(worker)
    send_command(harness, run, "resume")
    first = harness.last_dispatch()
    harness.deliver(worker.report(harness.grant(worker, first), AttemptOutcome.FAILED, cause=FailureCause.EXIT))
    harness.advance(seconds=1)
    dispatches = (first, harness.last_dispatch())
    assert [(one.attempt - one.uncounted_attempts, one.body["argv"][1]) for one in dispatches] == [(1, "1"), (2, "2")]
    row = harness.get_task(run)
    assert harness.transact(lambda tx: [find_log_source(tx, row, number).ref.attempt for number in (1, 2)]) == [2, 3]
    assert harness.transact(lambda tx: get_attempt_spec(tx, row, 1))["argv"] == ["run", "1"]
