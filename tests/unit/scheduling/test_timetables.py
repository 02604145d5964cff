"""Tests that compare timetables with brute-force enumeration across clock changes and calendars."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta
from itertools import pairwise, product
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.sampling import sample
from warrener.formats.json_utils import dump_json
from warrener.formats.timezones import (
    DAY,
    MAX_DATETIME,
    MIN_DATETIME,
    format_timestamp,
    get_timezone,
    list_timezone_names,
)
from warrener.scheduling.timetables.cron import DaySet, SearchDirection
from warrener.scheduling.timetables.schedule import Schedule
from warrener.workflows.spec.schedule import load_schedule

MINUTE = timedelta(minutes=1)
CHANGES = [
    ("Europe/London", "2026-03-29"), ("Europe/London", "2026-10-25"), ("America/Havana", "2025-03-09"),
    ("America/Havana", "2025-11-02"), ("America/Nuuk", "2025-03-29"), ("America/Santiago", "2025-04-05"),
    ("Australia/Lord_Howe", "2025-10-05"), ("Australia/Lord_Howe", "2025-04-06"), ("Antarctica/Troll", "2025-03-30"),
    ("America/St_Johns", "2010-11-07"), ("Pacific/Apia", "2011-12-30"), ("Pacific/Kwajalein", "1969-09-30"),
]  # fmt: skip


def schedule(begins: str, until: str, **fields: Any) -> Schedule:
    return load_schedule(dump_json({"schedule": {"from": begins, "until": until, **fields}}))


def times(begins: str, until: str, **fields: Any) -> list[datetime]:
    return [*schedule(begins, until, **fields).timetable.iter_times(MIN_DATETIME)]


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("zone", sample(sorted(list_timezone_names()), 10))
def test_daily_cron_fires_365_times_per_year(zone: str) -> None:
    for hour, minute in sample([*product(range(24), (0, 1, 30, 59))], 12):
        found = times("2026-01-01", "2026-12-31", cron=f"{minute} {hour} * * *", zone=zone)
        assert len(found) == 365
        assert all(a < b for a, b in pairwise(found))


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(("zone", "day"), CHANGES)
@pytest.mark.parametrize("seed", sample(range(100), 3))
def test_cron_matches_minute_by_minute_scan_across_clock_changes(zone: str, day: str, seed: int) -> None:
    rng, begins = Random(f"{zone}{seed}"), datetime.fromisoformat(day).replace(tzinfo=UTC) - 2 * DAY
    hours = [*range(24)] if (hourly := rng.random() < 0.3) else rng.sample((23, 0, 1, 2, 3, 12), rng.randint(1, 4))
    minutes = rng.sample((0, 1, 15, 30, 59), rng.randint(1, 3))
    clock = {"missing": rng.choice(("after", "skip")), "repeated": rng.choice(("first", "both"))}
    instants = [begins + n * MINUTE for n in range(-1, 5 * 24 * 60)]
    wall_times = [instant.astimezone(get_timezone(zone)).replace(tzinfo=None) for instant in instants]
    expected = []
    for instant, (before, wall) in zip(instants[1:], pairwise(wall_times), strict=True):
        displayed = [wall] if hourly or not wall.fold or clock["repeated"] == "both" else []
        if not hourly and clock["missing"] == "after" and wall - before <= 181 * MINUTE:
            displayed += [before + n * MINUTE for n in range(1, (wall - before) // MINUTE)]
        expected += [instant] * any(item.hour in hours and item.minute in minutes for item in displayed)
    cron = f"{','.join(map(str, minutes))} {','.join(map(str, hours))} * * *"
    timetable = schedule(
        format_timestamp(begins), format_timestamp(begins + 5 * DAY), cron=cron, zone=zone, dst=clock
    ).timetable
    assert [*timetable.iter_times(MIN_DATETIME)] == expected
    assert [*timetable.iter_times(MAX_DATETIME, SearchDirection.EARLIER)] == expected[::-1]


def test_nonexistent_day_is_skipped_with_reason() -> None:
    timetable = schedule("2011-01-01", "2011-12-31", cron="0 12 * * *", zone="Pacific/Apia").timetable
    found = [*timetable.iter_times(MIN_DATETIME)]
    assert len(found) == 364
    assert timetable.get_next_entry(found[-2]) == (datetime(2011, 12, 30, 10, tzinfo=UTC), "missing")


@given(st.sets(st.integers(0, 30)), st.sets(st.integers(0, 30)), st.sampled_from(SearchDirection))
def test_closed_day_shifts_to_nearest_open_day(named: set[int], closed: set[int], direction: SearchDirection) -> None:
    def days(numbers: set[int]) -> DaySet:
        return DaySet(sum(DaySet.from_range(*[date(2026, 1, 1) + n * DAY] * 2).bits for n in numbers))

    moved = {next(m for m in range(n, 99 * direction, direction) if m not in closed) for n in named}
    assert days(named).shift_closed_days(days(closed), direction) == days(moved)


@pytest.mark.parametrize(
    ("fields", "days"),
    [
        ({"cron": "0 9 24,28 * *"}, [28]),
        ({"cron": "0 9 24,28 * *", "shift": "next"}, [28]),
        ({"cron": "0 9 26 * *", "shift": "previous"}, [23]),
        ({"cron": "0 9 */100,22-28 * MON", "days": "both"}, [28]),
        ({"every": "48h"}, [22, 28, 30]),
        ({"at": ["2026-12-25T10:00", "2026-12-23"]}, [23]),
    ],
)
def test_calendars_exclude_days(fields: dict[str, Any], days: list[int]) -> None:
    closed = {"except": ["2026-12-24..2026-12-25", "* * * * SAT,SUN"], "zone": "Asia/Tokyo"}
    found = schedule("2026-12-20", "2026-12-31", **fields, **closed)
    assert [moment.astimezone(found.zone).day for moment in found.timetable.iter_times(MIN_DATETIME)] == days
    assert [
        moment.astimezone(found.zone).day
        for moment in found.timetable.iter_times(MAX_DATETIME, SearchDirection.EARLIER)
    ] == days[::-1]


def test_jitter_spreads_occurrences_and_keeps_their_order() -> None:
    found = schedule("2026-01-01", "2026-01-01", cron="* * * * *", jitter="1h")
    delays = [found.get_due_time("a", moment) - moment for moment in found.timetable.iter_times(MIN_DATETIME)][:-1]
    assert {delay // timedelta(seconds=1) for delay in delays} == {*range(60)}
