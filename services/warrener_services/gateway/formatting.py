"""Lists, moments and the texts of others, as explanations write them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

MAX_LISTED_NAMES = 5
"""How many tasks or workers one sentence names."""


def format_list(items: Sequence[str]) -> str:
    """Name the first few of at least one item."""
    visible = list(items[:MAX_LISTED_NAMES])
    if len(items) > MAX_LISTED_NAMES:
        visible.append(f"{len(items) - MAX_LISTED_NAMES} more")
    return visible[0] if len(visible) == 1 else f"{', '.join(visible[:-1])} and {visible[-1]}"


def format_one_line(text: str) -> str:
    """Write a text in one bounded line."""
    line = ": ".join(" ".join(part.split()) for part in text.splitlines() if part.strip()).rstrip(".")
    return line if len(line) <= 200 else f"{line[:199]}…"  # noqa: PLR2004 - one sentence on a screen


def format_since(moment: datetime | None, now: datetime) -> str:
    """Write a past moment, and how long ago it was."""
    if moment is None:
        return "an unknown time"
    return f"{format_time(moment, now)} ({format_duration(now - moment)} ago)"


def format_time(moment: datetime, now: datetime) -> str:
    """Write a moment in the time zone of `now`, with its day if that is another one."""
    local = moment.astimezone(now.tzinfo)
    zone = f" {local.tzname()}" if local.tzname() else ""
    day = "" if local.date() == now.date() else f"{local:%Y-%m-%d} "
    return f"{day}{local:%H:%M:%S}{zone}"


def format_duration(duration: timedelta) -> str:
    """Write a length of time in one unit."""
    seconds = max(0, round(duration.total_seconds()))
    minutes, hours, days = seconds // 60, seconds // 3600, seconds // 86_400
    if seconds < 120:  # noqa: PLR2004 - up to two of a unit are told in the smaller one
        return f"{seconds} s"
    if minutes < 120:  # noqa: PLR2004
        return f"{minutes} min"
    return f"{hours} h" if hours < 48 else f"{days} days"  # noqa: PLR2004
