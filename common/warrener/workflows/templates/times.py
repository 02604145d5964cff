"""The filters that compute times; all raise ValueError. Days and longer units keep the wall time of a zone."""

from __future__ import annotations

from calendar import monthrange
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from warrener.rules.time.windows import MOST_MEMBERS
from warrener.values.json_text import Json
from warrener.values.problems import show
from warrener.values.zones import DAY, YEARS, moment_in, stamp, zone_of

_LENGTHS = {
    "minutes": timedelta(minutes=1), "hours": timedelta(hours=1), "days": DAY, "weeks": 7 * DAY,
    "months": 30.436875 * DAY, "years": 365.2425 * DAY,
}  # fmt: skip
_MONTHS = {"months": 1, "years": 12}


def shift(time: Json, number: Json, unit: Json, zone: Json = "UTC") -> str:
    """Move a time; return it as a wall time of the zone, with its offset."""
    grid = _grid({"every": 1, "unit": unit, "anchor": time, "zone": zone})
    return grid.at(_whole(number)).astimezone(grid.zone).isoformat()


def step(time: Json, number: Json, fields: Json) -> str:
    """Return the instant of a grid that lies some steps behind its last one up to a time, in UTC."""
    grid = _grid(fields)
    return stamp(grid.at(grid.floor(moment_in(_text(time), grid.zone)) + _whole(number)))


def back_to(last: Json, first: Json, fields: Json) -> list[str]:
    """Return the instants of a grid from one time back to another, in UTC; they end at its anchor."""
    grid = _grid(fields)
    before = grid.floor(moment_in(_text(first), grid.zone) - timedelta.resolution)
    numbers = range(grid.floor(moment_in(_text(last), grid.zone)), max(before, -1), -1)
    if len(numbers) > MOST_MEMBERS:
        raise ValueError(f"these are {len(numbers):,} times, and {MOST_MEMBERS:,} are the most")
    return [stamp(grid.at(number)) for number in numbers]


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

    def floor(self, time: datetime) -> int:
        """Return the number of the last instant up to a time."""
        number = (time - self.anchor) // _LENGTHS[self.unit] // self.every + 2  # the mean length only comes near
        while self.at(number) > time:
            number -= 1
        return number


def _grid(fields: Json) -> _Grid:
    if not isinstance(fields, Mapping) or {*fields, "zone"} != {*_Grid._fields} or _whole(fields["every"]) < 1:
        raise ValueError(f"a grid has every (1 or more), unit, anchor and perhaps zone; got {show(fields)}")
    if _text(fields["unit"]) not in _LENGTHS:
        raise ValueError(f"there is no unit {show(fields['unit'])}; there are {', '.join(_LENGTHS)}")
    zone = zone_of(_text(fields.get("zone", "UTC")))
    return _Grid(fields["every"], fields["unit"], moment_in(_text(fields["anchor"]), zone), zone)


def _text(value: Json) -> str:
    if isinstance(value, str):
        return value
    raise ValueError(f"expected text, got {show(value)}")


def _whole(value: Json) -> int:
    if type(value) is not int:
        raise ValueError(f"expected a whole number, got {show(value)}")
    return value
