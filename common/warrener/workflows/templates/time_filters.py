"""Time arithmetic for templates. Days and longer units preserve the local time of day.

A filter works in the time zone that it is given, or otherwise in the zone of its input, and its result is in the same
zone. A `date` at the end of a filter chain therefore never silently returns the day of another zone.
"""

from __future__ import annotations

from calendar import monthrange
from datetime import UTC, datetime, timedelta, timezone
from typing import cast
from zoneinfo import ZoneInfo

from warrener.formats.json_utils import Json
from warrener.formats.timezones import DAY, SUPPORTED_YEARS, get_timezone, parse_datetime
from warrener.formats.validation_messages import describe_value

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


def shift(time: Json, number: Json, unit: Json, zone: Json = None) -> str:
    """Shift a time by a number of units, optionally in another time zone. Raise `ValueError` for invalid input."""
    if _require_string(unit) not in _UNIT_DURATIONS:
        raise ValueError(f"expected a unit ({', '.join(_UNIT_DURATIONS)}), got {describe_value(unit)}")
    local_zone = _infer_timezone(_require_string(time)) if zone is None else get_timezone(_require_string(zone))
    start = parse_datetime(_require_string(time), local_zone)
    return to_zoned_time(_add_units(start, _require_int(number), unit, local_zone), local_zone)


def _add_units(start: datetime, number: int, unit: str, zone: ZoneInfo) -> datetime:
    length = _UNIT_DURATIONS[unit]
    if abs(number) > len(SUPPORTED_YEARS) * _UNIT_DURATIONS["years"] / length:
        raise ValueError(f"a time can be shifted by at most {len(SUPPORTED_YEARS)} years")
    if length < DAY or not number:
        return start + number * length
    wall_time = start.astimezone(zone)
    if unit not in _MONTHS_PER_UNIT:
        return (wall_time + number * length).astimezone(UTC)
    year, month = divmod(12 * wall_time.year + wall_time.month - 1 + number * _MONTHS_PER_UNIT[unit], 12)
    return wall_time.replace(year, month + 1, min(wall_time.day, monthrange(year, month + 1)[1])).astimezone(UTC)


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
