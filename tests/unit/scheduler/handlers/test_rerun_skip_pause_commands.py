"""What people do to runs: run tasks again, skip them, pause and resume."""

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
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import CommandAction, NewRunCommand
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener_services.scheduler.handlers.polling import POLL_INTERVAL

CHAIN = {"a": call(), "b": call(needs=["a"], args={"x": "{{ tasks.a.output }}"}), "c": call(needs=["b"]), "d": call()}


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction, **detail: Any) -> str | None:
    """Ask, and return the problem that the owner of the run found."""
    command = NewRunCommand(run, what, harness.now, "because", json.dumps(detail), "token (ana)")
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[command])))
    for _ in range(3):  # a tick for each part of a long run, and one that finds nothing left
        harness.advance(seconds=2)
    found = harness.transact(lambda tx: tx.commands.list_audit_entries(run))
    assert (found[-1].what, found[-1].who, found[-1].reason) == (what, "token (ana)", "because")
    return found[-1].problem


def end(harness: SchedulerHarness, call_worker: FakeWorker, *names: str, output: Any = None) -> None:
    for name in names:
        harness.deliver(call_worker.report(harness.last_dispatch(name), output=output))


def fail(harness: SchedulerHarness, call_worker: FakeWorker, name: str) -> None:
    harness.deliver(
        call_worker.report(harness.last_dispatch(name), AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no")
    )


def test_a_task_and_all_that_follows_runs_again(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    end(harness, call_worker, "a", "b", "c", "d", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.SUCCEEDED,
    }
    end(harness, call_worker, "a", output=2)
    assert harness.last_dispatch("b").body["args"] == {"x": 2}
    end(harness, call_worker, "b", "c")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    first = harness.get_task(run).ref
    assert [one.ended for one in harness.transact(lambda tx: tx.tasks.list_attempts(first))] == ["succeed"]
    harness.check_invariants()


def test_nothing_runs_again_in_a_large_run_before_its_end(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = harness.submit(CHAIN)
    end(harness, call_worker, "a", output=1)
    with force_chunking(monkeypatch, max_tasks=3):
        problems = [
            send_command(harness, run, "rerun", tasks=["a"], cancel=True),
            send_command(harness, run, "skip", tasks=["a"]),
        ]
        assert problems[0] == "the run has 4 tasks; those of more than 3 can run again once the run has ended"
        assert problems[1] == "only a task that waits or has failed can be skipped; the state of a is succeeded"
        assert send_command(harness, run, "skip", tasks=["c"]) is None, "what has not begun can be passed over"
        fail(harness, call_worker, "b")
        assert send_command(harness, run, "skip", tasks=["b"]) == problems[0]
        end(harness, call_worker, "d")
        command = NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"]}')
        harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[command])))
        for _ in range(9):
            harness.advance(seconds=1)
    assert harness.get_states(run)["a"] is TaskState.DISPATCHED, "the run has ended"


def test_a_task_alone_runs_again(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    end(harness, call_worker, "a", "b", "c", "d", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"], alone=True) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.SUCCEEDED,
        "c": TaskState.SUCCEEDED,
        "d": TaskState.SUCCEEDED,
    }
    end(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_task_that_runs_again_alone_is_cleaned_up_and_its_run_is_closed_anew(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "b": call(needs=["a"]), "drop": call(cleanup={"of": "a"}), "last": call()}
    run = submit_run(harness, tasks, **{"finally": ["last"]})
    end(harness, call_worker, "a", "b", "drop", "last")
    assert send_command(harness, run, "rerun", tasks=["a"], alone=True) is None
    end(harness, call_worker, "a", "drop", "last")
    assert [dispatch.task_name for dispatch in harness.dispatches[4:]] == ["a", "drop", "last"]
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_task_that_waits_for_a_person_can_be_skipped(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "skip", tasks=["a"]) is None
    assert harness.get_states(run) == {"a": TaskState.SKIPPED}


@pytest.mark.parametrize("wrong", ["typo", None, ["yes"]])
def test_a_switch_is_passed_over_with_one_of_its_cases_only(harness: SchedulerHarness, wrong: Any) -> None:
    switch = {"needs": ["a"], "switch": {"cases": {"false": "yes"}, "default": "no"}}
    run = harness.submit({"a": call(), "s": switch, "b": call(needs=[{"task": "s", "case": "yes"}])})
    assert 'give one of ["no","yes"]' in send_command(harness, run, "skip", tasks=["s"], succeeded=True, output=wrong)
    assert send_command(harness, run, "skip", tasks=["s"], succeeded=True, output="yes") is None
    assert harness.get_states(run)["b"] is TaskState.READY


def test_inner_runs_and_maps_that_are_at_work_go_on_when_their_run_stops(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "in": {"workflow": "inner"}, "m": call(for_each=[1, 2]), "z": call(needs=["in"])}
    run = submit_run(harness, tasks, on_failure="stop", workflows={"inner": {"tasks": {"work": call()}}})
    harness.advance(seconds=1)
    fail(harness, call_worker, "a")
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    end(harness, call_worker, "work", "m[0]", "m[1]")
    assert [harness.get_states(run)[name] for name in ("in", "m", "z")] == [
        TaskState.SUCCEEDED,
        TaskState.SUCCEEDED,
        TaskState.CANCELLED,
    ]
    assert harness.get_run(run).state == RunState.FAILED


def test_nothing_runs_twice_at_once_unless_it_is_cancelled_first(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit(CHAIN)
    end(harness, call_worker, "a", output=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) == (
        "b is ordered, and would run twice; wait for its end, or stop it first with `--cancel`"
    )
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                forwarded_commands=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"],"cancel":true}')]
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
    end(harness, call_worker, "a", "b", "c", "d")
    assert (harness.get_run(run).state, harness.get_run(run).cancelled) == (RunState.SUCCEEDED, 0)
    harness.check_invariants()


def test_a_task_ends_in_the_tick_that_runs_it_again(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    commands = [
        NewRunCommand(run, "skip", harness.now, None, '{"tasks":["b"]}'),
        NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["a"]}'),
    ]
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=commands)))
    harness.now += timedelta(seconds=2)
    fail(harness, call_worker, "a")
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.WAITING,
        "c": TaskState.WAITING,
        "d": TaskState.DISPATCHED,
    }
    end(harness, call_worker, "a", "b", "c", "d")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)


def test_a_task_that_waits_for_a_person_asks_again(harness: SchedulerHarness) -> None:
    run = harness.submit({"ship": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "rerun", tasks=["ship"]) is None
    assert (harness.get_states(run)["ship"], harness.get_task(run).attempt) == (TaskState.DEFERRED, 0)


def test_a_failure_is_not_skipped_while_its_handler_is_at_work(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "mend": call(needs=[{"task": "a", "on": "failed"}])})
    fail(harness, call_worker, "a")
    assert send_command(harness, run, "skip", tasks=["a"]) == "mend is ordered, and would run twice; wait for its end"


def test_a_map_that_runs_again_begins_no_more_items_first(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"each": call(for_each={"over": [*range(9)], "max_parallel": 1}, args={"x": "{{ item }}"})})
    harness.advance(seconds=1)
    end(harness, call_worker, "each[0]")
    assert send_command(harness, run, "rerun", tasks=["each"]) == (
        "each is deferred, and would run twice; wait for its end, or stop it first with `--cancel`"
    )
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                forwarded_commands=[NewRunCommand(run, "rerun", harness.now, None, '{"tasks":["each"],"cancel":true}')]
            )
        )
    )
    for _ in range(3):
        harness.advance(seconds=6)
    harness.deliver(call_worker.heartbeat())
    assert harness.get_run(run).tasks == 3
    end(harness, call_worker, *(f"each[{n}]" for n in range(9)))
    assert (harness.get_run(run).state, harness.get_run(run).tasks) == (RunState.SUCCEEDED, 10)


def test_what_runs_again_waits_for_a_need_that_is_still_being_cancelled(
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
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(accepted, "rerun", harness.now)])))
    harness.advance(seconds=1)
    assert (harness.get_states(accepted)["a"], harness.get_states(accepted)["b"]) == (
        TaskState.CANCELLING,
        TaskState.CANCELLED,
    )
    for _ in range(4):
        harness.advance(seconds=5)
    end(harness, call_worker, "a", "b", "x")
    assert harness.get_run(accepted).state == RunState.SUCCEEDED
    harness.check_invariants()


CHAIN_OF_MAPS = {
    "m": call(for_each=[1, 2]),
    "n": call(needs=[{"task": "m", "each": True}]),
    "z": call(needs=["m", "n"]),
}


def test_the_map_of_an_item_that_runs_again_ends_anew(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN_OF_MAPS)
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    end(harness, call_worker, "m[1]", "n[1]")
    assert harness.get_run(run).state == RunState.FAILED
    assert send_command(harness, run, "rerun", tasks=["m[0]"]) is None
    end(harness, call_worker, "m[0]", "n[0]", "z")
    assert (harness.get_states(run)["m"], harness.get_run(run).state) == (TaskState.SUCCEEDED, RunState.SUCCEEDED)
    assert send_command(harness, run, "rerun", tasks=["m[1]"]) is None
    assert (harness.get_states(run)["m[0]"], harness.get_states(run)["n[0]"]) == (
        TaskState.SUCCEEDED,
        TaskState.SUCCEEDED,
    )
    end(harness, call_worker, "m[1]", "n[1]")
    assert harness.get_states(run)["z"] is TaskState.DISPATCHED
    end(harness, call_worker, "z")
    harness.check_invariants()


def test_an_item_runs_again_alone_and_its_map_is_counted_anew(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2, 3], "tolerate": 1})})
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    fail(harness, call_worker, "m[1]")
    end(harness, call_worker, "m[2]", "n[2]")
    assert (harness.get_states(run)["m"], harness.get_run(run).state) == (TaskState.FAILED, RunState.FAILED)
    assert send_command(harness, run, "rerun", tasks=["m[0]"], alone=True) is None
    end(harness, call_worker, "m[0]")
    states = harness.get_states(run)
    assert (states["m"], states["m[1]"], states["z"]) == (
        TaskState.SUCCEEDED,
        TaskState.FAILED,
        TaskState.UPSTREAM_FAILED,
    )
    harness.check_invariants()


def test_a_skipped_item_counts_for_its_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN_OF_MAPS)
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    end(harness, call_worker, "m[1]", "n[1]")
    assert send_command(harness, run, "skip", tasks=["m[0]"], succeeded=True, output=5) is None
    end(harness, call_worker, "n[0]", "z")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_an_item_that_runs_again_with_what_was_cleaned_up_counts_once(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({
        "m": call(for_each=[1], when="item > 1"), "n": call(needs=[{"task": "m", "each": True}]),
        "after": call(needs=["m"]), "drop": call(cleanup={"of": "after"}), "clean": call(cleanup={"of": "m"}),
        "bad": call(),
    })  # fmt: skip
    for again in (True, False):
        harness.advance(seconds=1)
        end(harness, call_worker, "after")
        if again:
            fail(harness, call_worker, "bad")
        end(harness, call_worker, "drop", "clean")
        assert harness.get_run(run).state == RunState.FAILED
        if again:
            assert send_command(harness, run, "rerun", tasks=["n[0]"]) is None
    harness.check_invariants()


@pytest.mark.parametrize(
    ("detail", "then"), [({}, TaskState.SKIPPED), ({"succeeded": True, "output": 7}, TaskState.FAILED)]
)
def test_what_follows_the_items_of_a_map_that_is_skipped_has_none(
    harness: SchedulerHarness, call_worker: FakeWorker, detail: dict[str, Any], then: TaskState
) -> None:
    run = harness.submit(
        {**CHAIN_OF_MAPS, "m": call(for_each={"over": [1, 2], "max_parallel": 1, "on_failure": "fail_fast"})}
    )
    harness.advance(seconds=1)
    fail(harness, call_worker, "m[0]")
    assert send_command(harness, run, "skip", tasks=["m"], **detail) is None
    assert harness.get_states(run)["n"] is then
    assert send_command(harness, run, "rerun", tasks=["m[0]"]) == "m does not have m[0] any more; run m again"
    assert send_command(harness, run, "rerun", tasks=["m"]) is None
    end(harness, call_worker, "m[0]", "m[1]", "n[0]", "n[1]", "z")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_a_wish_that_fits_no_more_is_kept_with_its_reason(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    end(harness, call_worker, "a")
    assert (
        send_command(harness, run, "rerun")
        == "no task of it failed; name the tasks to run again, as with `--from TASK`"
    )
    assert send_command(harness, run, "rerun", tasks=["x"]) == "it has no task x"
    assert (
        send_command(harness, run, "skip", tasks=["a"])
        == "only a task that waits or has failed can be skipped; the state of a is succeeded"
    )


def test_a_failed_task_is_skipped_as_if_it_had_succeeded(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    fail(harness, call_worker, "a")
    end(harness, call_worker, "d")
    assert harness.get_run(run).state == RunState.FAILED
    assert send_command(harness, run, "skip", tasks=["a"], succeeded=True, output=[7]) is None
    assert harness.last_dispatch("b").body["args"] == {"x": [7]}
    end(harness, call_worker, "b", "c")
    assert (harness.get_run(run).state, harness.get_run(run).failed) == (RunState.SUCCEEDED, 0)
    harness.check_invariants()


def test_a_waiting_task_is_skipped_with_what_needs_it(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    assert send_command(harness, run, "skip", tasks=["b"]) is None
    assert harness.get_states(run) == {
        "a": TaskState.DISPATCHED,
        "b": TaskState.SKIPPED,
        "c": TaskState.SKIPPED,
        "d": TaskState.DISPATCHED,
    }
    end(harness, call_worker, "a", "d")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_paused_run_begins_nothing_new_and_goes_on_where_it_was(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({**CHAIN, "each": call(for_each={"over": [1, 2], "max_parallel": 1})})
    harness.advance(seconds=1)
    assert send_command(harness, run, "pause") is None
    end(harness, call_worker, "a", "each[0]")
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
    end(harness, call_worker, "b", "c", "d", "each[1]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_ready_tasks_of_a_paused_run_leave_their_line(harness: SchedulerHarness) -> None:
    run = harness.submit({f"t{n}": call() for n in range(3_000)})
    assert send_command(harness, run, "pause") is None
    assert set(harness.get_states(run).values()) == {TaskState.WAITING}
    assert send_command(harness, run, "resume") is None
    assert set(harness.get_states(run).values()) == {TaskState.READY}
    harness.check_invariants()


def test_what_waits_for_a_person_still_does_so_when_it_is_to_run_again(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(approve=True)})
    harness.advance(seconds=1)
    assert send_command(harness, run, "rerun", tasks=["a"]) is None
    assert harness.get_states(run) == {"a": TaskState.DEFERRED}
    assert send_command(harness, run, "approve", tasks=["a"]) is None
    end(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_task_is_not_skipped_while_something_behind_it_is_at_work(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "b": call(needs=[{"task": "a", "on": "failed"}])})
    fail(harness, call_worker, "a")
    assert send_command(harness, run, "skip", tasks=["a"]) == "b is ordered, and would run twice; wait for its end"
    end(harness, call_worker, "b")


def test_a_task_that_was_cancelled_a_moment_ago_runs_again_and_is_counted_once(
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


def test_a_pause_that_ends_at_once_holds_nothing(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    for what in ("pause", "resume"):
        harness.transact(
            lambda tx, what=what: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now)]))
        )
    harness.advance(seconds=1)
    harness.add_workers(FakeWorker("call-a", slots=4))
    harness.advance(seconds=1)
    assert harness.get_states(run)["a"] is TaskState.DISPATCHED


def test_an_item_that_begins_between_a_pause_and_its_end_goes_on(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"each": call(for_each={"over": [1, 2, 3], "max_parallel": 1}, args={"x": "{{ item }}"})})
    harness.advance(seconds=1)
    for what in ("rerun", "pause", "resume"):  # the first one looks at what has ended, and lets the next item begin
        harness.transact(
            lambda tx, what=what: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now)]))
        )
    harness.now += timedelta(seconds=2)  # the scheduler sees them together with the report
    end(harness, call_worker, "each[0]")
    harness.advance(seconds=1)
    end(harness, call_worker, "each[1]", "each[2]")
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_a_held_task_whose_row_is_damaged_fails(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    assert send_command(harness, run, "pause") is None
    end(harness, call_worker, "a", "d")
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET section = '{' WHERE n = 1"))
    assert send_command(harness, run, "resume") is None
    assert harness.get_run(run).state == RunState.FAILED


def test_a_name_that_no_store_keeps_stops_no_scheduler(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call()})
    assert send_command(harness, run, "rerun", tasks=["\ud800\0"]) == "it has no task ?\N{REPLACEMENT CHARACTER}"
    end(harness, call_worker, "a")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_a_cancel_reaches_what_runs_again_since_this_moment(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit(CHAIN)
    fail(harness, call_worker, "a")
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(forwarded_commands=[NewRunCommand(run, what, harness.now) for what in ("rerun", "cancel")])
        )
    )
    for _ in range(3):
        harness.advance(seconds=6)
    assert harness.get_run(run).state == RunState.CANCELLED
    harness.check_invariants()


def recovered(harness: SchedulerHarness, call_worker: FakeWorker, join: str) -> RunId:
    """Play a run in which a failure is made up for, and a join runs behind it; an unrelated task fails."""
    tasks = {
        "a": call(), "handler": call(needs=[{"task": "a", "on": "failed"}], recovers=True), "next": call(needs=["a"]),
        "publish": call(needs=["next", "handler"], join=join), "other": call(),
    }  # fmt: skip
    run = harness.submit(tasks)
    fail(harness, call_worker, "a")
    end(harness, call_worker, "handler", "publish")
    fail(harness, call_worker, "other")
    return run


@pytest.mark.parametrize("what", ["retry", "rerun"])
@pytest.mark.parametrize("join", ["any", "all_done"])
def test_a_join_behind_a_recovered_failure_does_not_run_again(
    harness: SchedulerHarness, call_worker: FakeWorker, join: str, what: CommandAction
) -> None:
    run = recovered(harness, call_worker, join)
    before = len(harness.dispatches)
    assert send_command(harness, run, what) is None
    end(harness, call_worker, "other")
    assert [dispatch.task_name for dispatch in harness.dispatches[before:]] == ["other"]
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert "no task of it failed" in (send_command(harness, run, "rerun") or "")


def test_a_task_that_was_not_reached_runs_once_its_need_was_mended_alone(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = recovered(harness, call_worker, "any")
    assert send_command(harness, run, "rerun", tasks=["a"], alone=True) is None
    end(harness, call_worker, "a")
    assert send_command(harness, run, "rerun") is None
    assert harness.get_states(run)["next"] is TaskState.DISPATCHED


@pytest.mark.parametrize("cancel", [False, True])
def test_a_task_does_not_run_again_alone_while_one_behind_it_is_at_work(
    harness: SchedulerHarness, call_worker: FakeWorker, cancel: bool
) -> None:
    run = harness.submit(CHAIN)
    end(harness, call_worker, "a")
    assert (send_command(harness, run, "rerun", tasks=["a"], alone=True, cancel=cancel) or "").startswith(
        "b is ordered, and comes"
    )
    assert harness.get_states(run)["a"] is TaskState.SUCCEEDED
