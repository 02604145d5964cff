"""Time zones, and moments as people write them in one.

The zones are those of the package `tzdata`, never the host's: all programs of one release agree on them.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from datetime import UTC, date, datetime, time, timedelta
from functools import cache
from importlib.resources import files
from zoneinfo import ZoneInfo

import tzdata  # type: ignore[import-untyped]

from warrener.core.validation import format_name, suggest_name

TZ_VERSION: str = tzdata.IANA_VERSION
SUPPORTED_YEARS = range(1900, 2200)
"""The years that schedules know."""
SECOND, DAY = timedelta(seconds=1), timedelta(days=1)

_DATETIME_PATTERN = re.compile(
    r"\d{4}-\d\d-\d\d(?P<time>[T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.ASCII
)


@cache
def list_timezone_names() -> frozenset[str]:
    """Return the names of all zones."""
    return frozenset(files(tzdata).joinpath("zones").read_text(encoding="ascii").split())


@cache
def get_timezone(name: str) -> ZoneInfo:
    """Return a zone by its name; raises ValueError, which names the nearest one."""
    if name not in list_timezone_names():
        city = name.rpartition("/")[2][:3].lower()
        similar = sorted(
            candidate for candidate in list_timezone_names() if candidate.rpartition("/")[2].lower().startswith(city)
        )
        hint = (
            suggest_name(name.title(), similar)
            or suggest_name(name.upper(), similar)
            or "; write a name such as Europe/Berlin, or UTC"
        )
        raise ValueError(f"there is no time zone '{format_name(name)}'{hint}")
    with files(tzdata).joinpath(f"zoneinfo/{name}").open("rb") as file:
        return ZoneInfo.from_file(file, key=name)


def get_utc_candidates(wall_time: datetime, zone: ZoneInfo) -> tuple[datetime, datetime]:
    """Return a wall time in UTC, by the offsets before and after a change of clocks (PEP 495).

    Both are the same as a rule. For a repeated time the first is the earlier one, for a missing time the later one.
    """
    return wall_time.replace(tzinfo=zone).astimezone(UTC), wall_time.replace(tzinfo=zone, fold=1).astimezone(UTC)


def resolve_wall_time(wall_time: datetime, zone: ZoneInfo) -> datetime:
    """Return when the clocks of a zone first show a wall time, or jump over it."""
    first, second = get_utc_candidates(wall_time, zone)
    if first <= second:
        return first

    def to_wall_time(seconds: int) -> datetime:
        return (second + seconds * SECOND).astimezone(zone).replace(tzinfo=None)

    return second + bisect_left(range((first - second) // SECOND), wall_time, key=to_wall_time) * SECOND


def get_start_of_day(day: date, zone: ZoneInfo) -> datetime:
    """Return the first instant of a day."""
    return resolve_wall_time(datetime.combine(day, time()), zone)


def parse_datetime(text: str, zone: ZoneInfo, *, is_end: bool = False) -> datetime:
    """Read a date or a moment, which is a wall time unless it has an offset; raises ValueError.

    A date means the beginning of that day, and with `is_end` its end.
    """
    match = _DATETIME_PATTERN.fullmatch(text)
    try:
        parsed = datetime.fromisoformat(text if match else "")
    except ValueError:
        raise ValueError(f"'{format_name(text)}' is no moment; write 2026-12-01, or 2026-12-01T10:00Z") from None
    if parsed.year not in SUPPORTED_YEARS:
        raise ValueError(f"{format_name(text)} lies outside the years {SUPPORTED_YEARS[0]} to {SUPPORTED_YEARS[-1]}")
    if match and not match["time"]:
        return get_start_of_day(parsed.date() + is_end * DAY, zone)
    if parsed.tzinfo is not None:
        return parsed.astimezone(UTC)
    first, second = get_utc_candidates(parsed, zone)
    if first > second:
        raise ValueError(f"{format_name(text)} does not exist in {zone.key}: the clocks jump over it")
    if first < second:
        both = " or ".join(candidate.astimezone(zone).isoformat() for candidate in (first, second))
        raise ValueError(f"{format_name(text)} comes twice in {zone.key}; write {both}")
    return first


def format_timestamp(timestamp: datetime) -> str:
    """Write a moment in UTC, to the second: `2026-12-01T10:00:00Z`."""
    return f"{timestamp.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"
