"""Tests for the operator commands that rerun tasks, skip tasks, and pause and resume runs."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, force_chunking, submit_run
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import CommandAction, NewRunCommand
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener_services.scheduler.state.polling import POLL_INTERVAL

CHAIN = {"a": call(), "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}), "c": call(needs=["b"]), "d": call()}


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, **detail: Any) -> str | None:
    """Send a run command, and return the problem recorded in its audit entry, if any."""
    command = NewRunCommand(run, what, harness.now, "because", json.dumps(detail), "token (ana)")
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    for _ in range(3):  # One tick for each chunk of a large run, and a last one that finds nothing left to do.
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


def test_rerun_includes_all_downstream_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    succeed(harness, call_worker, "a", "b", "c", "d", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.SUCCEEDED,
    }
    succeed(harness, call_worker, "a", output=2)
    assert harness.last_dispatch("b").body["args"] == {"x": 2}
    succeed(harness, call_worker, "b", "c")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    first = harness.get_task(run).ref
    assert [row.transition for row in harness.transact(lambda tx: tx.tasks.list_attempts(first))] == ["succeed"]
    harness.check_invariants()


def test_large_run_allows_rerun_only_after_it_has_finished(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = harness.submit(CHAIN)
    succeed(harness, call_worker, "a", output=1)
    with force_chunking(monkeypatch, max_tasks=3):
        problems = [
            send_command(harness, run, "rerun", tasks=["a"], cancel=True),
            send_command(harness, run, "skip", tasks=["a"]),
        ]
        assert (
            problems[0]
            == "the run has 4 tasks; in a run with more than 3, tasks can be rerun only after the run has finished"
        )
        assert problems[1] == "only a waiting or failed task can be skipped; the state of a is succeeded"
        assert send_command(harness, run, "skip", tasks=["c"]) is None, "what has not begun can be passed over"
        fail(harness, call_worker, "b")
        assert send_command(harness, run, "skip", tasks=["b"]) == problems[0]
        succeed(harness, call_worker, "d")
        command = NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"]}')
        harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
        for _ in range(9):
            harness.advance(seconds=1)
    assert harness.get_states(run)["a"] is TaskState.DISPATCHED, "the run has ended"


def test_single_task_rerun_leaves_downstream_tasks_unchanged(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit(CHAIN)
    succeed(harness, call_worker, "a", "b", "c", "d", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"], skip_downstream=True) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.SUCCEEDED,
        "c": TaskState.SUCCEEDED,
        "d": TaskState.SUCCEEDED,
    }
    succeed(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_single_task_rerun_repeats_finally_tasks(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    tasks = {"a": call(), "b": call(needs=["a"]), "last": call()}
    run = submit_run(harness, tasks, **{"finally": ["last"]})
    succeed(harness, call_worker, "a", "b", "last")
    assert send_command(harness, run, "rerun", tasks=["a"], skip_downstream=True) is None
    succeed(harness, call_worker, "a", "last")
    assert [dispatch.task_name for dispatch in harness.dispatches[3:]] == ["a", "last"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_task_waiting_for_approval_can_be_skipped(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "skip", tasks=["a"]) is None
    assert harness.get_states(run) == {"a": TaskState.SKIPPED}


@pytest.mark.parametrize("wrong", ["typo", None, ["yes"]])
def test_switch_can_be_marked_succeeded_only_with_one_of_its_cases(harness: SchedulerHarness, wrong: Any) -> None:
    switch = {"needs": ["a"], "switch": {"cases": {"false": "yes"}, "default": "no"}}
    run = harness.submit({"a": call(), "s": switch, "b": call(needs=[{"task": "s", "case": "yes"}])})
    assert 'one of its cases: ["no","yes"]' in send_command(
        harness, run, "skip", tasks=["s"], succeeded=True, output=wrong
    )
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


def test_rerun_with_active_downstream_task_requires_cancel(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    succeed(harness, call_worker, "a", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) == (
        "b is dispatched, and would run twice; wait for it to finish, or stop it first with `--cancel`"
    )
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"],"cancel":true}')]
                )
            )
        )
    )
    harness.advance(seconds=2)
    assert harness.get_states(run)["b"] is TaskState.CANCELLING
    assert harness.engine.state.next_poll_at == harness.now + POLL_INTERVAL, "it waits without a pause"
    harness.advance(seconds=10)
    harness.advance(seconds=2)
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.DISPATCHED,
    }
    succeed(harness, call_worker, "a", "b", "c", "d")
    assert (harness.get_run(run).state, harness.get_run(run).cancelled) == (RunState.SUCCEEDED, 0)
    harness.check_invariants()


def test_task_can_finish_in_same_tick_as_its_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    commands = [
        NewRunCommand(run, "skip", harness.now, None, '{"tasks":["b"]}'),
        NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"]}'),
    ]
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))
    harness.now += timedelta(seconds=2)
    fail(harness, call_worker, "a")
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.DISPATCHED,
    }
    succeed(harness, call_worker, "a", "b", "c", "d")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)


def test_rerun_of_task_waiting_for_approval_requests_approval_again(harness: SchedulerHarness) -> None:
    run = harness.submit({"ship": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "rerun", tasks=["ship"]) is None
    assert (harness.get_states(run)["ship"], harness.get_task(run).attempt) == (TaskState.DEFERRED, 0)


def test_failed_task_cannot_be_skipped_while_its_handler_is_active(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "repair": call(needs=[{"task": "a", "on": "failed"}])})
    fail(harness, call_worker, "a")
    assert (
        send_command(harness, run, "skip", tasks=["a"])
        == "repair is dispatched, and would run twice; wait for it to finish"
    )


def test_map_starts_no_more_items_while_being_cancelled_for_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"each": call(for_each={"over": [*range(9)], "max_parallel": 1}, args={"x": "{{ item }}"})})
    harness.advance(seconds=1)
    succeed(harness, call_worker, "each[0]")
    assert send_command(harness, run, "rerun", tasks=["each"]) == (
        "each is deferred, and would run twice; wait for it to finish, or stop it first with `--cancel`"
    )
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["each"],"cancel":true}')]
                )
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=6)
    harness.deliver(call_worker.heartbeat())
    assert harness.get_run(run).tasks == 3
    succeed(harness, call_worker, *(f"each[{n}]" for n in range(9)))
    assert (harness.get_run(run).state, harness.get_run(run).tasks) == (RunState.SUCCEEDED, 10)


def test_rerun_waits_for_dependency_that_is_still_being_cancelled(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "b": call(needs=["a"]), "x": call()}
    workflow = {"workflow": "w", "tasks": tasks, "on_failure": "fail_fast"}
    accepted = (
        harness.submit_and_get_reply(SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")]))
        .results[0]
        .run
    )
    assert accepted is not None
    fail(harness, call_worker, "x")
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(accepted, "rerun", harness.now)])))
    )
    harness.advance(seconds=1)
    assert (harness.get_states(accepted)["a"], harness.get_states(accepted)["b"]) == (
        TaskState.CANCELLING,
        TaskState.CANCELLED,
    )
    for _ in range(4):
        harness.advance(seconds=5)
    succeed(harness, call_worker, "a", "b", "x")
    assert harness.get_run(accepted).state == RunState.SUCCEEDED
    harness.check_invariants()


CHAIN_OF_MAPS = {
    "m": call(for_each=[1, 2]),
    "n": call(needs=[{"task": "m", "each": True}]),
    "z": call(needs=["m", "n"]),
}


def test_rerun_of_item_reopens_its_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN_OF_MAPS)
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    succeed(harness, call_worker, "m[1]", "n[1]")
    assert harness.get_run(run).state == RunState.FAILED
    assert send_command(harness, run, "rerun", tasks=["m[0]"]) is None
    succeed(harness, call_worker, "m[0]", "n[0]", "z")
    assert (harness.get_states(run)["m"], harness.get_run(run).state) == (TaskState.SUCCEEDED, RunState.SUCCEEDED)
    assert send_command(harness, run, "rerun", tasks=["m[1]"]) is None
    assert (harness.get_states(run)["m[0]"], harness.get_states(run)["n[0]"]) == (
        TaskState.SUCCEEDED,
        TaskState.SUCCEEDED,
    )
    succeed(harness, call_worker, "m[1]", "n[1]")
    assert harness.get_states(run)["z"] is TaskState.DISPATCHED
    succeed(harness, call_worker, "z")
    harness.check_invariants()


def test_single_item_rerun_recomputes_result_of_its_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2, 3], "tolerate": 1})})
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    fail(harness, call_worker, "m[1]")
    succeed(harness, call_worker, "m[2]", "n[2]")
    assert (harness.get_states(run)["m"], harness.get_run(run).state) == (TaskState.FAILED, RunState.FAILED)
    assert send_command(harness, run, "rerun", tasks=["m[0]"], skip_downstream=True) is None
    succeed(harness, call_worker, "m[0]")
    states = harness.get_states(run)
    assert (states["m"], states["m[1]"], states["z"]) == (
        TaskState.SUCCEEDED,
        TaskState.FAILED,
        TaskState.UPSTREAM_FAILED,
    )
    harness.check_invariants()


def test_item_marked_succeeded_counts_toward_its_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN_OF_MAPS)
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    succeed(harness, call_worker, "m[1]", "n[1]")
    assert send_command(harness, run, "skip", tasks=["m[0]"], succeeded=True, output=5) is None
    succeed(harness, call_worker, "n[0]", "z")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


@pytest.mark.parametrize(
    ("detail", "expected_state"), [({}, TaskState.SKIPPED), ({"succeeded": True, "output": 7}, TaskState.FAILED)]
)
def test_map_chained_to_skipped_map_has_no_items(
    harness: SchedulerHarness, call_worker: FakeWorker, detail: dict[str, Any], expected_state: TaskState
) -> None:
    run = harness.submit(
        {**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2], "max_parallel": 1, "on_failure": "fail_fast"})}
    )
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    assert send_command(harness, run, "skip", tasks=["m"], **detail) is None
    assert harness.get_states(run)["n"] is expected_state
    assert send_command(harness, run, "rerun", tasks=["m[0]"]) == "m[0] is no longer an item of m; rerun m instead"
    assert send_command(harness, run, "rerun", tasks=["m"]) is None
    succeed(harness, call_worker, "m[0]", "m[1]", "n[0]", "n[1]", "z")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_inapplicable_command_is_recorded_with_reason(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    succeed(harness, call_worker, "a")
    assert (
        send_command(harness, run, "rerun")
        == "the run has no failed tasks; name the tasks to rerun, for example with `--from TASK`"
    )
    assert send_command(harness, run, "rerun", tasks=["x"]) == "it has no task x"
    assert (
        send_command(harness, run, "skip", tasks=["a"])
        == "only a waiting or failed task can be skipped; the state of a is succeeded"
    )


def test_failed_task_can_be_skipped_as_succeeded(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    fail(harness, call_worker, "a")
    succeed(harness, call_worker, "d")
    assert harness.get_run(run).state == RunState.FAILED
    assert send_command(harness, run, "skip", tasks=["a"], succeeded=True, output=[7]) is None
    assert harness.last_dispatch("b").body["args"] == {"x": [7]}
    succeed(harness, call_worker, "b", "c")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)
    harness.check_invariants()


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


@pytest.mark.slow
def test_ready_tasks_of_paused_run_leave_ready_queue(harness: SchedulerHarness) -> None:
    run = harness.submit({f"t{n}": call() for n in range(3_000)})
    assert send_command(harness, run, "pause") is None
    assert set(harness.get_states(run).values()) == {TaskState.WAITING}
    assert send_command(harness, run, "resume") is None
    assert set(harness.get_states(run).values()) == {TaskState.READY}
    harness.check_invariants()


def test_task_waiting_for_approval_can_be_approved_after_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) is None
    assert harness.get_states(run) == {"a": TaskState.DEFERRED}
    assert send_command(harness, run, "approve", tasks=["a"]) is None
    succeed(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_task_cannot_be_skipped_while_downstream_task_is_active(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "b": call(needs=[{"task": "a", "on": "failed"}])})
    fail(harness, call_worker, "a")
    assert (
        send_command(harness, run, "skip", tasks=["a"]) == "b is dispatched, and would run twice; wait for it to finish"
    )
    succeed(harness, call_worker, "b")


def test_just_cancelled_task_can_be_rerun_and_is_counted_once(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    workflow = {
        "workflow": "w",
        "on_failure": "stop",
        "tasks": {"a": call(), "b": call(delay="1h"), "c": call(delay="1h")},
    }
    (accepted,) = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")])
    ).results
    run = accepted.run
    assert run is not None
    harness.advance(seconds=1)
    fail(harness, call_worker, "a")
    assert send_command(harness, run, "rerun", tasks=["b"]) is None
    assert harness.get_states(run) == {"a": TaskState.FAILED, "b": TaskState.WAITING, "c": TaskState.CANCELLED}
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
    # The rerun command processes the finished tasks first, which starts the next item.
    for what in ("rerun", "pause", "resume"):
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


def test_paused_task_with_corrupt_row_fails_on_resume(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    assert send_command(harness, run, "pause") is None
    succeed(harness, call_worker, "a", "d")
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET spec = '{' WHERE n = 1"))
    assert send_command(harness, run, "resume") is None
    assert harness.get_run(run).state == RunState.FAILED


def test_unstorable_task_name_in_command_does_not_crash_scheduler(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    assert send_command(harness, run, "rerun", tasks=["\ud800\0"]) == "it has no task ?\N{REPLACEMENT CHARACTER}"
    succeed(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_cancel_applies_to_tasks_rerun_in_same_tick(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    fail(harness, call_worker, "a")
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now) for what in ("rerun", "cancel")])
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=6)
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.check_invariants()


def run_with_handled_failure(harness: SchedulerHarness, call_worker: FakeWorker, join: str) -> RunId:
    """Complete a run in which a failure is handled, a join runs after it, and an unrelated task fails."""
    tasks = {
        "a": call(),
        "handler": call(needs=[{"task": "a", "on": "failed"}], handles_failure=True),
        "next": call(needs=["a"]),
        "publish": call(needs=["next", "handler"], join=join),
        "other": call(),
    }
    run = harness.submit(tasks)
    fail(harness, call_worker, "a")
    succeed(harness, call_worker, "handler", "publish")
    fail(harness, call_worker, "other")
    return run


@pytest.mark.parametrize("join", ["any", "all_done"])
def test_join_after_handled_failure_is_not_rerun(harness: SchedulerHarness, call_worker: FakeWorker, join: str) -> None:
    run = run_with_handled_failure(harness, call_worker, join)
    before = len(harness.dispatches)
    assert send_command(harness, run, "rerun") is None
    succeed(harness, call_worker, "other")
    assert [dispatch.task_name for dispatch in harness.dispatches[before:]] == ["other"]
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert "the run has no failed tasks" in (send_command(harness, run, "rerun") or "")


def test_upstream_failed_task_runs_after_its_dependency_was_rerun_alone(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = run_with_handled_failure(harness, call_worker, "any")
    assert send_command(harness, run, "rerun", tasks=["a"], skip_downstream=True) is None
    succeed(harness, call_worker, "a")
    assert send_command(harness, run, "rerun") is None
    assert harness.get_states(run)["next"] is TaskState.DISPATCHED


@pytest.mark.parametrize("cancel", [False, True])
def test_single_task_rerun_is_refused_while_downstream_task_is_active(
    harness: SchedulerHarness, call_worker: FakeWorker, cancel: bool
) -> None:
    run = harness.submit(CHAIN)
    succeed(harness, call_worker, "a")
    assert (send_command(harness, run, "rerun", tasks=["a"], skip_downstream=True, cancel=cancel) or "").startswith(
        "b is dispatched, and is downstream"
    )
    assert harness.get_states(run)["a"] is TaskState.SUCCEEDED
