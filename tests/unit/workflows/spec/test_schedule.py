"""Tests for the errors and warnings about invalid or suspicious schedules."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import job
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import dump_json
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import load_schedule

DAILY = {"cron": "@daily"}


@pytest.mark.parametrize(
    ("schedule", "description"),
    [
        ({}, "schedule: specify when the schedule fires"),
        (7, "schedule: expected a mapping"),
        ("* * * * * *", "schedule.cron: a cron expression has five fields"),
        ({"cron": ["@daily", "0/40 * * * *"]}, "schedule.cron[1]: 0/40 has a step after a single value"),
        ({"cron": "61 * * * *"}, "'61' is not a valid minute"),
        ({"cron": "*/0 * * * *"}, "'*/0' is not a valid minute"),
        ({"cron": "0 0 */2 * MON"}, "which is ambiguous"),
        ({"cron": "0 0 8-31 * MON#1", "days": "both"}, "never occurs"),
        ({"every": "1500ms"}, "schedule.every: must be a whole number of seconds"),
        ({"at": "2026-03-29T02:30", "zone": "Europe/Berlin"}, "schedule.at: 2026-03-29T02:30 does not exist"),
        ({"at": "2026-10-25T02:30", "zone": "Europe/Berlin"}, "write 2026-10-25T02:30:00+02:00 or"),
        ({"at": "0001-01-01T00:00+14:00"}, "outside the years"),
        ({**DAILY, "zone": "../../etc/passwd"}, "schedule.zone: there is no time zone"),
        ({**DAILY, "zone": "localtime"}, "schedule.zone: there is no time zone"),
        ({**DAILY, "from": "2026-02-02", "until": "2026-02-01"}, "schedule.until: must be later"),
        ({**DAILY, "except": "holydays"}, "did you mean 'holidays'?"),
        ({**DAILY, "except": "0 0 * * SUN"}, "a calendar consists of whole days"),
        ({**DAILY, "except": "* * 1 * SUN"}, "both day fields"),
        ({**DAILY, "except": "2026-02-02..2026-01-01"}, "must begin with the earlier date"),
        ({**DAILY, "except": "* * * * *"}, "excludes every day"),
        ({**DAILY, "except": ["* * * * 1"] * 21}, "too many entries"),
        ({**DAILY, "anchor": "2026-01-01"}, "schedule.anchor: has no effect without `every`"),
        ({"every": "1h", "except": "holidays", "shift": "next"}, "only the occurrences of a cron expression"),
        ({**DAILY, "misfire": "skip", "catch_up": "1d"}, "has no effect with `misfire: skip`"),
        ({**DAILY, "max_waiting": 3}, "set `misfire: all`"),
        ({**DAILY, "order": "newest_first", "overlap": "skip"}, "schedule.order: has no effect with `overlap: skip`"),
        ({**DAILY, "overlapp": "skip"}, "did you mean 'overlap'?"),
        (DAILY, "the parameter day is required"),
        ({**DAILY, "params": {"dai": "x"}}, "did you mean 'day'?"),
        ({**DAILY, "params": {"day": 3}}, "schedule.params.day: expected text"),
        ({**DAILY, "params": {"day": "{{ run.id }}"}}, "can use only logical, previous and next"),
        ({**DAILY, "params": {"day": "{{ logical | dat }}"}}, "unknown filter"),
        ({**DAILY, "params": {"day": "{{ logical | date('YYYY') }}"}}, "as date('%Y') for the year"),
        ({**DAILY, "params": {"day": "x" * 40_000}}, "including its calendars, and the maximum is"),
    ],
)
def test_invalid_schedule_is_rejected(schedule: Any, description: str) -> None:
    top = {"params": {"day": {"type": "string"}}, "calendars": {"holidays": ["2026-12-25"]}, "schedule": schedule}
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": job()}, **top})
    assert description in str(caught.value)


@pytest.mark.parametrize(
    ("schedule", "description"),
    [
        ({"cron": "*/45 * * * *"}, "gaps of 45 and 15 minutes"),
        ({"cron": "0 0 */2 * *"}, "restarts in each month"),
        ({"every": "1d"}, "23 or 25 hours"),
        ({**DAILY, "zone": "Etc/GMT-1"}, "is UTC+1"),
        ({**DAILY, "order": "newest_first", "misfire": "all", "max_waiting": 2}, "only to the `max_waiting` oldest"),
    ],
)
def test_likely_mistake_gives_warning(schedule: Any, description: str) -> None:
    (warning,) = load_schedule(dump_json({"schedule": schedule})).warnings
    assert description in warning


def test_date_format_without_directives_is_rejected() -> None:
    def make_echo_workflow(text: str) -> str:
        return dump_json({"workflow": "w", "tasks": {"a": {"argv": ["echo", text]}}})

    constant = make_echo_workflow("in {{ '2026-01-01' | date('YYYY') | lower }}")
    with pytest.raises(InvalidWorkflowError, match=r"tasks.a.argv\[1\]: date\('YYYY'\) would always return"):
        WorkflowDefinition.parse_json(constant)
    assert WorkflowDefinition.parse_json(make_echo_workflow("x | date('Y')")).name


def test_date_format_without_directives_is_rejected_in_bare_expression() -> None:
    task = {"argv": ["true"], "when": "'2026-01-01' | date('YYYY') == '2026'"}
    with pytest.raises(InvalidWorkflowError, match=r"tasks.a.when: date\('YYYY'\) would always return"):
        WorkflowDefinition.parse_json(dump_json({"workflow": "w", "tasks": {"a": task}}))
