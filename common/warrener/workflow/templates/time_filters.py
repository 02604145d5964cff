"""The filters that compute times; all raise ValueError. Days and longer units keep the wall time of a zone.

A filter works in the zone that it is given, or else in that of its input, and its result is in the same zone. So a
`date` at the end of a chain of filters never silently gives the day of another zone.
"""

from __future__ import annotations

from calendar import monthrange
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone
from typing import NamedTuple, cast
from zoneinfo import ZoneInfo

from warrener.core.json_utils import Json
from warrener.core.timezones import DAY, YEARS, moment_in, stamp, zone_of
from warrener.core.validation import show
from warrener.scheduling.timetables.windows import MOST_MEMBERS

_LENGTHS = {
    "minutes": timedelta(minutes=1), "hours": timedelta(hours=1), "days": DAY, "weeks": 7 * DAY,
    "months": 30.436875 * DAY, "years": 365.2425 * DAY,
}  # fmt: skip
_MONTHS = {"months": 1, "years": 12}


class ZonedTime(str):
    """A time as ISO 8601 text that also knows its zone. The offset alone does not say when the clocks change."""

    __slots__ = ("zone",)
    zone: ZoneInfo


def zoned(moment: datetime, zone: ZoneInfo) -> ZonedTime:
    """Format a moment as a wall time of a zone, with its offset."""
    text = ZonedTime(moment.astimezone(zone).isoformat())
    text.zone = zone
    return text


def shift(time: Json, number: Json, unit: Json, *zone: Json) -> str:
    """Move a time by a number of units, optionally in another zone."""
    grid = _grid({"every": 1, "unit": unit, "anchor": time, **({"zone": zone[0]} if zone else {})}, time)
    return zoned(grid.at(_whole(number)), grid.zone)


def step(time: Json, number: Json, fields: Json) -> str:
    """Return the instant of a grid that lies some steps behind its last one up to a time."""
    grid = _grid(fields, time)
    return grid.text_at(grid.floor(moment_in(_text(time), grid.zone)) + _whole(number))


def back_to(last: Json, first: Json, fields: Json) -> list[str]:
    """Return the instants of a grid from one time back to another; they end at its anchor."""
    grid = _grid(fields, last)
    before = grid.floor(moment_in(_text(first), grid.zone) - timedelta.resolution)
    numbers = range(grid.floor(moment_in(_text(last), grid.zone)), max(before, -1), -1)
    if len(numbers) > MOST_MEMBERS:
        raise ValueError(f"these are {len(numbers):,} times, and {MOST_MEMBERS:,} are the most")
    return [grid.text_at(number) for number in numbers]


class _Grid(NamedTuple):
    every: int
    unit: str
    anchor: datetime
    zone: ZoneInfo

    def at(self, number: int) -> datetime:
        units, length = number * self.every, _LENGTHS[self.unit]
        if abs(units) > len(YEARS) * _LENGTHS["years"] / length:
            raise ValueError(f"a time moves by at most {len(YEARS)} years")
        if length < DAY or not units:
            return self.anchor + units * length
        wall = self.anchor.astimezone(self.zone)
        if self.unit not in _MONTHS:
            return (wall + units * length).astimezone(UTC)
        year, month = divmod(12 * wall.year + wall.month - 1 + units * _MONTHS[self.unit], 12)
        return wall.replace(year, month + 1, min(wall.day, monthrange(year, month + 1)[1])).astimezone(UTC)

    def text_at(self, number: int) -> str:
        return stamp(self.at(number)) if str(self.zone) == "UTC" else zoned(self.at(number), self.zone)

    def floor(self, time: datetime) -> int:
        """Return the number of the last instant up to a time."""
        number = (time - self.anchor) // _LENGTHS[self.unit] // self.every + 2  # the mean length only comes near
        while self.at(number) > time:
            number -= 1
        return number


def _grid(fields: Json, time: Json) -> _Grid:
    if not isinstance(fields, Mapping) or {*fields, "zone"} != {*_Grid._fields} or _whole(fields["every"]) < 1:
        raise ValueError(f"a grid has every (1 or more), unit, anchor and perhaps zone; got {show(fields)}")
    if _text(fields["unit"]) not in _LENGTHS:
        raise ValueError(f"there is no unit {show(fields['unit'])}; there are {', '.join(_LENGTHS)}")
    zone = zone_of(_text(fields["zone"])) if "zone" in fields else _zone_in(_text(time))
    return _Grid(fields["every"], fields["unit"], moment_in(_text(fields["anchor"]), zone), zone)


def _zone_in(time: str) -> ZoneInfo:
    """Return the zone of a time. Plain text has only a fixed offset, and without one it is in UTC."""
    if isinstance(time, ZonedTime):
        return time.zone
    moment_in(time, zone_of("UTC"))  # raises the error for text that is no time
    offset = datetime.fromisoformat(time).utcoffset()
    return cast("ZoneInfo", timezone(offset)) if offset else zone_of("UTC")  # only its `tzinfo` methods are used


def _text(value: Json) -> str:
    if isinstance(value, str):
        return value
    raise ValueError(f"expected text, got {show(value)}")


def _whole(value: Json) -> int:
    if type(value) is not int:
        raise ValueError(f"expected a whole number, got {show(value)}")
    return value
