"""Tests that each logical time of a schedule has one occurrence, which follows the misfire and overlap rules."""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from random import Random
from typing import Any

import pytest
from sqlalchemy import text

from tests.support.error_guard import guard_errors, list_alerts
from tests.support.sampling import case_count, sample
from tests.support.scheduler_harness import call, run_sync
from tests.support.schedules_harness import SchedulesHarness
from warrener.core.errors import ConflictError, FencedError, InvalidWorkflowError
from warrener.formats.timezones import format_timestamp
from warrener_services.cli.formatting.schedules import describe_next_occurrence, print_schedules
from warrener_services.scheduler.engine import SchedulerEngine
from warrener_services.scheduler.schedules import evaluator, occurrences
from warrener_services.scheduler.state import schedule_poll_timer

MINUTELY, HOURLY = {"cron": "* * * * *"}, {"cron": "@hourly"}


@pytest.fixture
def schedules_harness() -> SchedulesHarness:
    return SchedulesHarness()


def test_run_has_logical_time_and_parameters_of_its_occurrence(schedules_harness: SchedulesHarness) -> None:
    params = {"day": "{{ logical | date }}", "span": ["{{ previous }}", "{{ next | date }}"]}
    schedules_harness.deploy(
        {"cron": "0 1 * * *", "zone": "Pacific/Auckland", "params": params}, params={"day": "", "span": []}
    )
    schedules_harness.advance_to("11:59:59.5")
    assert (schedules_harness.list_occurrences(), format_timestamp(schedules_harness.engine.state.next_poll_at)) == (
        [],
        "2026-03-01T12:00:00Z",
    )
    schedules_harness.advance_to("12:00:07")
    (occurrence,) = schedules_harness.list_occurrences()
    run = schedules_harness.get_run(occurrence.run)
    assert (format_timestamp(run.logical_time), occurrence.offset_s, run.owner) == (
        "2026-03-01T12:00:00Z",
        13 * 3600,
        "me",
    )
    assert json.loads(run.params) == {"day": "2026-03-02", "span": ["2026-03-01T01:00:00+13:00", "2026-03-03"]}
    schedules_harness.crash()
    schedules_harness.advance_to("12:00:14")
    assert schedules_harness.list_runs() == [run.id]


def test_utc_date_in_zoned_schedule_warns_and_suggests_zoned_expression(schedules_harness: SchedulesHarness) -> None:
    def warnings(expression: str, zone: str = "Pacific/Auckland") -> list[str]:
        task = call(args={"day": f"{{{{ {expression} }}}}"})
        return schedules_harness.deploy({**HOURLY, "zone": zone}, tasks={"a": task}).warnings

    assert warnings("run.logical_time | date", "UTC") == warnings("run.logical_time | date('%H:%MZ')") == []
    assert warnings("run.logical_time | shift(-1, 'days') | date")
    assert not warnings("run.logical_time | date('%d', 'Pacific/Auckland')")
    (warning,) = warnings("run.logical_time|date('%d')")
    assert "tasks.a.call.args.day" in warning
    assert warnings(warning.split("`")[3]) == []
    schedules_harness.advance_to("12:00")
    assert schedules_harness.dispatches[0].body["args"] == {"day": "2026-03-02"}


def test_occurrence_does_not_query_run_times_separately(
    schedules_harness: SchedulesHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.control_plane.db.queries.tasks.TaskDurationQueries.get_means", None)
    schedules_harness.deploy(MINUTELY)
    schedules_harness.advance_to("11:59:59.5")
    schedules_harness.advance_to("12:00:07")
    assert schedules_harness.get_run(schedules_harness.list_occurrences()[0].run).state == "running"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("overlap", "started"),
    [
        ("queue", ["28 28:00", "29 29:50", "30 31:40", "31 33:30", "32 35:20", "33 37:10"]),
        ("skip", ["28 28:00", "30 30:00", "32 32:00"]),
        ("replace_waiting", ["28 28:00", "29 29:50", "31 31:40", "33 33:30"]),
    ],
)
def test_runs_longer_than_schedule_interval_keep_their_logical_times(overlap: str, started: list[str]) -> None:
    """Cover the problem reported in argoproj/argo-workflows#6778."""
    schedules_harness = SchedulesHarness("2021-09-21T14:27:50Z")
    schedules_harness.deploy({**MINUTELY, "overlap": overlap, "until": "2021-09-21T14:34Z"})
    for _ in range(70):
        schedules_harness.advance(seconds=9)
        if any(
            schedules_harness.now - schedules_harness.get_run(run).accepted_at > timedelta(seconds=100)
            for run in schedules_harness.list_active_runs()
        ):
            schedules_harness.finish_calls()
        else:
            schedules_harness.advance(seconds=1)
        schedules_harness.settle()
    assert [
        f"{occurrence.logical_time:%M} {occurrence.at:%M:%S}"
        for occurrence in schedules_harness.list_occurrences()
        if occurrence.run
    ] == started
    first, second, *others = schedules_harness.list_occurrences()
    assert len(others) == 4
    assert overlap != "skip" or first.run in second.detail


def test_occurrence_cancels_previous_run_and_waits_for_its_finally_tasks(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.deploy(
        {**MINUTELY, "overlap": "cancel_running"}, tasks={"a": call(), "z": call()}, **{"finally": ["z"]}
    )
    for moment in ("12:00", "12:01", "12:01:30", "12:02"):
        schedules_harness.advance_to(moment)
    assert schedules_harness.format_history() == ["12:00 started", "12:01 superseded", "12:02 waiting"]
    schedules_harness.finish_calls()
    assert schedules_harness.get_states(schedules_harness.list_occurrences()[0].run) == {
        "a": "cancelled",
        "z": "succeeded",
    }
    assert schedules_harness.format_history()[-1] == "12:02 started"


@pytest.mark.parametrize(("misfire", "result"), [("skip", "missed"), ("latest", "started")])
def test_occurrence_during_pause_follows_misfire_rule(misfire: str, result: str) -> None:
    """Cover the problems reported in apache/airflow#57488 and #38669."""
    schedules_harness = SchedulesHarness("2025-02-21T14:00Z")
    schedules_harness.deploy({"cron": "45 20 * * 5", "zone": "Europe/Moscow", "misfire": misfire})
    schedules_harness.pause()
    schedules_harness.advance_to("2025-02-24T06:00Z")
    assert schedules_harness.list_occurrences() == []
    schedules_harness.resume()
    schedules_harness.advance_to("06:00:01")
    schedules_harness.finish_calls()
    schedules_harness.advance_to("2025-02-28T17:45Z")
    assert schedules_harness.format_history("%d %H:%M") == [f"21 17:45 {result}", "28 17:45 started"]


def test_short_delay_is_not_a_misfire(schedules_harness: SchedulesHarness) -> None:
    """Cover the problem reported in apache/airflow#33404."""
    schedules_harness.deploy({**MINUTELY, "misfire": "skip"})
    schedules_harness.advance_to("12:01:20")
    schedules_harness.finish_calls()
    assert schedules_harness.format_history() == ["12:00 started", "12:01 started"]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("fields", "results"),
    [
        ({"misfire": "skip"}, "missed missed missed"),
        ({"misfire": "latest"}, "missed missed started"),
        ({"misfire": "latest", "catch_up": "10m"}, "missed missed missed"),
        ({"misfire": "all"}, "started waiting waiting"),
        ({"misfire": "all", "overlap": "skip"}, "started waiting waiting"),
        ({"misfire": "all", "overlap": "allow", "catch_up": "2h"}, "missed started started"),
        ({"except": "2026-03-01"}, "calendar calendar calendar"),
    ],
)
def test_each_logical_time_during_outage_is_recorded(
    schedules_harness: SchedulesHarness, fields: dict[str, Any], results: str
) -> None:
    schedules_harness.deploy({**HOURLY, **fields})
    schedules_harness.advance_to("14:30")
    assert schedules_harness.format_history("%H") == [
        f"{hour} {result}" for hour, result in enumerate(results.split(), start=12)
    ]


@pytest.mark.parametrize(("now", "due"), [("12:04", "14:00"), ("12:30", "14:30")])
def test_deadline_counts_from_logical_time_except_when_catching_up(
    schedules_harness: SchedulesHarness, now: str, due: str
) -> None:
    schedules_harness.deploy(HOURLY, tasks={"a": call(deadline="2h")})
    schedules_harness.advance_to(now)
    assert f"{schedules_harness.get_task(schedules_harness.list_active_runs()[0]).deadline_at:%H:%M}" == due


def test_redeploy_keeps_cursor_for_new_tasks_and_resets_it_for_new_times(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.deploy(HOURLY)
    schedules_harness.now += timedelta(minutes=30)
    schedules_harness.deploy({**HOURLY, "overlap": "allow"}, tasks={"b": call()})
    schedules_harness.settle()
    schedules_harness.now += timedelta(hours=2)
    schedules_harness.deploy({"cron": "*/30 * * * *", "misfire": "all", "overlap": "allow"})
    schedules_harness.advance_to("14:30")
    assert schedules_harness.format_history() == ["12:00 started", "13:00 changed", "14:30 started"]
    assert [
        (occurrence.version, *schedules_harness.get_states(occurrence.run))
        for occurrence in schedules_harness.list_occurrences()
        if occurrence.run
    ] == [(2, "b"), (3, "a")]


def test_full_queue_raises_one_alert_that_resolves_when_schedule_is_removed(
    schedules_harness: SchedulesHarness,
) -> None:
    schedules_harness.deploy({"every": "1s", "misfire": "all"})
    schedules_harness.advance_to("12:19:30")
    assert Counter(schedules_harness.format_history("%d")) == {
        "01 started": 1,
        "01 waiting": 1_000,
        "01 queue_full": 199,
    }
    schedules_harness.deploy(None)
    schedules_harness.advance_to("12:20")
    assert "01 waiting" not in schedules_harness.format_history("%d")
    assert [alert.resolved for alert in schedules_harness.alerts if alert.kind == "schedule-lagging"] == [False, True]


@pytest.mark.parametrize(
    ("fields", "minutes"),
    [
        ({"order": "newest_first"}, [4, 3, 2, 1, 0]),
        ({"max_waiting": 2}, [0, 1, 2, 3, 4]),
        ({"order": "newest_first", "max_waiting": 2}, [1, 2, 3, 4, 0]),
    ],
)
def test_waiting_occurrences_start_in_order_and_max_waiting_drops_none(
    schedules_harness: SchedulesHarness, fields: dict[str, Any], minutes: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evaluator, "MAX_PER_SCHEDULE", 2)
    schedule = {**MINUTELY, "until": "2026-03-01T12:05Z", "misfire": "all", **fields}
    schedules_harness.deploy(schedule)
    schedules_harness.advance_to("13:00")
    view = schedules_harness.deploy(schedule)
    assert (view.waiting, view.overdue_since) == (fields.get("max_waiting", 4), None)
    started = []
    while active := schedules_harness.list_active_runs():
        started += [schedules_harness.get_run(run).logical_time.minute for run in active]
        schedules_harness.finish_calls()
    assert started == minutes


def test_invalid_parameters_are_rejected_at_deploy_or_raise_alert_when_due(
    schedules_harness: SchedulesHarness,
) -> None:
    def dividing(minute: int) -> dict[str, Any]:
        return {
            **MINUTELY,
            "overlap": "allow",
            "params": {"n": f"{{{{ 1 // (logical | date('%M') | int - {minute}) }}}}"},
        }

    with pytest.raises(InvalidWorkflowError, match=r"schedule\.params\.n"):
        schedules_harness.deploy(dividing(0), params={"n": 0})
    schedules_harness.deploy(dividing(1), params={"n": 0})
    schedules_harness.advance_to("12:02")
    assert schedules_harness.format_history() == ["12:00 started", "12:01 rejected", "12:02 started"]
    assert [alert.resolved for alert in schedules_harness.alerts if alert.kind == "schedule-lagging"] == [False, True]


def test_scheduler_that_lost_shard_writes_no_occurrence(schedules_harness: SchedulesHarness) -> None:
    schedules_harness.deploy({**HOURLY, "misfire": "skip"})
    frozen = schedules_harness.engine
    schedules_harness.crash()
    schedules_harness.engine = frozen
    with pytest.raises(FencedError):
        schedules_harness.advance_to("12:30")
    assert schedules_harness.list_occurrences() == []


def test_corrupt_schedule_does_not_block_others_and_redeploy_repairs_it(schedules_harness: SchedulesHarness) -> None:
    for name in ("bad", "w"):
        schedules_harness.deploy(HOURLY, workflow=name)
    run_sync(
        schedules_harness.store.read_raw(
            lambda it: it.execute(text("UPDATE deployed SET rule = '[' WHERE schedule LIKE '%bad'"))
        )
    )
    guard_errors(schedules_harness)
    schedules_harness.advance_to("12:00")
    assert list_alerts(schedules_harness) == [("processing-error", "schedule/default/bad")]
    assert schedules_harness.format_history() == ["12:00 started"]
    assert schedules_harness.deploy(HOURLY, workflow="bad").version == 2
    schedules_harness.advance_to("13:00")
    assert [occurrence.state for occurrence in schedules_harness.list_occurrences("default/bad")] == ["started"]


def apply_random_event(schedules_harness: SchedulesHarness, rng: Random, engines: list[SchedulerEngine]) -> None:
    """Apply one random event to the clock, a scheduler or the schedule."""
    match rng.choice(
        ("time", "time", "time", "back", "crash", "move", "frozen", "finish_calls", "pause", "resume", "fill")
    ):
        case "time":
            schedules_harness.now += timedelta(seconds=rng.choice((1, 20, 60, 400)))
        case "back":
            schedules_harness.now -= timedelta(seconds=rng.choice((1, 90)))
        case "crash" | "move" as what:
            engines.append(schedules_harness.engine)
            schedules_harness.crash()
            schedules_harness.acquire_shards(rng.sample(range(4), 4 if what == "crash" else 2))
        case "frozen" if engines:
            own, schedules_harness.engine = schedules_harness.engine, engines.pop()
            with suppress(FencedError):
                schedules_harness.deliver()
            schedules_harness.engine = own
        case "finish_calls" | "pause" | "resume" as what:
            getattr(schedules_harness, what)()
        case "fill":
            with suppress(ConflictError):
                schedules_harness.backfill(
                    format_timestamp(schedules_harness.now - timedelta(minutes=3)),
                    format_timestamp(schedules_harness.now),
                    parallel=2,
                )
    if rng.random() < 0.7:
        schedules_harness.deliver(schedules_harness.worker.heartbeat())


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(int(os.environ.get("TEST_OCCURRENCES", "400"))), case_count(25)))
def test_each_logical_time_has_one_occurrence_under_random_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, schedules_harness, engines = Random(seed), SchedulesHarness(seed=seed), list[SchedulerEngine]()
    for module, name in (
        (evaluator, "MAX_PER_SCHEDULE"),
        (occurrences, "_MAX_OCCURRENCES"),
        (schedule_poll_timer, "_MAX_PAGE_SIZE"),
    ):
        monkeypatch.setattr(module, name, rng.choice((1, 3, 100)))
    overlap = rng.choice(("queue", "skip", "replace_waiting", "cancel_running", "allow", 2))
    rules = {"misfire": rng.choice(("skip", "latest", "all")), "overlap": overlap, "jitter": rng.choice((0, 50))}
    if overlap in ("queue", "allow", 2):
        rules["order"] = rng.choice(("oldest_first", "newest_first"))
        rules |= rng.choice(({}, {"misfire": "all", "max_waiting": rng.choice((1, 3))}))
    schedules_harness.deploy(
        {**MINUTELY, "until": "2026-03-01T12:15Z", **rules}, **rng.choice(({}, {"concurrency": {"key": "k"}}))
    )
    for _ in range(25):
        apply_random_event(schedules_harness, rng, engines)
        assert sum(not schedules_harness.get_run(run).is_backfill for run in schedules_harness.list_active_runs()) <= {
            "allow": 15,
            2: 2,
        }.get(overlap, 1)
        assert sum(occurrence.state == "waiting" for occurrence in schedules_harness.list_occurrences()) <= rules.get(
            "max_waiting", 15
        )
    schedules_harness.resume()
    schedules_harness.now += timedelta(hours=1)
    schedules_harness.crash()
    schedules_harness.settle()
    for _ in range(100):
        if schedules_harness.list_active_runs():
            schedules_harness.finish_calls()
    found = schedules_harness.list_occurrences()
    assert [item.logical_time.minute for item in found if not item.origin] == [*range(15)]
    assert not schedules_harness.list_active_runs()
    assert "max_waiting" not in rules or all(item.run or item.reason == "exists" for item in found)
    assert all(item.state != "waiting" for item in found)
    assert sorted(item.run for item in found if item.run) == sorted(schedules_harness.list_runs())
    assert {*Counter(item.logical_time for item in found if item.run).values()} <= {1}
    schedules_harness.check_invariants()


@pytest.mark.parametrize(
    ("new_schedule", "results"),
    [
        ({"cron": "0 0 * * *"}, ["started", "waiting", "waiting", "changed"]),
        ({"cron": "0 0 * * *", "misfire": "all", "max_waiting": 1}, ["started", "waiting", "changed"]),
        (None, ["started", "changed", "changed"]),
    ],
)
def test_held_back_occurrences_are_shown_and_recorded_on_redeploy(
    schedules_harness: SchedulesHarness, new_schedule: Any, results: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    schedule = {**MINUTELY, "until": "2026-03-01T12:05Z", "misfire": "all", "max_waiting": 1}
    schedules_harness.deploy(schedule)
    schedules_harness.advance_to("12:05:30")
    assert re.search(r"since .*12:02.* are held back", describe_next_occurrence(schedules_harness.deploy(schedule)))
    print_schedules([schedules_harness.deploy(schedule)])
    assert "held back" in " ".join(capsys.readouterr().out.split())
    schedules_harness.deploy(new_schedule)
    schedules_harness.advance_to("12:06")
    assert schedules_harness.format_history() == [f"12:0{n} {result}" for n, result in enumerate(results)]


@pytest.mark.sampled
@pytest.mark.parametrize("new_schedule", [{"cron": "0 0 * * *", "misfire": "all"}, None])
@pytest.mark.parametrize("is_damaged", [False, True])
def test_dropped_occurrences_are_recorded_after_many_unobserved_deploys(
    schedules_harness: SchedulesHarness, new_schedule: Any, *, is_damaged: bool
) -> None:
    schedules_harness.deploy(MINUTELY)
    schedules_harness.advance_to("12:00")
    schedules_harness.now += timedelta(minutes=5)
    for schedule in (*({"cron": f"{n} 3 * * *"} for n in range(12)), new_schedule):
        schedules_harness.deploy(schedule)
    if is_damaged:
        run_sync(
            schedules_harness.store.read_raw(
                lambda it: it.execute(text("UPDATE deployed SET rule = '[' WHERE version = 1"))
            )
        )
    schedules_harness.advance_to("12:06")
    is_retained = new_schedule and not is_damaged
    assert schedules_harness.format_history()[1:] == (
        ["12:01 waiting", "12:02 changed"] if is_retained else ["12:01 changed"]
    )


def test_schedule_held_back_too_long_by_max_waiting_raises_one_alert() -> None:
    schedules_harness = SchedulesHarness()
    schedules_harness.deploy({"every": "1m", "misfire": "all", "max_waiting": 1, "misfire_after": "3m"})

    def alerts() -> list[bool]:
        return [alert.resolved for alert in schedules_harness.alerts if alert.kind == "schedule-lagging"]

    for moment in ("12:00", "12:01", "12:05"):  # The occurrence at 12:02 is the first one that is held back.
        schedules_harness.advance_to(moment)
    assert alerts() == []
    schedules_harness.advance_to("12:05:02")
    assert alerts() == [False]
    schedules_harness.advance_to("12:08")
    schedules_harness.finish_calls()
    assert alerts() == [False], "it is still behind"
    for _ in range(6):
        schedules_harness.finish_calls()
    assert alerts() == [False, True]
