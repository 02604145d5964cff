"""Parses durations, and formats them for people to read."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any

MAX_DURATION = timedelta(days=3650)
"""The maximum value of any duration in a workflow."""

_UNITS_S = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}
_NUMBER = r"\d{1,12}(?:\.\d{1,20})?"
_DURATION_PART = re.compile(rf"({_NUMBER})(ms|s|m|h|d)")
_DURATION_PATTERN = re.compile(rf"(?:{_DURATION_PART.pattern})+")
_DURATION_HINT = "write a number of seconds, or a number with a unit: 500ms, 30s, 5m, 2h, 1d, 1h30m"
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


def format_duration_literal(seconds: float) -> str:
    """Format a number of seconds as a workflow would write it, such as `1h30m`. See `parse_duration`."""
    parts = []
    remaining_s = seconds
    for unit, length_s in (("d", 86_400), ("h", 3_600), ("m", 60)):
        number, remaining_s = divmod(remaining_s, length_s)
        parts += [f"{number:.0f}{unit}"] if number else []
    return "".join([*parts, *([f"{remaining_s:g}s"] if remaining_s or not parts else [])])


def parse_duration(value: Any) -> timedelta:
    """Parse a duration from a number of seconds or from text such as `1h30m`.

    Raises:
        ValueError: If the value is invalid. The message explains the expected format.
    """
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, bool) or not isinstance(value, (int, float, str)):
        raise ValueError(f"expected a duration; {_DURATION_HINT}")  # noqa: TRY004 - pydantic collects ValueErrors
    elif isinstance(value, str):
        seconds = _parse_duration_text(value)
    else:
        seconds = value
    if not 0 <= seconds <= MAX_DURATION.total_seconds():  # This also rejects NaN.
        raise ValueError(f"a duration must be between 0 and {MAX_DURATION.days} days")
    return timedelta(seconds=seconds)


def _parse_duration_text(text: str) -> float:
    compact = text.strip().replace(" ", "")
    # Accept a plain number as text, because environment variables are always strings.
    if re.fullmatch(_NUMBER, compact):
        return float(compact)
    if not _DURATION_PATTERN.fullmatch(compact):
        raise ValueError(f"{text[:40]!r} is not a duration; {_DURATION_HINT}")
    return sum(float(number) * _UNITS_S[unit] for number, unit in _DURATION_PART.findall(compact))
