"""Windows over other runs, after Dron: `TODAY-6..TODAY`, `HOUR-3`, `LAST_RUN-2..LAST_RUN`. Both ends are included."""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from warrener.core.timezones import DAY, SECOND, beginning
from warrener.core.validation import show

MOST_MEMBERS = 2_000
"""The most runs, or partitions, of a window."""
_LENGTHS = {"HOUR": timedelta(hours=1), "MINUTE": timedelta(minutes=1), "SECOND": SECOND}
_END = re.compile(r"(TODAY|HOUR|MINUTE|SECOND|LAST_RUN|LAST_SUCCESS)([+-][0-9]{1,4})?")


class TimeWindow(NamedTuple):
    """A window, counted in its unit from the logical time of a run."""

    unit: str
    first: int
    last: int

    @property
    def counts_runs(self) -> bool:
        return self.unit.startswith("LAST")

    @property
    def size(self) -> int:
        return self.last - self.first + 1

    def days(self, logical: datetime, zone: ZoneInfo) -> list[date]:
        today = logical.astimezone(zone).date()
        return [today + step * DAY for step in range(self.first, self.last + 1)]

    def interval(self, logical: datetime, zone: ZoneInfo) -> tuple[datetime, datetime]:
        """Return its first instant, and the first behind it. Days are the zone's; shorter units are real time."""
        wall = logical.astimezone(zone)
        if self.unit == "TODAY":
            return beginning(wall.date() + self.first * DAY, zone), beginning(wall.date() + (self.last + 1) * DAY, zone)
        length = _LENGTHS[self.unit]
        floor = logical - timedelta(minutes=wall.minute, seconds=wall.second, microseconds=wall.microsecond) % length
        return floor + self.first * length, floor + (self.last + 1) * length


def read_window(text: str) -> TimeWindow:
    """Read a window; raises ValueError."""
    begins, dots, ends = text.replace(" ", "").partition("..")
    first, last = _END.fullmatch(begins), _END.fullmatch(ends if dots else begins)
    if first is None or last is None:
        units = "TODAY, HOUR, MINUTE, SECOND, LAST_RUN and LAST_SUCCESS"
        raise ValueError(f"expected a window such as TODAY-6..TODAY, got {show(text)}; there are {units}")
    window = TimeWindow(first[1], int(first[2] or 0), int(last[2] or 0))
    if first[1] != last[1]:
        raise ValueError(f"both ends of a window have one unit; this has {first[1]} and {last[1]}")
    if window.size < 1:
        raise ValueError(f"it can never be met, as it ends before it begins; write {ends}..{begins}")
    if window.counts_runs and not -MOST_MEMBERS < window.first <= window.last <= 0:
        raise ValueError(f"it can never be met: {window.unit} looks back, by fewer than {MOST_MEMBERS:,} runs")
    return window
