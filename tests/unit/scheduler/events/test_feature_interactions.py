"""Tests for how waits, datasets, the cache and triggers interact with maps and operator changes."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, make_job_worker

pytestmark = pytest.mark.expensive

TODAY = {"workflow": "up", "runs": "TODAY"}
TASK_OR_ITEM = pytest.mark.parametrize(("more", "key"), [({}, "k"), ({"for_each": ["k"]}, "{{ item }}")])


def args(events_harness: EventsHarness) -> list[Any]:
    events_harness.advance_and_settle()
    return [attempt.body["args"] for attempt in events_harness.list_in_flight()]


@TASK_OR_ITEM
def test_change_keeps_wait_timeout_running_but_retry_restarts_it(
    events_harness: EventsHarness, more: Any, key: str
) -> None:
    run = events_harness.start_run({"a": call(awaits={"event": "x", "key": key, "timeout": "1h"}, **more)})
    events_harness.advance_and_settle(minutes=50)
    events_harness.send_command(run, "change", priority=9)
    events_harness.advance_and_settle(minutes=10)
    assert events_harness.get_run(run).state == "failed"
    run = events_harness.rerun(run)
    events_harness.advance_and_settle(minutes=50)
    assert events_harness.get_run(run).state == "running"


def test_waiting_task_uses_new_output_of_dependency_rerun_alone(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(), "b": call(awaits={"dataset": "d/{{ tasks.a.output }}"})})
    events_harness.finish_attempts(output=1)
    events_harness.send_command(run, "cancel")
    run = events_harness.rerun(run, "a", only=True)
    events_harness.finish_attempts(output=2)
    run = events_harness.rerun(run)
    assert "d/2 (not announced)" in events_harness.explain(run, "b")


def test_result_is_not_cached_under_key_of_different_work(events_harness: EventsHarness) -> None:
    cached = {"cache": True, "argv": ["echo", "{{ tasks.a.output | default('old') }}"]}
    # The only job worker is too small at first, so that `b` stays ready after its lookup.
    events_harness.add_workers(worker := make_job_worker("j"))
    cached["slots"] = 2
    events_harness.start_run({"a": call(delay=5), "c": call(), "b": {**cached, "needs": ["a", "c"], "join": "any"}})
    events_harness.finish_attempts()
    events_harness.advance_and_settle(seconds=5)
    events_harness.finish_attempts(output="new")
    worker.slots = 2
    events_harness.settle()
    events_harness.finish_attempts(output=events_harness.list_in_flight()[0].body["argv"][1])
    other = events_harness.start_run({"a": {"cache": True, "argv": ["echo", "old"]}})
    events_harness.finish_attempts(output="old")
    assert events_harness.get_task(other).output == '"old"'


def test_chained_items_wait_and_announce_using_upstream_outputs(events_harness: EventsHarness) -> None:
    data = {"awaits": {"dataset": "d/{{ tasks.a.output }}"}, "produces": "e/{{ tasks.a.output }}"}
    run = events_harness.start_run({"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True}], **data)})
    events_harness.client.announce("d/7")
    events_harness.finish_attempts(output=7)
    events_harness.finish_attempts()
    assert events_harness.get_run(run).state == "succeeded"
    assert events_harness.client.get("dataset/e/7").versions == 1


def test_map_level_dataset_is_announced_once_alongside_item_datasets(events_harness: EventsHarness) -> None:
    events_harness.start_run({"a": call(for_each=[1, 2], produces=["part/{{ item }}", "whole"])})
    events_harness.finish_attempts()
    assert [events_harness.client.get(f"dataset/{name}").versions for name in ("part", "whole")] == [2, 1]


def test_job_continuing_from_checkpoint_needs_no_second_approval(events_harness: EventsHarness) -> None:
    events_harness.add_workers(make_job_worker("j"))
    run = events_harness.start_run({"a": {"approve": True, "argv": ["x"], "checkpoint": {"exit": 85}}})
    events_harness.send_command(run, "approve", tasks=["a"])
    events_harness.finish_attempts(cause="exit", exit_code=85)
    events_harness.advance_and_settle()
    assert events_harness.get_task(run).state == "dispatched"


def test_waiting_item_does_not_count_against_max_parallel(events_harness: EventsHarness) -> None:
    events_harness.client.announce("d/3")
    events_harness.start_run(
        {"a": call(for_each=[1, 2, 3], awaits={"dataset": "d/{{ item }}"})}, top={"max_parallel": 1}
    )
    assert [dispatch.task_name for dispatch in events_harness.dispatches] == ["a[2]"]


def test_finally_tasks_do_not_wait_for_workflow_conditions(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(), "z": call()}, top={"awaits": {"dataset": "d"}, "finally": ["z"]})
    events_harness.send_command(run, "cancel")
    events_harness.finish_attempts()
    assert events_harness.get_run(run).state == "cancelled"


def test_event_is_matched_after_clock_was_set_back(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(awaits={"event": "x", "lookback": 0})})
    events_harness.advance_and_settle(seconds=-5)
    events_harness.client.signal("x")
    events_harness.advance_and_settle(seconds=6)
    assert events_harness.get_task(run).state == "dispatched"


def test_window_without_runs_is_not_satisfied_when_day_ends(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("up")
    run = events_harness.start_run({"a": call(awaits={**TODAY, "timeout": "1d"})})
    events_harness.advance_and_settle(days=1)
    assert events_harness.get_task(run).cause == "timeout"
    run = events_harness.rerun(run)
    assert events_harness.get_task(run).state == "upstream_failed"


def test_occurrence_dropped_by_redeploy_counts_as_skipped_in_window(
    events_harness: EventsHarness,
) -> None:
    events_harness.deploy_workflow("up", schedule="30 * * * *")
    events_harness.client.pause("schedule/up")
    events_harness.advance_to("13:00")
    run = events_harness.start_run({"a": call(awaits={"workflow": "up", "runs": "HOUR", "skipped": "fail"})})
    events_harness.advance_to("15:00")
    events_harness.deploy_workflow("up", schedule="45 * * * *")
    events_harness.client.resume("schedule/up")
    events_harness.advance_and_settle()
    assert events_harness.get_task(run).state == "upstream_failed"


def test_wait_cycle_that_forms_late_is_detected(events_harness: EventsHarness) -> None:
    runs = [events_harness.start_run({"a": call(awaits={**TODAY, "workflow": "y"})}, "x")]
    runs += [events_harness.start_run({"b": call(), "a": call(needs=["b"], awaits={**TODAY, "workflow": "x"})}, "y")]
    events_harness.finish_attempts()
    events_harness.advance_and_settle(seconds=2)
    assert [events_harness.get_run(run).state for run in runs] == ["failed"] * 2


def deploy_and_announce(events_harness: EventsHarness, *paths: str, **on: Any) -> None:
    events_harness.deploy_workflow(
        "w", on={"datasets": "a", "params": {"got": "{{ announcements }}"}, **on}, params={"got": []}
    )
    for path in paths:
        events_harness.client.announce(path)
        events_harness.advance_and_settle()


def list_consumed_announcements(events_harness: EventsHarness) -> list[str]:
    events_harness.advance_and_settle(minutes=2)
    runs = (json.loads(run.params)["got"] for run in events_harness.list_runs_of("w"))
    return [" ".join("{dataset}/{partition}".format(**item) for item in got) for got in runs]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new", "runs"),
    [
        ({"datasets": ["a", "b"]}, {}, ["a/1", "a/2"]),
        ({"datasets": ["a", "b"]}, {"datasets": ["a", "b"], "when": "any"}, ["a/1", "a/2"]),
        (
            {"datasets": ["a", "b"], "when": "any", "wait": "1d"},
            {"datasets": ["a", "b"], "when": "any"},
            ["a/1", "a/2"],
        ),
        ({"datasets": ["a", "c"]}, {"datasets": ["a", "b"]}, []),
    ],
)
def test_pending_announcements_follow_new_trigger_rule(
    events_harness: EventsHarness, old: Any, new: Any, runs: list[str]
) -> None:
    deploy_and_announce(events_harness, "a/1", "a/2", **old)
    deploy_and_announce(events_harness, **new)
    assert list_consumed_announcements(events_harness) == runs


def test_no_run_starts_with_partial_data_after_the_filter_changes(events_harness: EventsHarness) -> None:
    on = {"datasets": ["a", "b"], "consume": "latest"}
    deploy_and_announce(events_harness, "a/1", "b/1", "a/2", "b/2", **on)
    deploy_and_announce(events_harness, filter="announcement.dataset == 'a' or announcement.version > 1", **on)
    events_harness.finish_attempts()
    assert list_consumed_announcements(events_harness) == ["a/1 b/1"]
    events_harness.client.announce("b/2")
    assert list_consumed_announcements(events_harness) == ["a/1 b/1", "a/2 b/2"]


def test_replayed_announcement_does_not_supersede_newer_one(events_harness: EventsHarness) -> None:
    deploy_and_announce(events_harness, "a/1", consume="latest", logical_time="{{ partition }}")
    deploy_and_announce(events_harness, "a/2", "a/3", consume="latest")
    events_harness.client.replay("trigger/w")
    events_harness.advance_and_settle()
    events_harness.finish_attempts()
    assert list_consumed_announcements(events_harness) == ["a/2", "a/3"]
