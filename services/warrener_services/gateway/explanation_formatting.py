"""The parts of an explanation, and the formats of the lists, times, durations and external messages in it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from warrener.api.tasks import ReferenceView
from warrener.formats.control_characters import shorten_reason
from warrener_services.gateway.permissions import current_access

MAX_LISTED_NAMES = 5
"""The maximum number of tasks or workers that one sentence lists."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a task or run is in its state, in a short and a long form.

    Attributes:
        summary: The cause in a few words, for lists. It has no times, no commands and no full stop.
        text: The full explanation, or the phrase from which the caller builds it.
        resumes_at: When the wait ends, if that time is fixed. It continues the summary, as in "Will retry" at 20:09.
        is_stuck: Whether no running worker could take the task, even if it were idle.
        references: The things that the explanation names as causes, most important first.
    """

    summary: str
    text: str
    resumes_at: datetime | None = None
    is_stuck: bool = False
    references: Sequence[ReferenceView] = ()

    def extend(self, before: str = "", after: str = "") -> Explanation:
        """Return the same explanation with more text around it."""
        return replace(self, text=f"{before}{self.text}{after}")


def format_list(items: Sequence[str], total: int = 0) -> str:
    """Format a non-empty list as `a, b and c`, replacing any items beyond the first few with a count.

    `total` is the length of the whole list, if `items` is only its beginning.
    """
    visible = list(items[:MAX_LISTED_NAMES])
    total = max(total, len(items))
    if len(items) > MAX_LISTED_NAMES:
        visible.append(f"{total - MAX_LISTED_NAMES:,} more")
    return visible[0] if len(visible) == 1 else f"{', '.join(visible[:-1])} and {visible[-1]}"


def format_one_line(text: str) -> str:
    """Collapse a message into one line. Its first line, which has the remedy, is kept, and the rest is shortened."""
    first, *others = [part for part in map(shorten_reason, text.splitlines()) if part] or [""]
    line = ": ".join([first, *others]).rstrip(".")
    max_chars = max(200, len(first) + 1)
    return line if len(line) <= max_chars else f"{line[: max_chars - 1]}…"


def format_since(moment: datetime | None, now: datetime) -> str:
    """Format a past time together with how long ago it was."""
    if moment is None:
        return "an unknown time"
    return f"{format_time(moment, now)} ({format_duration(now - moment)} ago)"


def format_time(moment: datetime, now: datetime) -> str:
    """Format a time in the time zone of `now`, including the date if it is not today."""
    local = moment.astimezone(now.tzinfo)
    zone = f" {local.tzname()}" if local.tzname() else ""
    day = "" if local.date() == now.date() else f"{local:%Y-%m-%d} "
    return f"{day}{local:%H:%M:%S}{zone}"


def format_duration(duration: timedelta) -> str:
    """Format a duration in a single unit."""
    seconds = max(0, round(duration.total_seconds()))
    minutes = seconds // 60
    hours = seconds // 3600
    days = seconds // 86_400
    if seconds < 120:  # noqa: PLR2004 - switch units only from two of the larger one
        return f"{seconds} s"
    if minutes < 120:  # noqa: PLR2004
        return f"{minutes} min"
    return f"{hours} h" if hours < 48 else f"{days} days"  # noqa: PLR2004


def describe_resuming(scope: str, name: str) -> str:
    """Say how a pause of tasks is ended, for the caller of the present request."""
    who = "" if current_access.get().caller.is_admin else "an administrator can "
    return f"{who}resume it with `warrener resume {scope}/{name}`"
