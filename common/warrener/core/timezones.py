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

from warrener.core.validation import meant, printable

TZ_VERSION: str = tzdata.IANA_VERSION
YEARS = range(1900, 2200)
"""The years that schedules know."""
SECOND, DAY = timedelta(seconds=1), timedelta(days=1)

_MOMENT = re.compile(r"\d{4}-\d\d-\d\d(?P<time>[T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.ASCII)


@cache
def zone_names() -> frozenset[str]:
    """Return the names of all zones."""
    return frozenset(files(tzdata).joinpath("zones").read_text(encoding="ascii").split())


@cache
def zone_of(name: str) -> ZoneInfo:
    """Return a zone by its name; raises ValueError, which names the nearest one."""
    if name not in zone_names():
        city = name.rpartition("/")[2][:3].lower()
        near = sorted(one for one in zone_names() if one.rpartition("/")[2].lower().startswith(city))
        hint = meant(name.title(), near) or meant(name.upper(), near) or "; write a name such as Europe/Berlin, or UTC"
        raise ValueError(f"there is no time zone '{printable(name)}'{hint}")
    with files(tzdata).joinpath(f"zoneinfo/{name}").open("rb") as file:
        return ZoneInfo.from_file(file, key=name)


def readings(wall: datetime, zone: ZoneInfo) -> tuple[datetime, datetime]:
    """Return a wall time in UTC, by the offsets before and after a change of clocks (PEP 495).

    Both are the same as a rule. For a repeated time the first is the earlier one, for a missing time the later one.
    """
    return wall.replace(tzinfo=zone).astimezone(UTC), wall.replace(tzinfo=zone, fold=1).astimezone(UTC)


def first_instant(wall: datetime, zone: ZoneInfo) -> datetime:
    """Return when the clocks of a zone first show a wall time, or jump over it."""
    first, second = readings(wall, zone)
    if first <= second:
        return first

    def shown(seconds: int) -> datetime:
        return (second + seconds * SECOND).astimezone(zone).replace(tzinfo=None)

    return second + bisect_left(range((first - second) // SECOND), wall, key=shown) * SECOND


def beginning(day: date, zone: ZoneInfo) -> datetime:
    """Return the first instant of a day."""
    return first_instant(datetime.combine(day, time()), zone)


def moment_in(text: str, zone: ZoneInfo, *, is_end: bool = False) -> datetime:
    """Read a date or a moment, which is a wall time unless it has an offset; raises ValueError.

    A date means the beginning of that day, and with `is_end` its end.
    """
    form = _MOMENT.fullmatch(text)
    try:
        read = datetime.fromisoformat(text if form else "")
    except ValueError:
        raise ValueError(f"'{printable(text)}' is no moment; write 2026-12-01, or 2026-12-01T10:00Z") from None
    if read.year not in YEARS:
        raise ValueError(f"{printable(text)} lies outside the years {YEARS[0]} to {YEARS[-1]}")
    if form and not form["time"]:
        return beginning(read.date() + is_end * DAY, zone)
    if read.tzinfo is not None:
        return read.astimezone(UTC)
    first, second = readings(read, zone)
    if first > second:
        raise ValueError(f"{printable(text)} does not exist in {zone.key}: the clocks jump over it")
    if first < second:
        both = " or ".join(one.astimezone(zone).isoformat() for one in (first, second))
        raise ValueError(f"{printable(text)} comes twice in {zone.key}; write {both}")
    return first


def stamp(moment: datetime) -> str:
    """Write a moment in UTC, to the second: `2026-12-01T10:00:00Z`."""
    return f"{moment.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"
