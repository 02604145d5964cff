"""Tests that the date and time filters preserve the time zone of their input."""

from __future__ import annotations

from datetime import date, timedelta
from typing import Any

import pytest

from warrener.formats.timezones import get_start_of_day, get_timezone
from warrener.workflows.spec.schedule import parse_schedule, render_schedule_params
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateOutputBudget


@pytest.mark.sampled
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe", "Pacific/Kiritimati"])
def test_previous_day_is_correct_all_year_in_each_zone(zone: str) -> None:
    params = {
        "shift": "{{ logical | shift(-1, 'days') | date }}",
    }
    schedule = parse_schedule({"schedule": {"cron": "0 0 * * *", "zone": zone, "params": params}}, [])
    assert schedule is not None
    for day in (date(2026, 1, 1) + timedelta(n) for n in range(365)):
        yesterday = day - timedelta(1)
        found = render_schedule_params(schedule, get_start_of_day(day, get_timezone(zone)))
        assert set(found.values()) == {yesterday.isoformat()}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("'2026-03-10T00:00+01:00' | shift(-1, 'days')", "2026-03-09T00:00:00+01:00"),
        ("'2026-03-01T00:00+01:00' | shift(-1, 'months') | date", "2026-02-01"),
        ("'2026-03-10' | shift(-1, 'days')", "2026-03-09T00:00:00+00:00"),
        ("'2026-03-30' | shift(0, 'days', 'Europe/Berlin') | shift(-1, 'days')", "2026-03-29T00:00:00+01:00"),
        ("'2026-03-30' | shift(-24, 'hours', 'Europe/Berlin') | date('%d %H %Z')", "28 23 CET"),
        ("['2026-03-10T00:00+01:00'] | date('%d %H', 'UTC')", ["09 23"]),
    ],
)
def test_filter_changes_zone_only_if_one_is_given(expression: str, expected: Any) -> None:
    assert compile_expression(expression).render({}, TemplateOutputBudget()) == expected
