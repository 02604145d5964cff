"""Time zone lookup, parsing and formatting of dates and times, and time-of-day deadlines.

Zones always come from the `tzdata` package and never from the host, so all services of one release agree on them.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from datetime import UTC, date, datetime, time, timedelta
from functools import cache
from importlib.resources import files
from zoneinfo import ZoneInfo

import tzdata  # type: ignore[import-untyped]

from warrener.formats.validation_messages import format_name, suggest_name

TZ_VERSION: str = tzdata.IANA_VERSION
SUPPORTED_YEARS = range(1900, 2200)
"""The years that schedules support."""
SECOND = timedelta(seconds=1)
DAY = timedelta(days=1)

_DATETIME_PATTERN = re.compile(
    r"\d{4}-\d\d-\d\d(?P<time>[T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.ASCII
)


@cache
def list_timezone_names() -> frozenset[str]:
    """Return the names of all time zones."""
    return frozenset(files(tzdata).joinpath("zones").read_text(encoding="ascii").split())


@cache
def get_timezone(name: str) -> ZoneInfo:
    """Return the time zone with the given name.

    Raises:
        ValueError: If there is no such zone. The message suggests the most similar name.
    """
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
    """Convert a local time to UTC twice, using the offsets before and after a clock change (PEP 495).

    The two results are usually equal. The first is the earlier one if the local time occurs twice, and the later one if
    the clock change skips the local time.
    """
    return wall_time.replace(tzinfo=zone).astimezone(UTC), wall_time.replace(tzinfo=zone, fold=1).astimezone(UTC)


def resolve_wall_time(wall_time: datetime, zone: ZoneInfo) -> datetime:
    """Return the UTC time at which the clocks of a zone first reach or skip the given local time."""
    first, second = get_utc_candidates(wall_time, zone)
    if first <= second:
        return first

    def to_wall_time(seconds: int) -> datetime:
        return (second + seconds * SECOND).astimezone(zone).replace(tzinfo=None)

    return second + bisect_left(range((first - second) // SECOND), wall_time, key=to_wall_time) * SECOND


def get_start_of_day(day: date, zone: ZoneInfo) -> datetime:
    """Return the UTC time at which a day starts in the given zone."""
    return resolve_wall_time(datetime.combine(day, time()), zone)


def parse_datetime(text: str, zone: ZoneInfo, *, is_end: bool = False) -> datetime:
    """Parse an ISO 8601 date or datetime and return it in UTC.

    Args:
        text: The date or datetime.
        zone: The time zone in which a value without a UTC offset is interpreted.
        is_end: Whether a date without a time means the end of that day instead of its start.

    Raises:
        ValueError: If the text is malformed, is outside `SUPPORTED_YEARS`, or is a local time that a clock change skips
            or repeats.
    """
    match = _DATETIME_PATTERN.fullmatch(text)
    try:
        parsed = datetime.fromisoformat(text if match else "")
    except ValueError:
        raise ValueError(
            f"'{format_name(text)}' is not a valid date or time; write 2026-12-01, or 2026-12-01T10:00Z"
        ) from None
    if parsed.year not in SUPPORTED_YEARS:
        raise ValueError(f"{format_name(text)} is outside the years {SUPPORTED_YEARS[0]} to {SUPPORTED_YEARS[-1]}")
    if match and not match["time"]:
        return get_start_of_day(parsed.date() + is_end * DAY, zone)
    if parsed.tzinfo is not None:
        return parsed.astimezone(UTC)
    first, second = get_utc_candidates(parsed, zone)
    if first > second:
        raise ValueError(f"{format_name(text)} does not exist in {zone.key}: a clock change skips it")
    if first < second:
        both = " or ".join(candidate.astimezone(zone).isoformat() for candidate in (first, second))
        raise ValueError(f"{format_name(text)} occurs twice in {zone.key}; write {both}")
    return first


def format_timestamp(timestamp: datetime) -> str:
    """Format a timestamp in UTC with a precision of seconds, such as `2026-12-01T10:00:00Z`."""
    return f"{timestamp.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"


_WALL_TIME = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)(?: (\S+))?", re.ASCII)


def validate_wall_time(text: str) -> str:
    """Validate and return a time of day with an optional time zone, such as `06:00 Europe/Berlin`.

    Raises:
        ValueError: If the time or the zone is invalid.
    """
    if (found := _WALL_TIME.fullmatch(text)) is None:
        raise ValueError(f"'{format_name(text)}' is not a time of day; write 06:00, or 06:00 Europe/Berlin")
    get_timezone(found[3] or "UTC")
    return text


def get_next_wall_time(text: str, after: datetime) -> datetime:
    """Return the first time after `after` at which the clocks show a time of day such as `06:00 Europe/Berlin`.

    If a DST change skips that time of day, the moment of the change counts. `text` must have passed
    `validate_wall_time`.
    """
    digits, _, name = text.partition(" ")
    wall = time.fromisoformat(digits.zfill(5))
    zone = get_timezone(name or "UTC")
    today = after.astimezone(zone).date()
    return next(
        instant
        for n in range(3)
        if (instant := resolve_wall_time(datetime.combine(today + n * DAY, wall), zone)) > after
    )


MIN_DATETIME = datetime(2, 1, 1, tzinfo=UTC)
MAX_DATETIME = datetime(9998, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC)


def to_utc(timestamp: datetime) -> datetime:
    """Convert a timezone-aware datetime to UTC.

    Raises:
        ValueError: If the result is outside the range from `MIN_DATETIME` to `MAX_DATETIME`.
    """
    try:
        found = timestamp.astimezone(UTC)
    except OverflowError:
        found = None
    if found is None or not MIN_DATETIME <= found <= MAX_DATETIME:
        raise ValueError(f"a timestamp must be between {MIN_DATETIME.date()} and {MAX_DATETIME.date()} in UTC")
    return found
