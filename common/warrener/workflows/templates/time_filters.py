"""The template filters for time arithmetic. All of them raise `ValueError` for invalid input.

Days and longer units preserve the local time of day. A time grid is a series of instants, defined by `every`, `unit`,
`anchor` and an optional `zone`.

A filter works in the time zone that it is given, or otherwise in the zone of its input, and its result is in the same
zone. A `date` at the end of a filter chain therefore never silently returns the day of another zone.
"""

from __future__ import annotations

from calendar import monthrange
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone
from typing import NamedTuple, cast
from zoneinfo import ZoneInfo

from warrener.core.json_utils import Json
from warrener.core.timezones import DAY, SUPPORTED_YEARS, format_timestamp, get_timezone, parse_datetime
from warrener.core.validation_messages import describe_value
from warrener.scheduling.timetables.relative_windows import MAX_WINDOW_MEMBERS

_UNIT_DURATIONS = {
    "minutes": timedelta(minutes=1), "hours": timedelta(hours=1), "days": DAY, "weeks": 7 * DAY,
    "months": 30.436875 * DAY, "years": 365.2425 * DAY,
}  # fmt: skip
_MONTHS_PER_UNIT = {"months": 1, "years": 12}


class ZonedTime(str):
    """An ISO 8601 string that also carries its time zone. The offset alone does not say when clocks change."""

    __slots__ = ("zone",)
    zone: ZoneInfo


def to_zoned_time(timestamp: datetime, zone: ZoneInfo) -> ZonedTime:
    """Format an instant as a local time in `zone`, with its UTC offset."""
    text = ZonedTime(timestamp.astimezone(zone).isoformat())
    text.zone = zone
    return text


def shift(time: Json, number: Json, unit: Json, *zone: Json) -> str:
    """Shift a time by a number of units, optionally in another time zone."""
    grid = _parse_grid({"every": 1, "unit": unit, "anchor": time, **({"zone": zone[0]} if zone else {})}, time)
    return to_zoned_time(grid.get_time(_require_int(number)), grid.zone)


def step(time: Json, number: Json, fields: Json) -> str:
    """Round `time` down to a regular series of times (a grid), and return the time that is `number` steps later.

    `fields` defines the grid by `every`, `unit`, `anchor` and an optional `zone`.
    """
    grid = _parse_grid(fields, time)
    return grid.format_time(grid.floor(parse_datetime(_require_string(time), grid.zone)) + _require_int(number))


def back_to(last: Json, first: Json, fields: Json) -> list[str]:
    """Return all times of a regular series (a grid) from `last` back to `first`, newest first.

    `fields` defines the grid. Times before the grid's `anchor` are omitted.
    """
    grid = _parse_grid(fields, last)
    before = grid.floor(parse_datetime(_require_string(first), grid.zone) - timedelta.resolution)
    numbers = range(grid.floor(parse_datetime(_require_string(last), grid.zone)), max(before, -1), -1)
    if len(numbers) > MAX_WINDOW_MEMBERS:
        raise ValueError(f"the range contains {len(numbers):,} times, and the maximum is {MAX_WINDOW_MEMBERS:,}")
    return [grid.format_time(number) for number in numbers]


class _TimeGrid(NamedTuple):
    every: int
    unit: str
    anchor: datetime
    zone: ZoneInfo

    def get_time(self, number: int) -> datetime:
        units, length = number * self.every, _UNIT_DURATIONS[self.unit]
        if abs(units) > len(SUPPORTED_YEARS) * _UNIT_DURATIONS["years"] / length:
            raise ValueError(f"a time can be shifted by at most {len(SUPPORTED_YEARS)} years")
        if length < DAY or not units:
            return self.anchor + units * length
        wall_time = self.anchor.astimezone(self.zone)
        if self.unit not in _MONTHS_PER_UNIT:
            return (wall_time + units * length).astimezone(UTC)
        year, month = divmod(12 * wall_time.year + wall_time.month - 1 + units * _MONTHS_PER_UNIT[self.unit], 12)
        return wall_time.replace(year, month + 1, min(wall_time.day, monthrange(year, month + 1)[1])).astimezone(UTC)

    def format_time(self, number: int) -> str:
        return (
            format_timestamp(self.get_time(number))
            if str(self.zone) == "UTC"
            else to_zoned_time(self.get_time(number), self.zone)
        )

    def floor(self, time: datetime) -> int:
        """Return the index of the last grid instant at or before `time`."""
        # Start too high, because the mean length of the unit is only an approximation.
        number = (time - self.anchor) // _UNIT_DURATIONS[self.unit] // self.every + 2
        while self.get_time(number) > time:
            number -= 1
        return number


def _parse_grid(fields: Json, time: Json) -> _TimeGrid:
    if (
        not isinstance(fields, Mapping)
        or {*fields, "zone"} != {*_TimeGrid._fields}
        or _require_int(fields["every"]) < 1
    ):
        raise ValueError(
            f"a grid must have every (1 or more), unit, anchor and optionally zone; got {describe_value(fields)}"
        )
    if _require_string(fields["unit"]) not in _UNIT_DURATIONS:
        raise ValueError(f"expected a unit ({', '.join(_UNIT_DURATIONS)}), got {describe_value(fields['unit'])}")
    zone = get_timezone(_require_string(fields["zone"])) if "zone" in fields else _infer_timezone(_require_string(time))
    return _TimeGrid(fields["every"], fields["unit"], parse_datetime(_require_string(fields["anchor"]), zone), zone)


def _infer_timezone(time: str) -> ZoneInfo:
    """Return the time zone of a time. A plain string has only a fixed offset, or is in UTC if it has none."""
    if isinstance(time, ZonedTime):
        return time.zone
    parse_datetime(time, get_timezone("UTC"))  # Raise the usual error if the text is not a time.
    offset = datetime.fromisoformat(time).utcoffset()
    # Only the `tzinfo` methods of the result are used.
    return cast("ZoneInfo", timezone(offset)) if offset else get_timezone("UTC")


def _require_string(value: Json) -> str:
    if isinstance(value, str):
        return value
    raise ValueError(f"expected text, got {describe_value(value)}")


def _require_int(value: Json) -> int:
    if type(value) is not int:
        raise ValueError(f"expected a whole number, got {describe_value(value)}")
    return value
