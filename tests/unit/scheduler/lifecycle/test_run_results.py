"""Tests for the run result that `finally` tasks can read, and for how `abort_on` determines it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, force_chunking, submit_run
from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener.workflows.planning.definition import WorkflowDefinition

RESULT_ARGS = {"went": "{{ [run.state, run.failed, run.cancelled, run.aborted, tasks.a.state] }}"}
SUCCEEDED_RESULT, FAILED_RESULT = ["succeeded", 0, 0, False, "succeeded"], ["failed", 1, 0, False, "failed"]
LAST: dict[str, Any] = {"finally": ["last"]}


def finish_and_get_args(harness: SchedulerHarness, call_worker: FakeWorker, name: str = "last") -> Any:
    """Report success for a task, and return the run result that was rendered into its arguments."""
    dispatch = harness.last_dispatch(name)
    harness.dispatches.remove(dispatch)  # Remove it so that it is not mistaken for the task's next dispatch.
    harness.deliver(call_worker.report(dispatch))
    return dispatch.body["args"]["went"]


def send_command(harness: SchedulerHarness, run: RunId, what: Any, **detail: Any) -> None:
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail) if detail else None)]
                )
            )
        )
    )
    harness.advance(seconds=2)
    harness.advance(seconds=1)


@pytest.mark.parametrize("maximum", [0, 100])
def test_finally_task_reads_updated_result_after_retry(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, maximum: int
) -> None:
    run = submit_run(harness, {"a": call(), "last": call(args=RESULT_ARGS)}, **LAST)
    finish_call(harness, call_worker, "a", code=3)
    assert finish_and_get_args(harness, call_worker) == FAILED_RESULT
    with force_chunking(monkeypatch, maximum):
        send_command(harness, run, "rerun")
        if not maximum:
            harness.expand_run(run)
        for _ in range(5):
            harness.advance(seconds=1)
    finish_call(harness, call_worker, "a")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    harness.check_invariants()


def test_finally_task_reads_current_states_after_single_task_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {"a": call(), "last": call(args=RESULT_ARGS, sets_result=True)}, **LAST)
    finish_call(harness, call_worker, "a", code=3)
    finish_call(harness, call_worker, "last", code=1)
    send_command(harness, run, "rerun", tasks=["a"], skip_downstream=True)
    finish_call(harness, call_worker, "a")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    send_command(harness, run, "rerun", tasks=["last"])
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT


def test_finally_task_sees_that_run_was_cancelled(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(delay="1h"), "last": call(args=RESULT_ARGS)}, **LAST)
    send_command(harness, run, "cancel")
    assert finish_and_get_args(harness, call_worker) == ["cancelled", 0, 1, False, "cancelled"]


@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_abort_persists_when_finally_task_is_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker, outcome: str
) -> None:
    tasks = {"a": call(abort_on={"exit": 3, "as": outcome}), "b": call(delay="1h"), "last": call(args=RESULT_ARGS)}
    run = submit_run(harness, tasks, **LAST)
    finish_call(harness, call_worker, "a", code=3)
    harness.advance(seconds=1)
    for _ in range(2):
        assert finish_and_get_args(harness, call_worker) == [outcome, 1, 1, True, "failed"]
        assert harness.get_run(run).state == outcome
        send_command(harness, run, "rerun", tasks=["last"])


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
def test_abort_persists_when_run_is_changed(harness: SchedulerHarness, call_worker: FakeWorker, outcome: str) -> None:
    tasks = {"a": call(abort_on={"exit": 0, "as": outcome}), "b": call(delay="1h")}
    run = submit_run(harness, {**tasks, "last": call()}, **LAST)
    finish_call(harness, call_worker, "a")
    harness.advance(seconds=1)
    send_command(harness, run, "change", priority=9)
    finish_call(harness, call_worker, "last")
    assert (harness.get_run(run).priority, harness.get_run(run).state) == (9, outcome)


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
def test_abort_persists_when_tasks_are_generated_in_same_tick(
    harness: SchedulerHarness, call_worker: FakeWorker, outcome: str
) -> None:
    tasks = {
        "a": call(abort_on={"exit": 0, "as": outcome}),
        "b": call(generates_tasks=True),
        "last": call(args=RESULT_ARGS),
    }
    run = submit_run(harness, tasks, **LAST)
    more = {"tasks": {"c": call(delay="1h")}}
    harness.deliver(
        call_worker.report(harness.last_dispatch("a")), call_worker.report(harness.last_dispatch("b"), output=more)
    )
    harness.advance(seconds=1)
    assert finish_and_get_args(harness, call_worker) == [outcome, 0, 1, True, "succeeded"]
    assert harness.get_run(run).state == outcome


def test_abort_is_cleared_when_ordinary_task_is_rerun(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(
        harness, {"b": call(abort_on={"exit": 0}), "a": call(delay="2s"), "last": call(args=RESULT_ARGS)}, **LAST
    )
    finish_call(harness, call_worker, "b")
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "last")
    send_command(harness, run, "rerun", tasks=["a"])
    harness.advance(seconds=2)
    finish_call(harness, call_worker, "a")
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    send_command(harness, run, "rerun", tasks=["last"])
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT


@pytest.mark.sampled
@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
@pytest.mark.parametrize("more", [{"repeat": {"max": 3}}, {"generates_tasks": True}], ids=["loop", "unfit-output"])
def test_abort_persists_regardless_of_how_its_task_finishes(
    harness: SchedulerHarness, call_worker: FakeWorker, outcome: str, more: dict[str, Any]
) -> None:
    run = submit_run(
        harness, {"a": call(abort_on={"exit": 0, "as": outcome}, **more), "last": call(args=RESULT_ARGS)}, **LAST
    )
    harness.advance(seconds=1)
    harness.deliver(call_worker.report(harness.last_dispatch("a"), output="no tasks"))
    harness.advance(seconds=1)
    first = finish_and_get_args(harness, call_worker)
    send_command(harness, run, "rerun", tasks=["last"])
    assert (finish_and_get_args(harness, call_worker), harness.get_run(run).state) == (first, outcome)


def test_abort_by_finally_task_persists_until_that_task_is_rerun(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "last": call(), "judge": call(abort_on={"exit": 3, "as": "succeeded"})}
    run = submit_run(harness, tasks, **{"finally": ["last", "judge"]})
    for name, code in (("a", 1), ("last", 0), ("judge", 3)):
        finish_call(harness, call_worker, name, code=code)
    for name, state in (("last", "succeeded"), ("judge", "failed")):
        harness.advance(seconds=1)
        send_command(harness, run, "rerun", tasks=[name])
        finish_call(harness, call_worker, name)
        assert harness.get_run(run).state == state


def test_task_can_abort_again_after_its_abort_was_cleared(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(abort_on={"exit": 0}), "last": call(args=RESULT_ARGS)}, **LAST)
    for task_name in ("a", "last"):
        finish_call(harness, call_worker, "a")
        harness.advance(seconds=1)
        finish_call(harness, call_worker, "last")
        send_command(harness, run, "rerun", tasks=[task_name])
    assert finish_and_get_args(harness, call_worker) == ["failed", 0, 0, True, "succeeded"]
    assert harness.get_run(run).state == RunState.FAILED


def test_failure_of_finally_task_is_excluded_from_result_it_reads(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(args=RESULT_ARGS, needs=[{"task": "tidy", "on": "done"}])}
    run = submit_run(harness, tasks, **{"finally": ["tidy", "last"]})
    finish_call(harness, call_worker, "a")
    finish_call(harness, call_worker, "tidy", code=1)
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT
    send_command(harness, run, "rerun", tasks=["last"])
    assert finish_and_get_args(harness, call_worker) == SUCCEEDED_RESULT


@pytest.mark.parametrize("code", [0, 3])
def test_skipped_result_setting_task_leaves_run_succeeded(
    harness: SchedulerHarness, call_worker: FakeWorker, code: int
) -> None:
    run = submit_run(harness, {"a": call(), "last": call(when="run.state == 'failed'", sets_result=True)}, **LAST)
    finish_call(harness, call_worker, "a", code=code)
    if code:
        finish_call(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_finally_map_recomputes_items_from_run_result(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    last = call(for_each={"over": "[params.to ~ run.state]"}, args={"went": "{{ item }}"})
    run = submit_run(harness, {"a": call(), "last": last}, params={"to": "ada: "}, **LAST)
    for code, state in ((3, "failed"), (0, "succeeded")):
        finish_call(harness, call_worker, "a", code=code)
        harness.advance(seconds=1)
        assert finish_and_get_args(harness, call_worker, f"last[ada: {state}]") == f"ada: {state}"
        send_command(harness, run, "rerun")


@pytest.mark.parametrize(
    ("name", "when", "description"),
    [
        ("a", "run.failed > 0", "run.failed: available only in finally tasks"),
        ("last", "tasks.tidy.state == ''", "add 'tidy'"),
    ],
)
def test_reading_state_that_may_still_change_is_rejected(name: str, when: str, description: str) -> None:
    tasks = {"a": call(), "tidy": call(), "last": call(), name: call(when=when)}
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, "finally": ["tidy", "last"]})


@pytest.mark.parametrize("order", [("succeeded", "failed"), ("failed", "succeeded")])
def test_failed_abort_wins_over_successful_abort_also_after_retry(
    harness: SchedulerHarness, call_worker: FakeWorker, order: tuple[str, str]
) -> None:
    aborts = {outcome: call(abort_on={"exit": 0, "as": outcome}) for outcome in order}
    run = submit_run(harness, {"make": call(), **aborts, "back": call(approve=True)}, **{"finally": ["back"]})
    finish_call(harness, call_worker, "make")
    harness.deliver(*(call_worker.report(harness.last_dispatch(name)) for name in order))
    send_command(harness, run, "reject", tasks=["back"])
    assert harness.get_run(run).state == RunState.FAILED
    send_command(harness, run, "rerun")
    assert harness.get_states(run)["back"] is TaskState.DEFERRED
