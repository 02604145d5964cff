"""Tests for `max_parallel` and groups, which limit the number of concurrent tasks in a run."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand


def submit(harness: SchedulerHarness, tasks: dict[str, Any], **top: Any) -> RunId:
    accepted = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow={"workflow": "w", "tasks": tasks, **top}, runs=[RunSubmission(key="k")])
    ).results[0]
    assert accepted.run is not None, accepted.problems
    return accepted.run


def list_dispatched(harness: SchedulerHarness, run: RunId, prefix: str = "") -> list[str]:
    return [
        name
        for name, state in harness.get_states(run).items()
        if state is TaskState.DISPATCHED and name.startswith(prefix)
    ]


def test_concurrent_tasks_respect_run_and_map_limits(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"a": call(for_each={"over": [*range(5)], "max_parallel": 2})} | {f"b{n}": call() for n in range(5)}
    run = submit(harness, tasks, max_parallel=4)
    ended = 0
    while harness.get_run(run).state == RunState.RUNNING:
        done = [name for name, state in harness.get_states(run).items() if state is TaskState.SUCCEEDED]
        items = min(2, 5 - sum(name.startswith("a[") for name in done))
        assert len(list_dispatched(harness, run)) == min(4, items + 5 - sum(name.startswith("b") for name in done))
        assert len(list_dispatched(harness, run, "a")) <= 2
        name = list_dispatched(harness, run)[-1]
        harness.deliver(call_worker.report(harness.last_dispatch(name)))
        ended += 1
        if ended in (2, 7):
            harness.crash()
            harness.deliver(call_worker.heartbeat())
    assert ended == 10
    harness.check_invariants()


def test_task_waiting_for_retry_frees_capacity_for_another_task(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit(harness, {"a": call(retries={"count": 1, "delay": "5s"}), "b": call()}, max_parallel=1)
    harness.deliver(call_worker.report(harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_states(run) == {"a": TaskState.WAITING, "b": TaskState.DISPATCHED}
    harness.advance(seconds=7)
    assert harness.get_states(run)["a"] is TaskState.WAITING
    harness.deliver(call_worker.report(harness.last_dispatch("b")))
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED, "b": TaskState.SUCCEEDED}


@pytest.mark.slow
def test_large_throttled_run_resumes_after_pause_and_handles_next_command(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit(harness, {f"a{n}": call() for n in range(2_100)}, max_parallel=2)
    for what in ("pause", "resume", "pause"):
        harness.transact(
            lambda tx, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)]))
            )
        )
        harness.advance(seconds=1)
        harness.advance(seconds=1)
        assert (harness.get_run(run).paused_at is None) == (what == "resume")


def test_group_can_have_same_name_as_task_field(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit(harness, {"a": call(group="allow_failure")})
    harness.deliver(call_worker.report(harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    assert harness.get_run(run).state == RunState.FAILED


@pytest.mark.parametrize("restarts", [False, True])
def test_max_parallel_of_each_map_also_limits_retried_items(
    harness: SchedulerHarness, call_worker: FakeWorker, restarts: bool
) -> None:
    bounded = call(for_each={"over": [1, 2, 3], "max_parallel": 1})
    run = submit(harness, {"a": bounded, "b": bounded})

    def finish_items(outcome: AttemptOutcome, **report: Any) -> None:
        for _ in range(3):
            harness.advance(seconds=1)
            assert (len(list_dispatched(harness, run, "a")), len(list_dispatched(harness, run, "b"))) == (1, 1)
            if restarts:
                harness.crash()
                harness.add_workers(call_worker)
            harness.deliver(
                *(
                    call_worker.report(harness.last_dispatch(name), outcome, **report)
                    for name in list_dispatched(harness, run)
                )
            )

    finish_items(AttemptOutcome.FAILED, cause=FailureCause.ERROR)
    assert harness.get_run(run).state == RunState.FAILED
    run = harness.rerun(run)
    finish_items(AttemptOutcome.SUCCEEDED)
    assert harness.get_run(run).state == RunState.SUCCEEDED
