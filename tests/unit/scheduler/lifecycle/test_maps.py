"""Tests for maps: items become tasks incrementally, and their results determine the result of the map."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest

from tests.support.cpu_clock import create_counting_clock
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, submit_run
from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener.scheduling.maps import MAX_ITEMS_PER_TICK, MIN_ACTIVE_ITEMS
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

ITEM = {"args": {"x": "{{ item }}"}}


def finish_task(
    harness: SchedulerHarness, call_worker: FakeWorker, name: str, output: Any = None, *, succeeds: bool = True
) -> None:
    dispatch = harness.last_dispatch(name)
    if succeeds:
        harness.deliver(call_worker.report(dispatch, output=output))
    else:
        harness.deliver(call_worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.ERROR, message="no"))


def start_run(harness: SchedulerHarness, tasks: dict[str, Any]) -> RunId:
    run = harness.submit(tasks)
    harness.advance(seconds=1)
    return run


def test_map_runs_task_for_each_item_and_outputs_list(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(
        harness, {"each": call(for_each=[5, 6, 7], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})}
    )
    assert harness.get_states(run) == {
        "each": TaskState.DEFERRED, "all": TaskState.WAITING, **{f"each[{n}]": TaskState.DISPATCHED for n in range(3)},
    }  # fmt: skip
    assert harness.get_task(run, 3).spec.text == '{"function":"demo.f","args":{"x":6}}'
    for n in (2, 0, 1):
        finish_task(harness, call_worker, f"each[{n}]", output=n * 10)
    assert harness.last_dispatch("all").body["args"] == {"them": [0, 10, 20]}
    finish_task(harness, call_worker, "all")
    assert (harness.get_run(run).state, harness.get_run(run).tasks) == (RunState.SUCCEEDED, 5)
    harness.check_invariants()


def test_map_over_empty_list_succeeds(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(harness, {"each": call(for_each=[], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})})
    assert harness.last_dispatch("all").body["args"] == {"them": []}
    assert harness.get_states(run)["each"] is TaskState.SUCCEEDED


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("each", "state"),
    [({"when": "item > 9"}, "skipped"), ({"args": {"x": "{{ 1 / item }}"}}, "failed")],
    ids=["skipped", "failed"],
)
@pytest.mark.parametrize("number", [3, MAX_ITEMS_PER_TICK + 3])
def test_items_that_finish_on_creation_keep_their_position_in_output(
    harness: SchedulerHarness, call_worker: FakeWorker, each: dict[str, Any], state: str, number: int
) -> None:
    over = {"over": "tasks.a.output", "max_items": number, "tolerate": "100%"}
    ends = {"them": "{{ tasks.each.output }}", "states": "{{ tasks.each.states }}"}
    start_run(harness, {"a": call(), "each": call(for_each=over, **each), "all": call(needs=["each"], args=ends)})
    finish_task(harness, call_worker, "a", output=[0] * number)
    harness.advance(seconds=1)
    assert harness.last_dispatch("all").body["args"] == {"them": [None] * number, "states": [state] * number}


def test_empty_map_has_empty_state_list(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    count = call(needs=[{"task": "each", "on": "done"}], args={"n": "{{ tasks.each.states | length }}"})
    start_run(harness, {"each": call(for_each=[], **ITEM), "count": count})
    assert harness.last_dispatch("count").body["args"] == {"n": 0}


def test_items_can_come_from_task_output(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    each = call(for_each={"over": "tasks.a.output.files", "key": "item.name"}, args={"x": "{{ item.n }}"})
    run = start_run(harness, {"a": call(), "each": each, "last": call(needs=["each"])})
    finish_task(harness, call_worker, "a", output={"files": [{"name": "one", "n": 1}, {"name": "two", "n": 2}]})
    assert harness.last_dispatch("each[two]").body["args"] == {"x": 2}
    finish_task(harness, call_worker, "each[two]")
    finish_task(harness, call_worker, "each[one]")
    finish_task(harness, call_worker, "last")
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_item_key_can_use_task_output(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    each = call(for_each={"over": "tasks.a.output.files", "key": "tasks.a.output.day ~ item"}, **ITEM)
    run = start_run(harness, {"a": call(), "each": each})
    finish_task(harness, call_worker, "a", output={"day": "mon", "files": [1]})
    assert harness.get_states(run)["each[mon1]"] is TaskState.DISPATCHED


def test_item_variable_cannot_be_named_attempt() -> None:
    each = call(for_each={"over": [7], "as": "attempt"}, args={"x": "{{ attempt }}"})
    with pytest.raises(InvalidWorkflowError, match="'attempt' is reserved in expressions"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"each": each}})


@pytest.mark.parametrize(
    ("output", "description"),
    [
        (7, "task 'each', for_each: expected a list or a mapping, got the number 7"),
        ([1, 2, 1], "task 'each', for_each: items 0 and 2 have the same key, the text '1'"),
        (list(range(11)), "task 'each', for_each: 11 items exceed max_items (10); raise max_items if this is intended"),
    ],
)
def test_invalid_item_list_fails_map_before_any_item_starts(
    harness: SchedulerHarness, call_worker: FakeWorker, output: Any, description: str
) -> None:
    each = call(for_each={"over": "tasks.a.output", "key": "item", "max_items": 10}, **ITEM)
    run = start_run(harness, {"a": call(), "each": each})
    finish_task(harness, call_worker, "a", output=output)
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED, "each": TaskState.FAILED}
    assert harness.get_task(run, 1).message == description


@pytest.mark.parametrize(
    ("tolerate", "state"), [(0, TaskState.FAILED), (1, TaskState.SUCCEEDED), ("33%", TaskState.FAILED)]
)
def test_item_failures_are_tolerated_up_to_configured_amount(
    harness: SchedulerHarness, call_worker: FakeWorker, tolerate: Any, state: TaskState
) -> None:
    each = call(for_each={"over": [1, 2, 3], "tolerate": tolerate}, **ITEM)
    run = start_run(harness, {"each": each, "all": call(args={"them": "{{ tasks.each.output }}"})})
    finish_task(harness, call_worker, "each[0]", output=1)
    finish_task(harness, call_worker, "each[1]", succeeds=False)
    finish_task(harness, call_worker, "each[2]", output=3)
    assert harness.get_states(run)["each"] is state
    assert harness.get_run(run).failed == (state is TaskState.FAILED)
    assert len(harness.alerts) == (state is TaskState.FAILED)
    if state is TaskState.SUCCEEDED:
        assert harness.last_dispatch("all").body["args"] == {"them": [1, None, 3]}
    else:
        assert harness.get_run(run).state == RunState.FAILED
        assert "1 of its 3 items failed" in (harness.get_task(run).message or "")


def test_fail_fast_map_starts_no_more_items_and_cancels_active_ones(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    each = call(for_each={"over": list(range(9)), "max_parallel": 3, "on_failure": "fail_fast"}, **ITEM)
    run = start_run(harness, {"each": each})
    finish_task(harness, call_worker, "each[1]", succeeds=False)
    harness.advance(seconds=10)  # Direct calls get a short time to finish before they count as cancelled.
    found = harness.get_states(run)
    assert found == {
        "each": TaskState.FAILED,
        "each[0]": TaskState.CANCELLED,
        "each[1]": TaskState.FAILED,
        "each[2]": TaskState.CANCELLED,
    }
    assert harness.get_run(run).state == RunState.FAILED


def test_fail_fast_map_cancels_active_items_when_all_have_started(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start_run(harness, {"each": call(for_each={"over": [1, 2], "on_failure": "fail_fast"}, **ITEM)})
    finish_task(harness, call_worker, "each[0]", succeeds=False)
    harness.advance(seconds=10)
    assert harness.get_states(run) == {
        "each": TaskState.FAILED,
        "each[0]": TaskState.FAILED,
        "each[1]": TaskState.CANCELLED,
    }


def test_max_parallel_is_respected_and_condition_skips_single_items(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    each = call(for_each={"over": [1, 2, 3, 4, 5], "max_parallel": 2}, when="item != 2", **ITEM)
    run = start_run(harness, {"each": each})
    for n in (0, 2, 3, 4):
        active = [name for name, state in harness.get_states(run).items() if state is TaskState.DISPATCHED]
        assert len(active) == min(2, 5 - n)
        finish_task(harness, call_worker, f"each[{n}]")
    assert harness.get_states(run)["each[1]"] is TaskState.SKIPPED
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.slow
def test_long_map_creates_rows_only_for_active_and_finished_items(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start_run(harness, {"each": call(for_each={"over": [*range(5_000)], "max_items": 5_000}, **ITEM)})
    created = harness.get_run(run).tasks - 1
    assert MIN_ACTIVE_ITEMS <= created < 3 * MAX_ITEMS_PER_TICK
    done = 0
    while harness.get_run(run).state == RunState.RUNNING:
        dispatches = [dispatch for dispatch in harness.dispatches if dispatch.run == run]
        harness.dispatches.clear()
        assert dispatches, "nothing goes on"
        harness.deliver(*(call_worker.report(dispatch, output=dispatch.body["args"]["x"]) for dispatch in dispatches))
        done += len(dispatches)
        assert harness.get_run(run).tasks - 1 - done < 3 * MAX_ITEMS_PER_TICK
    assert done == 5_000
    assert harness.get_run(run).state == RunState.SUCCEEDED
    harness.check_invariants()


def test_throttled_run_starts_items_as_other_tasks_finish(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    submit = harness.make_submission({"a": call(), "b": call(), "each": call(for_each=[*range(9)], **ITEM)})
    harness.submit_and_get_reply(submit.model_copy(update={"workflow": {**submit.workflow, "max_parallel": 2}}))
    harness.advance(seconds=1)
    (run,) = harness.list_runs()
    for n, name in enumerate(["a", "b", *(f"each[{n}]" for n in range(9))]):
        assert harness.get_run(run).tasks == 3 + min(n, 9)
        finish_task(harness, call_worker, name)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_map_continues_after_scheduler_crash(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(harness, {"each": call(for_each={"over": [1, 2, 3, 4], "max_parallel": 1}, **ITEM)})
    for n in range(4):
        finish_task(harness, call_worker, f"each[{n}]")
        harness.crash()
        harness.deliver(call_worker.heartbeat())
        harness.advance(seconds=1)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_cancelling_run_ends_its_map(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(harness, {"each": call(for_each={"over": [*range(9)], "max_parallel": 2}, **ITEM)})
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    harness.advance(seconds=1)
    harness.advance(seconds=10)  # Direct calls get a short time to finish before they count as cancelled.
    assert harness.get_run(run).state == RunState.CANCELLED
    assert harness.get_run(run).tasks == 3
    assert not harness.transact(lambda tx: tx.maps.list_open(harness.epochs))


def test_retry_reruns_only_items_that_did_not_succeed(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    each = call(for_each={"over": [5, 6, 7], "max_parallel": 1}, **ITEM)
    run = start_run(harness, {"each": each, "all": call(args={"them": "{{ tasks.each.output }}"})})
    for n, succeeds in enumerate([True, False, True]):
        finish_task(harness, call_worker, f"each[{n}]", output=n, succeeds=succeeds)
    assert harness.get_run(run).state == RunState.FAILED
    run = harness.rerun(run)
    assert harness.get_states(run) == {
        "each": TaskState.DEFERRED,
        "all": TaskState.WAITING,
        "each[0]": TaskState.SUCCEEDED,
        "each[1]": TaskState.DISPATCHED,
    }
    finish_task(harness, call_worker, "each[1]", output=1)
    assert harness.last_dispatch("all").body["args"] == {"them": [0, 1, 2]}


def test_retry_rerenders_item_whose_templates_failed(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(harness, {"each": call(for_each=[{"n": 1}, {}], args={"x": "{{ item.n }}"})})
    finish_task(harness, call_worker, "each[0]")
    description = harness.get_task(run, 2).message
    harness.dispatches.clear()
    run = harness.rerun(run)
    assert (harness.get_run(run).state, harness.get_task(run, 2).message, harness.dispatches) == (
        RunState.FAILED,
        description,
        [],
    )


def test_skipping_failed_map_also_covers_its_items(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = start_run(
        harness, {"each": call(for_each=[1, 2], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})}
    )
    finish_task(harness, call_worker, "each[0]")
    finish_task(harness, call_worker, "each[1]", succeeds=False)
    run = harness.skip_failed(run, "each", succeeded=True, output=[9])
    assert harness.last_dispatch("all").body["args"] == {"them": [9]}
    finish_task(harness, call_worker, "all")
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.slow
def test_items_with_expensive_conditions_start_over_several_ticks() -> None:
    harness = SchedulerHarness(cpu_clock=create_counting_clock(0.002))
    costly = f"[{', '.join(['item.same == item.same'] * 10)}] == [] or item.n >= 0"
    items = [{"n": n, "same": [1] * 1_500} for n in range(20)]
    each = call(for_each={"over": items}, when=costly, args={"x": "{{ item.n }}"})
    run = start_run(harness, {"each": each})
    first = len(harness.get_states(run)) - 1
    assert 0 < first < 20
    for _ in range(20):
        harness.advance(seconds=1)
    assert len(harness.get_states(run)) - 1 == 20
    harness.check_invariants()


def test_oversized_combined_outputs_fail_consumer_without_being_read(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = start_run(
        harness, {"each": call(for_each=[*range(10)], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})}
    )
    for n in range(9):
        finish_task(harness, call_worker, f"each[{n}]", output="x" * 60_000)
    monkeypatch.setattr("warrener_services.control_plane.db.queries.map_tasks.MapTaskQueries.list_item_results", None)
    finish_task(harness, call_worker, "each[9]")
    assert harness.get_states(run)["all"] is TaskState.FAILED
    assert str(harness.get_task(run, 1).message).startswith("the outputs of the 10 items of 'each' have 540,")


def test_previews_do_not_count_against_the_limit_of_combined_outputs(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = start_run(
        harness, {"each": call(for_each=[*range(10)], **ITEM), "all": call(args={"them": "{{ tasks.each.output }}"})}
    )
    output = {"$type": "npy", "value": "x" * 52_000, "preview": {"title": "t" * 900}}
    for n in range(10):
        finish_task(harness, call_worker, f"each[{n}]", output=output)
    assert harness.get_states(run)["all"] is TaskState.DISPATCHED


LONG = {"long": "x" * 200_000}


@pytest.mark.parametrize(
    "each",
    [{"when": "item > 9 and params.long != ''"}, {"args": {"x": "{{ (params.long | length) / item }}"}}],
    ids=["skipped", "failed"],
)
def test_items_that_finish_on_creation_store_no_copy_of_parameters(
    harness: SchedulerHarness, each: dict[str, Any]
) -> None:
    over = {"over": "tasks.a.output", "tolerate": "100%"}
    run = submit_run(harness, {"a": call(), "each": call(for_each=over, **each)}, params=LONG)
    harness.add_workers(caller := FakeWorker("call-a"))
    harness.advance(seconds=1)
    finish_task(harness, caller, "a", output=[0] * 20)
    harness.advance(seconds=1)
    items = harness.transact(lambda tx: tx.tasks.list_by_run(run))[2:]
    assert len(items) == 20
    assert sum(len(item.spec.text) for item in items) < len(LONG["long"])


@pytest.mark.slow
@pytest.mark.parametrize("needs", [{"for_each": [*range(200)]}, {"needs": [{"task": "first", "each": True}]}])
def test_tick_creates_few_items_when_each_stores_long_parameter(
    harness: SchedulerHarness, needs: dict[str, Any]
) -> None:
    harness.add_workers(FakeWorker("call-a", slots=1_000))
    stored = call(args={"x": "{{ params.long | length }}{{ attempt }}"}, **needs)
    run = submit_run(harness, {"first": call(for_each=[*range(200)]), "each": stored}, params=LONG)
    created = [0]
    for _ in range(8):
        harness.advance(seconds=1)
        created.append(sum(name.startswith("each[") for name in harness.get_states(run)))
    assert created[-1] == 200
    assert max(after - before for before, after in pairwise(created)) <= 60
