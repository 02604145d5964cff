"""Lists, moments and the texts of others, as explanations write them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

NAMED = 5
"""How many tasks or workers one sentence names."""


def listed(items: Sequence[str]) -> str:
    """Name the first few of at least one item."""
    shown = list(items[:NAMED])
    if len(items) > NAMED:
        shown.append(f"{len(items) - NAMED} more")
    return shown[0] if len(shown) == 1 else f"{', '.join(shown[:-1])} and {shown[-1]}"


def short(text: str) -> str:
    """Write a text in one bounded line."""
    line = ": ".join(" ".join(part.split()) for part in text.splitlines() if part.strip()).rstrip(".")
    return line if len(line) <= 200 else f"{line[:199]}…"  # noqa: PLR2004 - one sentence on a screen


def since(moment: datetime | None, now: datetime) -> str:
    """Write a past moment, and how long ago it was."""
    if moment is None:
        return "an unknown time"
    return f"{clock(moment, now)} ({span(now - moment)} ago)"


def clock(moment: datetime, now: datetime) -> str:
    """Write a moment in the time zone of `now`, with its day if that is another one."""
    local = moment.astimezone(now.tzinfo)
    zone = f" {local.tzname()}" if local.tzname() else ""
    day = "" if local.date() == now.date() else f"{local:%Y-%m-%d} "
    return f"{day}{local:%H:%M:%S}{zone}"


def span(length: timedelta) -> str:
    """Write a length of time in one unit."""
    seconds = max(0, round(length.total_seconds()))
    minutes, hours, days = seconds // 60, seconds // 3600, seconds // 86_400
    if seconds < 120:  # noqa: PLR2004 - up to two of a unit are told in the smaller one
        return f"{seconds} s"
    if minutes < 120:  # noqa: PLR2004
        return f"{minutes} min"
    return f"{hours} h" if hours < 48 else f"{days} days"  # noqa: PLR2004
