"""Computes time-of-day deadlines."""

from __future__ import annotations

import re
from datetime import datetime, time

from warrener.core.timezones import DAY, get_timezone, resolve_wall_time
from warrener.core.validation import format_name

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
    """Return the next instant at which local clocks show a validated time of day, or skip it in a DST change."""
    digits, _, name = text.partition(" ")
    wall, zone = time.fromisoformat(digits.zfill(5)), get_timezone(name or "UTC")
    today = after.astimezone(zone).date()
    return next(
        instant
        for n in range(3)
        if (instant := resolve_wall_time(datetime.combine(today + n * DAY, wall), zone)) > after
    )
