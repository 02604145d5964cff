"""Relative windows that select other runs or partitions, modelled on those of the Dron scheduler.

Examples are `TODAY-6..TODAY`, `HOUR-3` and `LAST_RUN-2..LAST_RUN`. Both ends are inclusive.
"""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from warrener.formats.timezones import DAY, SECOND, get_start_of_day
from warrener.formats.validation_messages import describe_value

MAX_WINDOW_MEMBERS = 2_000
"""The maximum number of runs or partitions in a window."""
_UNIT_LENGTHS = {"HOUR": timedelta(hours=1), "MINUTE": timedelta(minutes=1), "SECOND": SECOND}
_BOUND_PATTERN = re.compile(r"(TODAY|HOUR|MINUTE|SECOND|LAST_RUN|LAST_SUCCESS)([+-][0-9]{1,4})?")


class RelativeTimeWindow(NamedTuple):
    """A time window such as `TODAY-6..TODAY`. `first` and `last` are offsets, in `unit`, from a run's logical time."""

    unit: str
    first: int
    last: int

    @property
    def counts_runs(self) -> bool:
        return self.unit.startswith("LAST")

    @property
    def size(self) -> int:
        return self.last - self.first + 1

    def list_days(self, logical_time: datetime, zone: ZoneInfo) -> list[date]:
        today = logical_time.astimezone(zone).date()
        return [today + step * DAY for step in range(self.first, self.last + 1)]

    def get_interval(self, logical_time: datetime, zone: ZoneInfo) -> tuple[datetime, datetime]:
        """Return the window's start (inclusive) and end (exclusive).

        Days are calendar days in `zone`. Shorter units are measured in elapsed time.
        """
        wall = logical_time.astimezone(zone)
        if self.unit == "TODAY":
            return get_start_of_day(wall.date() + self.first * DAY, zone), get_start_of_day(
                wall.date() + (self.last + 1) * DAY, zone
            )
        length = _UNIT_LENGTHS[self.unit]
        floor = (
            logical_time - timedelta(minutes=wall.minute, seconds=wall.second, microseconds=wall.microsecond) % length
        )
        return floor + self.first * length, floor + (self.last + 1) * length


def parse_window(text: str) -> RelativeTimeWindow:
    """Parse a window such as `TODAY-6..TODAY`.

    Raises:
        ValueError: If the window is malformed or can never be satisfied.
    """
    start, dots, end = text.replace(" ", "").partition("..")
    first = _BOUND_PATTERN.fullmatch(start)
    last = _BOUND_PATTERN.fullmatch(end if dots else start)
    if first is None or last is None:
        units = "TODAY, HOUR, MINUTE, SECOND, LAST_RUN and LAST_SUCCESS"
        raise ValueError(f"expected a window such as TODAY-6..TODAY, got {describe_value(text)}; the units are {units}")
    window = RelativeTimeWindow(first[1], int(first[2] or 0), int(last[2] or 0))
    if first[1] != last[1]:
        raise ValueError(f"both ends of a window must use the same unit, got {first[1]} and {last[1]}")
    if window.size < 1:
        raise ValueError(f"the window can never be met, because it ends before it begins; write {end}..{start}")
    if window.counts_runs and not -MAX_WINDOW_MEMBERS < window.first <= window.last <= 0:
        raise ValueError(
            f"the window can never be met: {window.unit} can refer only to past runs, "
            f"fewer than {MAX_WINDOW_MEMBERS:,} back"
        )
    return window
