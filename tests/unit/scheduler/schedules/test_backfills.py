"""Tests for backfills, which create a run for each past logical time that has none."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from tests.support.schedules_harness import SchedulesHarness
from warrener.core.errors import ConflictError, InvalidWorkflowError


@pytest.fixture
def schedules_harness() -> SchedulesHarness:
    schedules_harness = SchedulesHarness("2025-03-18T12:00Z")
    schedules_harness.deploy({"cron": "@daily", "from": "2025-01-20"})
    return schedules_harness


def list_running_days(harness: SchedulesHarness) -> list[int]:
    runs = map(harness.get_run, harness.list_runs())
    return sorted(run.logical_time.day for run in runs if run.state == "running")


@pytest.mark.parametrize("is_compacted", [False, True])
def test_backfill_creates_exactly_one_run_per_time_in_range(
    schedules_harness: SchedulesHarness, is_compacted: bool
) -> None:
    """Cover the problems reported in apache/airflow#47886, #1266 and #1089."""
    schedules_harness.backfill("2025-01-01", "2025-01-03")
    for day in (1, 2, 3):
        schedules_harness.finish_calls()
        assert list_running_days(schedules_harness) == [day]
    schedules_harness.finish_calls()
    assert schedules_harness.format_history("%d") == ["01 started", "02 started", "03 started"]
    if is_compacted:
        schedules_harness.now += timedelta(seconds=1)
        assert schedules_harness.transact(lambda tx: tx.occurrences.compact(schedules_harness.now, 100)) == 3
    second = schedules_harness.backfill("2025-01-01", "2025-01-03")
    assert (second.total, second.new, second.runs) == (3, 0, [])
    schedules_harness.advance_to("2025-03-19T00:00Z")
    assert (schedules_harness.format_history("%m-%d")[-1], len(schedules_harness.list_runs())) == ("03-19 started", 4)
    schedules_harness.backfill("2025-01-01", "2025-01-03T00:00Z", force=True, parallel=5)
    schedules_harness.finish_calls()
    assert list_running_days(schedules_harness) == [1, 2]


def test_failed_only_backfill_repeats_each_failure_once() -> None:
    events_harness, days = EventsHarness(), ("2026-01-01", "2026-01-05")
    events_harness.deploy_workflow("w", {"a": call(retries=0)}, schedule="@daily")
    events_harness.backfill("2026-01-01", "2026-01-04", parallel=4)
    events_harness.advance_and_settle()
    succeeded, failed, cancelled, _ = (occurrence.run for occurrence in events_harness.list_occurrences())
    events_harness.finish_attempts(succeeded)
    events_harness.send_command(cancelled, "cancel")
    for run in (failed, cancelled):
        events_harness.finish_attempts(run, cause="exit")
    events_harness.advance_and_settle()
    assert [instant.day for instant in events_harness.backfill(*days, failed=True, dry_run=True).times] == [2, 3]
    assert events_harness.backfill(*days, dry_run=True).left_failed == 2
    both = [events_harness.backfill(*days, failed=True, parallel=5) for _ in range(2)]
    events_harness.advance_and_settle()
    events_harness.finish_attempts()
    events_harness.advance_and_settle()
    assert [occurrence.logical_time.day for occurrence in events_harness.list_occurrences()] == [1, 2, 2, 3, 3, 4]
    assert [(item.total, item.new, item.left_failed) for item in both] == [(5, 2, 0), (5, 0, 0)]
    assert events_harness.backfill(*days, failed=True, dry_run=True).times == []
    with pytest.raises(InvalidWorkflowError, match="cannot be combined"):
        events_harness.backfill(*days, failed=True, force=True)


def test_runs_are_listed_in_the_order_of_their_logical_times() -> None:
    harness = EventsHarness()
    harness.deploy_workflow("w", {"a": call()}, schedule="@daily")
    harness.backfill("2026-01-01", "2026-01-08")
    assert [run.logical_time.day for run in harness.client.list_runs().runs] == [8, 7, 6, 5, 4, 3, 2, 1]


def test_runs_start_oldest_first_although_the_schedule_is_paused(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.pause()
    schedules_harness.backfill("2025-01-01", "2025-01-05", parallel=2)
    for days in ([1, 2], [3, 4], [5]):
        schedules_harness.finish_calls()
        assert list_running_days(schedules_harness) == days


@pytest.mark.parametrize(("maximum", "parallel"), [(2, 4), (4, 2)])
def test_lower_of_concurrency_and_parallel_applies(
    schedules_harness: SchedulesHarness, maximum: int, parallel: int
) -> None:
    schedules_harness.deploy("@daily", concurrency={"key": "k", "max": maximum})
    schedules_harness.backfill("2025-01-01", "2025-01-05", parallel=parallel)
    schedules_harness.finish_calls()
    assert list_running_days(schedules_harness) == [1, 2]


def test_parallel_must_allow_all_runs_if_their_keys_differ(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.deploy("@daily", concurrency={"key": "{{ run.logical_time | date }}"})
    with pytest.raises(InvalidWorkflowError, match="allow that with --parallel 3"):
        schedules_harness.backfill("2025-01-01", "2025-01-03", parallel=2)
    schedules_harness.backfill("2025-01-01", "2025-01-03", parallel=3)
    schedules_harness.finish_calls()
    assert list_running_days(schedules_harness) == [1, 2, 3]


@pytest.mark.parametrize("when_full", ["queue", "replace_waiting", "cancel_running"])
def test_scheduled_run_overtakes_a_backfill_and_replaces_none_of_its_runs(
    schedules_harness: SchedulesHarness, when_full: str
) -> None:
    schedules_harness.deploy("@daily", concurrency={"key": "k", "when_full": when_full})
    schedules_harness.backfill("2025-01-01", "2025-01-03")
    schedules_harness.advance_to("2025-03-19T00:00Z")
    for day in (1, 19, 2, 3):
        assert list_running_days(schedules_harness) == [day]
        schedules_harness.finish_calls()
    assert [schedules_harness.get_run(run).state for run in schedules_harness.list_runs()] == ["succeeded"] * 4


def test_waiting_runs_of_a_backfill_do_not_make_the_key_reject_others() -> None:
    harness = EventsHarness()
    harness.deploy_workflow("w", schedule="@daily", concurrency={"key": "k", "max": 2, "when_full": "reject"})
    harness.backfill("2026-01-10", "2026-01-15")
    harness.advance_and_settle()
    harness.client.trigger("w")
    harness.advance_and_settle()
    assert list_running_days(harness) == [1, 10]


def test_backfilled_run_gets_the_slot_of_a_run_that_awaits_it() -> None:
    harness = EventsHarness()
    awaits = [{"workflow": "self", "runs": "TODAY-1", "before_first": "ignore"}]
    harness.deploy_workflow("w", schedule="@daily", concurrency={"key": "k"}, awaits=awaits)
    harness.backfill("2026-02-26", "2026-02-28")
    harness.advance_and_settle()
    harness.client.trigger("w")
    for _ in range(5):
        harness.advance_and_settle(seconds=10)
        harness.finish_attempts()
    assert [run.state for run in harness.list_runs_of("w")] == ["succeeded"] * 4


def test_schedule_skips_times_backfilled_while_it_was_paused(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.pause()
    schedules_harness.advance_to("2025-03-19T08:00Z")
    schedules_harness.backfill("2025-03-19", "2025-12-31")
    schedules_harness.finish_calls()
    schedules_harness.resume()
    schedules_harness.finish_calls()
    assert schedules_harness.format_history("%d") == ["19 started", "19 exists"]


@pytest.mark.parametrize("force", [False, True])
def test_repeated_request_continues_the_same_runs(schedules_harness: SchedulesHarness, force: bool) -> None:
    first = schedules_harness.backfill("2025-01-01", "2025-01-03", force=force)
    schedules_harness.finish_calls()
    schedules_harness.finish_calls()
    second = schedules_harness.backfill("2025-01-01", "2025-01-03", force=force)
    assert (second.tag, second.new, second.runs) == (first.tag, 0, first.runs[1:])
    assert len(schedules_harness.list_runs()) == 3


def test_forced_backfill_repeats_finished_runs_unless_it_has_the_same_key(schedules_harness: SchedulesHarness) -> None:
    for key, new in (("one", 1), ("one", 0), ("two", 1)):
        assert schedules_harness.backfill("2025-01-01", "2025-01-01", force=True, key=key).new == new
        schedules_harness.finish_calls()
        schedules_harness.finish_calls()


def test_invalid_or_too_large_ranges_start_nothing(schedules_harness: SchedulesHarness) -> None:
    assert schedules_harness.backfill("2020-01-01", "2024-12-31", dry_run=True).total == 1_827
    with pytest.raises(ConflictError, match="1,827 runs"):
        schedules_harness.backfill("2020-01-01", "2024-12-31")
    for ends in (("2026-01-01", "2026-02-01"), ("2025-02-01", "2025-01-01"), ("then", "now")):
        with pytest.raises(InvalidWorkflowError):
            schedules_harness.backfill(*ends)
    schedules_harness.finish_calls()
    assert schedules_harness.list_occurrences() == []


@pytest.mark.parametrize("past", [{"workflow": "self", "runs": "TODAY-1"}, {"dataset": "sums"}])
def test_workflow_that_awaits_its_earlier_runs_is_warned_about_newest_first(
    schedules_harness: SchedulesHarness, past: dict[str, str]
) -> None:
    schedule = {"cron": "0 0 * * *", "order": "newest_first"}
    (warning,) = schedules_harness.deploy(schedule, awaits=[past], tasks={"a": call(produces=["sums"])}).warnings
    assert "awaits[0] may wait for an older run" in warning
    assert schedules_harness.backfill("2025-01-01", "2025-01-09", parallel=2).total == 9


def test_backfill_skips_time_whose_older_run_is_retried() -> None:
    events_harness, day = EventsHarness(), ("2026-01-01", "2026-01-01")
    events_harness.deploy_workflow("w", {"a": call(retries=0)}, schedule="@daily")
    for failed in (False, True):
        events_harness.backfill(*day, failed=failed)
        events_harness.advance_and_settle()
        events_harness.finish_attempts(cause="exit")
        events_harness.advance_and_settle()
    assert events_harness.backfill(*day, failed=True, dry_run=True).times
    events_harness.client.rerun(min(events_harness.list_occurrences(), key=lambda item: item.at).run)
    events_harness.advance_and_settle()
    assert events_harness.backfill(*day, failed=True, dry_run=True).times == []
    events_harness.finish_attempts()
    assert events_harness.backfill(*day, failed=True, dry_run=True).times == []
    events_harness.advance_and_settle()
    for run in (occurrence.run for occurrence in events_harness.list_occurrences() if occurrence.run):
        events_harness.purge(run)
    assert events_harness.backfill(*day, failed=True, dry_run=True).times == []


@pytest.mark.parametrize(
    ("task_class", "fields", "retries"),
    [(None, {}, 0), (None, {"task_class": "batch"}, 3), ("batch", {}, 3), ("batch", {"retries": 1}, 1)],
)
def test_backfill_adds_retries_only_if_class_is_chosen_explicitly(
    task_class: str | None, fields: dict[str, Any], retries: int
) -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("w", {"a": call(**fields)}, schedule="@daily")
    events_harness.backfill("2026-01-01", "2026-01-01", task_class=task_class)
    events_harness.advance_and_settle()
    (dispatch,) = events_harness.list_in_flight()
    task = events_harness.get_task(dispatch.run)
    assert (task.policy.retries.count, task.priority) == (retries, 2)


def test_failures_are_backfilled_after_deploy_changes_schedule_hour() -> None:
    events_harness, days = EventsHarness(), ("2026-03-02", "2026-03-04")

    def deploy(hour: int) -> None:
        schedule = {"cron": f"0 {hour} * * *", "params": {"day": "{{ previous | date }}"}}
        events_harness.deploy_workflow("w", {"a": call(retries=0)}, params={"day": ""}, schedule=schedule)

    deploy(2)
    for day, report in ((2, {"cause": "exit"}), (3, {}), (4, {"cause": "exit"})):
        events_harness.advance_to(f"2026-03-0{day}T02:00Z")
        events_harness.finish_attempts(**report)
    failed = [(run.logical_time, run.params) for run in events_harness.list_runs_of("w") if run.state == "failed"]
    deploy(1)
    events_harness.advance_and_settle()
    backfill = events_harness.backfill(*days, failed=True, parallel=5)
    events_harness.advance_and_settle()
    assert sorted((run.logical_time, run.params) for run in events_harness.list_runs_of("w")[3:]) == failed
    assert backfill.new == 2


def test_plan_lists_successful_manual_runs_with_the_same_parameters() -> None:
    harness, tasks = EventsHarness(), {"a": call(retries=0)}
    top = {"params": {"day": {"type": "string"}, "region": "eu"}}
    harness.deploy_workflow("w", tasks, schedule={"cron": "@daily", "params": {"day": "{{ logical | date }}"}}, **top)

    def run_by_hand(day: int, name: str = "w", **params: str) -> str:
        return harness.start_run(tasks, name, top, params={**params, "day": f"2026-01-0{day}"})

    expected = {1: run_by_hand(1), 2: run_by_hand(2, region="eu")}
    run_by_hand(3, region="us")
    run_by_hand(4, "other")
    harness.finish_attempts(run_by_hand(5), cause="exit")
    harness.finish_attempts()
    run_by_hand(6)  # It is still running.

    def find_manual_runs(**options: bool) -> dict[int, str]:
        plan = harness.backfill("2026-01-01", "2026-01-08", dry_run=True, **options)
        return {item.logical_time.day: item.run for item in plan.manual_runs}

    assert find_manual_runs() == expected
    assert find_manual_runs(force=True) == find_manual_runs(failed=True) == {}


def test_manual_run_needs_the_logical_time_if_the_parameters_are_constant() -> None:
    harness = EventsHarness()
    harness.deploy_workflow("w", schedule="@daily")
    deployed_at = harness.client.get_schedule("w").versions[0].at
    harness.start_run({"a": call()})
    run = harness.start_run({"a": call()}, logical_time="2026-01-02T00:00:00Z")
    harness.finish_attempts()
    harness.advance_and_settle(seconds=40)
    plan = harness.backfill("2026-01-01", "2026-01-03", dry_run=True)
    assert [(item.logical_time.day, item.run) for item in plan.manual_runs] == [(2, run)]
    assert plan.deployed_at == deployed_at


def test_failed_run_is_superseded_by_a_later_success_of_its_logical_time() -> None:
    harness, tasks = EventsHarness(), {"a": call(retries=0)}
    top = {"params": {"region": "eu"}}
    harness.deploy_workflow("w", tasks, schedule="@daily", **top)

    def finish(**report: str) -> None:
        harness.advance_and_settle(seconds=1)
        harness.finish_attempts(**report)
        harness.advance_and_settle(seconds=1)

    harness.start_run(tasks, top=top, logical_time="2026-01-02T00:00:00Z")  # It succeeds before the failure.
    finish()
    harness.backfill("2026-01-01", "2026-01-02", parallel=2)
    finish(cause="exit")
    harness.start_run(tasks, top=top, logical_time="2026-01-02T00:00:00Z", params={"region": "us"})
    harness.backfill("2026-01-01", "2026-01-01", failed=True)
    finish()
    runs = harness.client.list_runs().runs
    (repair,) = (run.id for run in runs if (run.state, run.logical_time.day) == ("succeeded", 1))
    failed = [(run.logical_time.day, run.superseded_by) for run in runs if run.state == "failed"]
    assert sorted(failed) == [(1, repair), (2, None)]
