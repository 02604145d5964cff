"""Formats durations for people to read."""

from __future__ import annotations

from datetime import UTC, datetime

_UNITS = ((86_400, "d", 3600, "h"), (3600, "h", 60, "min"), (60, "min", 1, "s"))


def format_duration(seconds: float) -> str:
    """Format a duration, such as `0.4 s`, `12 s`, `3 min 5 s`, `2 h 10 min` or `3 d 4 h`."""
    if seconds < 10:  # noqa: PLR2004 - show tenths below 10 s
        return f"{max(seconds, 0):.1f} s"
    whole_seconds = round(seconds)
    for large, large_name, small, small_name in _UNITS:
        if whole_seconds >= large:
            rest = whole_seconds % large // small
            return f"{whole_seconds // large} {large_name}{f' {rest} {small_name}' if rest else ''}"
    return f"{whole_seconds} s"


def format_elapsed(start: datetime | None, end: datetime | None) -> str:
    """Format the time from `start` to `end`, or to now if `end` is `None`."""
    return "" if start is None else format_duration(((end or datetime.now(UTC)) - start).total_seconds())
